//! The state that the reconcilers share with each other and with the service.

use hepto_diagnostic::Diagnostic;
use hepto_kube::feature::{SharedState, State};

use crate::model::certificate_expiry::HostCertificate;
use crate::model::node_status::{IngressNode, NodeStatus, revision};
use crate::model::setup::Delivery;

#[derive(Debug, Clone, Default)]
pub struct IngressState {
    /// This node's check results; `None` if it is not an ingress node.
    pub status: Option<NodeStatus>,
    pub setup: Delivery,
    /// This master has let nodes read the setup. It must revoke that even if their Nodes are
    /// deleted, which leaves no other trace in the cache.
    pub has_grants: bool,
    /// The result of the last poll.
    pub certificates: Vec<HostCertificate>,
    /// The outdated and failed charts at that poll.
    pub chart_problems: Vec<Diagnostic>,
}

/// Sets one field, and wakes the reconcilers only if it has changed.
pub fn set<T: PartialEq>(state: &SharedState, field: fn(&mut IngressState) -> &mut T, value: T) {
    state.set(|state| field(state.feature_mut()), value);
}

/// Extends [`State`].
pub trait StateExt {
    fn ingress(&self) -> &IngressState;
    /// Returns whether the leader has delivered the setup to any cached Node.
    fn is_ingress_set_up(&self) -> bool;
    /// Returns the nodes that have opted in.
    fn ingress_nodes(&self) -> Vec<IngressNode>;
}

impl StateExt for State {
    fn ingress(&self) -> &IngressState {
        self.feature()
    }

    fn is_ingress_set_up(&self) -> bool {
        let mut nodes = self.cached_nodes().iter();
        nodes.any(|node| revision(node).is_some())
    }

    fn ingress_nodes(&self) -> Vec<IngressNode> {
        let nodes = self.cached_nodes().iter();
        nodes.filter_map(|node| IngressNode::of(node)).collect()
    }
}
