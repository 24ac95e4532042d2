//! Recovery after crashes and restarts.

use hepto_tests::{Node, TIMEOUT, isolated, shell, wait_for_mesh};

use crate::timing::record_time;
use crate::{new_lab, seconds, start_cluster};

#[test]
fn killed_node_recovers_with_same_key_and_addresses() {
    isolated(|| {
        let (_lab, mut nodes) = start_cluster(&["mars", "venus", "pluto"]);
        let before = (nodes[2].overlay(), public_key(&nodes[0], "pluto"));
        assert_recovers(&mut nodes, |nodes| {
            nodes[2].crash();
            nodes[2].start();
        });
        assert_eq!((nodes[2].overlay(), public_key(&nodes[0], "pluto")), before);
    });
}

#[test]
fn three_killed_nodes_recover() {
    isolated(|| {
        let (_lab, mut nodes) = start_cluster(&["mars", "venus", "pluto"]);
        let before = nodes.iter().map(Node::overlay).collect::<Vec<_>>();
        assert_recovers(&mut nodes, |nodes| {
            nodes.iter_mut().for_each(Node::crash);
            nodes.iter_mut().for_each(Node::start);
        });
        assert_eq!(nodes.iter().map(Node::overlay).collect::<Vec<_>>(), before);
    });
}

#[test]
fn second_instance_is_rejected() {
    isolated(|| {
        let lab = new_lab();
        let mut nodes = lab.nodes(&["mars"]);
        nodes[0].start();
        let addresses = nodes[0].overlay();
        let pid = nodes[0].pid().to_string();
        nodes[0].run(&["run"]).assert_stderr(75, &[&pid]);
        assert_eq!(nodes[0].overlay(), addresses);
    });
}

#[test]
fn node_exits_when_its_tunnel_is_deleted_and_restarts() {
    isolated(|| {
        let (_lab, mut nodes) = start_cluster(&["mars", "venus"]);
        shell(&nodes[1].space(), "ip link delete hepto0");
        assert!(!nodes[1].wait_for_exit(TIMEOUT).success());
        nodes[1].wait_for_log("E-NET-OVERLAY", TIMEOUT);
        nodes[1].start();
        wait_for_mesh(&nodes);
    });
}

#[test]
fn missing_storage_does_not_create_a_new_identity() {
    isolated(|| {
        let (_lab, mut nodes) = start_cluster(&["mars", "venus"]);
        let key = public_key(&nodes[0], "venus");
        nodes[1].shut_down();
        // Simulate unmounted storage: the mount point is an empty directory.
        std::fs::remove_dir_all(&nodes[1].spec.storage).expect("the storage directory");
        std::fs::create_dir(&nodes[1].spec.storage).expect("the storage directory");
        nodes[1].start();
        let status = nodes[1].wait_for_exit(TIMEOUT);
        assert!(!status.success());
        nodes[1].wait_for_log("E-STORAGE-ABSENT", TIMEOUT);
        let status = nodes[1].run(&["status"]);
        status.assert(3, &["E-STORAGE-ABSENT", "E-NOT-RUNNING"]);
        assert_eq!(public_key(&nodes[0], "venus"), key);
    });
}

/// Asserts that all nodes reconnect after `disturb`, three times in a row.
fn assert_recovers(nodes: &mut [Node], disturb: impl Fn(&mut [Node])) {
    for _ in 0..3 {
        disturb(nodes);
        record_time("recovery", wait_for_mesh(&*nodes), seconds(3));
    }
}

/// Returns the WireGuard public key that `node` has for the peer `name`.
fn public_key(node: &Node, name: &str) -> String {
    let peer = node.peer(name).expect("the peer is known");
    peer["public_key"].as_str().expect("a key").to_owned()
}
