//! The deletion of HTTP-01 solver pods that cannot respond.

use super::*;

fn put_pod(cluster: &Cluster, name: &str, owner: &str, node: &str, phase: &str) {
    let owner = json!({ "apiVersion": "v1", "kind": owner, "name": name, "uid": name });
    let pod = json!({
        "metadata": {
            "namespace": "shop",
            "labels": { "acme.cert-manager.io/http01-solver": "true" },
            "ownerReferences": [owner],
        },
        "spec": { "nodeName": node, "containers": [] },
        "status": { "phase": phase },
    });
    cluster.put(&format!("pods/{name}"), pod);
}

fn pod_names(cluster: &Cluster) -> Vec<String> {
    let keys = cluster.lock().store.objects.clone().into_keys();
    keys.filter_map(|key| Some(key.strip_prefix("pods/")?.to_owned()))
        .collect()
}

#[tokio::test(start_paused = true)]
async fn solver_is_deleted_as_soon_as_its_node_is_unreachable() {
    let (cluster, _nodes) = start_with_ingress().await;
    put_pod(&cluster, "offline", "Challenge", "pluto", "Pending");
    put_pod(&cluster, "online", "Challenge", "ceres", "Running");
    put_pod(&cluster, "other", "StatefulSet", "pluto", "Running");
    pass(600).await;
    assert_eq!(pod_names(&cluster), ["offline", "online", "other"]);
    set_ready(&cluster, "pluto", "Unknown");
    pass(1).await;
    assert_eq!(pod_names(&cluster), ["online", "other"]);
    assert_eq!(cluster.count("DELETE /api/v1/namespaces/shop/pods/"), 1);
    assert!(cluster.events().contains(&"SolverDeleted".to_owned()));
}

#[tokio::test(start_paused = true)]
async fn finished_solver_is_deleted() {
    let (cluster, _nodes) = start_with_ingress().await;
    put_pod(&cluster, "stopped", "Challenge", "mars", "Succeeded");
    put_pod(&cluster, "evicted", "Challenge", "mars", "Failed");
    put_pod(&cluster, "job", "Job", "mars", "Succeeded");
    pass(121).await;
    assert_eq!(pod_names(&cluster), ["job"]);
}

#[tokio::test(start_paused = true)]
async fn solvers_are_left_alone_without_ingress() {
    let (cluster, _nodes) = start();
    put_pod(&cluster, "stopped", "Challenge", "mars", "Succeeded");
    pass(600).await;
    assert_eq!(pod_names(&cluster), ["stopped"]);
}
