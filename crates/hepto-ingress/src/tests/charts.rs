//! Chart versions, and failed Helm upgrades.

use std::io::Write;

use flate2::Compression;
use flate2::write::GzEncoder;

use super::*;
use crate::Chart;

const CONFIG: &str = "helmchartconfigs/hepto-traefik";
const JOB: &str = "jobs/helm-install-hepto-traefik";
const DAEMON_SET: &str = "daemonsets/hepto-traefik";
const ERROR: &str = "must be less than or equal to memory limit";

/// Stores a revision as Helm does, with a Job that has succeeded. Returns the revision's key.
fn put_revision(cluster: &Cluster, number: u32, status: &str) -> String {
    let mut gzip = GzEncoder::new(Vec::new(), Compression::fast());
    write!(gzip, "{}", json!({ "info": { "description": ERROR } })).unwrap();
    let base64 = json!(ByteString(gzip.finish().unwrap()));
    let labels = json!({
        "owner": "helm", "name": "hepto-traefik", "status": status, "version": number.to_string(),
    });
    let data = json!({ "release": ByteString(base64.as_str().unwrap().into()) });
    let key = format!("secrets/sh.helm.release.v1.hepto-traefik.v{number}");
    let object = json!({ "metadata": { "labels": labels }, "data": data });
    cluster.put(&key, object);
    cluster.put(JOB, json!({ "status": { "succeeded": 1 } }));
    key
}

async fn pending(cluster: &Cluster) -> Option<Pending> {
    overview(cluster).await.pending
}

async fn problems_after_poll(node: &TestNode) -> Vec<Code> {
    pass(121).await;
    let problems = [node.kube.report().problems, report(node).chart_problems].concat();
    problems.iter().map(Diagnostic::code).collect()
}

#[tokio::test(start_paused = true)]
async fn leader_protects_the_charts_of_an_earlier_release_without_upgrading_them() {
    let (cluster, _nodes) = start_with_ingress().await;
    let old = json!({ "spec": { "failurePolicy": "reinstall", "version": "40.1.0" } });
    cluster.patch(TRAEFIK, old);
    let policy = "mutatingadmissionpolicies/hepto-ingress";
    cluster.lock().store.objects.remove(policy).unwrap();
    let configs = [
        (CONFIG, "reinstall", "abort"),
        ("helmchartconfigs/hepto-cert-manager", "retry", "retry"),
        ("helmchartconfigs/other", "reinstall", "reinstall"),
    ];
    for (key, before, _) in configs {
        cluster.put(key, json!({ "spec": { "failurePolicy": before } }));
    }
    pass(310).await;
    for (key, _, after) in configs {
        assert_eq!(cluster.get(key)["spec"]["failurePolicy"], after, "{key}");
    }
    assert_eq!(cluster.get(TRAEFIK)["spec"]["failurePolicy"], "abort");
    assert_eq!(cluster.get(TRAEFIK)["spec"]["version"], "40.1.0");
    assert!(cluster.get(policy).is_object());
}

#[tokio::test(start_paused = true)]
async fn enable_protects_an_existing_config_without_admission_policies() {
    let (cluster, _nodes) = start();
    cluster.inject("admissionregistration", reject(404));
    cluster.put(CONFIG, json!({ "spec": { "failurePolicy": "reinstall" } }));
    enable(&cluster, "").await.unwrap();
    assert_eq!(cluster.get(CONFIG)["spec"]["failurePolicy"], "abort");
}

#[tokio::test(start_paused = true)]
async fn failed_release_is_reported_and_retried_after_a_change_or_an_hour() {
    let (cluster, [mars, ..]) = &start_with_ingress().await;
    put_revision(cluster, 8, "failed");
    let deployed = put_revision(cluster, 9, "deployed");
    assert_eq!(pending(cluster).await, None);
    let failed = put_revision(cluster, 10, "failed");
    let was_retried = || cluster.get(&failed).is_null() && cluster.get(JOB).is_null();
    pass(6).await;
    assert!(was_retried());

    put_revision(cluster, 10, "failed");
    assert_eq!(problems_after_poll(mars).await, [Code::W_INGRESS_HELM]);
    let expected = Pending::ReleaseFailed(Chart::Traefik, ERROR.into());
    assert_eq!(pending(cluster).await, Some(expected));
    cluster.put(CONFIG, json!({ "spec": { "valuesContent": "{}" } }));
    pass(6).await;
    assert!(was_retried());

    put_revision(cluster, 10, "failed");
    pass(3500).await;
    assert!(!was_retried());
    pass(110).await;
    assert!(was_retried() && cluster.get(&deployed).is_object());
    assert_eq!(problems_after_poll(mars).await, []);
}

#[tokio::test(start_paused = true)]
async fn enable_retries_a_failed_release_once() {
    let (cluster, _nodes) = start();
    put_revision(&cluster, 1, "failed");
    let fail_again = async {
        pass(1).await;
        put_revision(&cluster, 1, "failed");
    };
    let error = tokio::join!(enable(&cluster, ""), fail_again)
        .0
        .unwrap_err();
    assert!(error.message().contains(ERROR), "{error}");
    assert_eq!(enable(&cluster, "").await, Ok(false));
}

#[tokio::test(start_paused = true)]
async fn enable_waits_for_the_chosen_version_and_adapts_the_values() {
    let (cluster, _nodes) = start_with_ingress().await;
    let pin = Chart::Traefik.default_version();
    for (version, takes_object) in [("40.3.0", false), ("41.0.0", true), (pin, true)] {
        let versions = || [("traefik".into(), version.into())].into();
        update(&cluster, |settings| settings.chart_versions = versions()).await;
        let labels = &cluster.get(DAEMON_SET)["metadata"]["labels"];
        assert_eq!(labels["helm.sh/chart"], format!("traefik-{version}"));
        let values = traefik_values(&cluster);
        assert_eq!(
            values["providers"]["file"]["content"].is_object(),
            takes_object
        );
        assert_eq!(values["image"]["tag"].is_string(), version == pin);
    }
}

#[tokio::test(start_paused = true)]
async fn liveness_probe_of_traefik_tolerates_an_overloaded_host() {
    let (cluster, _nodes) = start_with_ingress().await;
    let expected = json!({ "timeoutSeconds": 10, "failureThreshold": 12 });
    assert_eq!(traefik_values(&cluster)["livenessProbe"], expected);
}

#[tokio::test(start_paused = true)]
async fn rollout_is_awaited_unless_an_ingress_node_is_offline() {
    let (cluster, [mars, ceres, _]) = &start();
    opt_in(&[mars, ceres]).await;
    enable(cluster, "").await.unwrap();
    cluster.set(DAEMON_SET, "status.updatedNumberScheduled", 0);
    assert!(matches!(
        pending(cluster).await,
        Some(Pending::Traefik { .. })
    ));
    set_ready(cluster, "ceres", "Unknown");
    assert_eq!(pending(cluster).await, None);
}

#[tokio::test(start_paused = true)]
async fn oldest_running_pod_is_compared_with_the_pins() {
    let (cluster, [mars, ..]) = &start_with_ingress().await;
    let put_pod = |key: &str, chart: &str, tag: &str, phase: &str| {
        let pod = json!({
            "metadata": { "labels": { "helm.sh/chart": chart } },
            "spec": { "containers": [{ "name": "a", "image": format!("mirror:5000/a:{tag}") }] },
            "status": { "phase": phase },
        });
        cluster.put(key, pod);
    };
    let pin = &*format!("traefik-{}", Chart::Traefik.default_version());
    let image = Chart::Traefik.default_image_tag().unwrap();
    put_pod("pods/a", pin, image, "Running");
    for (chart, tag, phase, is_outdated) in [
        ("traefik-40.1.0", image, "Running", true),
        ("traefik-40.1.0", image, "Failed", false),
        (pin, "v3.7.1", "Running", true),
        ("traefik-100.0.0", "v10.0.0", "Running", false),
        ("cert-manager-v1.21.1", "v1.21.1", "Running", true),
    ] {
        put_pod("pods/b", chart, tag, phase);
        let expected = is_outdated.then_some(Code::W_INGRESS_OUTDATED);
        assert_eq!(
            problems_after_poll(mars).await,
            expected.as_slice(),
            "{chart} {tag}"
        );
    }
}
