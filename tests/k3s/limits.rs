//! Resource limits are enforced, reported, and updated by a reload.

use std::fs;

use hepto_tests::{Node, assert_contains, isolated, until, within};
use serde_json::Value;

use crate::{
    TIMEOUT, node_path, server, start_with_pod, stop_node, wait_for_pid, wait_for_state, with_k3s,
};

fn limits(node: &Node) -> Value {
    node.field("/limits")
}

#[test]
fn limits_apply_to_the_whole_node_and_reload_without_stopping_pods() {
    isolated(|| {
        let (lab, node) = server();
        let spec = with_k3s(lab.spec(1, "mars"))
            .with("limits", "memory = \"1G\"")
            .with("limits", "cpu = 1.5")
            .with("limits", "pids = 1000")
            .with("limits", "bandwidth = { up = \"20M\", down = \"50M\" }");
        let home = node.home().clone();
        let mut node = lab.node(&home, spec);
        let pod = start_with_pod(&mut node);
        let status = limits(&node);
        assert_eq!(status["memory_bytes"]["limit"], 1_u64 << 30, "{status}");
        assert_eq!(status["cpu_thousandths"]["limit"], 1500, "{status}");
        assert_eq!(status["pids"]["limit"], 1000, "{status}");
        assert_eq!(status["up"]["limit_bits_s"], 20_000_000, "{status}");
        assert_eq!(status["down"]["limit_bits_s"], 50_000_000, "{status}");
        for used in ["memory_bytes", "pids"] {
            assert!(status[used]["used"].as_u64() > Some(0), "{used}: {status}");
        }
        // The host's resources beyond the limit are reserved in the kubelet.
        let config = fs::read_to_string(node_path(&node, "etc-rancher").join("k3s/config.yaml"));
        let config = config.expect("k3s's settings");
        assert!(config.contains("system-reserved="), "{config}");
        // So is the share of the limit that k3s needs.
        assert!(config.contains("kube-reserved=memory="), "{config}");
        until(TIMEOUT, "sent bytes are counted", || {
            limits(&node)["up"]["bytes"].as_u64() > Some(0)
        });
        let queues = node
            .exec_net(&["tc", "class", "show", "dev", "uplink"])
            .expect("tc");
        assert!(queues.contains("ceil 20Mbit"), "{queues}");

        // tail buffers its whole input in search of the last line.
        let hog = node.cli(&["exec", "--", "tail", "/dev/zero"]);
        assert!(!hog.status.success());
        let reported = node.wait_for_problem("W-LIMITS-SHORT", TIMEOUT);
        assert_contains(&reported["what"], &["limits.memory", "tail"]);
        assert_eq!(limits(&node)["memory_bytes"]["hit"], 1);
        assert_eq!(
            wait_for_pid(&node, "pod"),
            pod,
            "the idle pod keeps running"
        );

        node.edit_config("\"1G\"", "\"2G\"");
        node.edit_config("\"20M\"", "\"10M\"");
        node.edit_config("pids = 1000\n", "");
        node.reload();
        let changed = || {
            let status = limits(&node);
            let new = status["memory_bytes"]["limit"] == 2_u64 << 30
                && status["pids"]["limit"].is_null()
                && status["up"]["limit_bits_s"] == 10_000_000;
            if new { Ok(()) } else { Err(status.to_string()) }
        };
        within(TIMEOUT, "the new limits apply", changed);
        let queues = node
            .exec_net(&["tc", "class", "show", "dev", "uplink"])
            .expect("tc");
        assert!(
            queues.contains("ceil 10Mbit") && !queues.contains("ceil 20Mbit"),
            "{queues}"
        );
        assert_eq!(wait_for_pid(&node, "pod"), pod, "the pod keeps running");
        wait_for_state(&node, "ready");
        stop_node(node);
    });
}
