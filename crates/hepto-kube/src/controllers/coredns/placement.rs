//! Decides which CoreDNS pod to evict, so that its replacement runs on a node that has none.
//!
//! The manifest's topology spread constraint applies only when a pod is scheduled, and it counts the
//! pods of the old ReplicaSet too. So a rollout or a scale-down can leave two pods on one node and
//! none on another. After an eviction, the constraint admits only the nodes without a pod.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use k8s_openapi::api::apps::v1::Deployment;
use k8s_openapi::api::core::v1::Pod;
use kube::ResourceExt;
use tokio::time::Instant;

use crate::Ready;

/// Delay after an eviction that did not help, for example because of an administrator's affinity.
const RETRY_DELAY: Duration = Duration::from_secs(3600);

/// Remembers the last eviction.
#[derive(Debug, Default)]
pub struct Placement {
    /// The nodes that had no pod then, and the time.
    last: Option<(BTreeSet<String>, Instant)>,
}

/// A planned eviction.
#[derive(Debug)]
pub struct Eviction {
    pub pod: String,
    pub uid: Option<String>,
    /// The eligible nodes without a pod.
    pub uncovered: BTreeSet<String>,
}

impl Placement {
    /// Plans at most one eviction. `nodes` are those that can run CoreDNS.
    pub fn plan(
        &mut self,
        pods: &[Pod],
        nodes: &BTreeSet<String>,
        now: Instant,
    ) -> Option<Eviction> {
        let mut by_node = BTreeMap::<&str, Vec<&Pod>>::new();
        for pod in pods.iter().filter(|pod| is_active(pod)) {
            // An unscheduled pod already waits for a free node.
            let node = pod.spec.as_ref()?.node_name.as_deref()?;
            by_node.entry(node).or_default().push(pod);
        }
        let uncovered = nodes
            .iter()
            .filter(|node| !by_node.contains_key(node.as_str()));
        let uncovered: BTreeSet<String> = uncovered.cloned().collect();
        if uncovered.is_empty() {
            self.last = None;
            return None;
        }
        if self.last.as_ref().is_some_and(|(before, at)| {
            *before == uncovered && now.saturating_duration_since(*at) < RETRY_DELAY
        }) {
            return None;
        }
        let duplicate = by_node.values().find(|pods| pods.len() > 1);
        let mut ineligible = by_node.iter().filter(|(node, _)| !nodes.contains(**node));
        let surplus = duplicate.or_else(|| Some(ineligible.next()?.1))?;
        // Sort key: unready before ready, then youngest first.
        let key = |pod: &&&Pod| (pod.is_ready(), std::cmp::Reverse(pod.creation_timestamp()));
        let selected = surplus.iter().min_by_key(key)?;
        let pod = selected.name_any();
        let uid = selected.uid();
        let mut others = by_node
            .values()
            .flatten()
            .filter(|node| node.name_any() != pod);
        let keeps_dns = others.any(|other| other.is_ready());
        keeps_dns.then_some(Eviction {
            pod,
            uid,
            uncovered,
        })
    }

    /// Records an eviction that the API server has accepted.
    pub fn record(&mut self, eviction: Eviction, now: Instant) {
        self.last = Some((eviction.uncovered, now));
    }
}

/// Returns whether all replicas exist and have the current template.
pub fn is_rolled_out(deployment: &Deployment) -> bool {
    let (Some(spec), Some(status)) = (&deployment.spec, &deployment.status) else {
        return false;
    };
    status.observed_generation == deployment.metadata.generation
        && status.replicas == spec.replicas
        && status.updated_replicas == spec.replicas
}

fn is_active(pod: &Pod) -> bool {
    pod.metadata.deletion_timestamp.is_none() && !crate::pod::has_finished(pod)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    /// Pods are written as their nodes, oldest first, and named by position. The prefix `!` means
    /// unready, and `-` is an unscheduled pod.
    fn plan(placement: &mut Placement, pods: &str, nodes: &str, now: Instant) -> Option<Eviction> {
        let pod = |(index, text): (usize, &str)| {
            let ready = if text.starts_with('!') {
                "False"
            } else {
                "True"
            };
            let node = Some(text.trim_start_matches('!')).filter(|node| *node != "-");
            let created = format!("2026-01-0{index}T00:00:00Z");
            let pod = json!({
                "metadata": { "name": index.to_string(), "creationTimestamp": created },
                "spec": { "nodeName": node },
                "status": { "conditions": [{ "type": "Ready", "status": ready }] },
            });
            serde_json::from_value(pod).unwrap()
        };
        let pods: Vec<Pod> = (1..).zip(pods.split(' ')).map(pod).collect();
        placement.plan(&pods, &nodes.split(' ').map(Into::into).collect(), now)
    }

    fn evicted(pods: &str, nodes: &str) -> Option<String> {
        plan(&mut Placement::default(), pods, nodes, Instant::now()).map(|plan| plan.pod)
    }

    #[test]
    fn surplus_pod_is_evicted_for_a_node_without_one() {
        assert_eq!(evicted("a a b", "a b c").unwrap(), "2");
        assert_eq!(evicted("!a a b", "a b c").unwrap(), "1");
        assert_eq!(evicted("a cordoned", "a b").unwrap(), "2");
    }

    #[test]
    fn useless_or_harmful_eviction_is_not_planned() {
        assert_eq!(evicted("a b c", "a b c"), None);
        assert_eq!(evicted("a a b", "a b"), None, "scaling down removes it");
        assert_eq!(evicted("a b", "a b c"), None, "scaling up adds one");
        assert_eq!(evicted("a a -", "a b c"), None, "a pod is pending");
        assert_eq!(evicted("cordoned", "a"), None, "it is the last ready pod");
    }

    #[test]
    fn eviction_that_did_not_help_is_repeated_only_after_a_delay() {
        let mut placement = Placement::default();
        let now = Instant::now();
        let mut evicts = |pods, now| {
            let eviction = plan(&mut placement, pods, "a b", now);
            eviction
                .map(|eviction| placement.record(eviction, now))
                .is_some()
        };
        assert!(evicts("a a", now));
        assert!(!evicts("a a", now + RETRY_DELAY / 2));
        let later = now + RETRY_DELAY;
        assert!(evicts("a a", later));
        assert!(!evicts("a b", later));
        assert!(evicts("a a", later), "the last eviction helped");
    }

    #[test]
    fn rollout_in_progress_is_detected() {
        let is_done = |observed: u32, replicas: u32, updated: u32| {
            let status = json!({ "observedGeneration": observed, "replicas": replicas, "updatedReplicas": updated });
            let deployment = json!({ "metadata": { "generation": 2 }, "spec": { "replicas": 3 }, "status": status });
            is_rolled_out(&serde_json::from_value(deployment).unwrap())
        };
        assert!(is_done(2, 3, 3));
        assert!(!is_done(1, 3, 3) && !is_done(2, 4, 3) && !is_done(2, 3, 2));
    }
}
