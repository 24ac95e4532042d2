//! Two node names that hash to the same IPv4 overlay address.

use std::collections::HashMap;
use std::net::IpAddr;

use hepto_base::name::{ClusterName, NodeName};
use hepto_mesh::address::Prefixes;
use hepto_tests::{Node, NodeSpec, TIMEOUT, isolated, stand_in, until, wait_for_mesh};

use crate::{PROGRAM, new_lab};

/// A small prefix, so that a collision is found quickly.
const OVERLAY: &str = "10.44.0.0/24";

#[test]
fn ipv4_collision_of_new_nodes_is_resolved_persistently() {
    isolated(|| {
        let lab = new_lab();
        // Neither node has run k3s, so the lower name keeps the address.
        let ([lower, higher], address) = colliding_names(&lab.cluster);
        let mut nodes = lab.nodes_with(&[&lower, &higher], with_small_overlay);
        nodes[0].start();
        assert_eq!(
            nodes[0].overlay()[0],
            address,
            "the address is a function of the name"
        );
        nodes[1].start();
        let resolved = wait_for_resolution(&nodes, address);
        nodes[1].crash();
        nodes[1].start();
        assert_eq!(
            nodes[1].overlay()[0],
            resolved,
            "the resolved address persists"
        );
        nodes.iter_mut().for_each(Node::crash);
        nodes.iter_mut().rev().for_each(Node::start);
        assert_eq!(wait_for_resolution(&nodes, address), resolved);
    });
}

#[test]
fn joining_node_resolves_ipv4_collision_before_k3s_starts() {
    isolated(|| {
        let lab = new_lab();
        // The joining node has the lower name, so the first node does not win by name.
        let ([joiner, first], address) = colliding_names(&lab.cluster);
        let configure = |spec| with_small_overlay(spec).with_k3s(&stand_in(PROGRAM));
        let mut nodes = lab.nodes_with(&[&first, &joiner], configure);
        nodes[0].start();
        nodes[0].wait_for_field("/k3s/ready", true);
        nodes[1].start();
        // Once ready, the stand-in has checked its config against the overlay addresses.
        nodes[1].wait_for_field("/k3s/ready", true);
        let resolved = wait_for_resolution(&nodes, address);
        let k3s_config = nodes[1]
            .exec(&["cat", "/etc/rancher/k3s/config.yaml"])
            .expect("the k3s config");
        assert!(
            k3s_config.contains(&resolved.to_string()),
            "{resolved} in:\n{k3s_config}"
        );
        let log = nodes[1].log();
        let position = |needle: &str| {
            log.find(needle)
                .unwrap_or_else(|| panic!("{needle} in:\n{log}"))
        };
        assert!(
            position("I-MESH-ADDRESS") < position("k3s is starting"),
            "k3s started first:\n{log}"
        );
        for node in nodes.iter_mut().rev() {
            node.shut_down();
        }
    });
}

/// Waits until the second node has changed its address and reaches the first, which keeps
/// `address`. Returns the new address.
fn wait_for_resolution(nodes: &[Node], address: IpAddr) -> IpAddr {
    until(TIMEOUT, "the joining node changes its address", || {
        nodes[1]
            .try_overlay()
            .is_ok_and(|addresses| addresses[0] != address)
    });
    wait_for_mesh([&nodes[0], &nodes[1]]);
    assert_eq!(
        nodes[0].overlay()[0],
        address,
        "the first node keeps its address"
    );
    nodes[1].overlay()[0]
}

fn with_small_overlay(spec: NodeSpec) -> NodeSpec {
    spec.with("mesh", &format!("ipv4 = {OVERLAY:?}"))
}

/// Returns two names in ascending order, and the initial IPv4 address that both have.
fn colliding_names(cluster: &str) -> ([String; 2], IpAddr) {
    let cluster: ClusterName = cluster.parse().expect("a cluster name");
    let prefixes =
        Prefixes::new(&cluster, None, OVERLAY.parse().expect("a prefix")).expect("valid prefixes");
    let mut taken = HashMap::new();
    for number in 0.. {
        let name = format!("node{number}");
        let parsed: NodeName = name.parse().expect("a node name");
        let address = prefixes.overlay_v4(&parsed, 0);
        if let Some(other) = taken.insert(address, name.clone()) {
            let mut names = [other, name];
            names.sort();
            return (names, address.into());
        }
    }
    unreachable!("there are more names than addresses")
}
