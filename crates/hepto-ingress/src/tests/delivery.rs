//! The delivery of the ingress setup, and the objects that the leader keeps for ingress nodes.

use super::*;

const READ_SECRET: &str = "GET /api/v1/namespaces/kube-system/secrets/hepto-ingress";

#[tokio::test(start_paused = true)]
async fn cluster_without_ingress_nodes_sends_no_ingress_request() {
    let (cluster, _nodes) = start();
    pass(3600).await;
    assert_eq!(cluster.count("ingress") + cluster.count("PATCH"), 0);
}

#[tokio::test(start_paused = true)]
async fn setup_reaches_only_ingress_nodes_and_follows_changes() {
    let (cluster, [_mars, ceres, pluto]) = start();
    publish(&pluto, "", Unchecked);
    pass(60).await;
    assert_eq!(label(&cluster, "pluto", NODE_LABEL), "true");
    assert_eq!(report(&pluto).setup, Delivery::Disabled);
    for secret in ["first", "second"] {
        enable(&cluster, secret).await.unwrap();
        pass(10).await;
        assert_eq!((token(&pluto), token(&ceres)), (Some(secret.into()), None));
    }
    assert_eq!(readers(&cluster), ["system:node:pluto"]);
    disable(&cluster).await.unwrap();
    pass(10).await;
    assert_eq!(report(&pluto).setup, Delivery::Disabled);
}

#[tokio::test(start_paused = true)]
async fn idle_ingress_node_reads_the_secret_once_and_nothing_is_rewritten() {
    let (cluster, [_mars, _ceres, pluto]) = start();
    // Its requests then go to its own proxy, which tells them apart from the master's.
    pluto.set_live("mars", false);
    opt_in(&[&pluto]).await;
    enable(&cluster, "token").await.unwrap();
    publish_as(DnsRole::Active, &pluto, "192.0.2.1", Reachable);
    pass(60).await;
    let objects = || {
        let mut objects = cluster.lock().store.objects.clone();
        objects.retain(|key, _| !key.starts_with("leases/"));
        objects
    };
    let before = objects();
    pass(3600).await;
    assert_eq!(objects(), before);
    assert_eq!(cluster.count(&format!("{} {READ_SECRET}", api("pluto"))), 1);
}

#[tokio::test(start_paused = true)]
async fn node_keeps_the_setup_while_it_cannot_read_a_newer_one() {
    let (cluster, [_mars, _ceres, pluto]) = start();
    pluto.set_live("mars", false);
    opt_in(&[&pluto]).await;
    enable(&cluster, "first").await.unwrap();
    pass(10).await;
    let request = format!("{} {READ_SECRET}", api("pluto"));
    cluster.inject(&request, reject(403));
    enable(&cluster, "second").await.unwrap();
    pass(120).await;
    assert_eq!(
        pluto.kube.report().problems[0].code().as_str(),
        "W-INGRESS-SYNC"
    );
    cluster.stop(api("pluto"));
    pass(600).await;
    assert_eq!(token(&pluto).unwrap(), "first");
    cluster.clear(&request);
    cluster.clear(api("pluto"));
    pass(120).await;
    assert_eq!(token(&pluto).unwrap(), "second");
}

#[tokio::test(start_paused = true)]
async fn access_ends_when_a_node_opts_out_or_is_deleted() {
    let (cluster, [_mars, ceres, pluto]) = start();
    opt_in(&[&ceres, &pluto]).await;
    enable(&cluster, "token").await.unwrap();
    publish(&ceres, "192.0.2.1", Reachable);
    publish(&pluto, "192.0.2.2", Reachable);
    pass(10).await;
    assert_eq!(readers(&cluster).len(), 2);
    set(&ceres.context.state, |state| &mut state.status, None);
    assert_eq!(report(&ceres).setup, Delivery::Disabled);
    pass(10).await;
    assert_eq!(readers(&cluster), ["system:node:pluto"]);
    assert!(!cluster.get("nodes/ceres").to_string().contains("ingress"));

    let hairpin = format!("services/{}", hairpin::service(&cluster, "pluto"));
    cluster.delete("nodes/pluto");
    pass(10).await;
    assert!(readers(&cluster).is_empty());
    assert!(cluster.get(&hairpin).is_null());
    let reads = cluster.count(READ_SECRET);
    pass(600).await;
    assert_eq!(cluster.count(READ_SECRET), reads);
}

#[tokio::test(start_paused = true)]
async fn external_dns_gets_the_addresses_of_one_node() {
    let (cluster, [mars, ceres, pluto]) = start();
    opt_in(&[&ceres, &pluto]).await;
    enable(&cluster, "").await.unwrap();
    publish(&ceres, "", NoAddress);
    let published = async |ip: &str| {
        pass(10).await;
        let expected = json!([{ "ip": ip, "ipMode": "Proxy" }]);
        assert_eq!(addresses(&cluster, "hepto-traefik"), expected);
    };
    publish(&mars, "192.0.2.9", AnotherDeviceAnswers);
    publish(&pluto, "192.0.2.2", Reachable);
    published("192.0.2.2").await;
    publish(&ceres, "192.0.2.1", Reachable);
    published("192.0.2.2").await;

    publish_as(DnsRole::Active, &ceres, "192.0.2.1", Reachable);
    published("192.0.2.1").await;
    set_ready(&cluster, "ceres", "Unknown");
    published("192.0.2.2").await;
    set_ready(&cluster, "pluto", "Unknown");
    published("192.0.2.2").await;
    // A node that has only lost its master must still pass its checks.
    let slice = cluster.get("endpointslices/hepto-ingress-check");
    assert_eq!(slice["endpoints"][0]["nodeName"], "ceres");
    assert_eq!(slice["endpoints"][0]["conditions"]["ready"], true);
}

#[tokio::test(start_paused = true)]
async fn hosts_and_certificates_are_reported_until_ingress_is_disabled() {
    let (cluster, [mars, _ceres, pluto]) = start();
    opt_in(&[&pluto]).await;
    enable(&cluster, "").await.unwrap();
    let spec = json!({ "rules": [{ "host": "a.org" }], "tls": [{ "secretName": "absent" }] });
    let ingress = json!({ "metadata": { "namespace": "blog" }, "spec": spec });
    cluster.put("ingresses/blog", ingress);
    pass(130).await;
    assert_eq!(
        report(&mars).certificates[0].state,
        CertificateState::Missing
    );
    assert_eq!(report(&pluto).site_hosts.unwrap(), ["a.org"]);
    disable(&cluster).await.unwrap();
    pass(10).await;
    assert_eq!(report(&mars).certificates, []);
    assert_eq!(report(&pluto).site_hosts, Some(Vec::new()));
}
