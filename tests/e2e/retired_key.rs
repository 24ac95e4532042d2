//! Keys only move forward: late members get the current key, and a retired key is never reused.

use std::fs;

use hepto_mesh::core::Saved;
use hepto_tests::{Lab, Node, TIMEOUT, isolated, start_mesh, until, wait_for_mesh};

use crate::key_rotation::{INITIAL_KEY, key, nodes};
use crate::membership::{admin_ok, wait_for_applicant};
use crate::new_lab;

fn start(lab: &Lab, names: &[&str]) -> Vec<Node> {
    let mut nodes = nodes(lab, names, None);
    start_mesh(&mut nodes);
    nodes
}

fn wait_for_key(nodes: &[Node], expected: &str) {
    until(TIMEOUT, "every key file has the current key", || {
        nodes.iter().all(|node| key(node) == expected)
    });
}

/// Rotates the key, and returns the new one.
fn rotate(master: &Node) -> String {
    let before = key(master);
    admin_ok(master, &["keys", "rotate"]);
    until(TIMEOUT, "the master has a new key", || {
        key(master) != before
    });
    key(master)
}

/// Simulates an Ansible run with an outdated inventory.
fn write_first_key(node: &Node) {
    fs::write(&node.spec.overlay_key, INITIAL_KEY).expect("the key file");
    node.reload();
}

/// Ends every grace period, as if the node had run for that long.
fn end_grace_periods(node: &mut Node) {
    node.shut_down();
    let path = node.spec.storage.join(node.name()).join("mesh/book");
    let bytes = fs::read(&path).expect("the peer store");
    let cluster = node.spec.cluster.parse();
    let mut saved = Saved::decode(&bytes, &cluster.expect("a name")).expect("a peer store");
    saved.earlier_keys.clear();
    fs::write(&path, saved.encode()).expect("the peer store");
    node.start();
}

#[test]
fn node_accepted_after_a_rotation_gets_the_key_and_keeps_it() {
    isolated(|| {
        let lab = new_lab();
        let nodes = start(&lab, &["grumpy", "sleepy", "happy"]);
        admin_ok(&nodes[0], &["node", "revoke", "happy"]);
        let current = rotate(&nodes[0]);
        wait_for_applicant(&nodes[0], "happy");
        assert_eq!(key(&nodes[2]), INITIAL_KEY);
        admin_ok(&nodes[0], &["node", "accept", "happy"]);
        wait_for_key(&nodes, &current);
        // Like a node that joined after the rotation, it has no share of this key.
        write_first_key(&nodes[2]);
        wait_for_key(&nodes, &current);
        wait_for_mesh(&nodes);
    });
}

#[test]
fn first_key_is_ignored_after_two_rotations_but_a_new_manual_key_is_used() {
    isolated(|| {
        let lab = new_lab();
        let mut nodes = start(&lab, &["grumpy", "sleepy"]);
        for _ in 0..2 {
            wait_for_key(&nodes, &rotate(&nodes[0]));
            nodes.iter_mut().for_each(end_grace_periods);
            wait_for_mesh(&nodes);
        }
        let current = key(&nodes[0]);
        nodes.iter().for_each(write_first_key);
        wait_for_key(&nodes, &current);
        wait_for_mesh(&nodes);
        for node in &nodes {
            node.wait_for_problem("W-MESH-KEY-IGNORED", TIMEOUT);
        }

        let manual = "KeyByHandKeyByHandKeyByHand01234";
        nodes.iter_mut().for_each(Node::shut_down);
        for node in &mut nodes {
            fs::write(&node.spec.overlay_key, manual).expect("the key file");
            node.start();
        }
        wait_for_mesh(&nodes);
        for node in &nodes {
            node.wait_for_problem("W-MESH-KEY-MANUAL", TIMEOUT);
            assert_eq!(key(node), manual);
        }
    });
}

/// The `hepto-node` commands in the code blocks of a page's section.
fn commands<'a>(page: &'a str, heading: &str) -> Vec<&'a str> {
    let (_, section) = page.split_once(heading).expect("the section");
    let section = section.split("\n## ").next().unwrap_or(section);
    section
        .lines()
        .filter_map(|line| line.strip_prefix("hepto-node "))
        .collect()
}

#[test]
fn ansible_guide_keeps_the_new_key_from_the_stolen_node() {
    isolated(|| {
        let commands = commands(
            include_str!("../../docs/cluster/manual-setup.md"),
            "### Rotate the overlay key with Ansible",
        );
        let lab = new_lab();
        let nodes = start(&lab, &["grumpy", "sleepy", "happy"]);
        for command in commands {
            let args: Vec<&str> = command.split(' ').collect();
            match command {
                "node list" => assert_eq!(nodes[0].run(&args).code, 0),
                _ => admin_ok(&nodes[0], &args),
            }
        }
        until(TIMEOUT, "the members have a new key", || {
            key(&nodes[0]) != INITIAL_KEY && key(&nodes[1]) == key(&nodes[0])
        });
        nodes[2].wait_for_problem("E-MESH-SHUT-OUT", TIMEOUT);
        assert_eq!(key(&nodes[2]), INITIAL_KEY);
    });
}
