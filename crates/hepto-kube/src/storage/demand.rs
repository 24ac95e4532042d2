//! What pods request and nodes can allocate, as plain data.

use std::collections::{BTreeMap, BTreeSet};

use k8s_openapi::api::core::v1 as core;
use kube::ResourceExt;

use super::resources::Resources;
use super::scheduling::Scheduler;

/// What one pod needs from a node.
#[derive(Debug, Clone)]
pub struct Demand {
    /// The pod's UID.
    pub uid: String,
    /// `None` if it is not scheduled, or is terminating.
    pub node: Option<String>,
    /// The names of its claims.
    pub claims: BTreeSet<String>,
    /// From its PriorityClass.
    pub priority: i32,
    /// The scheduler may evict pods of a lower priority for it.
    pub may_preempt: bool,
    /// Its effective requests.
    pub requests: Resources,
    /// The kind of its controller.
    controller: Option<String>,
    is_terminating: bool,
}

impl Demand {
    fn of(pod: &core::Pod) -> Option<Demand> {
        let spec = pod.spec.as_ref()?;
        let volumes = spec.volumes.iter().flatten();
        let claims = volumes.filter_map(|volume| volume.persistent_volume_claim.as_ref());
        let mut owners = pod.owner_references().iter();
        let controller = owners.find(|owner| owner.controller == Some(true));
        let is_terminating = pod.metadata.deletion_timestamp.is_some();
        Some(Demand {
            uid: pod.uid()?,
            node: if is_terminating {
                None
            } else {
                spec.node_name.clone()
            },
            claims: claims.map(|claim| claim.claim_name.clone()).collect(),
            priority: spec.priority.unwrap_or(0),
            may_preempt: spec.preemption_policy.as_deref() != Some("Never"),
            requests: Resources::requested_by(spec),
            controller: controller.map(|owner| owner.kind.clone()),
            is_terminating,
        })
    }

    /// Returns whether Kubernetes replaces the pod on another node without a failover.
    pub fn is_stateless(&self) -> bool {
        self.claims.is_empty()
            && !matches!(
                self.controller.as_deref(),
                None | Some("DaemonSet" | "Node")
            )
    }

    fn replaces(&self, other: &Demand) -> bool {
        self.controller == other.controller && self.claims == other.claims
    }
}

impl Scheduler {
    /// Returns the pods by namespace. A terminating pod stands for its replacement until that exists.
    pub fn demands(&self) -> BTreeMap<String, Vec<Demand>> {
        let mut namespaces = BTreeMap::<String, Vec<Demand>>::new();
        for pod in self.pods.iter() {
            let namespace = pod.metadata.namespace.clone().unwrap_or_default();
            namespaces
                .entry(namespace)
                .or_default()
                .extend(Demand::of(pod));
        }
        for pods in namespaces.values_mut() {
            let mut terminating: Vec<_> = pods.extract_if(.., |pod| pod.is_terminating).collect();
            terminating.retain(|old| !pods.iter().any(|pod| pod.replaces(old)));
            pods.append(&mut terminating);
        }
        namespaces
    }

    /// Returns what each node can allocate to pods, if it has reported that.
    pub fn allocatable(&self) -> BTreeMap<String, Resources> {
        let nodes = self.nodes.iter();
        nodes
            .filter_map(|node| {
                Some((
                    node.metadata.name.clone()?,
                    Resources::allocatable_on(node)?,
                ))
            })
            .collect()
    }

    /// Returns whether a pod with this UID exists.
    pub fn has_pod(&self, uid: &str) -> bool {
        self.pods
            .iter()
            .any(|pod| pod.metadata.uid.as_deref() == Some(uid))
    }

    /// Returns the highest priority among the namespace's pods that have claims.
    pub fn priority(&self, namespace: &str) -> i32 {
        let mut highest = None;
        for pod in self.pods.iter() {
            if pod.metadata.namespace.as_deref() == Some(namespace)
                && let Some(demand) = Demand::of(pod)
                && !demand.claims.is_empty()
            {
                highest = highest.max(Some(demand.priority));
            }
        }
        highest.unwrap_or(0)
    }
}
