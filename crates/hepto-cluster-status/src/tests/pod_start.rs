//! Pods without a sandbox, and the cluster's DNS.

use hepto_diagnostic::diagnostic;
use hepto_kube::runtime_error::SandboxError;
use serde_json::{Value, json};

use super::cluster::{Cluster, object, owned};
use crate::{Problem, group};

const DNS: &str = "W-WORKLOAD-DNS";
const RATE_LIMIT: &str = "failed to pull image \"rancher/mirrored-pause:3.6\": \
    unexpected status from HEAD request to https://registry.test/v2: 429 Too Many Requests";

fn dns_pod(status: Value) -> Value {
    let pod = object("coredns-x", json!({ "nodeName": "happy" }), status);
    let mut pod = owned(pod, "Deployment", "coredns");
    pod["metadata"]["namespace"] = "kube-system".into();
    pod
}

fn waiting(reason: &str, message: &str) -> Value {
    let state = json!({ "waiting": { "reason": reason, "message": message } });
    let container = json!({ "name": "coredns", "image": "rancher/coredns:1", "state": state });
    json!({ "phase": "Pending", "containerStatuses": [container] })
}

fn ready() -> Value {
    json!({ "phase": "Running", "conditions": [{ "type": "Ready", "status": "True" }] })
}

/// A cluster with CoreDNS, whose only pod has this status.
fn cluster(status: Value) -> Cluster {
    let updated = json!({ "updatedReplicas": 1 });
    let mut deployment = object("coredns", json!({ "replicas": 1 }), updated);
    deployment["metadata"]["namespace"] = "kube-system".into();
    Cluster::with(&[("deployments", deployment), ("pods", dns_pod(status))])
}

/// A cluster whose DNS pod has a warning Event about a gRPC error.
fn cluster_with_event(reason: &str, error: &str) -> Cluster {
    let mut cluster = cluster(waiting("ContainerCreating", ""));
    let pod = json!({ "kind": "Pod", "namespace": "kube-system", "name": "coredns-x" });
    let message = format!("Failed: rpc error: code = Unknown desc = {error}");
    let event = json!({ "involvedObject": pod, "reason": reason, "message": message });
    cluster.objects.insert("events", vec![event]);
    cluster
}

#[test]
fn cause_after_rpc_error_is_kept() {
    let network = "failed to setup network for sandbox \"1\": no IP addresses available";
    for (error, cause) in [
        (RATE_LIMIT, "mirrored-pause:3.6 cannot be pulled"),
        (RATE_LIMIT, "HTTP 429"),
        ("failed to find plugin \"flannel\"", "flannel is missing"),
        (network, "no IP addresses available"),
        ("runc: exec format error", "exec format error"),
    ] {
        cluster_with_event("FailedCreatePodSandBox", error).expect(DNS, &[cause]);
    }
}

#[test]
fn error_of_a_volume_driver_keeps_only_its_code() {
    let mut cluster = cluster_with_event("FailedMount", "password=x");
    cluster.expect(DNS, &[]);
    assert!(cluster.poll()[0].what.ends_with("code = Unknown"));
}

#[test]
fn failed_sandbox_is_a_consequence_only_of_the_same_failure() {
    let cause = SandboxError::parse(RATE_LIMIT).text();
    let node = Problem::from(&diagnostic!(W_K3S_PODS::image, cause, error = RATE_LIMIT));
    for (error, count) in [(RATE_LIMIT, 1), ("no runtime for \"gvisor\"", 2)] {
        let mut cluster = cluster_with_event("FailedCreatePodSandBox", error);
        cluster.expect(DNS, &[]);
        let workload = cluster.poll().remove(0);
        let groups = group(vec![&workload, &node], Vec::new(), &[]);
        assert_eq!(groups.len(), count, "{groups:?}");
        assert_eq!(groups[0].headline, node);
    }
}

#[test]
fn dns_that_starts_normally_is_not_reported() {
    let mut cluster = cluster(waiting("ContainerCreating", ""));
    cluster.expect_quiet(2);
    assert_eq!(cluster.inventory.dns_ready, Some(false));
    cluster.first("pods")["status"] = ready();
    cluster.expect_quiet(3);
    assert_eq!(cluster.inventory.dns_ready, Some(true));
    cluster.first("deployments")["spec"]["replicas"] = 0.into();
    cluster.objects.remove("pods");
    cluster.expect_quiet(3);
    assert_eq!(cluster.inventory.dns_ready, None);
}

#[test]
fn dns_without_its_image_is_down_until_any_pod_is_ready() {
    let mut cluster = cluster(waiting("ImagePullBackOff", "dial tcp: i/o timeout"));
    let fix = cluster.poll().remove(0).fix.unwrap();
    assert!(
        fix.contains("airgap_images") && fix.contains("happy"),
        "{fix}"
    );
    cluster.expect(DNS, &["rancher/coredns:1 cannot be pulled", "unreachable"]);
    let pods = cluster.objects.get_mut("pods").unwrap();
    pods.push(dns_pod(ready()));
    cluster.expect("W-WORKLOAD-CRASHING", &["kube-system/coredns"]);
}
