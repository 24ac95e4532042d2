//! hepto-node's Gateway, and the certificates of HTTPRoutes and IngressRoutes.

use hepto_kube::testing::mock::status;

use super::*;

const GATEWAY: &str = "gateways/hepto-traefik";

fn put_route(cluster: &Cluster, gateway: &str, hosts: &[&str]) {
    let parent = json!({ "namespace": "hepto-ingress", "name": gateway });
    let spec = json!({ "parentRefs": [parent], "hostnames": hosts, "rules": [{}] });
    let route = json!({ "metadata": { "namespace": "blog" }, "spec": spec });
    cluster.put(&format!("httproutes/{gateway}"), route);
}

fn put_secret(cluster: &Cluster, name: &str, host: &str) {
    let identity = rcgen::generate_simple_self_signed([host.to_owned()]).unwrap();
    let data = json!({ "tls.crt": ByteString(identity.cert.pem().into()) });
    cluster.put(&format!("secrets/{name}"), json!({ "data": data }));
}

fn references(cluster: &Cluster) -> Value {
    cluster.get(GATEWAY)["spec"]["listeners"][0]["tls"]["certificateRefs"].take()
}

async fn states(cluster: &Cluster) -> Vec<String> {
    let hosts = overview(cluster).await.hosts.into_iter();
    hosts
        .map(|certificate| format!("{} {}", certificate.host, certificate.state))
        .collect()
}

#[tokio::test(start_paused = true)]
async fn each_host_gets_a_certificate_and_only_issued_ones_are_referenced() {
    let (cluster, _nodes) = start_with_ingress().await;
    put_route(&cluster, "hepto-traefik", &["a.org", "b.org", "*.c.org"]);
    put_route(&cluster, "other", &["d.org"]);
    pass(30).await;
    let certificate = |host: &str| cluster.get(&format!("certificates/site-{host}"));
    assert_eq!(certificate("a.org")["spec"]["secretName"], "site-a.org");
    assert!(certificate("d.org").is_null());

    put_secret(&cluster, "site-a.org", "a.org");
    pass(30).await;
    assert_eq!(references(&cluster), json!([{ "name": "site-a.org" }]));
    assert_eq!(
        states(&cluster).await,
        [
            "*.c.org not-requested",
            "a.org valid",
            "b.org missing",
            "d.org unknown"
        ]
    );
    let writes =
        || cluster.count("PATCH /apis/gateway") + cluster.count("PATCH /apis/cert-manager");
    let before = writes();
    pass(600).await;
    assert!(before > 0 && writes() == before);

    cluster.delete("httproutes/hepto-traefik");
    pass(30).await;
    assert!(certificate("a.org").is_null() && !cluster.get("secrets/site-a.org").is_null());
    disable(&cluster).await.unwrap();
    pass(30).await;
    assert!(cluster.get(GATEWAY).is_null());
}

#[tokio::test(start_paused = true)]
async fn certificates_of_other_gateways_and_ingress_routes_are_inspected() {
    let (cluster, _nodes) = start_with_ingress().await;
    let tls = json!({ "certificateRefs": [{ "name": "wildcard" }] });
    let spec = json!({ "listeners": [{ "hostname": "*.a.org", "tls": tls }] });
    let metadata = json!({ "namespace": "hepto-ingress" });
    cluster.put(
        "gateways/other",
        json!({ "metadata": metadata, "spec": spec }),
    );
    put_route(&cluster, "other", &["www.a.org"]);
    put_secret(&cluster, "wildcard", "*.a.org");
    let spec = json!({ "routes": [{ "match": "Host(`b.org`)" }], "tls": { "secretName": "b" } });
    cluster.put(
        "ingressroutes/b",
        json!({ "metadata": metadata, "spec": spec }),
    );
    assert_eq!(states(&cluster).await, ["b.org missing", "www.a.org valid"]);
}

#[tokio::test(start_paused = true)]
async fn gateway_api_is_enabled_only_once_its_kinds_exist() {
    let (cluster, nodes) = start();
    cluster.inject("/tlsroutes", Fault::Respond(404, status(404)));
    opt_in(&[&nodes[0]]).await;
    enable(&cluster, "token").await.unwrap();
    pass(60).await;
    let provider = || traefik_values(&cluster)["providers"]["kubernetesGateway"].take();
    assert!(provider().is_null() && cluster.get(GATEWAY).is_null());

    cluster.clear("/tlsroutes");
    assert!(enable(&cluster, "token").await.unwrap());
    pass(60).await;
    assert!(provider()["enabled"] == true && !cluster.get(GATEWAY).is_null());
}

#[tokio::test(start_paused = true)]
async fn hosts_beyond_one_listener_get_certificates_and_cause_no_idle_requests() {
    let (cluster, _nodes) = start_with_ingress().await;
    let hosts: Vec<_> = (10..76).map(|number| format!("h{number}.org")).collect();
    let mut hosts: Vec<_> = hosts.iter().map(String::as_str).collect();
    put_route(&cluster, "hepto-traefik", &hosts);
    pass(30).await;
    for host in &hosts {
        assert!(!cluster.get(&format!("certificates/site-{host}")).is_null());
        put_secret(&cluster, &format!("site-{host}"), host);
    }
    pass(60).await;
    assert_eq!(references(&cluster).as_array().unwrap().len(), 64);
    let second = || cluster.get(GATEWAY)["spec"]["listeners"].get(1).cloned();
    let listener = second().unwrap();
    assert_eq!(listener["hostname"], "certificates-1.invalid");
    let expected = json!([{ "name": "site-h74.org" }, { "name": "site-h75.org" }]);
    assert_eq!(listener["tls"]["certificateRefs"], expected);

    let lists = || cluster.count("/hepto-ingress/certificates?");
    let before = lists();
    pass(120).await;
    assert!(before > 0 && lists() == before);

    hosts.truncate(64);
    put_route(&cluster, "hepto-traefik", &hosts);
    pass(30).await;
    assert_eq!(second(), None);
}
