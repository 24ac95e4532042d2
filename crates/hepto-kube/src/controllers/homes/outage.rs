//! A master that loses its Internet connection sees all other homes as offline, and Kubernetes
//! would reschedule their pods in its home. When the connection returns, the original pods, which
//! kept running, would be killed.
//!
//! Kubernetes evicts nothing while all zones are down, so the nodes of the master's home are
//! excluded from that check during the outage. One node may have been marked unreachable just
//! before the others. Its pods would still be evicted, so its taint is removed. With only one other
//! home, it is impossible to know which side is isolated, and pods are rescheduled.

use std::collections::BTreeSet;
use std::sync::Arc;

use k8s_openapi::api::core::v1::{Node, Taint};
use kube::ResourceExt;
use serde_json::{Value, json};

use crate::Home;
use crate::node::NodeExt;

/// Kubernetes label that excludes a node from the check for zone outages.
const EXCLUDE_DISRUPTION_LABEL: &str = "node.kubernetes.io/exclude-disruption";
/// The value that marks the label as ours. Labels with other values are kept.
const LABEL_VALUE: &str = "hepto-node";

/// This taint evicts the pods of an unreachable node once their toleration expires.
const UNREACHABLE: &str = "node.kubernetes.io/unreachable";
const NO_EXECUTE: &str = "NoExecute";

/// Returns whether the master reaches only its own home, out of three or more. `homes` are the
/// reachable ones.
fn is_isolated(nodes: &[Arc<Node>], homes: &[Home]) -> bool {
    let zones = |reachable: bool| -> BTreeSet<&str> {
        let nodes = nodes.iter();
        let nodes = nodes.filter(|node| is_reachable(node, homes) == reachable);
        nodes.filter_map(|node| node.zone()).collect()
    };
    // A zone is offline only if none of its nodes is reachable.
    homes.len() == 1 && zones(false).difference(&zones(true)).count() > 1
}

fn is_reachable(node: &Node, homes: &[Home]) -> bool {
    homes.iter().any(|home| home.contains(node.name()))
}

/// Returns the nodes whose eviction taint must be removed, each with the taints to keep.
pub(super) fn taint_removals<'a>(
    nodes: &'a [Arc<Node>],
    homes: &[Home],
) -> Vec<(&'a Node, Vec<&'a Taint>)> {
    if !is_isolated(nodes, homes) {
        return Vec::new();
    }
    let evicts_pods = |taint: &&Taint| taint.key == UNREACHABLE && taint.effect == NO_EXECUTE;
    let offline = nodes.iter().filter(|node| !is_reachable(node, homes));
    let removals = offline.filter_map(|node| {
        let taints = node.taints();
        let kept: Vec<&Taint> = taints.iter().filter(|taint| !evicts_pods(taint)).collect();
        (kept.len() < taints.len()).then_some((&**node, kept))
    });
    removals.collect()
}

/// Returns the nodes whose label must change, and whether to set or remove it.
pub(super) fn plan<'a>(nodes: &'a [Arc<Node>], homes: &[Home]) -> Vec<(&'a Node, bool)> {
    let is_isolated = is_isolated(nodes, homes);
    let changes = nodes.iter().filter_map(|node| {
        let wanted = is_isolated && is_reachable(node, homes);
        let label = node.labels().get(EXCLUDE_DISRUPTION_LABEL);
        let needs_change = match label {
            None => wanted,
            Some(label) => !wanted && label == LABEL_VALUE,
        };
        needs_change.then_some((&**node, wanted))
    });
    changes.collect()
}

/// Returns the Node patch that sets or removes our label.
pub(super) fn patch(is_isolated: bool) -> Value {
    json!({ "metadata": { "labels": { EXCLUDE_DISRUPTION_LABEL: is_isolated.then_some(LABEL_VALUE) } } })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::fixture::{self, object};

    /// Nodes are written `name=zone`. The prefix `!` means excluded by us, `?` by another client.
    fn planned(nodes: &str, homes: &[&str]) -> String {
        let node = |text: &str| {
            let (name, zone) = text.split_once('=').expect("a zone");
            let mut labels = json!({ "topology.kubernetes.io/zone": zone });
            match name.chars().next() {
                Some('!') => labels[EXCLUDE_DISRUPTION_LABEL] = LABEL_VALUE.into(),
                Some('?') => labels[EXCLUDE_DISRUPTION_LABEL] = "true".into(),
                _ => {}
            }
            let name = name.trim_start_matches(['!', '?']);
            let node = json!({ "metadata": { "name": name, "labels": labels } });
            Arc::new(object(node))
        };
        let nodes: Vec<Arc<Node>> = nodes.split(' ').map(node).collect();
        let planned = plan(&nodes, &fixture::homes(homes)).into_iter();
        let planned = planned.map(|(node, on)| format!("{}={on}", node.name()));
        planned.collect::<Vec<_>>().join(" ")
    }

    #[test]
    fn isolated_home_is_excluded_from_disruption() {
        let all = "mars=m ceres=m venus=v pluto=p";
        assert_eq!(planned(all, &["mars ceres", "venus"]), "");
        assert_eq!(planned(all, &["ceres mars"]), "mars=true ceres=true");
        assert_eq!(
            planned("!mars=m ?ceres=m venus=v pluto=p", &["mars ceres"]),
            ""
        );
        let back = planned("!mars=m ?ceres=m venus=v pluto=p", &["mars ceres", "venus"]);
        assert_eq!(back, "mars=false");
        assert_eq!(
            planned("mars=m venus=v eris=v", &["mars"]),
            "",
            "with two homes, either could be the isolated one"
        );
    }

    #[test]
    fn offline_node_in_own_home_is_not_an_offline_home() {
        assert_eq!(planned("mars=m ceres=m venus=v", &["mars"]), "");
        let three_homes = "mars=m ceres=m venus=v pluto=p";
        assert_eq!(planned(three_homes, &["mars"]), "mars=true");
    }

    #[test]
    fn isolated_master_removes_eviction_taints() {
        let node = |name: &str, effects: &[&str]| {
            let taint = |effect: &&str| json!({ "key": UNREACHABLE, "effect": effect });
            let mut taints: Vec<Value> = effects.iter().map(taint).collect();
            taints.push(json!({ "key": "gpu", "effect": "NoExecute" }));
            let metadata =
                json!({ "name": name, "labels": { "topology.kubernetes.io/zone": name } });
            let node = json!({ "metadata": metadata, "spec": { "taints": taints } });
            Arc::new(object(node))
        };
        let nodes: [Arc<Node>; 3] = [
            node("mars", &[]),
            node("venus", &["NoSchedule"]),
            node("pluto", &["NoSchedule", "NoExecute"]),
        ];
        let removals = |homes: &[&str]| taint_removals(&nodes, &fixture::homes(homes));
        let [(untainted, kept)] = &removals(&["mars"])[..] else {
            panic!("expected exactly one node");
        };
        let kept: Vec<_> = kept.iter().map(|taint| &taint.key).collect();
        assert_eq!(untainted.name(), "pluto");
        assert_eq!(kept, [UNREACHABLE, "gpu"]);
        assert!(
            removals(&["mars", "venus"]).is_empty(),
            "the node's own home is offline"
        );
    }
}
