//! `hepto-node kubectl`, before and after the cluster is up. `tests/sandbox/exec.rs` tests which
//! files it can access.

use std::fs;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use hepto_tests::{Lab, Node, Outcome, isolated};

use crate::{
    PROGRAM, inject_faults, node_path, server, start_ready, stop_node, wait_for_state, with_k3s,
};

const NOT_UP: [&str; 2] = ["E-KUBECTL-NO-K3S", "hepto-node wait --for k3s"];

/// Asserts that `kubectl get nodes` fails and prints each of `parts`.
fn assert_kubectl_fails(node: &Node, parts: &[&str]) {
    Outcome::from(node.cli(&["kubectl", "get", "nodes"])).assert_fails(parts);
}

#[test]
fn kubectl_reports_that_the_cluster_is_not_up() {
    isolated(|| {
        let (_lab, mut node) = server();
        inject_faults(&node, "hang\n");
        node.start();
        wait_for_state(&node, "joining");
        assert_kubectl_fails(&node, &NOT_UP);
        inject_faults(&node, "");
        wait_for_state(&node, "ready");
        let listed = node.kubectl(&["get", "nodes"]).expect("it is up");
        assert!(listed.contains("mars"), "{listed}");

        // A kubeconfig from an earlier run does not mean that the API is up.
        node.shut_down();
        assert!(node_path(&node, "etc-rancher/k3s/k3s.yaml").exists());
        inject_faults(&node, "hang\n");
        node.start();
        wait_for_state(&node, "joining");
        assert_kubectl_fails(&node, &NOT_UP);

        node.run(&["pause"]).success();
        assert_kubectl_fails(&node, &["hepto-node resume"]);
        inject_faults(&node, "");
        stop_node(node);
    });
}

#[test]
fn kubectl_on_a_waiting_agent_names_the_master() {
    isolated(|| {
        let lab = Lab::new(PROGRAM);
        let spec = lab.spec(2, "venus").with_master("mars");
        let mut node = lab.node(&lab.home(2), with_k3s(spec));
        node.start();
        node.wait_until_running();
        assert_kubectl_fails(&node, &["E-KUBECTL-AGENT", ".mars"]);
        stop_node(node);
    });
}

#[test]
fn master_exports_a_kubeconfig_for_remote_use() {
    isolated(|| {
        let (_lab, mut node) = server();
        start_ready(&mut node);
        let export = ["kubeconfig", "mars.example.org", "192.0.2.7:16443"];
        let text = node.run(&export).success();
        for server in ["mars.example.org:6443", "192.0.2.7:16443"] {
            let line = format!("server: \"https://{server}\"");
            assert!(text.contains(&line), "{text}");
        }
        for (key, file) in [
            ("certificate-authority-data", "server-ca.crt"),
            ("client-certificate-data", "client-admin.crt"),
            ("client-key-data", "client-admin.key"),
        ] {
            let encoded = text.lines().find_map(|line| line.trim().strip_prefix(key));
            let encoded = encoded.expect("a line").trim_start_matches(": ");
            let expected =
                fs::read(node_path(&node, "rancher/server/tls").join(file)).expect("file access");
            assert_eq!(STANDARD.decode(encoded).expect("base64"), expected, "{key}");
        }
        let invalid = node.run(&["kubeconfig", "https://mars.example.org"]);
        invalid.assert_stderr(2, &["without https://"]);
        stop_node(node);
    });
}
