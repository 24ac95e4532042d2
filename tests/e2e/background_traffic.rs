//! Bandwidth used by an idle mesh.
//!
//! To measure another cluster size, run as root:
//! `HEPTO_PARAMS=nodes=60 cargo test --workspace --locked --test e2e background_traffic -- --ignored --show-output`

use std::collections::BTreeMap;
use std::thread;
use std::time::Duration;

use hepto_tests::{Capture, Datagram, Node, TIMEOUT, isolated_for, parameter};

use crate::{new_lab, seconds};

/// Seconds to wait before measuring. Newly connected nodes gossip and probe their paths.
const SETTLE_TIME: Duration = Duration::from_secs(90);
/// Seconds to measure: the interval between handshakes. Syncs become rarer only later.
const OBSERVATION: Duration = Duration::from_secs(120);
/// Limit per home and direction, for up to ten nodes. They need less than half of it, but a busy
/// host responds late, which causes retries. It grows with larger clusters.
const MAX_BYTES_PER_SEC: u64 = 300;
/// The mesh port.
const PORT: u16 = 51820;

/// Returns the size of the IP and UDP headers.
fn header_size(datagram: &Datagram) -> usize {
    8 + if datagram.to.is_ipv4() { 20 } else { 40 }
}

/// Counts packets and bytes by direction, kind and length.
fn tally(node: &Node, datagrams: &[Datagram]) -> BTreeMap<(&'static str, String), (u64, u64)> {
    let mut tally = BTreeMap::new();
    let is_mesh = |datagram: &&Datagram| {
        [datagram.from, datagram.to]
            .iter()
            .any(|end| end.port() == PORT)
    };
    for datagram in datagrams.iter().filter(is_mesh) {
        let is_local = |ip| node.spec.uplink.contains(&ip);
        let direction = match (is_local(datagram.from.ip()), is_local(datagram.to.ip())) {
            (true, false) => "sent",
            (false, true) => "received",
            _ => continue,
        };
        let kind = match datagram.bytes[..] {
            [kind @ 1..=3, 0, 0, 0, ..] => format!("handshake, message {kind}"),
            [4, 0, 0, 0, ..] => format!("session, {} bytes", datagram.bytes.len()),
            _ => format!("rendezvous, {} bytes", datagram.bytes.len()),
        };
        let (packets, bytes) = tally.entry((direction, kind)).or_insert((0, 0));
        *packets += 1;
        *bytes += (datagram.bytes.len() + header_size(datagram)) as u64;
    }
    tally
}

/// Waits until a node reaches `number` nodes, including itself.
fn wait_for_reachable(node: &Node, number: u64) {
    node.wait_for_status(TIMEOUT, &format!("it reaches {number}"), |status| {
        status["mesh"]["reachable"].as_u64() >= Some(number)
    });
}

#[test]
#[ignore = "waits for minutes: make test-slow"]
fn ten_idle_nodes_use_under_300_bytes_per_second_each() {
    let number: u64 = parameter("nodes", 10);
    isolated_for(
        SETTLE_TIME + OBSERVATION + seconds(180 + 10 * number),
        || {
            let lab = new_lab();
            let names: Vec<String> = (1..=number).map(|number| format!("n{number}")).collect();
            let mut nodes = lab.nodes(&names.iter().map(String::as_str).collect::<Vec<_>>());
            // Start the nodes one by one to limit the load.
            for (node, others) in nodes.iter_mut().zip(1..) {
                node.start();
                wait_for_reachable(node, others);
            }
            nodes
                .iter()
                .for_each(|node| wait_for_reachable(node, number));
            thread::sleep(SETTLE_TIME);
            // The first node is the anchor, which all others contact.
            let sampled = [&nodes[0], &nodes[nodes.len() - 1]];
            let captures = sampled.map(|node| Capture::start(node.home()));
            thread::sleep(OBSERVATION);
            for (node, capture) in sampled.into_iter().zip(&captures) {
                let tally = tally(node, &capture.datagrams());
                for direction in ["sent", "received"] {
                    let mut sum = 0;
                    for ((_, kind), (packets, bytes)) in tally
                        .iter()
                        .filter(|((counted, _), _)| *counted == direction)
                    {
                        println!(
                            "{} {direction} {packets:4} × {kind}: {bytes} bytes",
                            node.name()
                        );
                        sum += bytes;
                    }
                    let rate = sum / OBSERVATION.as_secs();
                    println!("{} {direction} {rate} bytes/s", node.name());
                    assert!(rate > 20, "the capture saw traffic");
                    assert!(
                        rate < MAX_BYTES_PER_SEC * number.max(10) / 10,
                        "{} {direction} {rate} bytes/s",
                        node.name()
                    );
                }
            }
        },
    );
}
