//! k3s is running but unhealthy.

use hepto_tests::{assert_contains, isolated, isolated_for, minutes, until};

use crate::{
    TIMEOUT, inject_faults, k3s_log, server, start_count, start_ready, stop_node, wait_for_state,
};

#[test]
fn every_k3s_start_gets_the_heartbeat_that_network_policies_need() {
    isolated(|| {
        let (_lab, mut node) = server();
        node.start();
        for start in 1..=2 {
            until(TIMEOUT, "a heartbeat follows the start", || {
                let log = k3s_log(&node);
                let since = log.split_once(&format!("starts for the {start}. time"));
                since.is_some_and(|(_, since)| since.contains("mars has a new heartbeat"))
            });
            inject_faults(&node, "crash\n");
        }
        stop_node(node);
    });
}

#[test]
fn hung_k3s_is_degraded_until_it_responds() {
    isolated_for(minutes(3), || {
        let (_lab, mut node) = server();
        let before = start_ready(&mut node);
        inject_faults(&node, "hang\n");
        let hung = wait_for_state(&node, "degraded");
        assert_eq!(hung["ready"], false);
        assert_contains(&hung["detail"], &["API server"]);
        assert_eq!(hung["pid"], before["pid"], "a degraded k3s is not killed");
        let reported = node
            .problem("W-K3S-DEGRADED")
            .expect("a diagnostic names the failed probe");
        let text = reported.to_string();
        assert!(text.contains("127.0.0.1:6443"), "{text}");
        assert!(
            !text.contains("://") && reported["fix"].is_string(),
            "{text}"
        );
        inject_faults(&node, "");
        let after = wait_for_state(&node, "ready");
        assert_eq!((&after["pid"], start_count(&node)), (&before["pid"], 1));
        assert_eq!(node.problem("W-K3S-DEGRADED"), None);
        stop_node(node);
    });
}

#[test]
fn k3s_that_hangs_at_startup_is_not_ready() {
    isolated(|| {
        let (_lab, mut node) = server();
        inject_faults(&node, "hang\n");
        node.start();
        let k3s_now = wait_for_state(&node, "joining");
        assert_eq!(k3s_now["ready"], false);
        // The node itself is up: systemd must not kill an agent whose server is unreachable.
        assert_eq!(node.cli(&["status"]).status.code(), Some(0));
        inject_faults(&node, "");
        wait_for_state(&node, "ready");
        assert_eq!(node.field("/k3s/restarts"), 0);
        stop_node(node);
    });
}
