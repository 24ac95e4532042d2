//! Two node names that hash to the same IPv4 overlay address.

use std::collections::HashMap;
use std::net::IpAddr;

use std::time::Instant;

use hepto_base::name::{ClusterName, NodeName};
use hepto_mesh::address::Prefixes;
use hepto_tests::{Lab, Node, NodeSpec, isolated, stand_in, within};

use crate::{PROGRAM, TIMEOUT, new_lab};

/// A small prefix, so that a collision is found quickly.
const OVERLAY: &str = "10.44.0.0/24";

#[test]
fn ipv4_collision_of_new_nodes_is_resolved_persistently() {
    isolated(|| {
        let lab = new_lab();
        // Neither node has run k3s, so the lower name keeps the address.
        let Pair {
            lower,
            higher,
            address,
        } = Pair::of(&lab.cluster);
        let mut nodes = [
            lab.node(&lab.home(1), spec(&lab, 1, &lower, &lower)),
            lab.node(&lab.home(2), spec(&lab, 2, &higher, &lower)),
        ];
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
        let Pair {
            lower: joiner,
            higher: first,
            address,
        } = Pair::of(&lab.cluster);
        let k3s = format!("binary = {:?}", stand_in(PROGRAM));
        let with_k3s = |spec: NodeSpec| spec.without("k3s").with("k3s", &k3s);
        let mut nodes = [
            lab.node(&lab.home(1), with_k3s(spec(&lab, 1, &first, &first))),
            lab.node(&lab.home(2), with_k3s(spec(&lab, 2, &joiner, &first))),
        ];
        nodes[0].start();
        wait_for_k3s(&nodes[0]);
        nodes[1].start();
        // Once ready, the stand-in has checked its config against the overlay addresses.
        wait_for_k3s(&nodes[1]);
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
            assert!(node.stop(TIMEOUT).success());
        }
    });
}

fn spec(lab: &Lab, number: u8, name: &str, master: &str) -> NodeSpec {
    let spec = NodeSpec {
        master: master.to_owned(),
        ..lab.spec(number, name)
    };
    spec.with("mesh", &format!("ipv4 = {OVERLAY:?}"))
}

fn wait_for_k3s(node: &Node) {
    let poll = || {
        let status = node.status()?;
        (status["k3s"]["ready"] == true)
            .then_some(())
            .ok_or(status.to_string())
    };
    within(TIMEOUT, &format!("k3s of {} is ready", node.name()), poll);
}

/// Waits until the second node has changed its address and reaches the first, which keeps
/// `address`. Returns the new address.
fn wait_for_resolution(nodes: &[Node; 2], address: IpAddr) -> IpAddr {
    hepto_tests::until(TIMEOUT, "the joining node changes its address", || {
        nodes[1]
            .try_overlay()
            .is_ok_and(|addresses| addresses[0] != address)
    });
    Node::wait_for_mesh(&[&nodes[0], &nodes[1]], Instant::now(), TIMEOUT);
    assert_eq!(
        nodes[0].overlay()[0],
        address,
        "the first node keeps its address"
    );
    nodes[1].overlay()[0]
}

/// Two names with the same initial IPv4 address.
struct Pair {
    lower: String,
    higher: String,
    address: IpAddr,
}

impl Pair {
    fn of(cluster: &str) -> Pair {
        let cluster: ClusterName = cluster.parse().expect("a cluster name");
        let prefixes = Prefixes::new(&cluster, None, OVERLAY.parse().expect("a prefix"))
            .expect("valid prefixes");
        let mut taken = HashMap::new();
        for number in 0.. {
            let name = format!("node{number}");
            let parsed: NodeName = name.parse().expect("a node name");
            let address = prefixes.overlay_v4(&parsed, 0);
            if let Some(other) = taken.insert(address, name.clone()) {
                let (lower, higher) = if other < name {
                    (other, name)
                } else {
                    (name, other)
                };
                return Pair {
                    lower,
                    higher,
                    address: address.into(),
                };
            }
        }
        unreachable!("there are more names than addresses")
    }
}
