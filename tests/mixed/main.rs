//! Compatibility with an earlier release: in one mesh, and across reloads of one node.
//! `make test-released` runs these tests with the binary in `HEPTO_RELEASED`.

#[path = "../k3s/backups/application.rs"]
#[allow(dead_code, reason = "tests/k3s uses the rest")]
mod application;
mod cluster;
mod cluster_status;
#[path = "../k3s/backups/restore/files.rs"]
mod files;
#[path = "../k3s/backups/fixture.rs"]
#[allow(dead_code, reason = "tests/k3s uses the rest")]
mod fixture;
#[path = "../k3s/k3s_node.rs"]
mod k3s_node;
mod master_snapshots;
mod membership;
mod notifications;
mod recorder;
mod remote;
mod restored_master;
mod speed;
mod volumes;

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use hepto_tests::{
    Lab, Node, TIMEOUT, ensure, isolated_for, replace_file, stand_in, throughput, until,
    wait_for_mesh, within,
};

/// The program under test.
const PROGRAM: &str = env!("CARGO_BIN_EXE_hepto-node");
/// Timeout for a backup or a volume operation.
const OPERATION_TIMEOUT: Duration = Duration::from_secs(120);

/// Reads the binary of the earlier release.
fn released_binary() -> Vec<u8> {
    let path = std::env::var_os("HEPTO_RELEASED").unwrap_or_else(|| {
        panic!("HEPTO_RELEASED names no program; try: HEPTO_RELEASED=/path/to/hepto-node make test-released")
    });
    let path = PathBuf::from(path);
    fs::read(&path).unwrap_or_else(|error| panic!("HEPTO_RELEASED={}: {error}", path.display()))
}

/// Reads the binary in `HEPTO_NODE`, or else the debug build.
fn current_binary() -> Vec<u8> {
    let path = std::env::var_os("HEPTO_NODE").unwrap_or_else(|| PROGRAM.into());
    fs::read(path).expect("the program under test")
}

/// Whether the earlier release enforces revocations and accepts rotated keys. The first release did
/// neither.
fn released_enforces() -> bool {
    released_has_command(&["keys", "rotate"])
}

fn released_has_command(command: &[&str]) -> bool {
    let mut help = Command::new(std::env::var_os("HEPTO_RELEASED").expect("the earlier release"));
    let output = help.args(command).arg("--help").output();
    output.expect("spawn").status.success()
}

/// Installs a stand-in that skips its contract, which describes the current hepto-node. Returns the
/// line for `[k3s]`.
fn install_stand_in() -> String {
    let path = hepto_tests::directory().join("k3s");
    let mut content = fs::read(stand_in(PROGRAM)).expect("the stand-in");
    // Bytes after the sections of an ELF file are ignored.
    content.extend_from_slice(b"\nk3s=v1.33.4+k3s1 undemanding");
    replace_file(&path, &content);
    format!("binary = {path:?}")
}

/// Returns the path at which the node's binary is installed.
fn install_path(lab: &Lab, node: &Node) -> PathBuf {
    lab.directory.join(format!("bin-{}", node.name()))
}

/// Starts a node with `program`, then installs the current binary over it, as an upgrade does
/// before the reload. Commands therefore run with the current binary.
fn start_with(lab: &Lab, node: &mut Node, program: &[u8]) {
    let path = install_path(lab, node);
    node.install_at(&path);
    replace_file(&path, program);
    node.start();
    until(TIMEOUT, "node is running", || {
        Path::new(&format!("/proc/{}/exe", node.pid())).exists()
    });
    node.wait_for_log("namespace", TIMEOUT);
    replace_file(&path, &current_binary());
}

/// Returns the size of the node's running executable, which identifies its version.
fn running_binary_size(node: &Node) -> u64 {
    let program = fs::metadata(format!("/proc/{}/exe", node.pid()));
    program.expect("node is running").size()
}

fn wait_for_gossip(nodes: &[Node]) {
    for node in nodes {
        let what = format!("{} sees all peers alive in gossip", node.name());
        within(TIMEOUT, &what, || {
            let peers = node.peers()?;
            let alive = peers.iter().filter(|peer| peer["gossip"] == "alive");
            ensure(alive.count() + 1 == nodes.len(), format!("{peers:?}"))
        });
    }
}

/// Sends bulk traffic between all pairs of nodes, over both families.
fn assert_traffic_flows(nodes: &[Node]) {
    for from in nodes {
        for to in nodes.iter().filter(|to| to.name() != from.name()) {
            for address in to.overlay() {
                let what = format!("{} to {} at {address}", from.name(), to.name());
                let (rate, _) = within(TIMEOUT, &what, || {
                    let rate =
                        throughput(&from.space(), &to.space(), address, Duration::from_secs(1));
                    let rate = rate.map_err(|error| error.to_string())?;
                    ensure(rate > 0.0, "no data has arrived").map(|()| rate / 1e6)
                });
                println!("{what}: {rate:.0} Mbit/s");
            }
        }
    }
}

/// Tests a mesh of three nodes, of which those marked `true` run the earlier release. The first is
/// the anchor and the master.
fn check_mixed_mesh(earlier: [bool; 3]) {
    let lab = Lab::new(PROGRAM);
    let old = released_binary();
    let new = current_binary();
    let mut nodes = lab.nodes(&["mars", "venus", "pluto"]);
    for (node, is_earlier) in nodes.iter_mut().zip(earlier) {
        start_with(&lab, node, if is_earlier { &old } else { &new });
    }
    let took = wait_for_mesh(&nodes);
    println!("all connected after {took:?}");
    for (node, is_earlier) in nodes.iter().zip(earlier) {
        let expected = if is_earlier { &old } else { &new };
        assert_eq!(
            running_binary_size(node),
            expected.len() as u64,
            "{}",
            node.name()
        );
    }
    wait_for_gossip(&nodes);
    assert_traffic_flows(&nodes);
    nodes.iter_mut().for_each(Node::shut_down);
}

#[test]
fn both_versions_connect_through_an_earlier_anchor() {
    isolated_for(6 * TIMEOUT, || check_mixed_mesh([true, false, true]));
}

#[test]
fn both_versions_connect_through_a_current_anchor() {
    isolated_for(6 * TIMEOUT, || check_mixed_mesh([false, true, false]));
}

/// Returns what a change of version must preserve: the PID, the namespace and the pod. k3s itself
/// may restart with the other version's settings.
fn preserved_state(node: &Node) -> (i32, u64, String) {
    let namespace = format!("/run/netns/hepto-{}.{}", node.spec.cluster, node.name());
    let inode = || fs::metadata(&namespace).expect("the namespace").ino();
    let inode = node
        .home()
        .space()
        .run(inode)
        .expect("enter the home's namespace");
    node.wait_for_field("/k3s/state", "ready");
    let pod = k3s_node::stand_in_file(node, "pod");
    let pod = || {
        fs::read_to_string(&pod)
            .ok()
            .filter(|pid| !pid.is_empty())
            .ok_or("no pod")
    };
    (node.pid(), inode, within(TIMEOUT, "a pod runs", pod).0)
}

#[test]
fn node_is_upgraded_and_rolled_back_by_reloads() {
    isolated_for(6 * TIMEOUT, || {
        let lab = Lab::new(PROGRAM);
        let old = released_binary();
        let new = current_binary();
        let binary = install_stand_in();
        let spec = lab.spec(1, "mars").without("k3s").with("k3s", &binary);
        let mut nodes = vec![lab.node(&lab.home(1), spec)];
        let other = lab.spec(2, "venus").with_master("mars");
        nodes.push(lab.node(&lab.home(2), other));
        start_with(&lab, &mut nodes[0], &old);
        nodes[1].start();

        wait_for_mesh(&nodes);
        nodes[0].wait_for_field("/k3s/state", "ready");
        // Makes the stand-in start a pod, which outlives it like a real one.
        let rancher = nodes[0].spec.storage.join("mars/rancher");
        fs::write(rancher.join("stand-in.control"), "leave-children\n").expect("its control file");
        let before = preserved_state(&nodes[0]);
        let path = install_path(&lab, &nodes[0]);

        // In the rollback, the earlier binary requests the reload, and adopts the state that the
        // current one wrote.
        for binary in [&new, &old, &new] {
            replace_file(&path, binary);
            nodes[0].reload();
            replace_file(&path, &new);
            assert_eq!(running_binary_size(&nodes[0]), binary.len() as u64);
            assert_eq!(preserved_state(&nodes[0]), before);
            wait_for_mesh(&nodes);
        }
        nodes.iter_mut().for_each(Node::shut_down);
    });
}

/// A node whose release does not support key rotation stays a member until the old key expires, and
/// gets the new key as soon as it is upgraded.
#[test]
fn rotated_overlay_key_reaches_a_node_after_its_upgrade() {
    isolated_for(6 * TIMEOUT, || {
        let lab = Lab::new(PROGRAM);
        let node = |(number, name): (u8, &str)| {
            fs::create_dir(lab.directory.join(name)).expect("a directory");
            let key = lab.secret(
                &format!("{name}/overlay.key"),
                "0verlayKey0verlayKey0verlayKey01",
            );
            let mut spec = lab.spec(number, name).with_master("mars");
            spec.overlay_key = key;
            lab.node(&lab.home(number), spec)
        };
        let mut nodes: Vec<Node> = (1..).zip(["mars", "venus", "pluto"]).map(node).collect();
        start_with(&lab, &mut nodes[0], &current_binary());
        start_with(&lab, &mut nodes[1], &released_binary());
        start_with(&lab, &mut nodes[2], &current_binary());

        wait_for_mesh(&nodes);

        let outcome = nodes[0].run(&["keys", "rotate", "--yes"]);
        let stderr = &outcome.assert(0, &[]).stderr;
        let is_too_old = stderr.contains("Too old for it: venus");
        assert_ne!(is_too_old, released_enforces(), "{stderr}");
        let key = |node: &Node| fs::read_to_string(&node.spec.overlay_key).expect("a key");
        until(TIMEOUT, "the others have it", || {
            !key(&nodes[0]).starts_with("0verlayKey")
                && key(&nodes[0]) == key(&nodes[2])
                && (key(&nodes[0]) == key(&nodes[1])) == released_enforces()
        });
        wait_for_mesh(&nodes);
        nodes[2].shut_down();
        nodes[2].start();
        wait_for_mesh(&nodes);

        nodes[1].reload();
        until(TIMEOUT, "venus has it", || key(&nodes[1]) == key(&nodes[0]));
        wait_for_mesh(&nodes);
        nodes.iter_mut().for_each(Node::shut_down);
    });
}
