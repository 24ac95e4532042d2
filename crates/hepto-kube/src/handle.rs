//! Starts the client's permanent jobs, and is the caller's handle to them.

use std::collections::BTreeSet;
use std::io;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use hepto_base::name::NodeName;
use hepto_base::sync::lock;
use hepto_diagnostic::Diagnostic;
use tokio::runtime::Handle;
use tokio::sync::watch;
use tokio::task::JoinHandle;

use crate::client::Https;
use crate::context::Context;
use crate::drain::{self, Drained, Initiator};
use crate::ha::{EtcdClient, LockStatus, restart_lock, version_skew};
use crate::spawner::Spawner;
use crate::state::SharedState;
use crate::storage::{Offer, Storage};
use crate::task::Updates;
use crate::{
    K3sState, MeshView, Report, Target, Task, api_server_selection, controllers, election,
    node_cache, pod_cidr, startup_heartbeat,
};

/// Moves the calling thread permanently into the node's network namespace.
pub type Enter = Arc<dyn Fn() -> io::Result<()> + Send + Sync>;

/// The Kubernetes client of one node. Dropping it cancels all its tasks. When the node's role
/// changes, start a new one.
pub struct Kube {
    context: Context,
    spawner: Spawner,
    /// The tasks that never complete: the controllers, and those of the features.
    permanent: Mutex<Vec<JoinHandle<()>>>,
    _stop: watch::Sender<()>,
}

impl Kube {
    /// Starts on a runtime in the node's network namespace. It sends no request while k3s is
    /// [`K3sState::Stopped`].
    pub fn start(target: Target, view: watch::Receiver<MeshView>, runtime: &Handle) -> Kube {
        // A client starts a task of its own, on the current runtime.
        let _current = runtime.enter();
        let transport = Https::new(target.credentials.clone());
        let context = Context::new(target, view.borrow().clone(), transport);
        Kube::with_context(context, view, runtime)
    }

    pub(crate) fn with_context(
        mut context: Context,
        view: watch::Receiver<MeshView>,
        runtime: &Handle,
    ) -> Kube {
        let (spawner, stop) = Spawner::cancellable(runtime.clone());
        context.cache.set_spawner(spawner.clone());
        let jobs = spawner.spawn(Box::pin(run_jobs(context.clone(), view)));
        Kube {
            context,
            spawner,
            permanent: Mutex::new(vec![jobs]),
            _stop: stop,
        }
    }

    /// Returns whether a permanent task has exited, which only a panic causes.
    pub fn has_failed(&self) -> bool {
        lock(&self.permanent).iter().any(JoinHandle::is_finished)
    }

    /// Publishes the state of k3s. After a drain, `Healthy` is ignored until another state has been
    /// set, so that a late probe cannot uncordon the node.
    pub fn set_k3s_state(&self, new: K3sState) {
        let state = &self.context.state;
        let old = state.read(|state| state.k3s);
        if old != new && (old, new) != (K3sState::Stopping, K3sState::Healthy) {
            state.update(|state| state.set_k3s(new));
        }
    }

    /// Publishes whether k3s runs without ServiceLB, and without a replacement for its cloud
    /// controller.
    pub fn set_service_lb_disabled(&self, is_disabled: bool) {
        let state = &self.context.state;
        state.set(|state| &mut state.is_service_lb_disabled, is_disabled);
    }

    /// Publishes what this node offers and includes for volume backups.
    pub fn set_volume_offer(&self, offer: Offer) {
        let state = &self.context.state;
        state.set(|state| &mut state.backup_offer, Some(offer));
    }

    /// Publishes the nodes that are etcd members, or `None` while etcd has no quorum.
    pub fn set_etcd_members(&self, members: Option<BTreeSet<NodeName>>) {
        let state = &self.context.state;
        state.set(|state| &mut state.etcd_members, members);
    }

    /// Starts a [feature](crate::feature) with its `initial` state, unless one with that type of
    /// state is running. `jobs` must never complete.
    pub fn start_feature<S, F>(&self, initial: S, jobs: impl FnOnce(Context) -> F) -> &SharedState
    where
        S: Clone + Send + Sync + 'static,
        F: Future<Output = ()> + Send + 'static,
    {
        let mut permanent = lock(&self.permanent);
        let state = &self.context.state;
        if state.read(|state| state.features.get::<S>().is_none()) {
            state.update(|state| drop(state.features.insert(initial)));
            permanent.push(self.spawner.spawn(Box::pin(jobs(self.context.clone()))));
        }
        state
    }

    /// Returns the handle for requests and the cache. Its requests fail once this is dropped.
    pub fn storage(&self) -> Storage {
        Storage::new(self.context.clone(), self.spawner.clone())
    }

    /// Returns the current report.
    pub fn report(&self) -> Report {
        self.context.state.read(Report::new)
    }

    /// Waits until the report differs from `last`. Cancel-safe.
    pub async fn report_changed(&self, last: &Report) -> Report {
        let state = &self.context.state;
        state.wait(|state| Report::new(state) != *last).await;
        self.report()
    }

    /// Returns this node's pod CIDRs, separated by commas, if they are assigned and known.
    pub fn pod_cidrs(&self) -> Option<String> {
        self.context.state.read(pod_cidr::assigned)
    }

    /// Makes the other nodes update their routes to this node's pods when its k3s next starts. The
    /// only update reports success.
    pub fn invalidate_pod_routes(&self) -> Task<()> {
        self.spawn(|context, updates| async move {
            match pod_cidr::invalidate_routes(&context).await {
                Ok(()) => updates.send(()),
                Err(error) => tracing::debug!(%error, "cannot invalidate the routes to the pods"),
            }
        })
    }

    /// Drains the node before a stop, for at most `timeout`. The only update is the result.
    pub fn drain(&self, timeout: Duration) -> Task<Result<Drained, Diagnostic>> {
        self.set_k3s_state(K3sState::Stopping);
        self.spawn(|context, updates| async move {
            let log = |pod: &str| tracing::info!(pod, "requested eviction");
            let client = &context.client;
            let target = &context.target;
            let drain = drain::drain(client, target, Initiator::Stop, timeout, &log);
            if let Some(result) = updates.until_cancelled(drain).await {
                updates.send(result.map_err(Diagnostic::from));
            }
        })
    }

    /// Writes the node heartbeats that a newly started k3s waits for. `kubelet` is the address of
    /// the kubelet's `/healthz`.
    pub fn send_heartbeats(&self, kubelet: SocketAddr) -> Task<()> {
        self.spawn(|context, updates| async move {
            let is_alive = || startup_heartbeat::is_kubelet_healthy(kubelet);
            let heartbeats = startup_heartbeat::run(&context, is_alive);
            updates.until_cancelled(heartbeats).await;
        })
    }

    /// On a master, acquires the restart lock and holds it until the task is dropped.
    pub fn lock_restart(&self, etcd: EtcdClient) -> Task<LockStatus> {
        self.spawn(|context, updates| restart_lock::run(context, etcd, updates))
    }

    /// On an agent, waits until no responding master is older than Kubernetes 1.`minor`. The
    /// version is a future, because detecting it runs the new k3s.
    pub fn wait_for_masters(
        &self,
        minor: impl Future<Output = u32> + Send + 'static,
    ) -> Task<LockStatus> {
        self.spawn(|context, updates| async move {
            version_skew::run(context, minor.await, updates).await;
        })
    }

    fn spawn<T, F>(&self, job: impl FnOnce(Context, Updates<T>) -> F) -> Task<T>
    where
        T: Clone + PartialEq,
        F: Future<Output = ()> + Send + 'static,
    {
        let (updates, task) = Task::channel();
        self.spawner
            .spawn(Box::pin(job(self.context.clone(), updates)));
        task
    }
}

/// Runs the permanent jobs. Never completes.
async fn run_jobs(context: Context, mut view: watch::Receiver<MeshView>) {
    let context = &context;
    let forward_view = async {
        while view.changed().await.is_ok() {
            let latest = view.borrow_and_update().clone();
            context.state.set(|state| &mut state.view, latest);
        }
    };
    tokio::join!(
        forward_view,
        api_server_selection::run(context),
        node_cache::run(context),
        election::run(context),
        controllers::run(context),
    );
}
