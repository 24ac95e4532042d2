//! `ingress enable`, `disable` and `status`.

mod simulation;

use std::collections::BTreeMap;

use super::*;
use crate::model::certificate_expiry::tests::certificate;

fn start() -> Cluster {
    let cluster = cluster("mars");
    run_controllers(&cluster);
    cluster
}

fn objects(cluster: &Cluster) -> BTreeMap<String, Value> {
    cluster.lock().store.objects.clone()
}

async fn settings(cluster: &Cluster) -> Settings {
    overview(cluster).await.settings.unwrap()
}

#[tokio::test(start_paused = true)]
async fn enable_is_idempotent_and_disable_keeps_certificates() {
    let cluster = start();
    cluster.put("secrets/blog-tls", json!({}));
    let before = objects(&cluster);
    assert_eq!(enable(&cluster, "s3cret").await, Ok(true));
    assert_eq!(
        cluster.get(ISSUER)["status"]["conditions"][0]["status"],
        "True"
    );
    let mut enabled = objects(&cluster);
    assert_eq!(enable(&cluster, "s3cret").await, Ok(false));
    assert_eq!(objects(&cluster), enabled);
    enabled.remove("secrets/hepto-ingress").unwrap();
    assert!(!format!("{enabled:?}").contains("s3cret"));

    assert_eq!(disable(&cluster).await, Ok(true));
    assert_eq!(disable(&cluster).await, Ok(false));
    pass(20).await;
    let mut after = objects(&cluster);
    after.remove("namespaces/hepto-ingress").unwrap();
    assert_eq!(after, before);
}

#[tokio::test(start_paused = true)]
async fn repeated_enable_makes_nodes_retry_dns_updates() {
    let cluster = start();
    enable(&cluster, "token").await.unwrap();
    for is_changed in [true, false] {
        let before = settings(&cluster).await.generation;
        let result = update(&cluster, |settings| settings.dns = Some(Dns::default())).await;
        assert_eq!(result, is_changed);
        assert_eq!(settings(&cluster).await.generation, before + 1);
    }
}

#[tokio::test(start_paused = true)]
async fn existing_controller_gets_only_the_check_route() {
    let host_port = json!({ "containers": [{ "ports": [{ "hostPort": 443 }] }] });
    let workload = json!({ "spec": { "template": { "spec": host_port } } });
    for (key, object, class) in [
        ("ingressclasses/nginx", json!({}), json!("nginx")),
        ("helmcharts/traefik", json!({}), Value::Null),
        ("helmchartconfigs/traefik", json!({}), Value::Null),
        ("daemonsets/haproxy", workload, Value::Null),
    ] {
        let cluster = start();
        cluster.put(key, object);
        let existing = cluster.get(key);
        assert_eq!(enable(&cluster, "").await, Ok(true));
        for object in [TRAEFIK, CERT_MANAGER, ISSUER] {
            assert!(cluster.get(object).is_null(), "{key}");
        }
        let route = cluster.get("ingresses/hepto-ingress-check");
        assert!(route.is_object());
        assert_eq!(route["spec"]["ingressClassName"], class);
        disable(&cluster).await.unwrap();
        assert_eq!(cluster.get(key), existing);
    }
}

#[tokio::test(start_paused = true)]
async fn several_classes_need_a_default_and_a_removed_one_is_forgotten() {
    let cluster = start();
    cluster.put("ingressclasses/a", json!({}));
    cluster.put("ingressclasses/b", json!({}));
    let error = diagnostic!(E_INGRESS_COMMAND::several_classes, classes = "a, b");
    assert_eq!(enable(&cluster, "").await, Err(error));
    let default = json!({ "ingressclass.kubernetes.io/is-default-class": "true" });
    cluster.set("ingressclasses/b", "metadata.annotations", default);
    enable(&cluster, "").await.unwrap();
    assert_eq!(settings(&cluster).await.ingress_class.unwrap(), "b");

    cluster.delete("ingressclasses/a");
    cluster.delete("ingressclasses/b");
    enable(&cluster, "").await.unwrap();
    assert!(cluster.get(TRAEFIK).is_object());
    cluster.put("ingressclasses/later", json!({}));
    assert_eq!(enable(&cluster, "").await, Ok(false));
}

#[tokio::test(start_paused = true)]
async fn existing_cert_manager_gets_only_the_issuer() {
    let crd = "customresourcedefinitions/clusterissuers.cert-manager.io";
    let release = |name| json!({ "annotations": { "meta.helm.sh/release-name": name } });
    let labels = json!({ "labels": { "app.kubernetes.io/name": "cert-manager" } });
    for (key, metadata, is_installed) in [
        ("deployments/cert-manager", labels, false),
        (crd, release("cert-manager"), false),
        (crd, release("hepto-cert-manager"), true),
    ] {
        let cluster = start();
        cluster.put(key, json!({ "metadata": metadata }));
        enable(&cluster, "").await.unwrap();
        assert_eq!(cluster.get(CERT_MANAGER).is_object(), is_installed, "{key}");
        assert!(cluster.get(ISSUER).is_object() && cluster.get(TRAEFIK).is_object());
    }
}

#[tokio::test(start_paused = true)]
async fn foreign_object_of_the_same_name_is_neither_changed_nor_deleted() {
    for key in [ISSUER, TRAEFIK, "secrets/hepto-ingress"] {
        let cluster = start();
        cluster.put(key, json!({}));
        let before = objects(&cluster);
        let error = enable(&cluster, "").await.unwrap_err();
        assert!(error.message().contains("not created by"), "{error}");
        assert_eq!(disable(&cluster).await, Ok(false));
        assert_eq!(objects(&cluster), before);
    }
}

#[tokio::test(start_paused = true)]
async fn timeout_names_the_step_and_a_second_run_finishes() {
    let cluster = start();
    let job = "jobs/helm-install-hepto-traefik";
    cluster.put(job, json!({ "status": { "failed": 3 } }));
    let pending = Pending::Chart("hepto-traefik");
    let arguments = pending.kubectl_arguments();
    let error = diagnostic!(E_INGRESS_COMMAND::timeout, pending, arguments);
    assert_eq!(enable(&cluster, "").await, Err(error));
    cluster.set(job, "status.succeeded", 1);
    assert_eq!(enable(&cluster, "").await, Ok(false));
}

#[tokio::test(start_paused = true)]
async fn enable_outlasts_an_unready_webhook_and_an_api_restart_but_not_a_rejection() {
    let cluster = start();
    let issuer_request = "PATCH /apis/cert-manager.io";
    cluster.inject(issuer_request, reject(500));
    let faults = async {
        pass(60).await;
        cluster.stop(api("mars"));
        pass(60).await;
        cluster.clear(api("mars"));
        cluster.clear(issuer_request);
    };
    assert_eq!(tokio::join!(enable(&cluster, ""), faults).0, Ok(true));
    cluster.inject(issuer_request, reject(422));
    let error = enable(&cluster, "").await.unwrap_err();
    assert!(error.message().contains("422"), "{error}");
}

#[tokio::test(start_paused = true)]
async fn status_lists_each_hosts_certificate() {
    let cluster = start();
    enable(&cluster, "").await.unwrap();
    for (name, host, days) in [("ok", "*.ok.org", 36_500), ("old", "old.org", 1)] {
        let pem = ByteString(certificate(host, 2020, days).into());
        let object = json!({ "data": { "tls.crt": pem } });
        cluster.put(&format!("secrets/{name}"), object);
    }
    let ingress = |name: &str, host: &str, tls: Value| {
        let spec = json!({ "rules": [{ "host": host }], "tls": [tls] });
        let object = json!({ "metadata": { "namespace": "blog" }, "spec": spec });
        cluster.put(&format!("ingresses/{name}"), object);
    };
    let tls = |host: &str, secret: &str| json!({ "hosts": [host], "secretName": secret });
    ingress("a", "www.ok.org", tls("other.org", "ok"));
    ingress("b", "www.ok.org", tls("*.ok.org", "ok"));
    ingress("c", "old.org", json!({ "secretName": "old" }));
    ingress("d", "new.org", tls("new.org", "absent"));
    ingress("e", "plain.org", tls("other.org", "ok"));
    ingress("f", "wrong.org", tls("wrong.org", "ok"));
    let hosts = overview(&cluster).await.hosts;
    let states: Vec<_> = hosts
        .iter()
        .map(|host| (&*host.ingress, host.state))
        .collect();
    let expected = [
        ("blog/d", CertificateState::Missing),
        ("blog/c", CertificateState::Expired),
        ("blog/e", CertificateState::NotRequested),
        ("blog/f", CertificateState::Invalid),
        ("blog/b", CertificateState::Valid),
    ];
    assert_eq!(states, expected);
}

#[tokio::test(start_paused = true)]
async fn slow_api_server_hits_the_timeout_and_a_second_run_finishes() {
    let cluster = start();
    cluster.inject(api("mars"), Fault::Delay(Duration::from_secs(2)));
    let started = tokio::time::Instant::now();
    let command = crate::commands::with_timeout(Duration::from_secs(10), enable(&cluster, ""));
    let error = command.await.unwrap_err();
    assert!(error.message().contains("timed out"), "{error}");
    assert_eq!(started.elapsed().as_secs(), 13);
    cluster.clear(api("mars"));
    enable(&cluster, "").await.unwrap();
}
