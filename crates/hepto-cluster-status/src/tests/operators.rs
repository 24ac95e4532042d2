//! Pods that an owner other than Kubernetes' usual workloads fails to create.

use hepto_base::Timestamp;
use serde_json::{Value, json};

use super::cluster::{Cluster, object, owned};
use crate::{Inventory, Problem, ScalableKind, Scan, ScanState};

const UNAVAILABLE: &str = "W-WORKLOAD-UNAVAILABLE";

fn discovery() -> Value {
    let resource = |plural: &str, kind: &str, subresource: &str| {
        json!({
            "resource": plural, "responseKind": { "kind": kind }, "scope": "Namespaced",
            "subresources": [{ "subresource": subresource }],
        })
    };
    let resources = [
        resource("queues", "Queue", "scale"),
        resource("topics", "Topic", "status"),
    ];
    let versions = ["v2", "v1"].map(|name| json!({ "version": name, "resources": resources }));
    let groups = ["apps", "mq.example"]
        .map(|name| json!({ "metadata": { "name": name }, "versions": versions }));
    json!({ "items": groups })
}

fn scaled(wanted: u64, existing: u64) -> Value {
    object(
        "mail",
        json!({ "replicas": wanted }),
        json!({ "replicas": existing }),
    )
}

fn cluster(objects: &[(&'static str, Value)]) -> Cluster {
    let mut cluster = Cluster::with(objects);
    cluster.discovery = discovery();
    cluster
}

#[test]
fn only_custom_kinds_with_a_scale_are_discovered_and_each_once() {
    let kinds = ScalableKind::discover(&discovery());
    let paths: Vec<_> = kinds.iter().map(|kind| kind.scale(&scaled(1, 1))).collect();
    assert_eq!(
        paths,
        ["/apis/mq.example/v2/namespaces/blog/queues/mail/scale"]
    );
}

#[test]
fn unreadable_kind_is_a_hint() {
    let mut scan = Scan::new(Vec::new(), &ScanState::default(), Timestamp(0));
    scan.add_unreadable("/apis/mq.example/v2/queues", "timeout");
    let (_, problems, _) = scan.finish(&Inventory::default());
    let [problem] = &problems[..] else {
        panic!("{problems:?}");
    };
    let problem = Problem::from(problem);
    assert_eq!(problem.code, "W-WORKLOAD-UNCHECKED");
    assert!(problem.hint);
}

#[test]
fn replica_set_without_a_deployment_is_reported_with_its_cause() {
    for kind in ["replicasets", "replicationcontrollers"] {
        let mut owner = scaled(1, 0);
        owner["status"]["conditions"] = json!([{
            "type": "ReplicaFailure", "status": "True", "reason": "FailedCreate",
            "message": "pods \"mail-x\" is forbidden: exceeded quota: small",
        }]);
        let mut cluster = cluster(&[(kind, owner)]);
        cluster.expect(UNAVAILABLE, &["blog/mail has 0 of 1", "exceeded quota"]);
        cluster.first(kind)["spec"]["replicas"] = 0.into();
        cluster.expect_quiet(5);
    }
}

#[test]
fn operator_that_creates_no_pod_is_reported_until_it_counts_them() {
    let mut cluster = cluster(&[("queues", scaled(2, 0))]);
    cluster.expect(
        UNAVAILABLE,
        &["Queue blog/mail has 0 of 2", "not been created"],
    );
    *cluster.first("queues") = scaled(2, 1);
    cluster.expect(UNAVAILABLE, &["Queue blog/mail has 1 of 2"]);
    *cluster.first("queues") = scaled(2, 2);
    cluster.expect_quiet(5);
}

#[test]
fn pods_of_an_operator_count_rather_than_its_status() {
    let ready =
        json!({ "phase": "Running", "conditions": [{ "type": "Ready", "status": "True" }] });
    let pod = owned(object("mail-0", json!({}), ready), "Queue", "mail");
    let mut cluster = cluster(&[("queues", scaled(2, 2)), ("pods", pod)]);
    cluster.expect(UNAVAILABLE, &["Queue blog/mail has 1 of 2"]);
}

#[test]
fn workload_of_an_operator_is_reported_in_its_place() {
    let child = owned(scaled(2, 0), "Queue", "mail");
    let mut cluster = cluster(&[("queues", scaled(2, 0)), ("statefulsets", child)]);
    cluster.expect(UNAVAILABLE, &["StatefulSet blog/mail has 0 of 2"]);
}

#[test]
fn paused_object_and_one_whose_job_prepares_a_pod_are_quiet() {
    let mut paused = scaled(2, 0);
    paused["spec"]["paused"] = true.into();
    cluster(&[("queues", paused)]).expect_quiet(5);
    let job = owned(
        object("copy", json!({}), json!({ "active": 1 })),
        "Queue",
        "mail",
    );
    cluster(&[("queues", scaled(2, 0)), ("jobs", job)]).expect_quiet(5);
}
