//! Senders of both versions agree on the alerts.

use std::thread::sleep;
use std::time::Duration;

use hepto_tests::{
    Lab, Node, TIMEOUT, Webhook, assert_contains, isolated_for, minutes, replace_file,
    wait_for_mesh,
};
use serde_json::json;

use crate::{
    PROGRAM, current_binary, install_path, released_binary, running_binary_size, start_with,
};

const SPEED: u32 = 20;
/// At that speed, this is longer than a sender needs to raise or resolve an alert.
const QUIET_PERIOD: Duration = Duration::from_secs(60);

#[test]
fn open_alert_is_not_repeated_by_a_rollback_or_an_upgrade() {
    isolated_for(minutes(15), || {
        let lab = Lab::new(PROGRAM);
        let old = released_binary();
        let new = current_binary();
        // Both nodes report the differing MTUs. The releases have different keys for that.
        let venus = lab.spec(2, "venus").with_master("mars");
        let mut nodes = [
            lab.node(&lab.home(1), lab.spec(1, "mars")),
            lab.node(&lab.home(2), venus.with("network", "mtu = 1380")),
        ];
        for node in &mut nodes {
            node.set_env("HEPTO_DEBUG_NOTIFY_SPEED", SPEED);
            start_with(&lab, node, &new);
        }
        wait_for_mesh(&nodes);
        let webhook = Webhook::start(&lab);
        let add = [
            "notify",
            "add",
            &webhook.url,
            "--no-test",
            "--senders",
            "venus",
        ];
        nodes[0].run(&add).success();
        assert_contains(webhook.next(2 * TIMEOUT), &["W-MESH-MTU"]);

        let path = install_path(&lab, &nodes[0]);
        for binary in [&old, &new] {
            replace_file(&path, binary);
            nodes[0].reload();
            replace_file(&path, &new);
            assert_eq!(running_binary_size(&nodes[0]), binary.len() as u64);
            sleep(QUIET_PERIOD);
            assert_eq!(json!(webhook.take()), json!([]));
        }
        nodes.iter_mut().for_each(Node::shut_down);
    });
}
