//! The state that all jobs read and wait on.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;

use hepto_diagnostic::Diagnostic;
use k8s_openapi::api::core::v1::Node;
use tokio::sync::watch;
use tokio::time::Instant;

use crate::ingress_objects::certificate::HostCertificate;
use crate::ingress_objects::node_status::{IngressNode, NodeStatus, revision};
use crate::ingress_objects::setup::Delivery;
use crate::node::NodeExt;
use crate::storage_objects::Offer;
use crate::{Error, K3sState, Master, MeshView, Role, Target};

/// Cached Nodes, sorted by name.
pub type Nodes = Vec<Arc<Node>>;

/// The caller's input, and what the jobs have observed.
#[derive(Debug)]
pub struct State {
    pub target: Arc<Target>,
    pub k3s: K3sState,
    /// Counts the stops of k3s, so that a job notices even a restart that it did not see happen.
    pub k3s_stops: u64,
    pub is_service_lb_disabled: bool,
    /// `None` until the caller has set it.
    pub backup_offer: Option<Offer>,
    /// `None` until the caller has set it; `Some(None)` if this is not an ingress node.
    pub ingress_status: Option<Option<NodeStatus>>,
    pub ingress_setup: Delivery,
    /// This master has let nodes read the ingress setup. It must revoke that even if their Nodes
    /// are deleted, which leaves no other trace in the cache.
    pub has_ingress_grants: bool,
    /// The result of the last poll.
    pub certificates: Vec<HostCertificate>,
    /// The outdated and failed charts at that poll.
    pub chart_problems: Vec<Diagnostic>,
    pub view: MeshView,
    /// The API server that passed the last health check.
    pub endpoint: Option<SocketAddr>,
    /// The API servers that keep failing to list the Nodes. Each is tried last until this time.
    pub demoted: BTreeMap<SocketAddr, Instant>,
    /// All Nodes on a master, the own one on an agent. `None` while they cannot be kept current.
    pub nodes: Option<Nodes>,
    /// Why `nodes` is `None`, once an attempt has failed.
    pub api_error: Option<Error>,
    /// This master runs the cluster-wide controllers.
    pub is_leader: bool,
    /// This master defers to an earlier one, and leads only in its place.
    pub is_standby: bool,
    /// By the name of the reconciler.
    pub failures: BTreeMap<&'static str, Failure>,
}

/// The last error of a reconciler.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Failure {
    pub error: Diagnostic,
    /// The failure has lasted long enough for `status` to list it.
    pub is_persistent: bool,
}

impl State {
    /// Returns the cached Nodes, or none while the cache is not current.
    pub fn cached_nodes(&self) -> &[Arc<Node>] {
        self.nodes.as_deref().unwrap_or_default()
    }

    pub fn own_node(&self) -> Option<&Arc<Node>> {
        let mut nodes = self.cached_nodes().iter();
        nodes.find(|node| node.name() == self.target.node)
    }

    /// Sets the state of k3s. A stop discards the cache, so the next k3s is never judged by it.
    pub fn set_k3s(&mut self, new: K3sState) {
        self.k3s = new;
        if !self.is_k3s_running() {
            self.k3s_stops += 1;
            self.demoted.clear();
            (self.endpoint, self.nodes, self.api_error) = (None, None, None);
        }
    }

    pub fn is_k3s_running(&self) -> bool {
        !matches!(self.k3s, K3sState::Stopped | K3sState::Paused(_))
    }

    /// Returns whether k3s is healthy and the cache is current.
    pub fn is_operational(&self) -> bool {
        self.k3s == K3sState::Healthy && self.nodes.is_some()
    }

    /// Returns whether the cluster-wide controllers may run.
    pub fn is_leading(&self) -> bool {
        self.is_operational() && self.is_leader
    }

    pub fn is_ingress_node(&self) -> bool {
        matches!(self.ingress_status, Some(Some(_)))
    }

    /// Returns whether the leader has delivered the ingress setup to any cached Node.
    pub fn is_ingress_set_up(&self) -> bool {
        self.cached_nodes().iter().any(|it| revision(it).is_some())
    }

    /// Returns the nodes that have opted in to ingress.
    pub fn ingress_nodes(&self) -> Vec<IngressNode> {
        let nodes = self.cached_nodes().iter();
        nodes.filter_map(|node| IngressNode::of(node)).collect()
    }

    pub fn other_masters(&self) -> impl Iterator<Item = &Master> {
        let masters = self.view.masters.iter();
        masters.filter(|master| master.name != self.target.node)
    }

    /// Returns the API servers of the other masters that the mesh reaches.
    pub fn live_masters(&self) -> Vec<SocketAddr> {
        let live = self.other_masters().filter(|master| master.is_live);
        live.filter_map(|master| master.api).collect()
    }

    /// Returns the usable API endpoints, the preferred one first.
    ///
    /// An agent prefers the masters' own addresses, because k3s's proxy hides which master a
    /// connection depends on. The proxy comes last: k3s may know masters that the config does not.
    pub fn endpoints(&self) -> Vec<SocketAddr> {
        let mut endpoints = self.live_masters();
        match self.target.role {
            Role::Master => endpoints.insert(0, self.target.local_api),
            Role::Agent => endpoints.push(self.target.local_api),
        }
        endpoints
    }
}

/// A [`State`] whose changes can be awaited. It is locked only inside the closures.
#[derive(Debug, Clone)]
pub struct SharedState(watch::Sender<State>);

impl SharedState {
    pub fn new(target: Arc<Target>, view: MeshView) -> SharedState {
        SharedState(watch::Sender::new(State {
            target,
            k3s: K3sState::Stopped,
            k3s_stops: 0,
            is_service_lb_disabled: false,
            backup_offer: None,
            ingress_status: None,
            ingress_setup: Delivery::Unknown,
            has_ingress_grants: false,
            certificates: Vec::new(),
            chart_problems: Vec::new(),
            view,
            endpoint: None,
            demoted: BTreeMap::new(),
            nodes: None,
            api_error: None,
            is_leader: false,
            is_standby: false,
            failures: BTreeMap::new(),
        }))
    }

    pub fn read<T>(&self, read: impl FnOnce(&State) -> T) -> T {
        read(&self.0.borrow())
    }

    pub fn update(&self, update: impl FnOnce(&mut State)) {
        self.0.send_modify(update);
    }

    /// Sets one field, and wakes the waiting jobs only if it has changed.
    pub fn set<T: PartialEq>(&self, field: impl FnOnce(&mut State) -> &mut T, value: T) {
        self.0.send_if_modified(|state| {
            let field = field(state);
            let is_changed = *field != value;
            *field = value;
            is_changed
        });
    }

    /// Waits until `condition` holds. Cancel-safe.
    pub async fn wait(&self, condition: impl FnMut(&State) -> bool) {
        // The channel cannot close, because `self` is a sender.
        drop(self.0.subscribe().wait_for(condition).await);
    }

    /// Runs `job` until it completes or `condition` stops holding. The job is not polled again
    /// after that, so it starts no further request.
    pub async fn run_while<T>(
        &self,
        mut condition: impl FnMut(&State) -> bool,
        job: impl Future<Output = T>,
    ) -> Option<T> {
        tokio::select! {
            biased;
            () = self.wait(|state| !condition(state)) => None,
            output = job => Some(output),
        }
    }
}
