//! `cluster upgrade`, and the owners' opt-in.

use std::fs;

use hepto_tests::{
    Lab, Mirror, Node, Outcome, assert_contains, ensure, isolated_for, minutes, stand_in, until,
    within,
};

use crate::k3s_node::generate_operator_key;
use crate::{
    PAIR, PROGRAM, TIMEOUT, TRIO, add_setting, node_path, start_all, start_count, start_pod,
    stop_node, wait_for_pid, with_k3s,
};

const OLD: &str = "v1.36.2+k3s1";
const NEW: &str = "v1.37.0+k3s1";

/// Starts nodes that download the stand-in. The masters have opted in.
fn start(names: &[&str], masters: usize) -> (Lab, Vec<Node>) {
    let lab = Lab::new(PROGRAM);
    let (_, recipient) = generate_operator_key(&lab, "operator.key");
    let mut nodes: Vec<_> = (1..)
        .zip(names)
        .map(|(number, name)| {
            let mut spec = with_k3s(lab.spec(number, name).with_master(names[0]));
            if masters > 1 {
                spec.masters = names[..masters].iter().map(ToString::to_string).collect();
            }
            lab.node(&lab.home(number), spec.with("snapshot", &recipient))
        })
        .collect();
    let mirror = Mirror::for_nodes(&lab, &nodes, OLD);
    for version in [OLD, NEW] {
        let mut program = fs::read(stand_in(PROGRAM)).expect("the stand-in");
        program.extend(format!("\nk3s={version}").bytes());
        mirror.publish(version, &program);
    }
    for master in &nodes[..masters] {
        add_setting(master, "k3s", "cluster_upgrades = true");
    }
    start_all(&mut nodes);
    wait_for_plan(&nodes[masters - 1]);
    (lab, nodes)
}

/// Waits until the master reaches all nodes, which takes a moment after a start or a reload.
fn wait_for_plan(master: &Node) {
    within(TIMEOUT, "all nodes are available", || {
        let plan = master.run(&["cluster", "upgrade", "--k3s", NEW]);
        let is_waiting =
            plan.text.contains("wait for it") || plan.text.contains("upgrade hepto-node");
        ensure(plan.code == 2 && !is_waiting, &plan.text)
    });
}

fn upgrade(node: &Node, version: &str) -> Outcome {
    node.run(&[
        "cluster",
        "upgrade",
        "--yes",
        "--min-ready=1s",
        "--k3s",
        version,
    ])
}

#[test]
fn upgrade_follows_the_owners_decisions() {
    isolated_for(minutes(4), || {
        let (_lab, nodes) = start(&PAIR, 1);
        let mars = &nodes[0];
        let venus = &nodes[1];
        let pod = start_pod(venus);
        let starts = || [mars, venus].map(start_count);
        upgrade(venus, NEW).assert_fails(&["[E-UPGRADE-COMMAND]"]);
        upgrade(mars, "v1.38.0+k3s1").assert_fails(&["[E-UPGRADE-REFUSED]", OLD]);
        mars.run(&["cluster", "upgrade", "--k3s", NEW])
            .assert(2, &["k3s opt-in", "--yes"]);

        upgrade(mars, "v1.37.99+k3s1").assert_fails(&["[E-UPGRADE-STOPPED]", OLD]);
        mars.wait_for_problem("E-UPGRADE-STOPPED", TIMEOUT);
        assert_eq!((starts(), mars.problem("E-K3S-RELEASE")), ([1, 1], None));
        mars.run(&["cluster", "upgrade", "--cancel"]).success();
        until(TIMEOUT, "the stop is dismissed", || {
            mars.problem("E-UPGRADE-STOPPED").is_none()
        });

        wait_for_plan(mars);
        upgrade(mars, NEW).assert(0, &[".age", "[W-UPGRADE-PENDING]"]);
        assert_eq!(starts(), [2, 1]);
        venus.run(&["k3s", "opt-in"]).success();
        wait_for_plan(mars);
        upgrade(mars, NEW).assert(0, &["complete"]);

        // Neither the config's old version and digest nor an opt-out causes a downgrade.
        mars.edit_config("cluster_upgrades = true", &format!("sha256 = '{:064}'", 0));
        mars.reload();
        venus.run(&["k3s", "opt-out"]).success();
        assert_contains(fs::read_to_string(&venus.config).unwrap(), &[NEW]);
        assert!(!node_path(venus, "k3s-version.json").exists());
        assert_eq!((starts(), wait_for_pid(venus, "pod")), ([2, 2], pod));
        nodes.into_iter().rev().for_each(stop_node);
    });
}

#[test]
#[ignore = "waits for elections: make test-slow"]
fn three_masters_upgrade_through_changes_of_leader() {
    isolated_for(10 * TIMEOUT, || {
        let (_lab, nodes) = start(&TRIO, 3);
        let expected: Vec<_> = nodes.iter().map(|node| start_count(node) + 1).collect();
        upgrade(&nodes[2], NEW).assert(0, &["complete"]);
        assert_eq!(nodes.iter().map(start_count).collect::<Vec<_>>(), expected);
        nodes.into_iter().for_each(stop_node);
    });
}

#[test]
#[ignore = "upgrades and restores a master: make test-slow"]
fn restored_master_runs_the_version_of_its_snapshot() {
    isolated_for(6 * TIMEOUT, || {
        let (lab, mut nodes) = start(&["mars"], 1);
        let path = |name| lab.directory.join(name).display().to_string();
        nodes[0]
            .run(&["snapshot", "now", "--out", &path(OLD)])
            .success();
        upgrade(&nodes[0], NEW).assert(0, &["complete"]);
        nodes[0]
            .run(&["snapshot", "now", "--out", &path(NEW)])
            .success();
        for version in [NEW, OLD] {
            nodes[0].shut_down();
            let from = path(version);
            let key = path("operator.key");
            nodes[0]
                .run(&["restore", "--force", "--from", &from, "--identity", &key])
                .success();
            start_all(&mut nodes);
            assert_contains(nodes[0].kubectl(&["get", "nodes"]).unwrap(), &[version]);
        }
        nodes.into_iter().for_each(stop_node);
    });
}
