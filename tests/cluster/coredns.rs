//! Each node has one CoreDNS pod, even after a rollout that skips a node.

use hepto_tests::{Node, guide};
use serde_json::{Value, json};

use crate::check::{retry, wait_for};
use crate::cluster::Cluster;
use crate::objects::{elements, get};
use crate::report::Report;
use crate::{TIMEOUT, guides, pods};

const NAMESPACE: &str = "--namespace=kube-system";
const DEPLOYMENT: &str = "deployment/coredns";

/// Runs all checks.
pub fn check(cluster: &Cluster, report: &mut Report) {
    report.check("each node has one CoreDNS pod", || {
        wait_for(|| check_one_per_node(cluster))
    });
    report.check("the same after a rollout that skips a node", || {
        let master = cluster.master();
        let skewed = roll_out_without(master, cluster.nodes[1].name())?;
        let (_, took) = retry(TIMEOUT, || check_one_per_node(cluster))?;
        let selector = "--field-selector=reason=Rebalanced";
        let events = master.kubectl(&["get", NAMESPACE, "events", selector, "--output=name"])?;
        if events.trim().is_empty() {
            return Err(format!("no Event, after a rollout to {skewed:?}"));
        }
        let skewed = skewed.join(", ");
        let took = took.as_secs_f64();
        Ok(format!("{took:.0} s after a rollout to {skewed}"))
    });
}

/// Restarts the Deployment while the scheduler avoids `node`. Returns the nodes of the new pods.
///
/// The spread constraint counts every pod with CoreDNS's label. In an ordinary rollout, the old pods
/// have this effect by chance.
fn roll_out_without(master: &Node, node: &str) -> Result<Vec<String>, String> {
    let decoy = |number: u8| {
        let mut pod = pods::pod(node, None);
        pod["metadata"] = json!({
            "namespace": "kube-system", "name": format!("decoy-{number}"),
            "labels": { "k8s-app": "kube-dns", "app": "decoy" },
        });
        pod
    };
    pods::apply(master, &[1, 2, 3].map(decoy))?;
    let restart = guide::command("host/network.md#new-router-isp-or-home", "coredns");
    let skewed = guides::run(master, &restart)
        .map_err(|error| error.to_string())
        .and_then(|_| master.kubectl(&["rollout", "status", NAMESPACE, DEPLOYMENT, "--timeout=3m"]))
        .and_then(|_| ready_pods(master));
    master.kubectl(&["delete", NAMESPACE, "pods", "--selector=app=decoy"])?;
    skewed
}

fn check_one_per_node(cluster: &Cluster) -> Result<String, String> {
    let mut expected: Vec<&str> = cluster.nodes.iter().map(Node::name).collect();
    expected.sort_unstable();
    let nodes = ready_pods(cluster.master())?;
    if nodes == expected {
        Ok(nodes.join(", "))
    } else {
        Err(format!("the ready pods are on {nodes:?}"))
    }
}

/// Returns the node of each ready CoreDNS pod that is not terminating, sorted.
fn ready_pods(master: &Node) -> Result<Vec<String>, String> {
    let selector = "--selector=k8s-app=kube-dns,app!=decoy";
    let pods = get(master, &format!("{NAMESPACE} pods {selector}"))?;
    let is_ready = |pod: &&Value| {
        pod["metadata"]["deletionTimestamp"].is_null()
            && pod["status"]["containerStatuses"][0]["ready"] == true
    };
    let nodes = elements(&pods["items"])
        .filter(is_ready)
        .filter_map(|pod| pod["spec"]["nodeName"].as_str());
    let mut nodes: Vec<String> = nodes.map(str::to_owned).collect();
    nodes.sort_unstable();
    Ok(nodes)
}
