//! The cluster-wide controllers.

use std::time::Duration;

use hepto_diagnostic::Code;
use serde_json::{Value, json};

use super::fixture::{TestNode, api, label, name, pass, reject, set_zone};
use super::mock::{Cluster, Fault};
use crate::node::ZONE;

const EXCLUDED: &str = "node.kubernetes.io/exclude-disruption";

/// Starts mars as the only master of three nodes.
fn start() -> (Cluster, TestNode) {
    TestNode::in_cluster("mars venus pluto", "mars", "mars")
}

fn start_with_zones() -> (Cluster, TestNode) {
    let (cluster, master) = start();
    for node in ["mars", "venus", "pluto"] {
        set_zone(&cluster, node, node);
    }
    (cluster, master)
}

async fn set_identity(master: &TestNode, node: &str, id: u8) {
    master.view.send_modify(|view| {
        view.identities.insert(name(node), [id; 32]);
    });
    pass(1).await;
}

#[tokio::test(start_paused = true)]
async fn zones_are_assigned_once() {
    let (cluster, master) = start();
    master.set_homes(&["mars venus", "pluto"]);
    pass(600).await;
    assert_eq!(label(&cluster, "venus", ZONE), "mars");
    assert_eq!(cluster.events(), ["ZoneAssigned"; 3]);
    cluster.lock().log.clear();
    pass(600).await;
    assert_eq!(cluster.count("PATCH"), 0);
}

#[tokio::test(start_paused = true)]
async fn isolated_master_prevents_evictions_until_it_reconnects() {
    let (cluster, master) = start_with_zones();
    master.set_homes(&["mars"]);
    let taint = json!({ "key": "node.kubernetes.io/unreachable", "effect": "NoExecute" });
    pass(1).await;
    cluster.patch("nodes/venus", json!({ "spec": { "taints": [taint] } }));
    pass(1).await;
    assert_eq!(label(&cluster, "mars", EXCLUDED), "hepto-node");
    assert_eq!(cluster.get("nodes/venus")["spec"]["taints"], json!([]));
    master.set_homes(&["mars", "venus"]);
    pass(1).await;
    assert!(label(&cluster, "mars", EXCLUDED).is_null());
}

#[tokio::test(start_paused = true)]
async fn slow_api_server_never_gets_old_input_after_new() {
    let (cluster, master) = start_with_zones();
    cluster.inject("PATCH /api/v1/nodes", Fault::Delay(Duration::from_secs(9)));
    for homes in [&["mars"][..], &["mars", "venus"]].repeat(3) {
        master.set_homes(homes);
        pass(1).await;
    }
    pass(4).await;
    assert_eq!(label(&cluster, "mars", EXCLUDED), "hepto-node");
    pass(60).await;
    assert!(label(&cluster, "mars", EXCLUDED).is_null());
    assert_eq!(cluster.count("PATCH"), 2, "outdated input was queued");
}

#[tokio::test(start_paused = true)]
async fn only_a_lasting_failure_is_reported() {
    let (cluster, master) = start();
    let codes = || {
        master
            .kube
            .report()
            .problems
            .iter()
            .map(|problem| problem.code())
            .collect::<Vec<_>>()
    };
    cluster.inject("PATCH", reject(403));
    master.set_homes(&["mars"]);
    pass(10).await;
    assert_eq!(codes(), []);
    pass(30).await;
    assert_eq!(codes(), [Code::W_K3S_HOMES]);
    cluster.clear("PATCH");
    pass(5).await;
    assert_eq!(codes(), []);
    assert_eq!(label(&cluster, "mars", ZONE), "mars");
}

#[tokio::test(start_paused = true)]
async fn removed_node_is_deleted_whenever_it_appears() {
    let (cluster, master) = start();
    master.set_removed("pluto");
    for _ in 0..2 {
        pass(1).await;
        assert!(cluster.get("nodes/pluto").is_null());
        cluster.put("nodes/pluto", json!({}));
    }
    assert_eq!(cluster.count("DELETE"), 2);
}

#[tokio::test(start_paused = true)]
async fn retry_never_deletes_the_node_of_the_replacement() {
    let (cluster, master) = start();
    set_identity(&master, "pluto", 1).await;
    assert_eq!(cluster.count("DELETE"), 0);
    set_identity(&master, "pluto", 2).await;
    assert!(cluster.get("nodes/pluto").is_null());
    cluster.put("nodes/pluto", json!({}));
    pass(1).await;
    cluster.inject("DELETE", reject(500));
    set_identity(&master, "pluto", 3).await;
    // Another master deletes the Node, and the new machine registers.
    cluster.put("nodes/pluto", json!({}));
    cluster.clear("DELETE");
    pass(60).await;
    assert!(cluster.get("nodes/pluto").is_object());
    assert_eq!(master.kube.report().problems, []);
}

fn deploy_coredns(cluster: &Cluster, addon: Option<&str>, replicas: u32) {
    let annotations = addon.map(|owner| json!({ "objectset.rio.cattle.io/owner-name": owner }));
    let metadata = json!({ "annotations": annotations });
    cluster.put("services/kube-dns", json!({ "metadata": metadata }));
    let status = json!({ "replicas": replicas, "updatedReplicas": replicas });
    let spec = json!({ "replicas": replicas });
    let deployment = json!({ "metadata": metadata, "spec": spec, "status": status });
    cluster.put("deployments/coredns", deployment);
}

fn replicas(cluster: &Cluster) -> Value {
    cluster.get("deployments/coredns")["spec"]["replicas"].clone()
}

#[tokio::test(start_paused = true)]
async fn coredns_follows_the_number_of_nodes() {
    let (cluster, _master) = start();
    pass(1).await;
    deploy_coredns(&cluster, Some("coredns"), 1);
    pass(6).await;
    let service = cluster.get("services/kube-dns");
    assert_eq!(service["spec"]["trafficDistribution"], "PreferSameNode");
    assert_eq!(replicas(&cluster), 3);
    let taint = json!({ "key": "node.kubernetes.io/unreachable", "effect": "NoSchedule" });
    cluster.patch("nodes/venus", json!({ "spec": { "taints": [taint] } }));
    pass(590).await;
    assert_eq!(replicas(&cluster), 3);
    pass(80).await;
    assert_eq!(replicas(&cluster), 2);
}

#[tokio::test(start_paused = true)]
async fn second_coredns_pod_on_a_node_is_evicted() {
    let (cluster, _master) = start();
    deploy_coredns(&cluster, Some("coredns"), 3);
    for (name, node) in [("a", "mars"), ("b", "mars"), ("c", "venus")] {
        put_dns_pod(&cluster, name, node, "coredns-5d78c9869d");
    }
    pass(10).await;
    assert_eq!(cluster.count("/eviction"), 1);
    assert!(cluster.get("pods/c").is_object());
    // The eviction did not help, and an API outage does not erase that.
    put_dns_pod(&cluster, "a", "mars", "coredns-5d78c9869d");
    cluster.stop(api("mars"));
    pass(10).await;
    cluster.clear(api("mars"));
    pass(600).await;
    assert_eq!(cluster.events(), ["Rebalanced"]);
}

fn put_dns_pod(cluster: &Cluster, name: &str, node: &str, owner: &str) {
    let owner = json!({ "kind": "ReplicaSet", "name": owner, "controller": true });
    let pod = json!({
        "metadata": { "ownerReferences": [owner] },
        "spec": { "nodeName": node },
        "status": { "conditions": [{ "type": "Ready", "status": "True" }] },
    });
    cluster.put(&format!("pods/{name}"), pod);
}

#[tokio::test(start_paused = true)]
async fn other_pods_with_the_dns_label_are_not_evicted() {
    let (cluster, _master) = start();
    deploy_coredns(&cluster, Some("coredns"), 3);
    put_dns_pod(&cluster, "a", "mars", "my-dns-1");
    put_dns_pod(&cluster, "b", "mars", "coredns-custom-1");
    put_dns_pod(&cluster, "c", "mars", "coredns-1");
    pass(600).await;
    assert_eq!(cluster.count("/eviction"), 0);
}

#[tokio::test(start_paused = true)]
async fn replacement_during_an_outage_deletes_only_the_old_node() {
    let (cluster, master) = start();
    set_identity(&master, "pluto", 1).await;
    set_identity(&master, "venus", 2).await;
    cluster.stop(api("mars"));
    pass(1).await;
    set_identity(&master, "pluto", 3).await;
    // The new venus registers, and this master learns of it only after the outage.
    cluster.put("nodes/venus", json!({}));
    pass(600).await;
    cluster.clear(api("mars"));
    pass(5).await;
    set_identity(&master, "venus", 4).await;
    assert!(cluster.get("nodes/pluto").is_null());
    assert!(cluster.get("nodes/venus").is_object());
}

#[tokio::test(start_paused = true)]
async fn write_outlasts_a_slow_admission_webhook() {
    let (cluster, master) = start();
    cluster.inject("PATCH", Fault::Delay(Duration::from_secs(30)));
    master.set_homes(&["mars"]);
    pass(31).await;
    assert_eq!(label(&cluster, "mars", ZONE), "mars");
}

#[tokio::test(start_paused = true)]
async fn coredns_of_an_administrator_is_not_changed() {
    let (cluster, _master) = start();
    for addon in [None, Some("my-dns")] {
        deploy_coredns(&cluster, addon, 1);
        pass(120).await;
    }
    deploy_coredns(&cluster, Some("coredns"), 1);
    let opt_out = json!({ "spec": { "trafficDistribution": "PreferSameZone" } });
    cluster.patch("services/kube-dns", opt_out);
    pass(120).await;
    assert_eq!(cluster.count("PATCH"), 0);
}

#[tokio::test(start_paused = true)]
async fn coredns_is_not_changed_before_kubernetes_1_34() {
    let (cluster, _master) = start();
    let version = json!({ "gitVersion": "v1.33.9+k3s1" });
    cluster.inject("/version", Fault::Respond(200, version));
    deploy_coredns(&cluster, Some("coredns"), 1);
    pass(120).await;
    assert_eq!(cluster.count("PATCH"), 0);
}

#[tokio::test(start_paused = true)]
async fn services_are_released_only_while_service_lb_is_disabled() {
    const FINALIZER: &str = "service.kubernetes.io/load-balancer-cleanup";
    let (cluster, master) = start();
    let fields = json!({ "f:metadata": { "f:finalizers": { format!("v:\"{FINALIZER}\""): {} } } });
    let service = json!({
        "metadata": {
            "namespace": "kube-system",
            "finalizers": ["other", FINALIZER],
            "managedFields": [{ "manager": "k3s", "fieldsV1": fields }],
        },
        "status": { "loadBalancer": { "ingress": [{ "ip": "192.0.2.1" }] } },
    });
    cluster.put("services/traefik", service);
    pass(60).await;
    assert_eq!(cluster.count("PATCH"), 0);
    master.kube.set_service_lb_disabled(true);
    pass(1).await;
    let service = cluster.get("services/traefik");
    assert_eq!(service["metadata"]["finalizers"], json!(["other"]));
    assert_eq!(service["status"], json!({}));
}

#[tokio::test(start_paused = true)]
async fn colocation_policies_are_applied_once_kubernetes_serves_them() {
    const DISCOVERY: &str = "GET /apis/admissionregistration.k8s.io/v1";
    const POLICY: &str = "mutatingadmissionpolicies/hepto-colocate-deployments";
    let (cluster, _master) = start();
    let serve = |resource: &str| {
        let list = json!({ "resources": [{ "name": resource }] });
        cluster.clear(DISCOVERY);
        cluster.inject(DISCOVERY, Fault::Respond(200, list));
    };
    serve("validatingadmissionpolicies");
    pass(60).await;
    assert_eq!((cluster.count(DISCOVERY), cluster.count("PATCH")), (1, 0));
    serve("mutatingadmissionpolicies");
    pass(600).await;
    cluster.patch(POLICY, json!({ "spec": { "failurePolicy": "Fail" } }));
    pass(600).await;
    assert_eq!(cluster.get(POLICY)["spec"]["failurePolicy"], "Ignore");
}

#[tokio::test(start_paused = true)]
async fn bulk_class_is_created_only_for_the_provisioner_of_k3s_and_never_replaced() {
    const CLASS: &str = "storageclasses/bulk";
    const DEPLOYMENT: &str = "deployments/local-path-provisioner";
    let (cluster, _master) = start();
    cluster.put(DEPLOYMENT, json!({}));
    pass(120).await;
    assert_eq!(cluster.count("storageclasses"), 0);

    cluster.put(CLASS, json!({ "provisioner": "nfs" }));
    let annotations = json!({ "objectset.rio.cattle.io/owner-name": "local-storage" });
    cluster.patch(
        DEPLOYMENT,
        json!({ "metadata": { "annotations": annotations } }),
    );
    pass(120).await;
    assert_eq!(cluster.get(CLASS)["provisioner"], "nfs");

    cluster.delete(CLASS);
    pass(120).await;
    assert_eq!(cluster.get(CLASS)["provisioner"], "rancher.io/local-path");
}
