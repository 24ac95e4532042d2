//! What the node's readiness and `status` learn from Kubernetes. Reading it sends no request.

use std::collections::BTreeMap;
use std::time::SystemTime;

use hepto_diagnostic::Diagnostic;

use crate::controllers::pause_label::paused_since;
use crate::controllers::uncordon::Uncordon;
use crate::node::NodeExt;
use crate::reconciler::Reconciler;
use crate::state::State;
use crate::{Error, Role};

/// The state of this node's Node object.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Registration {
    /// There is no current information, because of this error, or because k3s has just started.
    Unknown(Option<Error>),
    /// The API server responds, but has no Node object for this node.
    Unregistered,
    /// The cordon from the last stop is not removed yet. Holds the last error in removing it.
    Cordoned(Option<Diagnostic>),
    /// On an agent: Kubernetes gets no heartbeats from the kubelet. It uses k3s's proxy, which
    /// this crate's client bypasses.
    NoHeartbeat,
    /// The node is part of the cluster.
    Registered,
}

/// The view from Kubernetes. On an agent, it covers only the own node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Report {
    /// The node is ready only when this is [`Registration::Registered`].
    pub registration: Registration,
    /// The zone of each node that has one.
    pub zones: BTreeMap<String, String>,
    /// The other nodes that are paused, each with the start of its pause.
    pub paused: BTreeMap<String, SystemTime>,
    /// This master runs the cluster-wide controllers.
    pub is_leader: bool,
    /// One for each controller that keeps failing.
    pub problems: Vec<Diagnostic>,
}

impl Report {
    pub(crate) fn new(state: &State) -> Report {
        let nodes = || state.cached_nodes().iter();
        let zones = nodes().filter_map(|node| Some((node.name().into(), node.zone()?.into())));
        let others = nodes().filter(|node| node.name() != state.target.node);
        let paused = others.filter_map(|other| Some((other.name().into(), paused_since(other)?)));
        let persistent = state
            .failures
            .values()
            .filter(|failure| failure.is_persistent);
        let mut problems: Vec<Diagnostic> =
            persistent.map(|failure| failure.error.clone()).collect();
        // Some controllers share a message.
        problems.dedup();
        Report {
            registration: registration(state),
            zones: zones.collect(),
            paused: paused.collect(),
            is_leader: state.is_leader,
            problems,
        }
    }
}

fn registration(state: &State) -> Registration {
    if state.nodes.is_none() {
        Registration::Unknown(state.api_error.clone())
    } else if state.own_node().is_none() {
        Registration::Unregistered
    } else if Uncordon::input(state) {
        let failure = state.failures.get(Uncordon::NAME);
        Registration::Cordoned(failure.map(|failure| failure.error.clone()))
    } else if state.target.role == Role::Agent
        && state.own_node().is_some_and(|node| node.is_unreachable())
    {
        Registration::NoHeartbeat
    } else {
        Registration::Registered
    }
}
