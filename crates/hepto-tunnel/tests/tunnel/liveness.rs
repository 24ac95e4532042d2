//! A failed node is detected as quickly in a large cluster as in a small one.

use std::time::Duration;

use crate::home::{PSK, TIMEOUT, inner_addresses, switched_nodes, wait_for};

/// Peers without a session, added to lengthen the probe interval.
const EXTRA_PEERS: std::ops::Range<u8> = 10..250;

/// The idle time after which a node with that many peers probes one without a report.
const MAX_IDLE_TIMEOUT: Duration = Duration::from_secs(17);

#[test]
fn missing_report_triggers_probe_on_other_nodes() {
    let (_switch, mut nodes) = switched_nodes(3, |_| {});
    for node in &nodes {
        node.tunnel.set_addresses(inner_addresses(node.number));
    }
    let [one, two, three] = &nodes[..] else {
        panic!("three nodes")
    };
    EXTRA_PEERS.for_each(|other| two.add_peer(other, PSK));
    one.connect(2, "192.0.2.2:51820");
    three.connect(1, "192.0.2.1:51820");
    three.connect(2, "192.0.2.2:51820");
    // Both receive from node 3 at about the same time and send it nothing afterwards.
    assert!(three.reaches(one, TIMEOUT) && three.reaches(two, TIMEOUT));
    drop(nodes.pop());

    let idle_at_first_probe = wait_for("node 2 to probe node 3", || {
        let report = nodes[1].report(3);
        report.last_received?.checked_sub(report.unanswered?)
    });
    assert!(idle_at_first_probe < MAX_IDLE_TIMEOUT);
}
