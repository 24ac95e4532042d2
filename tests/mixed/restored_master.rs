//! Agents of both versions, behind NAT, follow a master that was their only anchor.

use std::fs;
use std::process::Command;
use std::time::Instant;

use hepto_tests::{Lab, Node, NodeSpec, Router, TIMEOUT, isolated_for, wait_for_mesh};

use crate::{PROGRAM, released_binary, released_has_command, start_with, wait_for_gossip};

/// A first takeover that reached two nodes.
const GENERATION: u64 = 1 << 32 | 2 << 24;

/// Whether the earlier release publishes a public address that only one peer has observed. The
/// first release needs two. Behind NAT with one anchor, it is therefore reachable only through that
/// anchor, unless `mesh.endpoints` is set: see `docs/reference/earlier-builds.md`.
fn released_discovers_its_endpoint() -> bool {
    released_has_command(&["invite"])
}

fn check(nat: bool) {
    let lab = Lab::new(PROGRAM);
    let homes = [2, 3].map(|number| Router::create(&lab, number));
    let agent = |index: usize, name: &str, nat| {
        let (router, home) = &homes[index];
        router.drop_family("ip6");
        let mut spec = router.spec(&lab, name).with_master("mars");
        if name == "pluto" && !released_discovers_its_endpoint() {
            // The router's public address. Its port stays closed, so this still needs hole punching.
            spec = spec.with("mesh", r#"endpoints = ["192.168.77.203:51820"]"#);
        }
        for (default, gateway) in ["0.0.0.0/0", "::/0"].into_iter().zip(spec.gateways) {
            let default = default.parse().expect("a network");
            home.space().route(default, gateway, None).expect("a route");
        }
        lab.node(home, NodeSpec { nat, ..spec })
    };
    let mut nodes = vec![agent(0, "venus", nat), agent(1, "pluto", false)];
    let mut old = lab.nodes(&["mars"]).remove(0);
    old.start();
    nodes[0].start();
    start_with(&lab, &mut nodes[1], &released_binary());
    wait_for_mesh(nodes.iter().chain([&old]));
    old.shut_down();

    let spec = NodeSpec {
        nat,
        ..homes[0].0.second_spec(&lab, "mars")
    };
    let mut master = lab.node_at(&homes[0].1, spec, lab.directory.join("restored.toml"));
    let [from, to] = [&old, &master].map(|node| node.spec.storage.join("mars"));
    let copied = Command::new("cp").arg("-a").args([&from, &to]).status();
    assert!(copied.expect("cp").success());
    fs::write(to.join("mesh/restored"), format!("{GENERATION}\n")).expect("the storage");
    master.start();
    nodes.push(master);
    let connect = |nodes: &[Node], event| {
        let time = Node::wait_for_mesh(
            &nodes.iter().collect::<Vec<_>>(),
            Instant::now(),
            3 * TIMEOUT,
        );
        println!("connected {time:?} after the {event}");
    };
    connect(&nodes, "takeover");

    old.start();
    assert_eq!(old.wait_for_exit(3 * TIMEOUT).code(), Some(78));
    connect(&nodes, "old master's return");

    // This also upgrades pluto, which changes its preshared key with the master.
    nodes.iter_mut().for_each(Node::shut_down);
    nodes[1].start();
    nodes[1].wait_for_problem("E-MESH-ANCHORS", TIMEOUT);
    nodes[0].start();
    nodes[2].start();
    connect(&nodes, "reboot");
    nodes[1].wait_for_no_problem("E-MESH-ANCHORS", TIMEOUT);
    wait_for_gossip(&nodes);
}

#[test]
fn agents_follow_a_second_node_with_its_own_address() {
    isolated_for(12 * TIMEOUT, || check(false));
}

#[test]
fn agents_follow_a_second_node_in_nat_mode() {
    isolated_for(12 * TIMEOUT, || check(true));
}
