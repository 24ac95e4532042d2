//! Accessors for the optional fields of a `Node`.

use std::net::IpAddr;

use k8s_openapi::api::core::v1::{Node, NodeCondition, Taint};
use k8s_openapi::jiff::Timestamp;
use kube::ResourceExt;

/// The well-known Kubernetes label for a node's zone.
pub const ZONE: &str = "topology.kubernetes.io/zone";
/// Records the zone that we assigned. A label with a different value was set by another client.
pub const ASSIGNED_ZONE_ANNOTATION: &str = "hepto-node/zone";
/// k3s sets this on each server (`setNodeLabelsAndAnnotations` in its pkg/server). A kubelet cannot.
pub const CONTROL_PLANE_LABEL: &str = "node-role.kubernetes.io/control-plane";
/// k3s sets this on each etcd member (`registerMetadataHandlers` in its pkg/etcd).
pub const ETCD_LABEL: &str = "node-role.kubernetes.io/etcd";

/// Extends [`Node`].
pub trait NodeExt {
    /// Returns the name without copying it.
    fn name(&self) -> &str;
    /// Returns the value of the zone label.
    fn zone(&self) -> Option<&str>;
    /// Sort key: oldest first.
    fn age_key(&self) -> (Option<Timestamp>, &str);
    /// Returns `spec.taints`.
    fn taints(&self) -> &[Taint];
    /// Returns the condition of this type if its status is `True`.
    fn true_condition(&self, kind: &str) -> Option<&NodeCondition>;
    /// Returns whether `Ready` is `Unknown`. The kubelet resets it with its next status update.
    fn is_unreachable(&self) -> bool;
    /// Returns its addresses in the overlay.
    fn internal_ips(&self) -> impl Iterator<Item = IpAddr>;
}

impl NodeExt for Node {
    fn name(&self) -> &str {
        self.metadata.name.as_deref().unwrap_or_default()
    }

    fn zone(&self) -> Option<&str> {
        self.labels().get(ZONE).map(String::as_str)
    }

    fn age_key(&self) -> (Option<Timestamp>, &str) {
        (self.creation_timestamp().map(|time| time.0), self.name())
    }

    fn taints(&self) -> &[Taint] {
        let taints = self.spec.as_ref().and_then(|spec| spec.taints.as_deref());
        taints.unwrap_or_default()
    }

    fn true_condition(&self, kind: &str) -> Option<&NodeCondition> {
        let mut conditions = self.status.as_ref()?.conditions.iter().flatten();
        conditions.find(|condition| condition.type_ == kind && condition.status == "True")
    }

    fn internal_ips(&self) -> impl Iterator<Item = IpAddr> {
        let lists = self.status.iter().flat_map(|status| &status.addresses);
        let internal = lists.flatten().filter(|entry| entry.type_ == "InternalIP");
        internal.filter_map(|entry| entry.address.parse().ok())
    }

    fn is_unreachable(&self) -> bool {
        let mut conditions = self
            .status
            .iter()
            .flat_map(|status| &status.conditions)
            .flatten();
        conditions.any(|condition| condition.type_ == "Ready" && condition.status == "Unknown")
    }
}
