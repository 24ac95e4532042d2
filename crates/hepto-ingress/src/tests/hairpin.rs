//! Pods reach each public address through the Traefik of the node that has it.

use super::*;

const NODE: &str = "hepto-node/ingress-node";

pub fn service(cluster: &Cluster, node: &str) -> String {
    let node = cluster.get(&format!("nodes/{node}"));
    format!("hairpin-{}", text(&node["metadata"]["uid"]))
}

fn vip(address: &str) -> Value {
    json!([{ "ip": address, "ipMode": "VIP" }])
}

#[tokio::test(start_paused = true)]
async fn each_address_selects_only_its_own_nodes_pod() {
    let (cluster, [_mars, ceres, pluto]) = start();
    opt_in(&[&ceres, &pluto]).await;
    enable(&cluster, "").await.unwrap();
    // As the leader of an earlier release leaves it.
    let status = json!({ "status": { "loadBalancer": { "ingress": vip("192.0.2.1") } } });
    cluster.patch("services/hepto-ingress-hairpin", status);
    publish(&ceres, "192.0.2.1", Reachable);
    publish(&pluto, "192.0.2.2", Reachable);
    pass(10).await;
    assert_eq!(addresses(&cluster, "hepto-ingress-hairpin"), json!([]));
    for (node, address) in [("ceres", "192.0.2.1"), ("pluto", "192.0.2.2")] {
        let name = service(&cluster, node);
        assert_eq!(addresses(&cluster, &name), vip(address));
        let service = cluster.get(&format!("services/{name}"));
        let owner = &service["metadata"]["ownerReferences"][0];
        assert_eq!(owner["name"], "hepto-ingress-hairpin");

        let labels = json!({
            "app.kubernetes.io/name": "traefik", "app.kubernetes.io/instance": "hepto-traefik",
        });
        let metadata = json!({ "namespace": "hepto-ingress", "labels": labels });
        let key = format!("pods/traefik-{node}");
        let pod = json!({ "metadata": metadata, "spec": { "nodeName": node } });
        cluster.put(&key, pod);
        pass(10).await;
        let selector = &service["spec"]["selector"];
        assert_eq!(cluster.get(&key)["metadata"]["labels"], *selector);
        assert_eq!(selector[NODE], node);
    }

    set_ready(&cluster, "ceres", "Unknown");
    set(&pluto.context.state, |state| &mut state.status, None);
    pass(10).await;
    assert_eq!(addresses(&cluster, &service(&cluster, "ceres")), json!([]));
    let key = format!("services/{}", service(&cluster, "pluto"));
    assert!(cluster.get(&key).is_null());
}

#[tokio::test(start_paused = true)]
async fn shared_address_leads_to_the_active_node() {
    let (cluster, [_mars, ceres, pluto]) = start();
    opt_in(&[&ceres, &pluto]).await;
    enable(&cluster, "").await.unwrap();
    publish(&ceres, "192.0.2.1", Reachable);
    pass(10).await;
    publish_as(DnsRole::Active, &pluto, "192.0.2.1", Reachable);
    pass(10).await;
    let listed = ["ceres", "pluto"].map(|node| addresses(&cluster, &service(&cluster, node)));
    assert_eq!(listed, [json!([]), vip("192.0.2.1")]);
}
