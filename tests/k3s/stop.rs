//! Stopping a node that runs k3s.

use std::time::{Duration, Instant};

use hepto_tests::{Inventory, assert_contains, isolated, until};
use nix::sys::signal::Signal;

use crate::{
    TIMEOUT, add_setting, got_sigterm, inject_faults, k3s_log, server, stand_in_pids, start_ready,
    start_with_pod, wait_all_exited,
};

#[test]
fn sigterm_stops_k3s_and_pods_and_cleans_up() {
    isolated(|| {
        let (_lab, mut node) = server();
        add_setting(&node, "k3s", "drain = \"120s\"");
        let before = Inventory::of(node.home());
        start_with_pod(&mut node);
        // Any wait for a deadline would take at least half of `k3s.drain`.
        assert!(node.stop(Duration::from_secs(55)).success());
        assert!(got_sigterm(&node, "pod"), "the pod received SIGTERM");
        assert!(
            !got_sigterm(&node, "shim"),
            "the shim must not receive SIGTERM: it waits for its pod"
        );
        wait_all_exited();
        before.assert_no_leaks(node.home());
    });
}

#[test]
fn process_that_ignores_sigterm_is_killed_after_the_grace_period() {
    isolated(|| {
        let (_lab, mut node) = server();
        let before = Inventory::of(node.home());
        add_setting(&node, "k3s", "drain = \"12s\"");
        inject_faults(&node, "ignore-term\n");
        start_ready(&mut node);
        let start = Instant::now();
        node.shut_down();
        // k3s gets part of the grace period and the pods get the rest. Anything left is then killed
        // and removed. With the default period, the part of k3s alone would be 30 s.
        let took = start.elapsed().as_secs_f64();
        assert!((4.0..30.0).contains(&took), "{took:.1} s");
        assert_contains(k3s_log(&node), &["SIGTERM: ignored"]);
        wait_all_exited();
        before.assert_no_leaks(node.home());
    });
}

#[test]
fn status_reports_that_the_node_is_stopping() {
    isolated(|| {
        let (_lab, mut node) = server();
        add_setting(&node, "k3s", "drain = \"30s\"");
        inject_faults(&node, "ignore-term\n");
        start_ready(&mut node);
        node.signal(Signal::SIGTERM);
        until(TIMEOUT, "it is stopping", || {
            // The node may serve a request before it handles the signal.
            node.status()
                .is_err_and(|error| error.contains("E-NOT-RUNNING") && error.contains("stopping"))
        });
        assert!(!stand_in_pids().is_empty(), "reported before k3s exits");
        // A second stop waits for the first to finish.
        node.run(&["stop"]).success();
        assert!(node.wait_for_exit(TIMEOUT).success(), "{}", node.log());
    });
}

#[test]
fn stop_cleans_up_after_a_crashed_supervisor() {
    isolated(|| {
        let (_lab, mut node) = server();
        let before = Inventory::of(node.home());
        start_with_pod(&mut node);
        node.crash();
        node.run(&["stop"]).success();
        assert!(got_sigterm(&node, "pod"));
        wait_all_exited();
        before.assert_no_leaks(node.home());
    });
}
