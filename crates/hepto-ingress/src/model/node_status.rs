//! What an ingress node publishes about itself on its Node.

use std::net::IpAddr;

use hepto_diagnostic::{Details, Diagnostic};
use hepto_ingress_failover::FamilyState::{Reachable, Unchecked};
use hepto_ingress_failover::{DnsRole, ReachabilityStatus};
use hepto_kube::Ready;
use hepto_kube::feature::{CONTROL_PLANE_LABEL, NodeExt};
use k8s_openapi::api::core::v1::Node;
use kube::ResourceExt;
use serde::{Deserialize, Serialize};

use super::object_names::{NODE_LABEL, REVISION_ANNOTATION, STATUS_ANNOTATION};
use super::setup::Approvals;

/// An ingress node's check results. Every change is a write to the API server, so it has no
/// timestamps.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct NodeStatus {
    /// Reachability over IPv4.
    pub ipv4: ReachabilityStatus,
    /// Reachability over IPv6.
    pub ipv6: ReachabilityStatus,
    /// The node's role in DNS updates. An empty string without DNS updates.
    pub dns: DnsRole,
    /// The causes of failed checks and updates.
    pub problems: Vec<Problem>,
}

/// A diagnostic in its serialized form.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Problem {
    /// The stable code.
    pub code: String,
    /// The message, in English.
    pub message: String,
    /// The fix, in English.
    pub fix: Option<String>,
    /// Its variant and subjects.
    #[serde(flatten)]
    pub details: Details,
}

/// A Node whose owner has opted in.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct IngressNode {
    /// The node's name.
    pub name: String,
    /// The UID of its Node.
    pub uid: String,
    /// It is a master, and so needs no approval.
    pub is_master: bool,
    /// Kubernetes reports it as Ready. Otherwise, its status may be outdated.
    pub is_ready: bool,
    /// Its IPv4 address in the overlay.
    pub overlay_address: Option<IpAddr>,
    /// Empty if the annotation is missing or malformed.
    pub status: NodeStatus,
}

impl From<&Diagnostic> for Problem {
    fn from(diagnostic: &Diagnostic) -> Problem {
        Problem {
            code: diagnostic.code().as_str().into(),
            message: diagnostic.message(),
            fix: diagnostic.fix(),
            details: diagnostic.details().clone(),
        }
    }
}

impl NodeStatus {
    /// Returns the public addresses that are not known to fail.
    pub fn usable_addresses(&self) -> Vec<IpAddr> {
        self.usable_families()
            .filter_map(|family| family.address)
            .collect()
    }

    /// Returns whether some address family is not known to fail.
    pub(crate) fn may_be_reachable(&self) -> bool {
        self.usable_families().next().is_some()
    }

    fn usable_families(&self) -> impl Iterator<Item = &ReachabilityStatus> {
        let families = [&self.ipv4, &self.ipv6].into_iter();
        families.filter(|family| matches!(family.state, Reachable | Unchecked))
    }
}

impl IngressNode {
    /// Returns whether it may run Traefik and read the DNS token.
    pub fn is_approved(&self, approvals: &Approvals) -> bool {
        self.is_master || approvals.get(&self.name) == Some(&self.uid)
    }

    /// Returns `None` if the Node lacks the label.
    pub(crate) fn of(node: &Node) -> Option<IngressNode> {
        if !has_label(node) {
            return None;
        }
        let status = node.annotations().get(STATUS_ANNOTATION);
        let status = status.and_then(|json| serde_json::from_str(json).ok());
        Some(IngressNode {
            name: node.name().into(),
            uid: node.uid()?,
            is_master: is_master(node),
            is_ready: node.is_ready(),
            overlay_address: node.internal_ips().find(IpAddr::is_ipv4),
            status: status.unwrap_or_default(),
        })
    }
}

pub(crate) fn is_master(node: &Node) -> bool {
    node.labels().contains_key(CONTROL_PLANE_LABEL)
}

pub(crate) fn has_label(node: &Node) -> bool {
    node.labels()
        .get(NODE_LABEL)
        .is_some_and(|value| value == "true")
}

/// Returns the revision of the setup that the leader offers to this node.
pub(crate) fn revision(node: &Node) -> Option<&String> {
    node.annotations().get(REVISION_ANNOTATION)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn annotation_keeps_its_format_and_tolerates_later_states() {
        let text = r#"{"ipv4":{"state":"port-closed"},"ipv6":{"state":"later"},"dns":"later"}"#;
        let status = serde_json::json!(serde_json::from_str::<NodeStatus>(text).unwrap());
        assert_eq!(status["ipv4"]["state"], "port-closed");
        assert_eq!(status["dns"], "", "earlier releases reject null");
    }
}
