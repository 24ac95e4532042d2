//! A drain moves pods to other nodes, where possible.

use std::fs;

use hepto_tests::{Lab, Node, isolated};

use crate::{PAIR, PROGRAM, server, stand_in_file, start_all, start_ready, stop_node, with_k3s};

/// Starts a server and an agent with these pods, one `NODE NAME OWNER [blocked]` per line.
fn pair(pods: &str) -> (Lab, Vec<Node>) {
    let lab = Lab::new(PROGRAM);
    let mut nodes = lab.nodes_with(&PAIR, |spec| with_k3s(spec).with("k3s", "drain = \"16s\""));
    start_all(&mut nodes);
    fs::write(stand_in_file(&nodes[0], "pods"), pods).expect("the pods");
    (lab, nodes)
}

/// Returns the names of the pods that have not been evicted.
fn pods(server: &Node) -> Vec<String> {
    let text = fs::read_to_string(stand_in_file(server, "pods")).expect("the pods");
    let name = |line: &str| line.split_whitespace().nth(1).map(str::to_owned);
    text.lines().filter_map(name).collect()
}

/// Whether the node is unschedulable.
fn is_cordoned(server: &Node, name: &str) -> bool {
    let text = server.kubectl(&["get", "nodes"]).expect("kubectl get");
    let line = text.lines().find(|line| line.starts_with(name));
    line.expect("the node is registered")
        .contains("SchedulingDisabled")
}

#[test]
fn owner_drains_and_uncordons_a_node() {
    isolated(|| {
        let pod_list =
            "mars web-0 ReplicaSet\nvenus web-1 ReplicaSet\nvenus log DaemonSet\nvenus lonely -\n";
        let (_lab, mut nodes) = pair(pod_list);
        // An agent drains with its kubelet's permissions.
        let expected = ["evicting default/web-1", "default/lonely stays"];
        nodes[1].run(&["drain"]).assert_stderr(0, &expected);
        assert_eq!(pods(&nodes[0]), ["web-0", "log", "lonely"]);
        assert!(is_cordoned(&nodes[0], "venus") && !is_cordoned(&nodes[0], "mars"));
        assert!(nodes[1].problem("W-NODE-DRAINED").is_some());
        // The cordon survives a restart.
        nodes[1].shut_down();
        start_ready(&mut nodes[1]);
        assert!(is_cordoned(&nodes[0], "venus"));
        nodes[1].run(&["uncordon"]).success();
        assert!(!is_cordoned(&nodes[0], "venus"));
        assert_eq!(nodes[1].problem("W-NODE-DRAINED"), None);
        // The server drains as administrator. A disruption budget still applies.
        fs::write(
            stand_in_file(&nodes[0], "pods"),
            "mars web ReplicaSet blocked\n",
        )
        .expect("the pods");
        let drain = nodes[0].run(&["drain", "--timeout", "8s"]);
        drain.assert_fails(&["E-DRAIN-LEFT", "default/web", "disruption budget"]);
        nodes[0].run(&["uncordon"]).success();
        nodes.into_iter().rev().for_each(stop_node);
    });
}

#[test]
fn stop_drains_within_the_timeout_and_start_uncordons() {
    isolated(|| {
        let pod_list =
            "venus web ReplicaSet\nvenus stubborn ReplicaSet blocked\nmars db StatefulSet\n";
        let (_lab, mut nodes) = pair(pod_list);
        let start = std::time::Instant::now();
        nodes[1].shut_down();
        let took = start.elapsed().as_secs_f64();
        // The drain gets half of `k3s.drain`. With the default, that would be 30 s.
        assert!((7.5..30.0).contains(&took), "{took:.1} s");
        assert_eq!(pods(&nodes[0]), ["stubborn", "db"]);
        assert!(is_cordoned(&nodes[0], "venus"));
        start_ready(&mut nodes[1]);
        assert!(!is_cordoned(&nodes[0], "venus"));
        nodes.into_iter().rev().for_each(stop_node);
    });
}

#[test]
fn failed_eviction_does_not_abort_the_drain() {
    isolated(|| {
        let (_lab, nodes) = pair("venus guarded ReplicaSet two-budgets\nvenus web ReplicaSet\n");
        // The test's time limit is shorter than this timeout: the drain must give up by itself.
        let drain = nodes[1].run(&["drain", "--timeout", "1h"]);
        let reason = "default/guarded: the pod has two disruption budgets";
        drain.assert_fails(&["E-DRAIN-LEFT", reason]);
        assert_eq!(pods(&nodes[0]), ["guarded"]);
        fs::write(stand_in_file(&nodes[0], "pods"), "").expect("the pods");
        nodes.into_iter().rev().for_each(stop_node);
    });
}

#[test]
fn cordon_by_an_administrator_is_kept() {
    isolated(|| {
        let (_lab, mut nodes) = pair("");
        nodes[0]
            .kubectl(&["cordon", "venus"])
            .expect("kubectl cordon");
        nodes[1].shut_down();
        start_ready(&mut nodes[1]);
        assert!(is_cordoned(&nodes[0], "venus"));

        nodes[1].run(&["drain"]).success();
        nodes[1]
            .run(&["uncordon"])
            .assert_stderr(0, &["stays cordoned"]);
        assert!(is_cordoned(&nodes[0], "venus"));
        // Without a drain to undo, the command can only mean the administrator's cordon.
        nodes[1].run(&["uncordon"]).success();
        assert!(!is_cordoned(&nodes[0], "venus"));
        nodes.into_iter().rev().for_each(stop_node);
    });
}

#[test]
fn single_node_does_not_evict_its_pods_on_stop() {
    isolated(|| {
        let (_lab, mut node) = server();
        start_ready(&mut node);
        fs::write(stand_in_file(&node, "pods"), "mars db StatefulSet\n").expect("the pods");
        node.shut_down();
        assert_eq!(pods(&node), ["db"]);
    });
}
