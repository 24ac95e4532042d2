//! Revocations and key rotations take effect in Kubernetes.

use std::fs;
use std::process::Stdio;

use hepto_tests::{Node, isolated_for, until};

use crate::cluster::cluster;
use crate::common::ready_nodes;
use crate::{
    TIMEOUT, inject_faults, masters, node_path, reload_and_wait, start_count, stop_node,
    wait_for_state,
};

fn run_confirmed(node: &Node, args: &[&str]) {
    let mut command = node.command(args);
    command.args(["--yes", "--config"]).arg(&node.config);
    command.stdout(Stdio::piped()).stderr(Stdio::piped());
    let child = node.home().space().spawn(&mut command);
    let output = child.expect("hepto-node starts").wait_with_output();
    let output = output.expect("wait for the child");
    let stderr = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{args:?}: {stderr}");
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
    isolated_for(8 * TIMEOUT, || {
        let (_lab, mut nodes) = cluster();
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
        until(TIMEOUT, "the agent's k3s is restarted", || {
            start_count(&nodes[1]) == 2
        });
        nodes
            .iter()
            .for_each(|node| drop(wait_for_state(node, "ready")));
        // The new token is persisted.
        nodes.iter().for_each(reload_and_wait);
        assert_eq!([0, 1].map(|index| start_count(&nodes[index])), [2, 2]);
        nodes.into_iter().for_each(stop_node);
    });
}

/// The other two keep working: the revoked etcd member no longer counts towards the quorum.
#[test]
fn one_of_three_masters_is_revoked_by_another() {
    isolated_for(6 * TIMEOUT, || {
        let (_lab, mut nodes) = masters::cluster(&[]);
        nodes.iter_mut().for_each(Node::start);
        masters::wait_for_one_cluster(&nodes);
        run_confirmed(&nodes[0], &["node", "revoke", "pluto"]);
        let stolen = nodes.pop().expect("three");
        until(TIMEOUT, "both masters list two nodes", || {
            nodes
                .iter()
                .all(|node| ready_nodes(node) == ["mars", "venus"])
        });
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
    isolated_for(6 * TIMEOUT, || {
        let (_lab, mut nodes) = cluster();
        nodes.iter_mut().for_each(Node::start);
        for node in &nodes {
            wait_for_state(node, "ready");
        }
        until(TIMEOUT, "all nodes are Ready", || {
            ready_nodes(&nodes[0]).len() == 3
        });
        run_confirmed(&nodes[0], &["node", "revoke", "pluto"]);
        until(TIMEOUT, "two nodes are Ready", || {
            ready_nodes(&nodes[0]) == ["mars", "venus"]
        });

        // The API server still has the old node password.
        assert!(nodes[1].stop(TIMEOUT).success(), "{}", nodes[1].log());
        fs::remove_dir_all(nodes[1].spec.storage.join("venus")).expect("its data");
        let mut marker = nodes[1].config.clone().into_os_string();
        marker.push(".identity");
        fs::remove_file(marker).expect("identity marker");
        nodes[1].start();
        let is_pending = || {
            let mut command = nodes[0].command(&["node", "list", "--config"]);
            command.arg(&nodes[0].config).stdout(Stdio::piped());
            let child = nodes[0].home().space().spawn(&mut command);
            let output = child.expect("hepto-node starts").wait_with_output();
            let stdout = output.expect("wait for the child").stdout;
            let stdout = String::from_utf8_lossy(&stdout).into_owned();
            stdout
                .lines()
                .any(|line| line.starts_with("venus") && line.contains("requested to join"))
        };
        until(TIMEOUT, "venus is pending approval", is_pending);
        run_confirmed(&nodes[0], &["node", "accept", "venus"]);
        wait_for_state(&nodes[1], "ready");
        until(TIMEOUT, "venus is Ready again", || {
            ready_nodes(&nodes[0]) == ["mars", "venus"]
        });
        nodes.into_iter().for_each(stop_node);
    });
}
