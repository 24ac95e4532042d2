//! The node's workload: k3s in its sandbox, or nothing on a mesh-only node.
//!
//! [`Lifecycle`] decides whether k3s runs, and which binary. [`Workload`] owns it and connects it
//! to the acquisition of that binary, the sandbox and the supervisor. [`driver`] executes its
//! actions and waits for its timers.

mod cluster_upgrade;
mod disk_preparation;
mod driver;
mod external_addresses;
mod k3s_status;
mod master_role;
mod pausing;
mod quorum_recovery;
mod settings;

use std::hash::{BuildHasher, RandomState};
use std::path::{Path, PathBuf};
use std::pin::Pin;
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};

use hepto_config::Config;
use hepto_diagnostic::Diagnostic;
use hepto_k3s as k3s;
use hepto_k3s::acquire::{Acquisition, BinaryInfo, Store};
use hepto_k3s::lifecycle::{Action, Event, Timeouts};
use hepto_k3s::upgrade::PersistedState;
use hepto_k3s::{Lifecycle, Supervisor, cluster_reset, ha, unpacking};
use hepto_kube::drain::{self, Initiator};
use hepto_kube::{Enter, Kube, MeshView};
use hepto_membership::replaced_key_check;
use hepto_mesh::key_derivation::OverlayKey;
use hepto_net::Netns;
use hepto_sandbox as sandbox;
use hepto_sandbox::Sandbox;
use tokio::runtime::Handle;
use tokio::sync::watch;

use self::disk_preparation::Disk;
use self::settings::{k3s_secret, k3s_settings, role, sandbox_settings};
use crate::failure::log_leftovers;
use crate::{new_masters, pause};

pub use self::driver::Step;
pub use self::settings::acquire_request;

/// Grace period for stopping a sandbox that this process never adopted.
const ORPHAN_GRACE_PERIOD: Duration = Duration::from_secs(30);

/// A shutdown in progress. It yields the teardown errors.
type Shutdown = Pin<Box<dyn Future<Output = Vec<sandbox::Error>>>>;

/// The workload of one node.
pub struct Workload {
    lifecycle: Lifecycle,
    /// The action in progress. Stored until it completes, so that a cancelled [`Workload::step`]
    /// retries it.
    action: Option<Action>,
    /// Provides the configured k3s binary. `None` on a mesh-only node.
    acquisition: Option<Acquisition>,
    /// `None` until the first [`Workload::sync_cluster_upgrade`].
    cluster_upgrade: Option<cluster_upgrade::ClusterUpgrade>,
    /// Disk space for pods.
    disk: Disk,
    /// The sandbox while k3s unpacks itself, before its first start.
    sandbox: Option<Sandbox>,
    /// Supervises the running k3s.
    supervisor: Option<Box<Supervisor>>,
    /// Set while the workload is stopping for a pause.
    shutdown: Option<Shutdown>,
    /// Since when another master has served a cluster that was reset without this one.
    reset_seen_since: Option<Instant>,
    /// Start of the current pause.
    paused: Option<SystemTime>,
    /// Sets the pause label. There is no supervisor during a pause.
    pause_client: Option<Kube>,
    /// The last failure to start the sandbox, until a start succeeds.
    start_error: Option<Diagnostic>,
    /// The overlay key from which the agent token is derived after a key rotation.
    replacement: Option<OverlayKey>,
    run_directory: PathBuf,
    node_directory: PathBuf,
    enter: Enter,
    runtime: Handle,
    /// Called with the run directory once the sandbox exists.
    before_k3s: fn(&Path),
}

impl Workload {
    /// Creates the workload without starting k3s. `replacement` is the overlay key if it results
    /// from a rotation.
    pub fn new(
        config: &Config,
        run_directory: &Path,
        entry: Netns,
        runtime: Handle,
        replacement: Option<&OverlayKey>,
        before_k3s: fn(&Path),
    ) -> Self {
        let now = Instant::now();
        let node_directory = config.node_directory();
        let persisted = PersistedState::read(&node_directory, sandbox::is_running(run_directory));
        let timeouts = Timeouts {
            upgrade: config
                .k3s
                .as_ref()
                .map_or(Duration::ZERO, |k3s| k3s.upgrade_timeout),
            ..Timeouts::default()
        };
        // The seed only has to differ between nodes.
        let seed = RandomState::new().hash_one(&config.node.name);
        let is_first_start = !persisted.has_run;
        let role = ha::role(&node_directory, role(config));
        let mut lifecycle = Lifecycle::new(role, persisted, timeouts, seed, now);
        // A master that is the only one again keeps etcd, and the other nodes must know that.
        if config.cluster.masters.is_ha()
            || ha::has_etcd(&node_directory)
            || cluster_reset::is_requested(&node_directory)
        {
            lifecycle = lifecycle.with_ha(
                ha::membership(&node_directory, role),
                ha::last_join(&node_directory, role),
            );
            lifecycle = lifecycle.with_cluster_reset(
                cluster_reset::last_reset_at(&node_directory),
                cluster_reset::is_requested(&node_directory),
            );
        }
        let mut workload = Workload {
            lifecycle,
            action: None,
            acquisition: None,
            cluster_upgrade: None,
            disk: Disk::new(config, run_directory),
            sandbox: None,
            supervisor: None,
            shutdown: None,
            reset_seen_since: None,
            paused: None,
            pause_client: None,
            start_error: None,
            replacement: replacement.cloned(),
            run_directory: run_directory.to_owned(),
            node_directory,
            enter: Arc::new(move || entry.enter()),
            runtime,
            before_k3s,
        };
        if config.k3s.is_none() {
            return workload;
        }
        if let Some(since) = pause::since(&workload.node_directory) {
            tracing::info!(
                since = pause::format_time(since),
                "paused: hepto-node resume starts k3s again"
            );
            // First stop whatever a supervisor that crashed during the pause has left running.
            workload.stop_for_pause(since);
            return workload;
        }
        if is_first_start && !config.is_master() {
            let master = &config.cluster.masters;
            tracing::info!(%master, "k3s starts as soon as the master is reachable");
        }
        workload.disk.prepare();
        workload.acquisition = acquire_request(config).map(Acquisition::start);
        workload.lifecycle.handle(now, Event::Begin);
        workload
    }

    /// Whether k3s was ever started in this storage. If so, the node keeps its overlay addresses.
    pub fn has_run(config: &Config) -> bool {
        k3s::config_files::has_run(&config.node_directory())
    }

    /// Creates the sandbox and lets k3s unpack itself in it. Errors are reported later, when k3s is
    /// started.
    pub async fn unpack(
        &mut self,
        config: &Config,
        binary: &BinaryInfo,
        hosts: &str,
        resolv_conf: &str,
    ) {
        let store = Store::of(&config.node.storage);
        let volumes = self.disk.mounts();
        let settings = sandbox_settings(config, &self.run_directory, hosts, resolv_conf, volumes);
        let unpacked = async {
            self.disk.check_ready()?;
            store.create_dir()?;
            let sandbox = self
                .sandbox
                .insert(Sandbox::start_or_adopt(&settings).await?);
            sandbox.spawn(&unpacking::program(&store, binary)).await?;
            Ok::<_, Diagnostic>(())
        };
        if let Err(error) = unpacked.await {
            tracing::debug!(%error, "k3s is not unpacked in advance");
        }
    }

    /// Creates or adopts the sandbox and the k3s in it. After a failure the lifecycle schedules a
    /// retry.
    ///
    /// # Errors
    /// If the sandbox cannot be created or k3s cannot be started. A newly created sandbox is torn
    /// down again; an adopted one keeps running.
    pub async fn start(
        &mut self,
        config: &Config,
        attempt: u8,
        hosts: &str,
        resolv_conf: &str,
        view: watch::Receiver<MeshView>,
    ) -> Result<(), Diagnostic> {
        let result = self
            .try_start(config, attempt, hosts, resolv_conf, view)
            .await;
        self.start_error = result.as_ref().err().cloned();
        if result.is_err() {
            self.lifecycle.handle(Instant::now(), Event::SandboxGone);
            self.disk.prepare();
            self.sync_acquisition();
        }
        result
    }

    async fn try_start(
        &mut self,
        config: &Config,
        attempt: u8,
        hosts: &str,
        resolv_conf: &str,
        view: watch::Receiver<MeshView>,
    ) -> Result<(), Diagnostic> {
        let Some(k3s) = &config.k3s else {
            return Ok(());
        };
        new_masters::check_datastore(config)?;
        replaced_key_check::check(config)?;
        self.disk.check_ready()?;
        // The store is mounted from the start, so a later k3s binary needs no new sandbox.
        Store::of(&config.node.storage).create_dir()?;
        let volumes = self.disk.mounts();
        let settings = sandbox_settings(config, &self.run_directory, hosts, resolv_conf, volumes);
        let sandbox = match self.sandbox.take() {
            Some(sandbox) => sandbox,
            None => Sandbox::start_or_adopt(&settings).await?,
        };
        (self.before_k3s)(&self.run_directory);
        let started = Supervisor::start(
            k3s_settings(
                config,
                k3s,
                k3s_secret(&config.cluster, &k3s.secret, self.replacement.as_ref()),
                attempt,
                resolv_conf.to_owned(),
            ),
            sandbox,
            self.enter.clone(),
            self.runtime.clone(),
            view,
            &self.lifecycle,
        );
        match started.await {
            Ok(started) => {
                if let Some(replayed) = started.replayed {
                    self.handle_events(replayed);
                    let state = self.lifecycle.state();
                    tracing::info!(%state, "took over the node's running sandbox");
                }
                self.lifecycle.handle(Instant::now(), started.prepared);
                self.supervisor = Some(Box::new(started.supervisor));
                Ok(())
            }
            Err((error, sandbox)) if sandbox.adopted() => Err(error.into()),
            Err((error, sandbox)) => {
                log_leftovers(&sandbox.stop(Duration::ZERO).await);
                Err(error.into())
            }
        }
    }

    /// Passes the result of the acquisition to the lifecycle, once the disk is prepared.
    fn sync_acquisition(&mut self) {
        if self.disk.is_busy() {
            return;
        }
        let Some(status) = self.acquisition.as_ref().map(Acquisition::status) else {
            return;
        };
        let event = match (&status.acquired, &status.failure) {
            (Some(binary), _) => Event::Acquired(BinaryInfo::from(binary)),
            (None, Some(_)) => Event::Unavailable {
                fallback: status.fallback.as_ref().map(BinaryInfo::from),
            },
            (None, None) => return,
        };
        self.lifecycle.handle(Instant::now(), event);
    }

    /// Removes the remains of a lost sandbox. It is recreated after a delay.
    pub async fn remove_lost_sandbox(&mut self) {
        if let Some(supervisor) = self.supervisor.take() {
            log_leftovers(&supervisor.stop(false).await);
        }
        self.disk.prepare();
        self.sync_acquisition();
    }

    /// Derives the agent token from the rotated overlay key. `key` is `None` if the rotation was
    /// voided.
    pub fn renew_secret(&mut self, config: &Config, key: Option<OverlayKey>) {
        let (Some(k3s), true) = (&config.k3s, self.replacement != key) else {
            return;
        };
        let secret = k3s_secret(&config.cluster, &k3s.secret, key.as_ref());
        self.replacement = key;
        if let Some(supervisor) = &mut self.supervisor {
            let event = supervisor.renew_secret(secret, &self.lifecycle);
            self.handle_events(event);
        }
    }

    /// Passes on whether a master is a live peer and whether any peer is reachable.
    pub fn set_mesh_state(&mut self, master_live: bool, has_peers: bool) {
        let event = Event::Mesh {
            master_live,
            has_peers,
        };
        self.lifecycle.handle(Instant::now(), event);
    }

    /// The Kubernetes client, if there is one.
    pub fn kube(&self) -> Option<&Kube> {
        let supervised = self.supervisor.as_deref().map(Supervisor::kube);
        supervised.or(self.pause_client.as_ref())
    }

    /// Whether a task of the Kubernetes client has panicked.
    pub fn has_kube_failed(&self) -> bool {
        self.kube().is_some_and(Kube::has_failed)
    }

    /// Advances the pod check, and restarts k3s if its certificates or etcd need it.
    /// `masters_online`: every other master serves.
    pub fn maintain(&mut self, masters_online: bool) {
        if let Some(supervisor) = &mut self.supervisor {
            supervisor.check_pods(&self.lifecycle);
            let event = supervisor.maintain(&self.lifecycle, masters_online);
            self.handle_events(event);
        }
    }

    /// Whether k3s keeps its previous server settings until all masters have the new ones.
    pub fn holds_server_settings(&self) -> bool {
        let supervisor = self.supervisor.as_ref();
        supervisor.is_some_and(|supervisor| supervisor.holds_server_settings())
    }

    /// All masters have the new server settings: k3s is restarted with them.
    pub fn release_server_settings(&mut self) {
        if let Some(supervisor) = &mut self.supervisor {
            let event = supervisor.release_server_settings();
            self.handle_events(event);
        }
    }

    /// Whether k3s is ready.
    pub fn is_ready(&self) -> bool {
        let supervisor = self.supervisor.as_ref();
        supervisor.is_some_and(|supervisor| supervisor.is_ready())
    }

    /// Whether the owner has drained the node.
    pub fn is_drained(&self) -> bool {
        drain::initiator(&self.node_directory) == Some(Initiator::Owner)
    }

    /// The reason why the owner's resource limits are not enforced, if they are not.
    pub fn limits_error(&self) -> Option<&sandbox::Error> {
        self.supervisor.as_ref()?.unlimited()
    }

    /// Stops k3s, its pods and the sandbox, and returns all errors. This includes a sandbox of an
    /// earlier run that was never adopted.
    pub async fn stop(mut self) -> Vec<String> {
        let shutdown = match self.shutdown.take() {
            Some(shutdown) => shutdown,
            None => self.begin_shutdown(Event::Stop),
        };
        shutdown.await.iter().map(ToString::to_string).collect()
    }

    /// Starts the shutdown of the workload, including leftovers of an earlier run.
    fn begin_shutdown(&mut self, event: Event) -> Shutdown {
        let drain = self.lifecycle.can_drain();
        self.lifecycle.handle(Instant::now(), event);
        let run_directory = self.run_directory.clone();
        self.sandbox = None;
        match self.supervisor.take() {
            Some(supervisor) => Box::pin(supervisor.stop(drain)),
            None => {
                Box::pin(async move { sandbox::cleanup(&run_directory, ORPHAN_GRACE_PERIOD).await })
            }
        }
    }
}
