//! UDP segmentation offload (bursts) on a host that corrupts such packets.

use hepto_tests::{Filter, TIMEOUT, assert_contains, isolated, start_mesh};
use serde_json::json;

use crate::new_lab;

#[test]
fn burst_loss_is_detected_and_bursts_can_be_disabled() {
    isolated(|| {
        let lab = new_lab();
        let mut nodes = lab.nodes(&["mars", "venus"]);
        nodes[1].edit_config("[network]", "[network]\nudp_bursts = \"off\"");
        // The lab network carries a burst unsegmented, as one large packet.
        let _filters = [
            Filter::mtu_black_hole(&lab.internet, nodes[0].home(), 1500),
            Filter::mtu_black_hole(&lab.internet, nodes[1].home(), 1500),
        ];
        start_mesh(&mut nodes);
        let warning = nodes[0].wait_for_problem("W-TUNNEL-KERNEL", TIMEOUT);
        assert_contains(&warning["what"], &["venus"]);
        let warning = nodes[1].problem("W-TUNNEL-KERNEL");
        assert_eq!(warning, None, "venus sends no bursts");
        for node in &nodes {
            let offload = node.field("/mesh/offload");
            assert_eq!(offload, json!(["tso", "udp_gro"]));
        }
    });
}
