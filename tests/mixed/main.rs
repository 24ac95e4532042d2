//! Compatibility with an earlier release: in one mesh, and across reloads of one node.
//! `make test-released` runs these tests with the binary in `HEPTO_RELEASED`.

#[path = "../k3s/backups/application.rs"]
#[allow(dead_code, reason = "tests/k3s uses the rest")]
mod application;
mod cluster;
#[path = "../k3s/common.rs"]
mod common;
#[path = "../k3s/backups/fixture.rs"]
#[allow(dead_code, reason = "tests/k3s uses the rest")]
mod fixture;
mod membership;
mod snapshots;
mod volumes;

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use hepto_tests::{
    Lab, Node, NodeSpec, isolated_for, replace_file, stand_in, throughput, until, within,
};

/// The program under test.
const PROGRAM: &str = env!("CARGO_BIN_EXE_hepto-node");
/// Timeout for steps that have no specified time limit.
const TIMEOUT: Duration = Duration::from_secs(30);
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

fn current_binary() -> Vec<u8> {
    fs::read(PROGRAM).expect("the program under test")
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
            let alive = peers
                .iter()
                .filter(|peer| peer["gossip"] == "alive")
                .count();
            if alive + 1 == nodes.len() {
                Ok(())
            } else {
                Err(format!("{peers:?}"))
            }
        });
    }
}

/// Sends bulk traffic between all pairs of nodes, over both families.
fn assert_traffic_flows(nodes: &[Node]) {
    for from in nodes {
        for to in nodes.iter().filter(|to| to.name() != from.name()) {
            for address in to.overlay() {
                let [one, other] = [from, to].map(|node| node.netns().expect("node is running"));
                let rate = throughput(&one, &other, address, Duration::from_secs(1));
                let rate = rate.expect("a stream") / 1e6;
                println!(
                    "{} to {} at {address}: {rate:.0} Mbit/s",
                    from.name(),
                    to.name()
                );
                // This is not a benchmark: the threshold only detects a stalled stream.
                assert!(rate > 1.0, "{rate} Mbit/s");
            }
        }
    }
}

/// Tests a mesh of three nodes, of which those marked `true` run the earlier release. The first is
/// the anchor and the master.
fn check_mixed_mesh(earlier: [bool; 3]) {
    let lab = Lab::new(PROGRAM);
    let (old, new) = (released_binary(), current_binary());
    let mut nodes = lab.nodes(&["mars", "venus", "pluto"]);
    for (node, is_earlier) in nodes.iter_mut().zip(earlier) {
        start_with(&lab, node, if is_earlier { &old } else { &new });
    }
    let took = Node::wait_for_mesh(&nodes.iter().collect::<Vec<_>>(), Instant::now(), TIMEOUT);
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
    for node in &mut nodes {
        assert!(node.stop(TIMEOUT).success(), "{}", node.log());
    }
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
    wait_for_k3s(node);
    let pod = node
        .spec
        .storage
        .join(node.name())
        .join("rancher/stand-in.pod");
    let pod = || {
        fs::read_to_string(&pod)
            .ok()
            .filter(|pid| !pid.is_empty())
            .ok_or("no pod")
    };
    (node.pid(), inode, within(TIMEOUT, "a pod runs", pod).0)
}

fn wait_for_k3s(node: &Node) {
    let poll = || {
        let k3s = node.status()?["k3s"].clone();
        match k3s["state"] == "ready" {
            true => Ok(()),
            false => Err(k3s.to_string()),
        }
    };
    within::<_, String>(TIMEOUT, "k3s is ready", poll);
}

fn reload(node: &Node) {
    let output = node.cli(&["reload", "--wait"]);
    let stderr = String::from_utf8_lossy(&output.stderr).into_owned();
    assert!(output.status.success(), "{stderr}\n{}", node.log());
}

#[test]
fn node_is_upgraded_and_rolled_back_by_reloads() {
    isolated_for(6 * TIMEOUT, || {
        let lab = Lab::new(PROGRAM);
        let (old, new) = (released_binary(), current_binary());
        let binary = install_stand_in();
        let spec: NodeSpec = lab.spec(1, "mars").without("k3s").with("k3s", &binary);
        let mut nodes = vec![lab.node(&lab.home(1), spec)];
        let other = NodeSpec {
            master: "mars".to_owned(),
            ..lab.spec(2, "venus")
        };
        nodes.push(lab.node(&lab.home(2), other));
        start_with(&lab, &mut nodes[0], &old);
        nodes[1].start();
        let wait_connected =
            || Node::wait_for_mesh(&[&nodes[0], &nodes[1]], Instant::now(), TIMEOUT);
        wait_connected();
        wait_for_k3s(&nodes[0]);
        // Makes the stand-in start a pod, which outlives it like a real one.
        let rancher = nodes[0].spec.storage.join("mars/rancher");
        fs::write(rancher.join("stand-in.control"), "leave-children\n").expect("its control file");
        let before = preserved_state(&nodes[0]);
        let path = install_path(&lab, &nodes[0]);

        reload(&nodes[0]);
        assert_eq!(
            (running_binary_size(&nodes[0]), preserved_state(&nodes[0])),
            (new.len() as u64, before.clone())
        );
        wait_connected();

        // The earlier binary requests the reload, and adopts the state that the current one wrote.
        replace_file(&path, &old);
        reload(&nodes[0]);
        replace_file(&path, &new);
        assert_eq!(
            (running_binary_size(&nodes[0]), preserved_state(&nodes[0])),
            (old.len() as u64, before.clone())
        );
        wait_connected();

        reload(&nodes[0]);
        assert_eq!(
            (running_binary_size(&nodes[0]), preserved_state(&nodes[0])),
            (new.len() as u64, before)
        );
        wait_connected();
        for node in &mut nodes {
            assert!(node.stop(TIMEOUT).success(), "{}", node.log());
        }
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
            let spec = NodeSpec {
                master: "mars".to_owned(),
                overlay_key: key,
                ..lab.spec(number, name)
            };
            lab.node(&lab.home(number), spec)
        };
        let mut nodes: Vec<Node> = (1..).zip(["mars", "venus", "pluto"]).map(node).collect();
        start_with(&lab, &mut nodes[0], &current_binary());
        start_with(&lab, &mut nodes[1], &released_binary());
        start_with(&lab, &mut nodes[2], &current_binary());
        let wait_connected = |nodes: &[Node]| {
            Node::wait_for_mesh(&nodes.iter().collect::<Vec<_>>(), Instant::now(), TIMEOUT);
        };
        wait_connected(&nodes);

        let mut command = nodes[0].command(&["keys", "rotate", "--yes", "--config"]);
        command.arg(&nodes[0].config).stderr(Stdio::piped());
        let child = nodes[0].home().space().spawn(&mut command);
        let output = child.expect("hepto-node starts").wait_with_output();
        let output = output.expect("wait for the child");
        let stderr = String::from_utf8_lossy(&output.stderr).into_owned();
        assert!(
            output.status.success()
                && stderr.contains("Too old for it: venus") != released_enforces(),
            "{stderr}"
        );
        let key = |node: &Node| fs::read_to_string(&node.spec.overlay_key).expect("a key");
        until(TIMEOUT, "the others have it", || {
            !key(&nodes[0]).starts_with("0verlayKey")
                && key(&nodes[0]) == key(&nodes[2])
                && (key(&nodes[0]) == key(&nodes[1])) == released_enforces()
        });
        wait_connected(&nodes);
        assert!(nodes[2].stop(TIMEOUT).success(), "{}", nodes[2].log());
        nodes[2].start();
        wait_connected(&nodes);

        reload(&nodes[1]);
        until(TIMEOUT, "venus has it", || key(&nodes[1]) == key(&nodes[0]));
        wait_connected(&nodes);
        for node in &mut nodes {
            assert!(node.stop(TIMEOUT).success(), "{}", node.log());
        }
    });
}
