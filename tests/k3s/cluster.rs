//! A server and its agents, each in its own home.

use std::path::Path;
use std::time::Instant;

use hepto_tests::{Lab, Node, NodeSpec, Outcome, isolated, until};

use crate::k3s_node::ready_nodes;
use crate::{
    PAIR, TIMEOUT, TRIO, cluster, got_sigterm, inject_faults, k3s_log, start_all, start_count,
    start_pod, stop_node, wait_for_detail, wait_for_ready_nodes, wait_for_start, wait_for_state,
    with_k3s,
};

#[test]
fn three_nodes_are_ready() {
    isolated(|| {
        let (_lab, mut nodes) = cluster(&TRIO);
        let start = Instant::now();
        start_all(&mut nodes);
        wait_for_ready_nodes(&nodes[0], &["mars", "pluto", "venus"]);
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
    isolated(|| {
        let (_lab, mut nodes) = cluster(&PAIR);
        nodes.iter_mut().for_each(Node::start);
        wait_for_ready_nodes(&nodes[0], &["mars", "venus"]);
        wait_for_state(&nodes[1], "ready");
        nodes[0].kubectl(&["delete", "node", "venus"]).unwrap();
        wait_for_ready_nodes(&nodes[0], &["mars", "venus"]);
        assert_eq!(start_count(&nodes[1]), 2, "{}", nodes[1].log());
        nodes.into_iter().for_each(stop_node);
    });
}

#[test]
fn agent_reports_that_it_waits_for_its_master() {
    isolated(|| {
        let (_lab, mut nodes) = cluster(&PAIR);
        nodes[1].start();
        wait_for_detail(&nodes[1], &["master mars"]);
        assert_eq!(start_count(&nodes[1]), 0);
        nodes[0].start();
        wait_for_state(&nodes[1], "ready");
        assert_eq!(start_count(&nodes[1]), 1);
        nodes.into_iter().for_each(stop_node);
    });
}

#[test]
fn agents_keep_running_while_the_server_restarts() {
    isolated(|| {
        let (_lab, mut nodes) = cluster(&PAIR);
        nodes.iter_mut().for_each(Node::start);
        let before = [
            wait_for_state(&nodes[0], "ready"),
            wait_for_state(&nodes[1], "ready"),
        ];
        inject_faults(&nodes[0], "crash\n");
        wait_for_start(&nodes[0], 2);
        wait_for_state(&nodes[0], "ready");
        let after = wait_for_state(&nodes[1], "ready");
        assert_eq!(
            (&after["pid"], start_count(&nodes[1])),
            (&before[1]["pid"], 1)
        );
        wait_for_ready_nodes(&nodes[0], &["mars", "venus"]);
        nodes.into_iter().for_each(stop_node);
    });
}

/// Replaces `cluster_key_file` in an agent's config with `agent_key_file`.
fn set_agent_key(lab: &Lab, agent: &Node, key: &Path) {
    let old = format!("cluster_key_file = {:?}", lab.directory.join("cluster.key"));
    agent.edit_config(&old, &format!("agent_key_file = {key:?}"));
}

#[test]
fn agent_key_is_sufficient_to_join() {
    isolated(|| {
        let (lab, mut nodes) = cluster(&PAIR);
        let [from, key] = ["cluster.key", "agent.key"].map(|name| lab.directory.join(name));
        let mut derive = nodes[1].command(&["keys", "derive-agent", "--cluster", &lab.cluster]);
        Outcome::of(derive.arg("--from").arg(from).arg("--out").arg(&key)).success();
        set_agent_key(&lab, &nodes[1], &key);
        start_all(&mut nodes);
        nodes.into_iter().for_each(stop_node);
    });
}

#[test]
fn agent_with_a_wrong_key_is_rejected() {
    isolated(|| {
        let (lab, mut nodes) = cluster(&PAIR);
        let key = lab.secret("agent.key", "An0therKeyAn0therKeyAn0therKey04");
        set_agent_key(&lab, &nodes[1], &key);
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
    isolated(|| {
        let (lab, mut nodes) = cluster(&["mars"]);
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
            start_pod(node);
        }
        let survivor = nodes.pop().expect("the second");
        nodes.into_iter().for_each(stop_node);
        assert!(
            !got_sigterm(&survivor, "pod"),
            "stopping the other node must not signal this pod"
        );
        assert_eq!(wait_for_state(&survivor, "ready")["restarts"], 0);
        assert_eq!(start_count(&survivor), 1);
        stop_node(survivor);
    });
}
