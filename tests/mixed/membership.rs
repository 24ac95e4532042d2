//! Revocations in a mesh of both versions.

use std::process::Stdio;
use std::time::Instant;

use hepto_tests::{Lab, Node, isolated_for, replace_file, until};

use crate::{PROGRAM, SOON, installed, ours, released, released_enforces, reload, start_with};

/// Runs an administrator's command with the node's installed program; returns its standard error.
fn run(node: &Node, words: &[&str]) -> Result<String, String> {
    let mut command = node.command(words);
    command.args(["--yes", "--config"]).arg(&node.config);
    let child = node.home().space().spawn(command.stderr(Stdio::piped()));
    let output = child
        .expect("it starts")
        .wait_with_output()
        .expect("it ends");
    let text = String::from_utf8_lossy(&output.stderr).into_owned();
    if output.status.success() {
        Ok(text)
    } else {
        Err(text)
    }
}

fn has_peer(node: &Node, name: &str) -> bool {
    let peers = node.peers().expect("it runs");
    peers.iter().any(|peer| peer["name"] == name)
}

/// Four nodes, of which `earlier` runs the earlier release. The first is the master.
fn start(lab: &Lab, earlier: usize) -> Vec<Node> {
    let mut nodes = lab.nodes(&["grumpy", "sleepy", "happy", "doc"]);
    for (number, node) in nodes.iter_mut().enumerate() {
        start_with(
            lab,
            node,
            &if number == earlier {
                released()
            } else {
                ours()
            },
        );
    }
    Node::all_meet(&Vec::from_iter(&nodes), Instant::now(), SOON);
    nodes
}

#[test]
fn revoke_tells_the_truth_about_a_node_of_the_earlier_release() {
    isolated_for(6 * SOON, || {
        let lab = Lab::new(PROGRAM);
        let nodes = start(&lab, 1);
        let output = run(&nodes[0], &["node", "revoke", "doc"]).expect("it is stored");
        assert!(
            output.contains("enforced on this node and on: happy\n"),
            "{output}"
        );
        if released_enforces() {
            assert!(output.contains("not confirmed by: sleepy."), "{output}");
        } else {
            assert!(output.contains("NOT enforced on: sleepy."), "{output}");
            assert!(has_peer(&nodes[1], "doc"));
            reload(&nodes[1]);
        }
        until(SOON, "sleepy enforces it", || !has_peer(&nodes[1], "doc"));
        Node::all_meet(&Vec::from_iter(&nodes[..3]), Instant::now(), SOON);
    });
}

#[test]
fn decisions_hold_across_an_upgrade_and_a_rollback_of_the_master() {
    isolated_for(8 * SOON, || {
        let lab = Lab::new(PROGRAM);
        let nodes = start(&lab, 0);
        let (master, path) = (&nodes[0], installed(&lab, &nodes[0]));
        let refused =
            run(master, &["node", "revoke", "doc"]).expect_err("the node is not reloaded");
        assert!(refused.contains("E-CONTROL-OLD"), "{refused}");
        if released_enforces() {
            replace_file(&path, &released());
            run(master, &["node", "revoke", "doc"]).expect("the earlier release revokes");
            until(SOON, "this release enforces it", || {
                !has_peer(&nodes[1], "doc")
            });
            until(SOON, "the earlier release accepts", || {
                run(master, &["node", "accept", "doc"]).is_ok()
            });
            replace_file(&path, &ours());
            Node::all_meet(&Vec::from_iter(&nodes), Instant::now(), SOON);
        }
        reload(master);
        Node::all_meet(&Vec::from_iter(&nodes), Instant::now(), SOON);
        run(master, &["node", "revoke", "happy"]).expect("this release revokes");

        for (program, enforces) in [(released(), released_enforces()), (ours(), true)] {
            replace_file(&path, &program);
            reload(master);
            // Reports are checked against today's schema, so today's program asks for them.
            replace_file(&path, &ours());
            Node::all_meet(&[master, &nodes[1], &nodes[3]], Instant::now(), SOON);
            if enforces {
                until(SOON, "happy is out", || !has_peer(master, "happy"));
            }
            assert!(!has_peer(&nodes[1], "happy"));
        }
    });
}
