//! Certificates are renewed by a restart of k3s, and their expiry is reported.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use hepto_tests::{Node, isolated, until, write_certificate};

use crate::{
    PAIR, TIMEOUT, cluster, got_sigterm, k3s, node_path, request_reload, server, start_count,
    start_pod, stop_node, wait_for_pid, wait_for_start, wait_for_state,
};

const DAY: Duration = Duration::from_secs(86_400);

/// Whole days until the certificate under this key of `status` expires.
fn days_left(node: &Node, key: &str) -> Option<u64> {
    let expires = UNIX_EPOCH + Duration::from_secs(k3s(node).ok()?[key]["expires"].as_u64()?);
    let left = expires
        .duration_since(SystemTime::now())
        .unwrap_or_default();
    Some(left.as_secs() / DAY.as_secs())
}

fn wait_for_renewal(node: &Node, total_starts: u64) {
    until(TIMEOUT, "the certificates are renewed", || {
        days_left(node, "certificate") == Some(364) && start_count(node) == total_starts
    });
    wait_for_state(node, "ready");
}

#[test]
fn master_renews_ahead_of_expiry_and_reports_the_ca() {
    isolated(|| {
        let (_lab, mut node) = server();
        node.start();
        wait_for_renewal(&node, 1);
        let pod = start_pod(&node);
        let output = node.cli(&["kubeconfig", "mars.example"]);
        let message = String::from_utf8_lossy(&output.stderr);
        assert!(message.contains("in 364 days"), "{output:?}");

        // No probe uses these two files, so the node stays ready.
        let now = SystemTime::now();
        let ca = node_path(&node, "rancher/server/tls/request-header-ca.crt");
        write_certificate(&ca, now + 100 * DAY);
        let leaf = node_path(&node, "rancher/agent/client-kube-proxy.crt");
        write_certificate(&leaf, now + 82 * DAY);
        node.reload();
        assert_eq!(days_left(&node, "certificate"), Some(81));
        assert_eq!(days_left(&node, "ca_certificate"), Some(99));
        assert!(node.problem("W-K3S-CA").is_some());
        assert_eq!(start_count(&node), 1);

        // The stand-in never renews this file: one restart, then a warning.
        write_certificate(&leaf, now + 30 * DAY);
        request_reload(&node);
        wait_for_start(&node, 2);
        wait_for_state(&node, "ready");
        assert!(node.problem("W-K3S-CERT").is_some());
        assert_eq!(
            (wait_for_pid(&node, "pod"), got_sigterm(&node, "pod")),
            (pod, false)
        );
        stop_node(node);
    });
}

#[test]
fn nodes_recover_from_expired_certificates() {
    isolated(|| {
        let (_lab, mut nodes) = cluster(&PAIR);
        nodes.iter_mut().for_each(Node::start);
        nodes.iter().for_each(|node| wait_for_renewal(node, 1));
        let yesterday = SystemTime::now() - DAY;
        let files = ["server/tls/client-admin.crt", "agent/client-kubelet.crt"];
        for (node, file) in nodes.iter().zip(files) {
            write_certificate(&node_path(node, "rancher").join(file), yesterday);
        }
        let refused = nodes[0].cli(&["kubeconfig", "mars.example"]);
        assert!(
            !refused.status.success() && refused.stdout.is_empty(),
            "{refused:?}"
        );
        nodes.iter().for_each(request_reload);
        for node in &nodes {
            wait_for_renewal(node, 2);
            assert_eq!(node.problem("W-K3S-CERT-EXPIRED"), None);
        }
        nodes.into_iter().rev().for_each(stop_node);
    });
}
