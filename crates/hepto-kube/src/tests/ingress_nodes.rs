//! The delivery of the ingress setup, and the objects that the leader keeps for ingress nodes.

mod approval;
mod charts;
mod issuance;
mod solvers;

use serde_json::{Value, json};

use super::fixture::{TestNode, api, cluster, label, pass, reject};
use super::ingress_commands::{disable, enable, run_controllers};
use super::mock::Cluster;
use crate::ingress::{CertificateState, Delivery, FamilyStatus, NODE_LABEL, NodeStatus};
use crate::ingress_objects::names::CONTROL_PLANE_LABEL;

const READ_SECRET: &str = "GET /api/v1/namespaces/kube-system/secrets/hepto-ingress";

/// Starts the master mars and the agents ceres and pluto. None is an ingress node.
fn start() -> (Cluster, [TestNode; 3]) {
    let cluster = cluster("mars ceres pluto");
    set_label(&cluster, "mars", CONTROL_PLANE_LABEL);
    run_controllers(&cluster);
    let nodes = ["mars", "ceres", "pluto"].map(|name| TestNode::start(&cluster, name, "mars"));
    nodes.iter().for_each(|it| it.kube.set_ingress_status(None));
    (cluster, nodes)
}

async fn start_with_ingress() -> (Cluster, [TestNode; 3]) {
    let (cluster, nodes) = start();
    opt_in(&[&nodes[0]]).await;
    enable(&cluster, "token").await.unwrap();
    pass(10).await;
    (cluster, nodes)
}

fn set_label(cluster: &Cluster, node: &str, label: &str) {
    let patch = json!({ "metadata": { "labels": { label: "true" } } });
    cluster.patch(&format!("nodes/{node}"), patch);
}

/// Opts the nodes in, and waits until their Nodes show it.
async fn opt_in(nodes: &[&TestNode]) {
    for node in nodes {
        publish(node, "", "unchecked", "");
    }
    pass(10).await;
}

fn publish(node: &TestNode, address: &str, state: &str, dns: &str) {
    node.kube.set_ingress_status(Some(NodeStatus {
        ipv4: FamilyStatus {
            address: address.parse().ok(),
            state: state.into(),
            checked_by: None,
        },
        dns: dns.into(),
        ..NodeStatus::default()
    }));
}

fn token(node: &TestNode) -> Option<String> {
    match node.kube.report().ingress {
        Delivery::Enabled(setup) => Some(setup.token.expose().into()),
        Delivery::Unknown | Delivery::Disabled => None,
    }
}

fn readers(cluster: &Cluster) -> Vec<Value> {
    let binding = cluster.get("rolebindings/hepto-ingress");
    let subjects = binding["subjects"].as_array().unwrap().iter();
    subjects.map(|it| it["name"].clone()).collect()
}

fn addresses(cluster: &Cluster, service: &str) -> Value {
    cluster.get(&format!("services/{service}"))["status"]["loadBalancer"]["ingress"].clone()
}

fn set_ready(cluster: &Cluster, node: &str, status: &str) {
    let conditions = json!([{ "type": "Ready", "status": status }]);
    let patch = json!({ "status": { "conditions": conditions } });
    cluster.patch(&format!("nodes/{node}"), patch);
}

#[tokio::test(start_paused = true)]
async fn cluster_without_ingress_nodes_sends_no_ingress_request() {
    let (cluster, _nodes) = start();
    pass(3600).await;
    assert_eq!(cluster.count("ingress") + cluster.count("PATCH"), 0);
}

#[tokio::test(start_paused = true)]
async fn setup_reaches_only_ingress_nodes_and_follows_changes() {
    let (cluster, [_mars, ceres, pluto]) = start();
    publish(&pluto, "", "unchecked", "");
    pass(60).await;
    assert_eq!(label(&cluster, "pluto", NODE_LABEL), "true");
    assert_eq!(pluto.kube.report().ingress, Delivery::Disabled);
    for secret in ["first", "second"] {
        enable(&cluster, secret).await.unwrap();
        pass(10).await;
        assert_eq!((token(&pluto), token(&ceres)), (Some(secret.into()), None));
    }
    assert_eq!(readers(&cluster), ["system:node:pluto"]);
    disable(&cluster).await.unwrap();
    pass(10).await;
    assert_eq!(pluto.kube.report().ingress, Delivery::Disabled);
}

#[tokio::test(start_paused = true)]
async fn idle_ingress_node_reads_the_secret_once_and_nothing_is_rewritten() {
    let (cluster, [_mars, _ceres, pluto]) = start();
    // Its requests then go to its own proxy, which tells them apart from the master's.
    pluto.set_live("mars", false);
    opt_in(&[&pluto]).await;
    enable(&cluster, "token").await.unwrap();
    publish(&pluto, "192.0.2.1", "reachable", "active");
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
    publish(&ceres, "192.0.2.1", "reachable", "");
    publish(&pluto, "192.0.2.2", "reachable", "");
    pass(10).await;
    assert_eq!(readers(&cluster).len(), 2);
    ceres.kube.set_ingress_status(None);
    assert_eq!(ceres.kube.report().ingress, Delivery::Disabled);
    pass(10).await;
    assert_eq!(readers(&cluster), ["system:node:pluto"]);
    assert!(!cluster.get("nodes/ceres").to_string().contains("ingress"));

    drop(cluster.lock().store.delete("nodes/pluto", &Value::Null));
    pass(10).await;
    assert!(readers(&cluster).is_empty());
    assert_eq!(addresses(&cluster, "hepto-ingress-hairpin"), json!([]));
    let reads = cluster.count(READ_SECRET);
    pass(600).await;
    assert_eq!(cluster.count(READ_SECRET), reads);
}

#[tokio::test(start_paused = true)]
async fn pods_get_every_public_address_and_external_dns_one_nodes() {
    let (cluster, [mars, ceres, pluto]) = start();
    opt_in(&[&ceres, &pluto]).await;
    enable(&cluster, "").await.unwrap();
    publish(&ceres, "", "no-address", "");
    let published = async |ip: &str| {
        pass(10).await;
        let expected = json!([{ "ip": ip, "ipMode": "Proxy" }]);
        assert_eq!(addresses(&cluster, "hepto-traefik"), expected);
    };
    publish(&mars, "192.0.2.9", "another-device-answers", "");
    publish(&pluto, "192.0.2.2", "reachable", "");
    published("192.0.2.2").await;
    publish(&ceres, "192.0.2.1", "reachable", "");
    published("192.0.2.2").await;
    let all = ["192.0.2.1", "192.0.2.2"].map(|ip| json!({ "ip": ip, "ipMode": "VIP" }));
    assert_eq!(addresses(&cluster, "hepto-ingress-hairpin"), json!(all));

    publish(&ceres, "192.0.2.1", "reachable", "active");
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
        mars.kube.report().certificates[0].state,
        CertificateState::Missing
    );
    assert_eq!(pluto.kube.report().site_hosts.unwrap(), ["a.org"]);
    disable(&cluster).await.unwrap();
    pass(10).await;
    assert_eq!(mars.kube.report().certificates, []);
    assert_eq!(pluto.kube.report().site_hosts, Some(Vec::new()));
}
