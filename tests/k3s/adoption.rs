//! A new supervisor adopts the k3s of one that has crashed.

use std::collections::BTreeSet;
use std::fs;
use std::net::UdpSocket;

use hepto_tests::{Inventory, Node, enter, isolated, shell};

use crate::{
    TIMEOUT, inject_faults, node_path, server, stand_in_pids, start_count, start_pod, start_ready,
    start_with_pod, stop_node, wait_all_exited, wait_for_pid, wait_for_start, wait_for_state,
};

#[test]
fn k3s_survives_a_supervisor_crash_and_is_adopted() {
    isolated(|| {
        let (_lab, mut node) = server();
        let before = start_ready(&mut node);
        let pod = start_pod(&node);
        let running = stand_in_pids();
        assert_eq!(running.len(), 3, "k3s, shim and pod run");
        node.crash();
        assert_eq!(stand_in_pids(), running, "k3s, shim and pod keep running");
        let after = start_ready(&mut node);
        assert_eq!(after["pid"], before["pid"]);
        assert_eq!((start_count(&node), wait_for_pid(&node, "pod")), (1, pod));
        assert_eq!(after["restarts"], 0);
        // An adopted k3s is supervised like any other.
        inject_faults(&node, "leave-children\ncrash\n");
        wait_for_start(&node, 2);
        wait_for_state(&node, "ready");
        node.shut_down();
        wait_all_exited();
    });
}

#[test]
fn k3s_that_exited_without_a_supervisor_is_restarted() {
    isolated(|| {
        let (_lab, mut node) = server();
        start_ready(&mut node);
        node.crash();
        inject_faults(&node, "crash\n");
        wait_all_exited();
        start_ready(&mut node);
        assert_eq!(start_count(&node), 2);
        assert_eq!(node.field("/k3s/ready"), true);
        stop_node(node);
    });
}

/// Starts a server with a pod and crashes its supervisor. Returns the surviving PIDs.
fn start_and_crash(node: &mut Node) -> BTreeSet<i32> {
    start_with_pod(node);
    node.crash();
    stand_in_pids()
}

/// Writes another identity to the marker file next to the config. Returns the old contents.
fn corrupt_identity_marker(node: &Node) -> Vec<u8> {
    let marker = node.config.with_extension("toml.identity");
    let identity = fs::read(&marker).expect("identity marker");
    fs::write(&marker, "another\n").expect("identity marker");
    identity
}

/// Sets the owner tag of the node's network namespace.
fn set_network_owner(node: &Node, owner: &str) {
    shell(&node.space(), &format!("ip link set lo alias {owner}"));
}

#[test]
fn failed_start_after_a_crash_leaves_k3s_running() {
    isolated(|| {
        let (_lab, mut node) = server();
        let survivors = start_and_crash(&mut node);
        assert_eq!(survivors.len(), 3, "k3s, shim and pod keep running");
        let assert_start_fails = |node: &mut Node, code: &str| {
            let before = node.log().len();
            node.start();
            let exit_status = node.wait_for_exit(TIMEOUT);
            let stderr = node.log().split_off(before);
            assert!(
                !exit_status.success() && stderr.contains(code),
                "{code}: {stderr}"
            );
            assert_eq!(stand_in_pids(), survivors, "{code}: {stderr}");
            stderr
        };
        // Each failure happens at a later stage of startup.
        let config = fs::read(&node.config).expect("the config file");
        fs::write(&node.config, [&config[..], b"nonsense"].concat()).expect("the config file");
        assert_start_fails(&mut node, "nonsense");
        fs::write(&node.config, &config).expect("the config file");

        let identity = corrupt_identity_marker(&node);
        let stderr = assert_start_fails(&mut node, "E-STORAGE-ABSENT");
        assert!(stderr.contains("W-RUN-LEFT"), "{stderr}");
        let marker = node.config.with_extension("toml.identity");
        fs::write(marker, identity).expect("identity marker");

        set_network_owner(&node, "somebody");
        assert_start_fails(&mut node, "E-NET-FOREIGN");
        set_network_owner(&node, &format!("hepto:{}:mars", node.spec.cluster));

        let socket = enter(&node.space(), || UdpSocket::bind("[::]:51820"));
        assert_start_fails(&mut node, "E-TUNNEL-PORT-BUSY");
        drop(socket);

        // Peers depend on the mesh, so a k3s failure is not fatal: it is reported and retried.
        let settings = node_path(&node, "etc-rancher").join("k3s/resolv.conf");
        let backup = settings.with_extension("aside");
        fs::rename(&settings, &backup).expect("k3s's settings");
        fs::create_dir(&settings).expect("k3s directory");
        node.start();
        node.wait_for_problem("E-K3S-FILE", TIMEOUT);
        assert_eq!(stand_in_pids(), survivors);
        fs::remove_dir(&settings).expect("k3s directory");
        fs::rename(&backup, &settings).expect("k3s's settings");
        let after = wait_for_state(&node, "ready");
        assert_eq!(stand_in_pids(), survivors);
        assert_eq!((start_count(&node), &after["restarts"]), (1, &0.into()));
        node.shut_down();
        wait_all_exited();
    });
}

#[test]
fn stop_cleans_up_after_a_failed_start() {
    isolated(|| {
        let (_lab, mut node) = server();
        let before = Inventory::of(node.home());
        let survivors = start_and_crash(&mut node);
        corrupt_identity_marker(&node);
        node.start();
        assert!(!node.wait_for_exit(TIMEOUT).success());
        assert_eq!(stand_in_pids(), survivors);
        node.run(&["stop"]).success();
        wait_all_exited();
        before.assert_no_leaks(node.home());
    });
}
