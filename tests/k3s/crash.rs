//! k3s exits unexpectedly.

use std::fs;
use std::time::SystemTime;

use hepto_tests::isolated;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use crate::{
    TIMEOUT, inject_faults, server, start_pod, start_ready, start_with_pod, stop_node,
    wait_for_pid, wait_for_start, wait_for_state,
};

#[test]
fn k3s_is_restarted_after_a_crash_and_pods_survive() {
    isolated(|| {
        let (_lab, mut node) = server();
        let pod = start_with_pod(&mut node);
        let before = node.field("/k3s/pid");
        inject_faults(&node, "leave-children\ncrash\n");
        wait_for_start(&node, 2);
        let after = wait_for_state(&node, "ready");
        assert_eq!(after["restarts"], 1);
        assert_ne!(after["pid"], before);
        assert_eq!(wait_for_pid(&node, "pod"), pod, "the pod keeps running");
        assert!(node.log().contains("crash: as told"), "{}", node.log());
        stop_node(node);
    });
}

#[test]
fn crash_loop_backs_off() {
    isolated(|| {
        let (_lab, mut node) = server();
        inject_faults(&node, "crash-loop\n");
        node.start();
        let status = node.wait_for_status(TIMEOUT, "the fourth backoff", |status| {
            status["k3s"]["restarts"].as_u64() >= Some(4) && status["k3s"]["state"] == "backing off"
        });
        // The times are from the log, because a late poll would shorten the next delay.
        let log = node.log();
        let times: Vec<SystemTime> = log
            .lines()
            .filter(|line| line.contains("k3s is starting"))
            .filter_map(|line| humantime::parse_rfc3339(line.split(' ').next()?).ok())
            .collect();
        assert!(times.len() >= 4, "{log}");
        // The backoff is 1 s, then at least half of 2 s and of 4 s.
        let delays: Vec<f64> = times
            .windows(2)
            .map(|pair| pair[1].duration_since(pair[0]).unwrap().as_secs_f64())
            .collect();
        assert!(
            delays[0] >= 0.7 && delays[1] >= 0.7 && delays[2] >= 1.7,
            "{delays:?}"
        );
        assert_eq!(status["k3s"]["ready"], false);
        // The diagnostic quotes k3s's last error until k3s is ready again.
        let reported = node
            .problem("W-K3S-BACKOFF")
            .expect("a diagnostic gives the reason");
        let what = reported["what"].as_str().unwrap_or_default();
        let k3s_error = "starting kubernetes: crash-loop: as told";
        assert!(
            what.contains(k3s_error) && !what.contains("msg="),
            "{reported}"
        );
        assert_eq!(status["starting"], false);
        inject_faults(&node, "");
        let current = wait_for_state(&node, "ready");
        assert_eq!(node.problem("W-K3S-BACKOFF"), None);
        assert_eq!(current["detail"], serde_json::Value::Null);
        stop_node(node);
    });
}

#[test]
fn sandbox_is_recreated_after_its_init_dies() {
    isolated(|| {
        let (_lab, mut node) = server();
        let before = start_ready(&mut node);
        start_pod(&node);
        let status =
            fs::read_to_string(format!("/proc/{}/status", before["pid"])).expect("k3s runs");
        let parent = status
            .lines()
            .find_map(|line| line.strip_prefix("PPid:"))
            .expect("a parent");
        let init = Pid::from_raw(parent.trim().parse().expect("a pid"));
        inject_faults(&node, "");
        kill(init, Signal::SIGKILL).expect("kill the node's init");
        wait_for_start(&node, 2);
        let after = wait_for_state(&node, "ready");
        assert_ne!(after["pid"], before["pid"]);
        stop_node(node);
    });
}
