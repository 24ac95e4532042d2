//! A server and its agents, each in its own home.

use std::fs;
use std::path::Path;
use std::time::Instant;

use hepto_tests::{Lab, Node, NodeSpec, isolated_for, until};

use crate::common::ready_nodes;
use crate::{
    PROGRAM, TIMEOUT, got_sigterm, inject_faults, k3s_log, start_count, stop_node, wait_for_pid,
    wait_for_state, with_k3s,
};

/// Creates a server and two agents without starting them.
pub(crate) fn cluster() -> (Lab, Vec<Node>) {
    let lab = Lab::new(PROGRAM);
    let node = |(number, name): (u8, &&str)| {
        let spec = NodeSpec {
            master: "mars".to_owned(),
            ..lab.spec(number, name)
        };
        lab.node(&lab.home(number), with_k3s(spec))
    };
    let nodes = (1..).zip(&["mars", "venus", "pluto"]).map(node).collect();
    (lab, nodes)
}

#[test]
fn three_nodes_are_ready() {
    isolated_for(3 * TIMEOUT, || {
        let (_lab, mut nodes) = cluster();
        let start = Instant::now();
        nodes.iter_mut().for_each(Node::start);
        for node in &nodes {
            wait_for_state(node, "ready");
        }
        until(TIMEOUT, "kubectl lists three", || {
            ready_nodes(&nodes[0]) == ["mars", "pluto", "venus"]
        });
        println!(
            "three nodes Ready {:.1} s after the first start",
            start.elapsed().as_secs_f64()
        );
        assert!(
            nodes.iter().all(|node| start_count(node) == 1),
            "no k3s was restarted"
        );
        nodes.into_iter().for_each(stop_node);
    });
}

#[test]
fn deleted_node_registers_again() {
    isolated_for(3 * TIMEOUT, || {
        let (_lab, mut nodes) = cluster();
        nodes.truncate(2);
        nodes.iter_mut().for_each(Node::start);
        until(TIMEOUT, "both are ready", || {
            ready_nodes(&nodes[0]) == ["mars", "venus"]
        });
        wait_for_state(&nodes[1], "ready");
        let deleted = nodes[0].cli(&["kubectl", "delete", "node", "venus"]);
        assert!(deleted.status.success(), "{deleted:?}");
        until(TIMEOUT, "venus is registered again", || {
            ready_nodes(&nodes[0]) == ["mars", "venus"]
        });
        assert_eq!(start_count(&nodes[1]), 2, "{}", nodes[1].log());
        nodes.into_iter().for_each(stop_node);
    });
}

#[test]
fn agent_reports_that_it_waits_for_its_master() {
    isolated_for(3 * TIMEOUT, || {
        let (_lab, mut nodes) = cluster();
        nodes.truncate(2);
        nodes[1].start();
        let waits = || {
            let k3s = crate::k3s(&nodes[1]).unwrap_or_default();
            k3s["detail"]
                .as_str()
                .is_some_and(|detail| detail.contains("master mars"))
        };
        until(TIMEOUT, "the agent reports that it waits for mars", waits);
        assert_eq!(start_count(&nodes[1]), 0);
        nodes[0].start();
        wait_for_state(&nodes[1], "ready");
        assert_eq!(start_count(&nodes[1]), 1);
        nodes.into_iter().for_each(stop_node);
    });
}

#[test]
fn agents_keep_running_while_the_server_restarts() {
    isolated_for(3 * TIMEOUT, || {
        let (_lab, mut nodes) = cluster();
        nodes.truncate(2);
        nodes.iter_mut().for_each(Node::start);
        let before = [
            wait_for_state(&nodes[0], "ready"),
            wait_for_state(&nodes[1], "ready"),
        ];
        inject_faults(&nodes[0], "crash\n");
        until(TIMEOUT, "the server is restarted", || {
            start_count(&nodes[0]) == 2
        });
        wait_for_state(&nodes[0], "ready");
        let after = wait_for_state(&nodes[1], "ready");
        assert_eq!(
            (&after["pid"], start_count(&nodes[1])),
            (&before[1]["pid"], 1)
        );
        until(TIMEOUT, "kubectl lists both", || {
            ready_nodes(&nodes[0]) == ["mars", "venus"]
        });
        nodes.into_iter().for_each(stop_node);
    });
}

/// Replaces `cluster_key_file` in an agent's config with `setting`.
fn set_key_file(agent: &Node, setting: &str, key: &Path) {
    let text = fs::read_to_string(&agent.config).expect("the agent's config file");
    let lines = text
        .lines()
        .map(|line| match line.starts_with("cluster_key_file") {
            true => format!("{setting} = {key:?}\n"),
            false => format!("{line}\n"),
        });
    fs::write(&agent.config, lines.collect::<String>()).expect("the agent's config file");
}

#[test]
fn agent_key_is_sufficient_to_join() {
    isolated_for(3 * TIMEOUT, || {
        let (lab, mut nodes) = cluster();
        nodes.truncate(2);
        let (from, key) = (
            lab.directory.join("cluster.key"),
            lab.directory.join("agent.key"),
        );
        let derived = nodes[1]
            .command(&["keys", "derive-agent", "--cluster", &lab.cluster, "--from"])
            .arg(&from)
            .arg("--out")
            .arg(&key)
            .output()
            .expect("hepto-node starts");
        assert!(
            derived.status.success(),
            "{}",
            String::from_utf8_lossy(&derived.stderr)
        );
        set_key_file(&nodes[1], "agent_key_file", &key);
        nodes.iter_mut().for_each(Node::start);
        nodes
            .iter()
            .for_each(|node| drop(wait_for_state(node, "ready")));
        nodes.into_iter().for_each(stop_node);
    });
}

#[test]
fn agent_with_a_wrong_key_is_rejected() {
    isolated_for(3 * TIMEOUT, || {
        let (lab, mut nodes) = cluster();
        nodes.truncate(2);
        let key = lab.secret("agent.key", "An0therKeyAn0therKeyAn0therKey04");
        set_key_file(&nodes[1], "agent_key_file", &key);
        nodes.iter_mut().for_each(Node::start);
        wait_for_state(&nodes[0], "ready");
        wait_for_state(&nodes[1], "joining");
        until(TIMEOUT, "the server rejects the token", || {
            k3s_log(&nodes[0]).contains("wrong token") && k3s_log(&nodes[1]).contains("401")
        });
        assert_eq!(ready_nodes(&nodes[0]), ["mars"]);
        assert_eq!(wait_for_state(&nodes[1], "joining")["ready"], false);
        nodes.into_iter().for_each(stop_node);
    });
}

/// Two unrelated clusters may each have a node with the same name on one host.
#[test]
fn same_node_name_in_two_clusters_is_isolated_on_one_host() {
    isolated_for(3 * TIMEOUT, || {
        let (lab, mut nodes) = cluster();
        nodes.truncate(1);
        let home = nodes[0].home().clone();
        let other = NodeSpec {
            cluster: format!("{}b", lab.cluster),
            overlay_key: lab.secret("other.key", "An0therKeyAn0therKeyAn0therKey03"),
            anchors: vec!["192.168.77.104".to_owned()],
            ..lab.spec(4, "mars")
        };
        nodes.push(lab.node(&home, with_k3s(other).with("mesh", "port = 51821")));
        nodes.iter_mut().for_each(Node::start);
        for node in &nodes {
            wait_for_state(node, "ready");
            inject_faults(node, "leave-children\n");
            wait_for_pid(node, "pod");
        }
        let survivor = nodes.pop().expect("the second");
        nodes.into_iter().for_each(stop_node);
        assert!(
            !got_sigterm(&survivor, "pod"),
            "stopping the other node must not signal this pod"
        );
        assert_eq!(
            (
                wait_for_state(&survivor, "ready")["restarts"].clone(),
                start_count(&survivor)
            ),
            (0.into(), 1)
        );
        stop_node(survivor);
    });
}
