//! Test fixtures: an isolated "host" on a LAN with one neighbor.

use std::future::Future;
use std::net::IpAddr;
use std::process::Command;
use std::time::Duration;

use hepto_diagnostic::Code;
pub use hepto_lab::testing::{TIMEOUT, run, try_run, wait_until};
use nix::sched::{CloneFlags, setns};

use hepto_net::{
    Bandwidth, Converged, Error, Event, Firewall, Gateway, Network, OpenPort, Overlay, Proto,
    Rates, Settings, Uplink, UplinkKind, UplinkState,
};

pub const MARKER: &str = "hepto:acides:mars";
pub const NAMESPACE: &str = "hepto-acides.mars";
pub const PIN: &str = "/run/netns/hepto-acides.mars";

const ISOLATED: &str = "HEPTO_ISOLATED";

/// Re-executes the test in new namespaces.
pub fn isolated<F: Future<Output = ()>>(test: impl FnOnce() -> F) {
    if std::env::var_os(ISOLATED).is_some() {
        ip("link set lo up");
        block_on(test());
        return;
    }
    // The test harness names each thread after its test.
    let thread = std::thread::current();
    let name = thread.name().unwrap();
    let test_binary = std::env::current_exe().unwrap();
    // Mounts below `/run` would be hidden but still listed in mountinfo, and iproute2 leaves
    // `/run/netns` mounted on itself.
    let script =
        "awk '$5 ~ \"^/run/\" { print $5 }' /proc/self/mountinfo | sort -r | xargs -r umount --lazy
        mount -t tmpfs tmpfs /run && mkdir /run/lock && exec \"$@\"";
    let output = Command::new("unshare")
        .args(["--net", "--mount", "sh", "-c", script, "sh"])
        .arg(test_binary)
        .args(["--exact", name, "--include-ignored"])
        .args(["--nocapture", "--test-threads", "1"])
        .env(ISOLATED, "1")
        .env("RUST_BACKTRACE", "0")
        .output()
        .expect("unshare (util-linux) is installed");
    let combined_output =
        String::from_utf8_lossy(&output.stdout) + String::from_utf8_lossy(&output.stderr);
    assert!(
        output.status.success(),
        "as root, in namespaces of its own:\n{combined_output}"
    );
    assert!(
        combined_output.contains("1 passed"),
        "no test is called {name}:\n{combined_output}"
    );
}

pub fn block_on<F: Future>(future: F) -> F::Output {
    let mut builder = tokio::runtime::Builder::new_current_thread();
    builder.enable_all().build().unwrap().block_on(future)
}

/// Runs `ip` on the host and asserts that it succeeds.
pub fn ip(args: &str) -> String {
    run("ip", args)
}

/// Runs a command inside the node's namespace.
pub fn inside(args: &str) -> String {
    run("ip", &format!("netns exec {NAMESPACE} {args}"))
}

/// Runs `work` on a new thread in the named namespace.
pub fn within<T: Send + 'static>(namespace: &str, work: impl FnOnce() -> T + Send + 'static) -> T {
    let file = std::fs::File::open(format!("/run/netns/{namespace}")).unwrap();
    std::thread::spawn(move || {
        setns(file, CloneFlags::CLONE_NEWNET).unwrap();
        work()
    })
    .join()
    .unwrap()
}

/// Advances tokio's clock without waiting.
pub async fn advance_time(time: Duration) {
    tokio::time::pause();
    tokio::time::advance(time).await;
    tokio::time::resume();
}

/// Connects the host's `ens1` to a neighbor in the namespace `lan`.
pub fn setup_lan() {
    ip("netns add lan");
    parent();
    for address in ["192.0.2.254/24", "2001:db8::ffff/64"] {
        ip(&format!("-n lan address add {address} dev ens1 nodad"));
    }
}

/// Creates `ens1`; can be called again after it was deleted.
pub fn parent() {
    ip("link add ens1 type veth peer name ens1 netns lan");
    ip("link set ens1 up");
    ip("-n lan link set ens1 up");
}

pub fn settings() -> Settings {
    let nets = |texts: &[&str]| texts.iter().map(|text| text.parse().unwrap()).collect();
    Settings {
        namespace: NAMESPACE.into(),
        marker: MARKER.into(),
        uplink: Uplink {
            parent: "ens1".into(),
            kind: UplinkKind::Macvlan,
            mac: Some(hepto_net::stable_address::mac_for("acides", "mars")),
            mtu: Some(1400),
            addresses: nets(&["192.0.2.1/24", "2001:db8::1/64"]),
            auto: false,
            gateways: vec![
                gateway("192.0.2.254", false),
                gateway("2001:db8::ffff", false),
            ],
            tune: false,
            forwarded: Vec::new(),
        },
        overlay: Overlay {
            link: "hepto0".into(),
            mtu: 1320,
            addresses: nets(&["fd00::9/64", "10.44.7.9/16"]),
            own: nets(&[
                "fd00::/64",
                "fd00:0:0:100::/56",
                "10.44.0.0/16",
                "10.42.0.0/16",
                "10.43.0.0/16",
            ]),
        },
        host_link: false,
        firewall: Firewall::On {
            mesh_port: 51820,
            gossip_port: 7947,
            master_snapshot_port: 7948,
            volume_port: 7949,
            open: vec![OpenPort {
                proto: Proto::Tcp,
                port: 443,
            }],
            check_port: 7950,
            ingress: Vec::new(),
            upnp_discovery: (Vec::new(), 0),
        },
        lan_filter: None,
        bandwidth: Bandwidth {
            rates: Rates::default(),
            mesh_port: 51820,
        },
        filter_bridges: false,
    }
}

/// The default settings with the host link enabled.
pub fn host_link_settings() -> Settings {
    Settings {
        host_link: true,
        ..settings()
    }
}

pub fn gateway(via: &str, onlink: bool) -> Gateway {
    Gateway {
        via: via.parse().unwrap(),
        onlink,
    }
}

pub async fn open(settings: Settings) -> Network {
    Network::open(settings)
        .await
        .unwrap_or_else(|error| panic!("{error}"))
}

pub async fn converge(network: &mut Network) -> Converged {
    network
        .converge()
        .await
        .unwrap_or_else(|error| panic!("{error}"))
}

/// Opens a network and converges it once.
pub async fn open_converged(settings: Settings) -> Network {
    let mut network = open(settings).await;
    converge(&mut network).await;
    network
}

/// Like [`open_converged`], and waits for the uplink's addresses.
pub async fn open_usable(settings: Settings) -> Network {
    let mut network = open_converged(settings).await;
    wait_until_usable(&mut network).await;
    network
}

pub fn is_up(converged: &Converged) -> bool {
    matches!(converged.uplink, UplinkState::Up { .. })
}

/// Converges, and returns the steps that it took, one per line.
pub async fn converge_steps(network: &mut Network) -> String {
    let steps = converge(network).await.steps;
    steps.iter().map(|step| format!("{step}\n")).collect()
}

/// Waits for a matching event and skips the others.
pub async fn event(network: &mut Network, wanted: impl Fn(&Event) -> bool) -> Event {
    let mut others = Vec::new();
    loop {
        match tokio::time::timeout(TIMEOUT, network.event()).await {
            Ok(event) => {
                let event = event.unwrap();
                if wanted(&event) {
                    return event;
                }
                others.push(event);
            }
            Err(_) => panic!("timed out; seen: {others:?}"),
        }
    }
}

/// Waits for this event and skips the others.
pub async fn expect_event(network: &mut Network, expected: Event) {
    event(network, |event| *event == expected).await;
}

/// Waits until both addresses of the uplink are usable.
pub async fn wait_until_usable(network: &mut Network) {
    let wanted: [IpAddr; 2] = ["192.0.2.1".parse().unwrap(), "2001:db8::1".parse().unwrap()];
    let all = |event: &Event| match event {
        Event::Addresses(addresses) => wanted.iter().all(|address| addresses.contains(address)),
        _ => false,
    };
    event(network, all).await;
}

/// Closes the network and asserts that nothing is left.
pub async fn close(network: Network) {
    assert_eq!(codes(&network.close().await), []);
    assert_nothing_left();
}

pub fn assert_nothing_left() {
    assert!(!std::path::Path::new(PIN).exists(), "the pin is left");
    let mounts = std::fs::read_to_string("/proc/self/mountinfo").unwrap();
    assert!(!mounts.contains(NAMESPACE), "a mount is left: {mounts}");
    let links = ip("-o link show type macvlan");
    assert_eq!(links, "", "a link is left");
    let links = ip("-o link show type veth");
    assert!(!links.contains("hepto-"), "a pair is left: {links}");
}

pub fn codes(errors: &[Error]) -> Vec<Code> {
    errors.iter().map(Error::code).collect()
}

pub async fn refused(settings: Settings) -> Error {
    match Network::open(settings).await {
        Ok(_) => panic!("opening should have failed"),
        Err(error) => error,
    }
}
