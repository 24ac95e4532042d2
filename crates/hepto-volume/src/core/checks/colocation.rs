//! Which volumes of an application belong on one node.

use hepto_kube::storage::{ClaimTemplate, Pod};

use super::{Group, Pods};
use crate::core::view::Found;

const COMPONENT_LABEL: &str = "app.kubernetes.io/component";
/// Bitnami's charts run a database's replicas in a second StatefulSet, with one of these labels.
const REPLICA_COMPONENTS: [&str; 4] = ["read", "replica", "secondary", "slave"];

/// Where a volume should be, relative to the application's others.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Affinity {
    /// On the same node.
    Together,
    /// It belongs to a replica, or has opted out.
    Apart,
}

/// Returns whether a claim's labels mark it as a replica's.
pub fn is_replica_component(claim: &ClaimTemplate) -> bool {
    let component = claim.labels.get(COMPONENT_LABEL);
    component.is_some_and(|name| REPLICA_COMPONENTS.contains(&name.as_str()))
}

impl Group<'_> {
    /// Returns whether the application has a volume with this affinity on `node`.
    pub fn has_volume(&self, node: &str, affinity: Affinity, pods: &Pods) -> bool {
        let application = self.volumes[0].volume.application();
        self.world.view.found_in(&application).any(|found| {
            found.node.as_deref() == Some(node) && self.affinity(found, pods) == Some(affinity)
        })
    }

    /// Returns whether these volumes and others on `node` both have this affinity.
    pub(super) fn shares_affinity(&self, node: &str, affinity: Affinity, pods: &Pods) -> bool {
        self.has_volume(node, affinity, pods) && self.has_volume(self.primary(), affinity, pods)
    }

    /// Returns `None` for a volume that is excluded, or that no long-running pod uses.
    fn affinity(&self, found: &Found, Pods { workloads, .. }: &Pods) -> Option<Affinity> {
        found.policy.interval?;
        let claim = self.world.view.claims.get(&found.volume.id)?;
        let is_user = |pod: &&Pod| pod.claims.contains(&claim.name) && pod.kind() != "Job";
        let mut users = workloads.pods.iter().filter(is_user).peekable();
        users.peek()?;
        let is_replica = users.any(|pod| match pod.kind() {
            // The pods of these share their claims.
            "Deployment" | "ReplicaSet" | "Pod" => false,
            "StatefulSet" => workloads.desired(&pod.workload) > Some(1),
            _ => true,
        });
        let is_labelled = is_replica_component(&claim.template);
        let is_apart =
            is_replica || is_labelled || claim.has_operator || !found.policy.is_colocated;
        Some(if is_apart {
            Affinity::Apart
        } else {
            Affinity::Together
        })
    }
}
