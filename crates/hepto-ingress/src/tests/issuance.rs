//! New certificates after a change of the ACME server, and retries after a failed validation.

use std::time::SystemTime;

use k8s_openapi::jiff::Timestamp;
use rcgen::{CertificateParams, DnType, KeyPair};

use super::*;
use crate::status::HostCertificate;

const CERTIFICATE: &str = "certificates/blog";
const PRODUCTION: &str = "https://acme-v02.api.letsencrypt.org/";
const STAGING: &str = "https://acme-staging-v02.api.letsencrypt.org/";
const MINUTE: Duration = Duration::from_secs(60);

/// Adds a site whose certificate is at revision 1, and was signed by `authority`.
fn put_site(cluster: &Cluster, authority: &str) {
    let metadata = json!({ "namespace": "blog", "uid": "blog" });
    let spec = json!({ "rules": [{ "host": "blog.org" }], "tls": [{ "secretName": "tls" }] });
    let object = json!({ "metadata": metadata, "spec": spec });
    cluster.put("ingresses/blog", object);
    let issuer = json!({ "name": "hepto-acme", "kind": "ClusterIssuer" });
    let certificate = json!({
        "metadata": metadata,
        "spec": { "secretName": "tls", "issuerRef": issuer },
        "status": { "revision": 1, "conditions": [{ "type": "Ready", "status": "True" }] },
    });
    cluster.put(CERTIFICATE, certificate);
    let mut params = CertificateParams::new(["blog.org".to_owned()]).unwrap();
    params
        .distinguished_name
        .push(DnType::OrganizationName, authority);
    let pem = params
        .self_signed(&KeyPair::generate().unwrap())
        .unwrap()
        .pem();
    let object = json!({ "data": { "tls.crt": ByteString(pem.into()) } });
    cluster.put("secrets/tls", object);
}

fn put_order(cluster: &Cluster, revision: &str, url: &str, state: &str) {
    let annotations = json!({
        "cert-manager.io/certificate-name": "blog", "cert-manager.io/certificate-revision": revision,
    });
    let order = json!({
        "metadata": { "namespace": "blog", "uid": revision, "annotations": annotations },
        "status": { "url": url, "state": state },
    });
    cluster.put(&format!("orders/{revision}"), order);
}

/// Records a failure, and returns its time.
fn fail(cluster: &Cluster, failures: u32, minutes_ago: u32) -> SystemTime {
    let time = SystemTime::now() - MINUTE * minutes_ago;
    let status = json!({
        "lastFailureTime": Timestamp::try_from(time).unwrap().to_string(),
        "failedIssuanceAttempts": failures,
        "conditions": [{ "type": "Issuing", "status": "False", "message": "the order failed" }],
    });
    cluster.patch(CERTIFICATE, json!({ "status": status }));
    time
}

/// Counts the certificate requests during several polls.
async fn requests(cluster: &Cluster) -> usize {
    let count = || cluster.count("/certificates/blog/status");
    let before = count();
    pass(100).await;
    count() - before
}

async fn host(cluster: &Cluster) -> HostCertificate {
    overview(cluster).await.hosts.remove(0)
}

#[tokio::test(start_paused = true)]
async fn certificate_of_the_previous_server_is_reported_and_replaced_once() {
    let (cluster, _nodes) = &start_with_ingress().await;
    put_site(cluster, "CA");
    put_order(cluster, "1", PRODUCTION, "valid");
    assert_eq!(requests(cluster).await, 0);
    assert_eq!(host(cluster).await.diagnostic(), None);

    put_order(cluster, "1", STAGING, "valid");
    assert_eq!(requests(cluster).await, 1);
    assert!(host(cluster).await.diagnostic().is_some());
    let conditions = &cluster.get(CERTIFICATE)["status"]["conditions"];
    assert_eq!(
        [&conditions[0]["type"], &conditions[1]["type"]],
        ["Ready", "Issuing"]
    );
    put_site(cluster, "CA");
    assert_eq!(requests(cluster).await, 0);
}

#[tokio::test(start_paused = true)]
async fn staging_certificate_without_an_order_is_replaced() {
    let (cluster, _nodes) = &start_with_ingress().await;
    put_site(cluster, "Let's Encrypt");
    assert_eq!(requests(cluster).await, 0);
    put_site(cluster, "(STAGING) Let's Encrypt");
    assert_eq!(host(cluster).await.state, CertificateState::Untrusted);
    assert_eq!(requests(cluster).await, 1);
}

#[tokio::test(start_paused = true)]
async fn certificate_is_kept_unless_a_working_server_has_replaced_its_own() {
    let other = "https://ca.example/1";
    for (key, patch) in [
        (ISSUER, json!({ "spec": { "acme": { "server": STAGING } } })),
        (ISSUER, json!({ "status": { "acme": { "uri": other } } })),
        (ISSUER, json!({ "metadata": { "generation": 2 } })),
        (
            CERTIFICATE,
            json!({ "spec": { "issuerRef": { "name": "own" } } }),
        ),
        ("orders/1", json!({ "metadata": { "namespace": "shop" } })),
    ] {
        let (cluster, _nodes) = &start_with_ingress().await;
        put_site(cluster, "CA");
        put_order(cluster, "1", other, "valid");
        cluster.patch(key, patch.clone());
        assert_eq!(requests(cluster).await, 0, "{patch}");
    }
}

#[tokio::test(start_paused = true)]
async fn failed_validation_is_retried_once_the_port_opens() {
    let (cluster, [mars, ..]) = &start_with_ingress().await;
    publish(mars, "192.0.2.1", PortClosed);
    pass(10).await;
    put_site(cluster, "CA");
    put_order(cluster, "2", PRODUCTION, "invalid");
    let challenge = json!({
        "metadata": { "ownerReferences": [{ "uid": "2" }] },
        "status": { "state": "invalid", "reason": "connection refused" },
    });
    cluster.put("challenges/blog", challenge);
    fail(cluster, 6, 30);
    assert_eq!(requests(cluster).await, 0);
    let failure = host(cluster).await.issuance.failure.unwrap();
    assert_eq!(
        (&*failure.error, failure.next_attempt),
        ("connection refused", None)
    );
    publish(mars, "192.0.2.1", Reachable);
    assert_eq!(requests(cluster).await, 1);
    assert_eq!(host(cluster).await.issuance.failure, None);
}

#[tokio::test(start_paused = true)]
async fn next_attempt_depends_on_the_cause_and_the_number_of_failures() {
    let (cluster, _nodes) = &start_with_ingress().await;
    put_site(cluster, "CA");
    for (issued_by, (url, state), failures, minutes, expected_requests) in [
        (PRODUCTION, (PRODUCTION, "invalid"), 3, 20, 1),
        (PRODUCTION, (PRODUCTION, "invalid"), 100, 360, 0),
        (PRODUCTION, (PRODUCTION, "invalid"), 200, 32 * 60, 0),
        (PRODUCTION, (STAGING, "errored"), 200, 2, 1),
        // At a rate limit, the order has no URL.
        (PRODUCTION, ("", "errored"), 1, 60, 0),
        (STAGING, ("", "errored"), 1, 60, 1),
        (STAGING, ("", "errored"), 3, 240, 0),
    ] {
        put_order(cluster, "1", issued_by, "valid");
        put_order(cluster, "2", url, state);
        let failed_at = fail(cluster, failures, 61);
        let failure = host(cluster).await.issuance.failure.unwrap();
        assert_eq!(failure.next_attempt, Some(failed_at + MINUTE * minutes));
        assert_eq!(
            requests(cluster).await,
            expected_requests,
            "{url} {state} {failures}"
        );
    }
}
