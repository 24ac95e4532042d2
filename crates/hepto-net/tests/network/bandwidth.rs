//! Adding, changing and removing bandwidth limits, and their effect on traffic.

use std::net::UdpSocket;
use std::time::{Duration, Instant};

use hepto_net::bandwidth::Direction;
use hepto_net::{Firewall, Network, Rates, Settings};

use crate::lab::*;

const MEGA: u64 = 1_000_000;

fn limited(up: Option<u64>, down: Option<u64>) -> Settings {
    let mut settings = settings();
    settings.bandwidth.rates = Rates { up, down };
    settings
}

/// The `tc` output for the link's qdiscs, classes and filters.
fn tc_show(link: &str) -> String {
    let show = |what: &str| inside(&format!("tc {what} show dev {link}"));
    ["qdisc", "class", "filter"].map(show).join("")
}

/// Simulates a crash, then reopens the network with other limits.
async fn reopen(network: Network, settings: Settings) -> Network {
    drop(network);
    open(settings).await
}

#[test]
fn limits_are_added_changed_and_removed_idempotently() {
    isolated(async || {
        setup_lan();
        let mut network = open(limited(Some(20 * MEGA), Some(50 * MEGA))).await;
        assert!(is_up(&converge(&mut network).await));
        assert_eq!(converge_steps(&mut network).await, "");
        let up = tc_show("uplink");
        assert!(
            up.contains("prio 2 rate 6Mbit ceil 20Mbit")
                && up.contains("prio 0 rate 2Mbit ceil 20Mbit")
                && up.contains("qdisc ingress ffff:"),
            "{up}"
        );
        assert!(
            up.contains("qdisc bfifo") || up.contains("qdisc fq_codel"),
            "{up}"
        );
        let down = tc_show("uplink-in");
        assert!(down.contains("rate 15Mbit ceil 50Mbit"), "{down}");
        let shaped = network.shaper_stats().await.unwrap();
        assert!(shaped.up.is_some() && shaped.down.is_some());

        // An adopted network gets the current limits.
        let mut network = reopen(network, limited(Some(10 * MEGA), None)).await;
        let steps = converge_steps(&mut network).await;
        assert!(
            steps.contains("send at most 10000000")
                && steps.contains("receive without a rate limit"),
            "{steps}"
        );
        assert_eq!(converge_steps(&mut network).await, "");
        let up = tc_show("uplink");
        assert!(
            up.contains("ceil 10Mbit") && !up.contains("ingress"),
            "{up}"
        );
        assert!(!inside("ip -o link show").contains("uplink-in"));

        let mut network = reopen(network, settings()).await;
        converge(&mut network).await;
        let up = tc_show("uplink");
        assert!(!up.contains("htb") && !up.contains("u32"), "{up}");
        assert_eq!(network.shaper_stats().await.unwrap(), Default::default());
        close(network).await;
    });
}

#[test]
fn recreated_uplink_is_limited_again() {
    isolated(async || {
        setup_lan();
        let mut network = open_converged(limited(Some(20 * MEGA), Some(20 * MEGA))).await;
        inside("ip link delete uplink");
        assert!(is_up(&converge(&mut network).await));
        assert_eq!(converge_steps(&mut network).await, "");
        let up = tc_show("uplink");
        assert!(up.contains("ceil 20Mbit") && up.contains("ingress"), "{up}");
        // A qdisc that someone else deletes is restored.
        inside("tc qdisc delete dev uplink root");
        assert!(
            converge_steps(&mut network)
                .await
                .contains("send at most 20000000"),
        );
        close(network).await;
    });
}

#[test]
fn automatic_limit_survives_convergence_but_not_adoption() {
    isolated(async || {
        setup_lan();
        let mut network = open_converged(limited(Some(20 * MEGA), None)).await;
        for rate in [8 * MEGA, 4 * MEGA] {
            for direction in Direction::BOTH {
                network
                    .set_automatic_limit(direction, Some(rate))
                    .await
                    .unwrap();
            }
            assert_eq!(converge_steps(&mut network).await, "");
            let limit = format!("ceil {}Mbit", rate / MEGA);
            for link in ["uplink", "uplink-in"] {
                assert!(tc_show(link).contains(&limit), "{}", tc_show(link));
            }
        }
        assert!(tc_show("uplink").contains("rate 20Mbit ceil 20Mbit"));

        // Removing it restores the configured limit.
        network
            .set_automatic_limit(Direction::Up, None)
            .await
            .unwrap();
        assert_eq!(converge_steps(&mut network).await, "");
        assert!(!tc_show("uplink").contains("ceil 4Mbit"));
        network
            .set_automatic_limit(Direction::Up, Some(4 * MEGA))
            .await
            .unwrap();

        let mut network = reopen(network, limited(Some(20 * MEGA), None)).await;
        converge(&mut network).await;
        let up = tc_show("uplink");
        assert!(
            up.contains("ceil 20Mbit") && !up.contains("ceil 4Mbit") && !up.contains("ingress"),
            "{up}"
        );
        close(network).await;
    });
}

#[test]
fn rate_change_resizes_the_leaf_qdiscs_and_replaces_none() {
    isolated(async || {
        setup_lan();
        let mut network = open_converged(settings()).await;
        let mut leaves_at = async |rate| {
            let limited = network.set_automatic_limit(Direction::Up, Some(rate));
            limited.await.unwrap();
            inside("tc qdisc show dev uplink")
        };
        // The kind and the handle, which the kernel chooses for each new qdisc.
        let identities = |text: &str| {
            let lines = text.lines().map(|line| line.split(' ').take(3).collect());
            lines.collect::<Vec<String>>()
        };
        let slow = leaves_at(MEGA).await;
        let fast = leaves_at(80 * MEGA).await;
        assert_eq!(identities(&slow), identities(&fast));
        assert!(slow.contains("parent 1:18 limit 96Kb"), "{slow}");
        assert!(fast.contains("parent 1:18 limit 500000b"), "{fast}");

        // Every kernel has pfifo, so it stands in for a kind other than bfifo.
        inside("tc qdisc replace dev uplink parent 1:20 pfifo");
        let slow = leaves_at(MEGA).await;
        assert!(slow.contains("qdisc pfifo "), "{slow}");
        close(network).await;
    });
}

#[test]
#[ignore = "needs a kernel with fq_codel"]
fn fq_codel_target_follows_the_rate() {
    isolated(async || {
        setup_lan();
        let mut network = open_converged(settings()).await;
        for (rate, target) in [(MEGA, "target 18.2ms"), (80 * MEGA, "target 5ms")] {
            let limited = network.set_automatic_limit(Direction::Up, Some(rate));
            limited.await.unwrap();
            let leaves = inside("tc qdisc show dev uplink");
            assert!(leaves.contains(target), "{leaves}");
        }
        close(network).await;
    });
}

#[test]
fn automatic_limit_exempts_the_local_network() {
    isolated(async || {
        setup_lan();
        let mut settings = settings();
        settings.firewall = Firewall::Off;
        let mut network = open_usable(settings).await;
        for direction in Direction::BOTH {
            network
                .set_automatic_limit(direction, Some(MEGA))
                .await
                .unwrap();
        }
        let sent = Direction::BOTH.map(|direction| transfer(direction, DATA, 1400));
        let usage = network.usage().await.unwrap().unwrap();
        for (usage, bytes) in usage.into_iter().zip(sent) {
            assert!(
                usage.total >= bytes && usage.limited.unwrap() < bytes / 2,
                "{usage:?} {bytes}"
            );
        }
        assert!(network.is_local("192.0.2.254".parse().unwrap()));
        assert!(!network.is_local("198.51.100.1".parse().unwrap()));
        close(network).await;
    });
}

/// Hides the loaded modules and records all modprobe calls. The real modprobe still runs, if it is
/// installed.
fn record_modprobe() {
    run("mkdir", "-p /run/kmod/over");
    let script = "#!/bin/sh\necho \"$*\" >>/run/kmod/calls\n[ ! -x /run/kmod/modprobe ] || exec /run/kmod/modprobe \"$@\"\n";
    std::fs::write("/run/kmod/over/modprobe", script).unwrap();
    run("chmod", "755 /run/kmod/over/modprobe");
    // Without a merged /usr it exists only in /sbin.
    let dir = std::fs::canonicalize("/sbin").unwrap();
    let real = dir.join("modprobe");
    if real.exists() {
        run(
            "cp",
            &format!("--dereference {} /run/kmod/modprobe", real.display()),
        );
    }
    // Overlay the directory, because there may be no file to mount on.
    let dir = dir.display();
    run(
        "mount",
        &format!("-t overlay overlay -o lowerdir=/run/kmod/over:{dir} {dir}"),
    );
    run("mount", "-t tmpfs tmpfs /sys/module");
}

/// Lists the ifb devices in the current namespace.
fn devices() -> String {
    ip("-o link show type ifb")
}

#[test]
fn loading_ifb_creates_no_device_on_the_host() {
    // Without `numifbs=0` the module creates two devices in the initial namespace, whichever
    // namespace loads it.
    let before = devices();
    isolated(async || {
        record_modprobe();
        setup_lan();
        let network = open_converged(limited(None, Some(20 * MEGA))).await;
        close(network).await;
        let calls = std::fs::read_to_string("/run/kmod/calls").unwrap();
        let ours: Vec<&str> = calls.lines().filter(|line| line.contains("ifb")).collect();
        assert_eq!(ours, ["--quiet ifb numifbs=0"]);
    });
    assert_eq!(devices(), before);
}

/// Datagrams in a transfer: far more than ARP and neighbor discovery add to any counter.
const DATAGRAMS: u64 = 300;

/// WireGuard's message types.
const INITIATION: u8 = 1;
const DATA: u8 = 4;

/// The minor numbers of the classes, as `tc` prints them.
const CONTROL_CLASS: &str = ":10";
const DEFAULT_CLASS: &str = ":20";

/// Sends WireGuard messages from the mesh port, each after the previous one has arrived, so that no
/// queue drops any. Returns the bytes of their IP packets.
fn transfer(direction: Direction, message_type: u8, length: usize) -> u64 {
    let (from, to, target) = match direction {
        Direction::Up => (NAMESPACE, "lan", "192.0.2.254:9999"),
        Direction::Down => ("lan", NAMESPACE, "192.0.2.1:9999"),
    };
    let sender = within(from, || UdpSocket::bind("0.0.0.0:51820").unwrap());
    let receiver = within(to, move || UdpSocket::bind(target).unwrap());
    receiver.set_read_timeout(Some(TIMEOUT)).unwrap();
    let mut message = vec![0; length];
    message[0] = message_type;
    for _ in 0..DATAGRAMS {
        sender.send_to(&message, target).unwrap();
        assert_eq!(receiver.recv(&mut [0; 2048]).unwrap(), length);
    }
    DATAGRAMS * (length as u64 + 28)
}

/// Asserts that a class has this configuration, and returns the number of packets that it has sent.
fn class_packets(link: &str, minor: &str, configuration: &str) -> u64 {
    let classes = inside(&format!("tc -s class show dev {link}"));
    let has_minor = |class: &&str| class.split(' ').next().unwrap().ends_with(minor);
    let class = classes.split("class htb ").find(has_minor).expect(&classes);
    assert!(class.contains(configuration), "{class}");
    let (before, _) = class.split_once(" pkt").expect(class);
    before.rsplit(' ').next().unwrap().parse().unwrap()
}

#[test]
fn traffic_is_limited_in_both_directions() {
    isolated(async || {
        setup_lan();
        let mut settings = limited(Some(8 * MEGA), Some(16 * MEGA));
        settings.firewall = Firewall::Off;
        let network = open_usable(settings).await;
        let limits = [
            (Direction::Up, "uplink", 8),
            (Direction::Down, "uplink-in", 16),
        ];
        let [up, down] = limits.map(|(direction, link, megabits)| {
            let start = Instant::now();
            let bytes = transfer(direction, DATA, 1400);
            // Load can only lengthen the transfer. A fifth is allowed for the initial burst.
            let min_time = Duration::from_micros(bytes * 8 / megabits) * 4 / 5;
            assert!(start.elapsed() >= min_time, "{direction:?} is too fast");
            let ceiling = format!("ceil {megabits}Mbit");
            assert!(class_packets(link, DEFAULT_CLASS, &ceiling) >= DATAGRAMS);
            bytes
        });
        let stats = network.shaper_stats().await.unwrap();
        assert!(stats.up.unwrap().bytes >= up, "{stats:?}");
        assert!(stats.down.unwrap().bytes >= down, "{stats:?}");
        close(network).await;
    });
}

/// Handshakes have their own queue and guaranteed rate, so that a limit never breaks a session.
#[test]
fn handshakes_have_priority_over_bulk_traffic() {
    isolated(async || {
        setup_lan();
        let network = open_usable(limited(Some(20 * MEGA), None)).await;
        for (message_type, transfers) in [(DATA, [0, 1]), (INITIATION, [1, 1])] {
            transfer(Direction::Up, message_type, 148);
            let packets = [
                class_packets("uplink", CONTROL_CLASS, "prio 0 rate 2Mbit"),
                class_packets("uplink", DEFAULT_CLASS, "prio 2 rate 6Mbit"),
            ];
            assert_eq!(packets.map(|count| count / DATAGRAMS), transfers);
        }
        close(network).await;
    });
}
