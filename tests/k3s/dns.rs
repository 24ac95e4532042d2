//! Cluster DNS runs in each home.

use hepto_tests::{Node, isolated, until};
use serde_json::json;

use crate::{
    TIMEOUT, TRIO, cluster, read_objects, start_ready, stop_node, wait_for_state, write_objects,
};

#[test]
fn each_node_resolves_names_for_its_own_pods() {
    isolated(|| {
        let (_lab, mut nodes) = cluster(&TRIO);
        start_ready(&mut nodes[0]);
        // The objects as k3s creates them.
        let addon = json!({ "objectset.rio.cattle.io/owner-name": "coredns" });
        let metadata =
            |name: &str| json!({ "name": name, "namespace": "kube-system", "annotations": addon });
        let objects = json!([
            { "kind": "Service", "metadata": metadata("kube-dns"), "spec": { "ports": [{ "port": 53 }] } },
            { "kind": "Deployment", "metadata": metadata("coredns"), "spec": { "replicas": 1 } },
        ]);
        write_objects(&nodes[0], &objects);
        nodes[1..].iter_mut().for_each(Node::start);
        for node in &nodes[1..] {
            wait_for_state(node, "ready");
        }
        until(TIMEOUT, "each node has a replica and prefers it", || {
            let current = read_objects(&nodes[0]);
            current[0]["spec"]
                == json!({ "ports": [{ "port": 53 }], "trafficDistribution": "PreferSameNode" })
                && current[1]["spec"]["replicas"] == 3
        });
        nodes.into_iter().for_each(stop_node);
    });
}
