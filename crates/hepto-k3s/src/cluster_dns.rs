//! Names in each home.
//!
//! k3s runs one CoreDNS. Once its home is off, names fail in the whole cluster for minutes; with two of them, every other lookup is slow.
//! So the master's node has one run on each node, and has pods ask the one of their own. What k3s itself has written stays: it leaves
//! both fields to others.

use std::time::{Duration, Instant};

use serde::Deserialize;
use serde_json::{Value, json};

use super::administrator::{ask, list};
use super::api_target::Target;
use super::several_masters::api::NODES;
use super::version::Kubernetes;

/// Between two looks.
pub const EVERY: Duration = Duration::from_secs(60);
/// A home that is off for less keeps its CoreDNS, and has it at once when it is back.
const LESS_AFTER: Duration = Duration::from_secs(600);
/// How pods are to be led to a service's endpoints (from Kubernetes 1.34 on): to that of their own node, if there is one.
const SAME_NODE: &str = "PreferSameNode";
const SERVICE: &str = "/api/v1/namespaces/kube-system/services/kube-dns";
const DEPLOYMENT: &str = "/apis/apps/v1/namespaces/kube-system/deployments/coredns";
/// What k3s's CoreDNS puts up with.
const TOLERATED: [&str; 2] = [
    "CriticalAddonsOnly",
    "node-role.kubernetes.io/control-plane",
];

/// Remembers from look to look since when there are too many.
#[derive(Debug, Default)]
pub struct Spread {
    too_many: Option<Instant>,
}

impl Spread {
    /// Looks whether each node has a CoreDNS for its pods, and mends it; says how many there are to be if that changes. An
    /// administrator who has given the service `kube-dns` another `trafficDistribution` has it their own way. Blocks; to be called inside
    /// the node's network.
    ///
    /// # Errors
    /// A sentence: the API server cannot be asked, or refuses.
    pub fn look(&mut self, target: &Target, now: Instant) -> Result<Option<usize>, String> {
        let version = ask::<Value>(target, "GET", "/version", None)?.unwrap_or_default();
        let version = version["gitVersion"].as_str().and_then(Kubernetes::read);
        if !version.is_some_and(Kubernetes::prefers_same_node) {
            return Ok(None);
        }
        let Some(service) = ask::<Value>(target, "GET", SERVICE, None)? else {
            return Ok(None);
        };
        match service["spec"]["trafficDistribution"].as_str() {
            Some(SAME_NODE) => {}
            Some(_) => return Ok(None),
            None => {
                let near = json!({ "spec": { "trafficDistribution": SAME_NODE } });
                ask::<Value>(target, "PATCH", SERVICE, Some(&near))?;
            }
        }
        let Some(deployment) = ask::<Value>(target, "GET", DEPLOYMENT, None)? else {
            return Ok(None);
        };
        let nodes: Vec<Node> = list(target, NODES)?;
        let wanted = nodes.iter().filter(|node| node.takes_dns()).count();
        let there = deployment["spec"]["replicas"].as_u64().unwrap_or(1);
        if !self.is_due(there, wanted, now) {
            return Ok(None);
        }
        let replicas = json!({ "spec": { "replicas": wanted } });
        ask::<Value>(target, "PATCH", DEPLOYMENT, Some(&replicas))?;
        Ok(Some(wanted))
    }

    fn is_due(&mut self, there: u64, wanted: usize, now: Instant) -> bool {
        let wanted = wanted as u64;
        if wanted == 0 || there <= wanted {
            self.too_many = None;
            return wanted > there;
        }
        let since = *self.too_many.get_or_insert(now);
        now.saturating_duration_since(since) >= LESS_AFTER
    }
}

/// What we read of a `Node`.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct Node {
    spec: Spec,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct Spec {
    taints: Vec<Taint>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct Taint {
    key: String,
    effect: String,
}

impl Node {
    /// Whether CoreDNS would run there. A node that is off or cordoned has a taint, too.
    fn takes_dns(&self) -> bool {
        let mut taints = self.spec.taints.iter();
        taints.all(|taint| {
            taint.effect == "PreferNoSchedule" || TOLERATED.contains(&taint.key.as_str())
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_home_that_is_off_for_a_moment_keeps_its_own() {
        let (mut spread, start) = (Spread::default(), Instant::now());
        assert!(spread.is_due(1, 3, start));
        assert!(!spread.is_due(3, 3, start));
        assert!(!spread.is_due(3, 2, start));
        assert!(!spread.is_due(3, 3, start + LESS_AFTER / 2));
        assert!(!spread.is_due(3, 2, start + LESS_AFTER));
        assert!(spread.is_due(3, 2, start + 2 * LESS_AFTER));
        assert!(!spread.is_due(1, 0, start + 9 * LESS_AFTER));
    }

    #[test]
    fn a_node_counts_unless_a_taint_keeps_it_away() {
        let takes = |taints: Value| {
            let node = json!({ "spec": { "taints": taints } });
            serde_json::from_value::<Node>(node)
                .expect("a node")
                .takes_dns()
        };
        assert!(takes(json!([])));
        let taint = |key: &str, effect: &str| json!([{ "key": key, "effect": effect }]);
        assert!(takes(taint(
            "node-role.kubernetes.io/control-plane",
            "NoSchedule"
        )));
        assert!(takes(taint("slow", "PreferNoSchedule")));
        assert!(!takes(taint(
            "node.kubernetes.io/unreachable",
            "NoSchedule"
        )));
        assert!(!takes(taint(
            "node.kubernetes.io/unschedulable",
            "NoSchedule"
        )));
    }
}
