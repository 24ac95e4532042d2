//! Snapshots of a master: everything needed to restore it on another machine under the same name.
//! They are encrypted to the snapshot key, rotated, and replicated to a few nodes over the mesh.
//!
//! [`archive`] defines the content and `hepto-age` the encryption. `store` manages the files,
//! `transfer` sends them, and `schedule_and_placement` (pure) decides when. `create` takes a snapshot and
//! [`restore`] turns one into a node's storage. In a running node, `producer` creates and sends a
//! master's own snapshots on the `hepto-snapshot` thread, and `receiver` handles the requests of
//! other masters. They never block the main loop, and nothing depends on them. `interim` detects
//! the changes that need a snapshot before the next scheduled one, and [`fetch`] serves a takeover.
//!
//! Start reading at [`MasterSnapshots`], then `producer.rs`.

pub mod archive;
pub mod control;
mod create;
pub mod fetch;
mod interim;
mod producer;
mod receiver;
pub mod restore;
mod schedule_and_placement;
mod status;
mod store;
mod transfer;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use hepto_base::name::{ClusterName, NodeName};
use hepto_base::sync::{Wakeup, lock};
use hepto_base::{Seconds, Timestamp};
use hepto_config::Config;
use hepto_diagnostic::{Diagnostic, diagnostic, log};
use hepto_net::Netns;
use hepto_rpc::{Members, Service, access};
use hepto_service::{Context, MeshReport, Stopping, View};
use tokio::sync::oneshot;

use receiver::Receiver;
use store::Retention;
use transfer::SendError;

pub use create::Job;
pub use status::{InterimSnapshot, MasterSnapshot, MasterSnapshotStatus};
pub use store::{MasterSnapshotStore, parse_name};

/// The time that a stopping node waits for the producer. Unfinished files are removed at the next
/// start.
const STOP_TIMEOUT: Duration = Duration::from_secs(2);

/// Returns where `create` writes the operator key, until its owner moves it off the node.
pub fn operator_key_path(config: &Path, cluster: &ClusterName) -> PathBuf {
    config.with_file_name(format!("{cluster}.operator.key"))
}

/// The master snapshots of a running node.
/// Clones share the producer and the receiver.
#[derive(Clone)]
pub struct MasterSnapshots {
    /// Creates and sends this master's snapshots.
    producer: Option<Worker>,
    /// Receives the snapshots of other masters.
    receiver: Option<Arc<Receiver>>,
    requests: Arc<Service>,
    /// A configuration warning that `status` shows for as long as this config is in use.
    config_warning: Option<Diagnostic>,
    operator_key: PathBuf,
    master: bool,
    /// The number of agents that should hold the latest snapshot.
    wanted: usize,
    every: Option<Duration>,
}

/// The producer's thread and its shared state.
#[derive(Clone)]
struct Worker {
    shared: Arc<Shared>,
    thread: Arc<JoinHandle<()>>,
}

/// State shared between the producer and the main loop.
struct Shared {
    state: Mutex<State>,
    wakeup: Wakeup,
    members: Members,
    stopping: AtomicBool,
    /// k3s has been ready since the node started. Until then, snapshots are taken only on request.
    was_ready: AtomicBool,
}

#[derive(Default)]
struct State {
    /// Clients waiting for a snapshot that they requested.
    requests: Vec<Responder>,
    report: Report,
}

/// Delivers the result of a requested snapshot to the client.
type Responder = Box<dyn FnOnce(Result<MasterSnapshot, Diagnostic>) + Send>;

/// The status that the producer or the receiver publishes.
#[derive(Debug, Default, Clone)]
struct Report {
    stored: Vec<MasterSnapshot>,
    /// The interim snapshot, which the other fields do not count.
    interim: Option<MasterSnapshot>,
    interim_holders: Vec<String>,
    /// Agents that have confirmed a copy of the latest snapshot.
    holders: Vec<NodeName>,
    /// The time when a holder was last lost.
    holder_lost: Option<Instant>,
    next: Option<Instant>,
    activity: Option<String>,
    /// The last error, cleared by the next success.
    last_error: Option<Diagnostic>,
    /// The error of the last failed push of the latest snapshot, by agent.
    push_errors: BTreeMap<NodeName, Arc<SendError>>,
}

impl MasterSnapshots {
    /// Starts the producer on a master that has a recipient, and the receiver on a node that stores
    /// other masters' snapshots.
    pub fn start(context: &Context) -> Result<MasterSnapshots, Diagnostic> {
        let Context {
            config, requests, ..
        } = *context;
        let entry = context.netns.clone();
        let settings = &config.snapshot;
        let may_copy = requests.may_serve(access::MASTER_SNAPSHOT);
        let wanted = wanted_copies(config.is_master(), may_copy, settings.agents);
        let job = Job::new(config);
        let every = settings.every;
        let rate = settings.rate;
        // With several masters, the others already have every change.
        let changes = (every.is_some() && !config.cluster.masters.is_ha())
            .then(|| interim::Changes::new(Instant::now()));
        // A master that sends no copies serves none either.
        let is_shared = may_copy && (wanted > 0 || !config.is_master());
        let store = MasterSnapshotStore::for_node(&config.node_directory());
        fetch::serve(is_shared.then_some(store), requests);
        let start = |job: Job| {
            let run =
                move |shared: &Shared| producer::run(shared, &job, every, wanted, rate, changes);
            Worker::start(run, entry, requests.members().clone())
        };
        Ok(MasterSnapshots {
            config_warning: job.as_ref().err().cloned(),
            producer: job.ok().flatten().map(start).transpose()?,
            receiver: start_receiver(config, requests),
            requests: requests.clone(),
            operator_key: operator_key_path(&config.path, &config.cluster.name),
            master: config.is_master(),
            wanted,
            every: if config.is_master() {
                settings.every
            } else {
                None
            },
        })
    }

    fn reports(&self) -> impl Iterator<Item = Report> {
        let own = self
            .producer
            .iter()
            .map(|worker| worker.shared.lock().report.clone());
        own.chain(
            self.receiver
                .iter()
                .map(|receiver| lock(&receiver.report).clone()),
        )
    }

    /// Returns the warning for a cluster with volumes, if this master is not going to have a snapshot.
    pub fn warning_for_volumes(&self) -> Option<Diagnostic> {
        if self.config_warning.is_some() {
            return Some(diagnostic!(W_SNAPSHOT_NONE::no_recipient));
        }
        let has_none = self
            .producer
            .as_ref()?
            .shared
            .lock()
            .report
            .stored
            .is_empty();
        (has_none && self.every.is_none()).then(|| diagnostic!(W_SNAPSHOT_NONE::never))
    }

    /// Requests a snapshot now. The result is sent, as the caller's response type, once the
    /// snapshot is on disk or has failed.
    pub fn request<R>(&self, reply: oneshot::Sender<R>)
    where
        R: From<Result<MasterSnapshot, Diagnostic>> + Send + 'static,
    {
        let respond: Responder = Box::new(move |result| {
            // The client may have disconnected.
            let _ = reply.send(R::from(result));
        });
        let error = match (self.master, &self.config_warning, &self.producer) {
            (false, ..) => diagnostic!(E_SNAPSHOT_AGENT::running_agent),
            (true, Some(warning), _) => warning.clone(),
            (true, None, None) => diagnostic!(E_SNAPSHOT_AGENT::without_k3s),
            (true, None, Some(Worker { shared, .. })) => {
                shared.lock().requests.push(respond);
                return shared.wakeup.wake();
            }
        };
        respond(Err(error));
    }

    /// Returns the state for `status`, which on a master describes its own snapshots. `None` if the
    /// node neither creates nor stores any.
    pub fn report(&self) -> Option<MasterSnapshotStatus> {
        let report = self.reports().next()?;
        let last = report.stored.last();
        Some(MasterSnapshotStatus {
            last: last.map(|last| last.name.clone()),
            age_s: last.map(|last| Timestamp::now().duration_since(last.made).into()),
            size: last.map(|last| last.size),
            kept: report.stored.len(),
            bytes: report.stored.iter().map(|kept| kept.size).sum(),
            wanted: self.wanted,
            every_s: self.every.map(Seconds::from),
            on: report.holders.iter().map(ToString::to_string).collect(),
            next_in_s: report
                .next
                .map(|next| next.saturating_duration_since(Instant::now()).into()),
            interim: report.interim.map(|snapshot| InterimSnapshot {
                name: snapshot.name,
                age_s: Timestamp::now().duration_since(snapshot.made).into(),
                on: report.interim_holders,
            }),
            doing: report.activity,
            rejected_connections: self.requests.denied_count(access::MASTER_SNAPSHOT),
        })
    }

    /// Signals the producer to stop and waits briefly. If it remains, it exits with the process.
    async fn stop_producer(self) {
        let Some(Worker { shared, thread }) = self.producer else {
            return;
        };
        shared.stopping.store(true, Ordering::Relaxed);
        shared.wakeup.wake();
        let deadline = tokio::time::Instant::now() + STOP_TIMEOUT;
        while !thread.is_finished() && tokio::time::Instant::now() < deadline {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    }
}

impl hepto_service::Service for MasterSnapshots {
    fn name(&self) -> &'static str {
        "master-snapshot"
    }

    fn tick(&mut self, view: &View) {
        if let (Some(producer), true) = (&self.producer, view.is_k3s_ready) {
            producer.shared.was_ready.store(true, Ordering::Relaxed);
        }
    }

    fn on_members_changed(&self) {
        if let Some(producer) = &self.producer {
            producer.shared.wakeup.wake();
        }
    }

    fn problems(&self, _: &View, mesh: &MeshReport) -> Vec<Diagnostic> {
        let errors = self.reports().filter_map(|report| report.last_error);
        let mut problems: Vec<Diagnostic> =
            self.config_warning.iter().cloned().chain(errors).collect();
        let Some(producer) = &self.producer else {
            return problems;
        };
        if self.operator_key.exists() {
            problems.push(diagnostic!(
                W_SNAPSHOT_KEY_ON_NODE,
                path = self.operator_key.display()
            ));
        }
        let report = producer.shared.lock().report.clone();
        // A small cluster may have fewer agents than configured.
        let wanted = self.wanted.min(mesh.members.len());
        if let Some(last) = report.stored.last()
            && report.holders.len() < wanted
            && report
                .holder_lost
                .is_none_or(|at| at.elapsed() >= REPLICATION_GRACE_PERIOD)
            && Timestamp::now().duration_since(last.made) >= REPLICATION_GRACE_PERIOD
        {
            let count = report.holders.len();
            let errors: Vec<String> = report
                .push_errors
                .iter()
                .map(|(name, error)| format!("{name} {error}"))
                .collect();
            problems.push(if errors.is_empty() {
                diagnostic!(W_SNAPSHOT_COPIES::too_few, count, wanted)
            } else {
                diagnostic!(
                    W_SNAPSHOT_COPIES::push_failed,
                    count,
                    wanted,
                    errors = errors.join("; ")
                )
            });
        }
        problems
    }

    fn stop(self: Box<Self>) -> Stopping {
        Box::pin(self.stop_producer())
    }
}

impl Worker {
    /// Runs `work` on a new thread in the node's network namespace.
    fn start(
        work: impl FnOnce(&Shared) + Send + 'static,
        entry: Netns,
        members: Members,
    ) -> Result<Worker, Diagnostic> {
        let shared = Arc::new(Shared {
            state: Mutex::default(),
            wakeup: Wakeup::new()
                .map_err(|error| diagnostic!(E_SNAPSHOT_THREAD::eventfd, error))?,
            members,
            stopping: AtomicBool::new(false),
            was_ready: AtomicBool::new(false),
        });
        let worker_shared = shared.clone();
        let run = move || {
            if let Err(error) = entry.enter() {
                log!(ERROR, diagnostic!(E_RUN_THREAD::snapshot_namespace), %error);
                return;
            }
            lower_thread_priority();
            work(&worker_shared);
        };
        let builder = std::thread::Builder::new().name("hepto-snapshot".into());
        let thread = builder.spawn(run);
        let thread = thread.map_err(|error| diagnostic!(E_SNAPSHOT_THREAD::spawn, error))?;
        Ok(Worker {
            shared,
            thread: Arc::new(thread),
        })
    }
}

/// The time that a snapshot may have too few copies before `status` warns.
const REPLICATION_GRACE_PERIOD: Duration = Duration::from_secs(600);

/// The mesh and k3s have priority.
fn lower_thread_priority() {
    let _ = rustix::process::nice(10);
}

/// Returns the number of agents that should hold the latest snapshot. A node that may not receive
/// copies sends none either.
fn wanted_copies(is_master: bool, may_copy: bool, agents: usize) -> usize {
    if is_master && may_copy { agents } else { 0 }
}

/// Starts the receiver, if there are other masters and space for their snapshots.
fn start_receiver(config: &Config, requests: &Service) -> Option<Arc<Receiver>> {
    let keep = config.snapshot.keep;
    let space = config.snapshot.space;
    let is_only_master = config
        .cluster
        .masters
        .iter()
        .all(|master| *master == config.node.name);
    if !requests.may_serve(access::MASTER_SNAPSHOT) || keep == 0 || space == 0 || is_only_master {
        return None;
    }
    let store = MasterSnapshotStore::for_node(&config.node_directory());
    Some(Receiver::start(store, Retention { keep, space }, requests))
}

impl Shared {
    fn lock(&self) -> MutexGuard<'_, State> {
        // Every update leaves the state consistent, so poisoning can be ignored.
        lock(&self.state)
    }

    fn was_ready(&self) -> bool {
        self.was_ready.load(Ordering::Relaxed)
    }

    fn stopping(&self) -> bool {
        self.stopping.load(Ordering::Relaxed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_copies_are_expected_without_replication() {
        assert_eq!(wanted_copies(true, true, 2), 2);
        assert_eq!(wanted_copies(true, false, 2), 0);
        assert_eq!(wanted_copies(false, true, 2), 0, "agents send no copies");
    }
}
