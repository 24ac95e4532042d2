//! Revocations and key rotations take effect in Kubernetes.

use std::fs;

use hepto_tests::{Node, isolated, isolated_for, minutes, until};

use crate::{
    PAIR, TIMEOUT, TRIO, cluster, inject_faults, masters, node_path, start_all, start_count,
    stop_node, wait_for_ready_nodes, wait_for_start, wait_for_state,
};

fn run_confirmed(node: &Node, args: &[&str]) {
    node.run(&[args, &["--yes"]].concat()).success();
}

/// Returns the agent token that a server's k3s accepts.
fn agent_token(server: &Node) -> Option<String> {
    let table = node_path(server, "rancher").join("server/cred/passwd");
    let table = fs::read_to_string(table).unwrap_or_default();
    let mut tokens = table
        .lines()
        .filter_map(|line| line.strip_suffix(",node,node,k3s:agent"));
    tokens.next().map(str::to_owned)
}

#[test]
fn overlay_key_rotation_changes_the_agent_token() {
    isolated(|| {
        let (_lab, mut nodes) = cluster(&TRIO);
        nodes[..2].iter_mut().for_each(Node::start);
        let [_, agent] = [0, 1].map(|index| wait_for_state(&nodes[index], "ready"));
        let before = agent_token(&nodes[0]).expect("k3s has written it");
        run_confirmed(&nodes[0], &["keys", "rotate"]);
        until(TIMEOUT, "the agent token has changed", || {
            agent_token(&nodes[0]).is_some_and(|token| token != before)
        });
        wait_for_state(&nodes[0], "ready");
        let after = wait_for_state(&nodes[1], "ready");
        assert_eq!((&after["pid"], start_count(&nodes[1])), (&agent["pid"], 1));
        // One agent crashes, and the other was offline during the rotation.
        inject_faults(&nodes[1], "crash\n");
        nodes[2].start();
        wait_for_start(&nodes[1], 2);
        nodes
            .iter()
            .for_each(|node| drop(wait_for_state(node, "ready")));
        // The new token is persisted.
        nodes.iter().for_each(Node::reload);
        assert_eq!([0, 1].map(|index| start_count(&nodes[index])), [2, 2]);
        nodes.into_iter().for_each(stop_node);
    });
}

/// The other two keep working: the revoked etcd member no longer counts towards the quorum.
#[test]
fn one_of_three_masters_is_revoked_by_another() {
    isolated_for(minutes(3), || {
        let (_lab, mut nodes) = masters::cluster(&[]);
        nodes.iter_mut().for_each(Node::start);
        masters::wait_for_one_cluster(&nodes);
        run_confirmed(&nodes[0], &["node", "revoke", "pluto"]);
        let stolen = nodes.pop().expect("three");
        for node in &nodes {
            wait_for_ready_nodes(node, &PAIR);
        }
        stop_node(stolen);
        // Losing one of two members would lose the quorum.
        for node in &nodes {
            wait_for_state(node, "ready");
        }
        nodes.into_iter().for_each(stop_node);
    });
}

#[test]
fn revoked_node_is_deleted_and_a_node_with_a_new_disk_rejoins() {
    isolated(|| {
        let (_lab, mut nodes) = cluster(&TRIO);
        start_all(&mut nodes);
        wait_for_ready_nodes(&nodes[0], &["mars", "pluto", "venus"]);
        run_confirmed(&nodes[0], &["node", "revoke", "pluto"]);
        wait_for_ready_nodes(&nodes[0], &["mars", "venus"]);

        // The API server still has the old node password.
        nodes[1].shut_down();
        fs::remove_dir_all(nodes[1].spec.storage.join("venus")).expect("its data");
        let marker = nodes[1].config.with_extension("toml.identity");
        fs::remove_file(marker).expect("identity marker");
        nodes[1].start();
        let is_pending = || {
            let stdout = nodes[0].run(&["node", "list"]).stdout;
            stdout
                .lines()
                .any(|line| line.starts_with("venus") && line.contains("requested to join"))
        };
        until(TIMEOUT, "venus is pending approval", is_pending);
        run_confirmed(&nodes[0], &["node", "accept", "venus"]);
        wait_for_state(&nodes[1], "ready");
        wait_for_ready_nodes(&nodes[0], &["mars", "venus"]);
        nodes.into_iter().for_each(stop_node);
    });
}
