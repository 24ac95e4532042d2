//! What the node's readiness and `status` learn from Kubernetes. Reading it sends no request.

use std::collections::BTreeMap;
use std::time::SystemTime;

use hepto_diagnostic::Diagnostic;

use crate::controllers::ingress_certificates::IngressCertificates;
use crate::controllers::pause_label::paused_since;
use crate::controllers::uncordon::Uncordon;
use crate::ingress::{Delivery, HostCertificate};
use crate::ingress_objects::site_hosts;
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
    /// The cluster's ingress setup, on an ingress node.
    pub ingress: Delivery,
    /// The hosts of all Ingresses, on an ingress node; `None` until its Node is in the cache.
    pub site_hosts: Option<Vec<String>>,
    /// The hosts of all Ingresses, on a master of a cluster with an ingress node.
    pub certificates: Vec<HostCertificate>,
    /// One for each controller that keeps failing, and for each outdated or failed ingress chart.
    pub problems: Vec<Diagnostic>,
}

impl Report {
    pub(crate) fn new(state: &State) -> Report {
        let nodes = || state.cached_nodes().iter();
        let zones = nodes().filter_map(|it| Some((it.name().into(), it.zone()?.into())));
        let others = nodes().filter(|node| node.name() != state.target.node);
        let paused = others.filter_map(|it| Some((it.name().into(), paused_since(it)?)));
        let persistent = state.failures.values().filter(|it| it.is_persistent);
        let mut problems: Vec<Diagnostic> = persistent.map(|it| it.error.clone()).collect();
        // Some controllers share a message.
        problems.dedup();
        if IngressCertificates::is_active(state) {
            problems.extend_from_slice(&state.chart_problems);
        }
        Report {
            registration: registration(state),
            zones: zones.collect(),
            paused: paused.collect(),
            is_leader: state.is_leader,
            ingress: state.ingress_setup.clone(),
            site_hosts: state.own_node().map(|it| site_hosts::decode(it)),
            certificates: match IngressCertificates::is_active(state) {
                true => state.certificates.clone(),
                false => Vec::new(),
            },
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
        Registration::Cordoned(failure.map(|it| it.error.clone()))
    } else if state.target.role == Role::Agent
        && state.own_node().is_some_and(|it| it.is_unreachable())
    {
        Registration::NoHeartbeat
    } else {
        Registration::Registered
    }
}
