//! A node whose peer store is full of unreachable nodes.

use std::fs;
use std::thread;
use std::time::Duration;

use hepto_base::name::ClusterName;
use hepto_mesh::core::{Saved, SavedMember};
use hepto_mesh::identity::Identity;
use hepto_mesh::record::{Content, Endpoint, EndpointKind, Record, Sequence};
use hepto_tests::{Lab, Node, NodeSpec, isolated_for};
use rand_chacha::ChaCha20Rng;
use rand_chacha::rand_core::SeedableRng;

use crate::cost::{self, Cost};
use crate::{TIMEOUT, program};

/// Duration of the measurement.
const OBSERVATION: Duration = Duration::from_secs(60);

/// Encodes a peer store with `count` unreachable members.
fn peer_store(cluster: &ClusterName, count: usize) -> Vec<u8> {
    let rng = &mut ChaCha20Rng::seed_from_u64(1);
    let member = |number: usize| {
        let identity = Identity::generate(rng);
        let address = format!("[2001:db8:77::2:{number:x}]:51820");
        let content = Content {
            attempt: 0,
            flags: 0,
            name: format!("s{number}").parse().expect("a name"),
            sequence: Sequence {
                start: 1,
                change: 1,
            },
            endpoints: vec![Endpoint {
                kind: EndpointKind::Interface,
                address: address.parse().expect("an address"),
            }],
            key_ids: [0; 2],
            mtu: 1420,
            identity: identity.public(),
            wireguard: identity.wireguard_public(),
            tail: Vec::new(),
        };
        SavedMember {
            record: Record::sign(content, cluster, &identity),
            idle: Duration::ZERO,
            unreachable: Duration::ZERO,
        }
    };
    let saved = Saved {
        members: (0..count).map(member).collect(),
        ..Saved::default()
    };
    saved.encode()
}

#[test]
fn offline_peers() {
    isolated_for(2 * TIMEOUT, || {
        let lab = Lab::new(&program());
        let start = |home: u8, name: &str, count: usize| {
            // Use separate clusters, or the nodes would gossip their members to each other.
            let spec = NodeSpec {
                cluster: format!("{name}es"),
                ..lab.spec(home, name)
            };
            let cluster: ClusterName = spec.cluster.parse().expect("a name");
            let mut node: Node = lab.node(&lab.home(home), spec);
            let dir = node.spec.storage.join(name).join("mesh");
            fs::create_dir_all(&dir).expect("a directory");
            fs::write(dir.join("book"), peer_store(&cluster, count)).expect("write the peer store");
            node.claim();
            node.start();
            node
        };
        let nodes = [start(1, "mars", 25), start(2, "venus", 250)];
        thread::sleep(OBSERVATION);
        let [typical, large] = nodes.map(|node| Cost {
            time: cost::cpu_time(&node),
            memory: node.memory().resident,
        });
        cost::row(
            "the first minute with a peer store of offline nodes (CPU time)",
            ("25 nodes", typical),
            ("250 nodes", large),
        );
    });
}
