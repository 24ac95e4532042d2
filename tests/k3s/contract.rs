//! A node satisfies the stand-in's contract, and the stand-in detects violations.

use std::fs;
use std::process::Command;

use hepto_tests::{isolated, stand_in, stored_path};

use crate::{
    PROGRAM, k3s_log, node_path, server, start_count, start_ready, stop_node, wait_for_ready_nodes,
    wait_for_state,
};

#[test]
fn single_server_becomes_ready() {
    isolated(|| {
        let (_lab, mut node) = server();
        let k3s = start_ready(&mut node);
        assert_eq!(k3s["ready"], true);
        assert_eq!(k3s["restarts"], 0, "{}", k3s_log(&node));
        assert_eq!(start_count(&node), 1);
        assert!(!k3s_log(&node).contains("contract broken"));
        // The PID is in the host's namespace, and runs the node's stored copy of the stand-in.
        let program = fs::read_link(format!("/proc/{}/exe", k3s["pid"]))
            .expect("the process that `status` names");
        let copy = stored_path(&node.spec.storage, &stand_in(PROGRAM));
        assert_eq!(program, copy, "{k3s}");
        assert!(node.log().contains("k3s is ready"), "{}", node.log());
        wait_for_ready_nodes(&node, &["mars"]);
        stop_node(node);
    });
}

#[test]
fn huge_pages_are_enabled_for_k3s_but_not_the_supervisor() {
    isolated(|| {
        let (_lab, mut node) = server();
        let k3s = start_ready(&mut node);
        let thp_enabled = |pid: &str| {
            let status =
                fs::read_to_string(format!("/proc/{pid}/status")).expect("node is running");
            let mut lines = status.lines();
            let line = lines.find_map(|line| line.strip_prefix("THP_enabled:"));
            line.map(|value| value.trim() == "1")
        };
        assert_eq!(thp_enabled(&node.pid().to_string()), Some(false));
        assert_eq!(thp_enabled(&k3s["pid"].to_string()), Some(true));
        stop_node(node);
    });
}

#[test]
fn host_sysctls_are_unchanged() {
    isolated(|| {
        let files = [
            "vm/overcommit_memory",
            "kernel/panic",
            "kernel/panic_on_oops",
        ];
        let read = || {
            files.map(|name| {
                fs::read_to_string(format!("/proc/sys/{name}")).expect("read the sysctl")
            })
        };
        let before = read();
        let (_lab, mut node) = server();
        node.start();
        // The stand-in writes them, as the kubelet does, and reads them back.
        wait_for_state(&node, "ready");
        assert_eq!(read(), before);
        stop_node(node);
    });
}

#[test]
fn restart_keeps_certificates_and_password() {
    isolated(|| {
        let (_lab, mut node) = server();
        start_ready(&mut node);
        let certificates = node_path(&node, "rancher/server/tls/server-ca.crt");
        let before = fs::read(&certificates).expect("read the cluster CA");
        node.shut_down();
        start_ready(&mut node);
        assert_eq!(start_count(&node), 2);
        assert_eq!(
            fs::read(&certificates).expect("read the cluster CA"),
            before
        );
        assert!(
            !k3s_log(&node).contains("Node password rejected"),
            "{}",
            k3s_log(&node)
        );
        stop_node(node);
    });
}

/// Tests the stand-in itself: outside a node, it reports the violations.
#[test]
fn stand_in_refuses_to_run_outside_a_sandbox() {
    isolated(|| {
        let directory = tempfile::tempdir().expect("directory");
        let config = directory.path().join("config.yaml");
        let text = "data-dir: \"/var/lib/rancher/k3s\"\nnode-name: \"mars\"\nnode-ip: \"10.44.0.1\"\ntoken: \"x\"\n";
        fs::write(&config, text).expect("a config file");
        let mut command = Command::new(stand_in(PROGRAM));
        command
            .args(["server", "--config"])
            .arg(&config)
            .env("INVOCATION_ID", "x");
        let output = command.output().expect("the stand-in starts");
        assert_eq!(output.status.code(), Some(64));
        let stderr = String::from_utf8_lossy(&output.stderr);
        for line in [
            "token is in the config file",
            "INVOCATION_ID is in the environment",
            "not of the node's init",
            "/var/lib/kubelet is not the node's own mount",
            "is not on flannel-iface",
            "is not of mode 0600",
        ] {
            assert!(stderr.contains(line), "{line:?} is missing in\n{stderr}");
        }
    });
}
