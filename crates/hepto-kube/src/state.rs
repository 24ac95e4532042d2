//! The state that all jobs read and wait on.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::Arc;

use hepto_base::name::NodeName;
use hepto_diagnostic::Diagnostic;
use k8s_openapi::api::core::v1::Node;
use tokio::sync::watch;
use tokio::time::Instant;

use crate::backup_offer::Offer;
use crate::node::NodeExt;
use crate::{Error, K3sState, Master, MeshView, Role, Target};

/// Cached Nodes, sorted by name.
pub type Nodes = Vec<Arc<Node>>;

/// The caller's input, and what the jobs have observed.
#[derive(Debug)]
pub struct State {
    /// The node itself.
    pub target: Arc<Target>,
    pub(crate) k3s: K3sState,
    /// Counts the stops of k3s, so that a job notices even a restart that it did not see happen.
    pub(crate) k3s_stops: u64,
    pub(crate) is_service_lb_disabled: bool,
    /// `None` until the caller has set it.
    pub(crate) backup_offer: Option<Offer>,
    /// The nodes that are etcd members. `None` while that is not known for certain.
    pub(crate) etcd_members: Option<BTreeSet<NodeName>>,
    /// The state of each feature, by its type.
    pub(crate) features: http::Extensions,
    pub(crate) view: MeshView,
    /// The API server that passed the last health check.
    pub(crate) endpoint: Option<SocketAddr>,
    /// The API servers that keep failing to list the Nodes. Each is tried last until this time.
    pub(crate) demoted: BTreeMap<SocketAddr, Instant>,
    /// All Nodes on a master, the own one on an agent. `None` while they cannot be kept current.
    pub(crate) nodes: Option<Nodes>,
    /// Why `nodes` is `None`, once an attempt has failed.
    pub(crate) api_error: Option<Error>,
    /// This master runs the cluster-wide controllers.
    pub(crate) is_leader: bool,
    /// This master defers to an earlier one, and leads only in its place.
    pub(crate) is_standby: bool,
    /// By the name of the reconciler.
    pub(crate) failures: BTreeMap<&'static str, Failure>,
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

    /// Returns this node's Node, if it is cached.
    pub fn own_node(&self) -> Option<&Arc<Node>> {
        let mut nodes = self.cached_nodes().iter();
        nodes.find(|node| node.name() == self.target.node)
    }

    /// Sets the state of k3s. A stop discards the cache, so the next k3s is never judged by it.
    pub(crate) fn set_k3s(&mut self, new: K3sState) {
        self.k3s = new;
        if !self.is_k3s_running() {
            self.k3s_stops += 1;
            self.demoted.clear();
            self.disconnect(None);
        }
    }

    /// Forgets the API server, and the Nodes that came from it.
    pub(crate) fn disconnect(&mut self, error: Option<Error>) {
        self.endpoint = None;
        self.nodes = None;
        self.api_error = error;
    }

    pub(crate) fn is_k3s_running(&self) -> bool {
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

    /// Returns the state of a feature. Panics unless that feature was started.
    pub fn feature<S: Send + Sync + 'static>(&self) -> &S {
        self.features.get().expect("the feature was started")
    }

    /// Like [`State::feature`], for a change.
    pub fn feature_mut<S: Send + Sync + 'static>(&mut self) -> &mut S {
        self.features.get_mut().expect("the feature was started")
    }

    pub(crate) fn other_masters(&self) -> impl Iterator<Item = &Master> {
        let masters = self.view.masters.iter();
        masters.filter(|master| *master.name != self.target.node)
    }

    /// Returns the API servers of the other masters that the mesh reaches.
    pub(crate) fn live_masters(&self) -> Vec<SocketAddr> {
        let live = self.other_masters().filter(|master| master.is_live);
        live.filter_map(|master| master.api).collect()
    }

    /// Returns the usable API endpoints, the preferred one first.
    ///
    /// An agent prefers the masters' own addresses, because k3s's proxy hides which master a
    /// connection depends on. The proxy comes last: k3s may know masters that the config does not.
    pub(crate) fn endpoints(&self) -> Vec<SocketAddr> {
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
    pub(crate) fn new(target: Arc<Target>, view: MeshView) -> SharedState {
        SharedState(watch::Sender::new(State {
            target,
            k3s: K3sState::Stopped,
            k3s_stops: 0,
            is_service_lb_disabled: false,
            backup_offer: None,
            etcd_members: None,
            features: http::Extensions::new(),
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

    /// Reads the current state.
    pub fn read<T>(&self, read: impl FnOnce(&State) -> T) -> T {
        read(&self.0.borrow())
    }

    /// Changes the state, and wakes the waiting jobs.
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
