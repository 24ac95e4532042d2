//! Snapshots of a master: everything needed to restore it on another machine under the same name.
//! They are encrypted to the snapshot key, rotated, and replicated to a few nodes over the mesh.
//!
//! [`archive`] defines the content and `hepto-age` the encryption. `store` manages the files,
//! `transfer` sends them, and `schedule` (pure) decides when. `create` takes a snapshot and
//! [`restore`] turns one into a node's storage. A running node does this work on `hepto-snapshot`
//! threads in its network namespace: `master` creates and sends a master's own snapshots, and
//! `agent` receives those of other masters on any node. They never block the main loop, and nothing
//! depends on them.
//!
//! Start reading at [`MasterSnapshots`], then `master.rs`.

mod agent;
pub mod archive;
mod create;
mod master;
pub mod restore;
mod schedule;
mod status;
mod store;
mod transfer;

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv6Addr};
use std::os::fd::{AsFd, OwnedFd};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use hepto_base::Timestamp;
use hepto_base::name::NodeName;
use hepto_config::{Config, FirewallMode, Snapshot};
use hepto_diagnostic::{Diagnostic, diagnostic, log};
use hepto_net::Netns;
use rustix::event::{EventfdFlags, PollFd, PollFlags, Timespec, eventfd, poll};
use tokio::sync::oneshot;

use store::Retention;
use transfer::SendError;

pub use create::Job;
pub use status::{MasterSnapshot, MasterSnapshotStatus};
pub use store::MasterSnapshotStore;

/// The time that a stopping node waits for the workers. Unfinished files are removed at the next
/// start.
const STOP_TIMEOUT: Duration = Duration::from_secs(2);

/// The snapshot workers of a running node.
pub struct MasterSnapshots {
    /// Creates and sends this master's snapshots.
    producer: Option<Worker>,
    /// Receives the snapshots of other masters.
    receiver: Option<Worker>,
    /// A configuration warning that `status` shows for as long as this config is in use.
    config_warning: Option<Diagnostic>,
    master: bool,
    /// The number of agents that should hold the latest snapshot.
    wanted: usize,
    every: Option<Duration>,
}

/// A worker thread and its shared state.
struct Worker {
    shared: Arc<Shared>,
    thread: JoinHandle<()>,
}

/// State shared between a worker and the main loop.
struct Shared {
    state: Mutex<State>,
    wake: OwnedFd,
    stopping: AtomicBool,
}

#[derive(Default)]
struct State {
    /// The overlay addresses of the other nodes.
    members: BTreeMap<NodeName, Ipv6Addr>,
    /// This node's own overlay address.
    local_address: Option<Ipv6Addr>,
    /// Clients waiting for a snapshot that they requested.
    requests: Vec<Responder>,
    report: Report,
}

/// Delivers the result of a requested snapshot to the client.
type Responder = Box<dyn FnOnce(Result<MasterSnapshot, Diagnostic>) + Send>;

/// The status that a worker publishes.
#[derive(Debug, Default, Clone)]
struct Report {
    stored: Vec<MasterSnapshot>,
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
    /// The number of connections from peers that are not masters.
    rejected_connections: u64,
}

impl MasterSnapshots {
    /// Starts the producer on a master that has a recipient, and the receiver on a node that stores
    /// other masters' snapshots.
    pub fn start(config: &Config, entry: Netns) -> Result<MasterSnapshots, Diagnostic> {
        let settings = &config.snapshot;
        let wanted = wanted_copies(config.is_master(), config.network.firewall, settings.agents);
        let (config_warning, producer_work) = producer_work(config, wanted);
        let start = |work: Work| Worker::start(work, entry.clone());
        Ok(MasterSnapshots {
            producer: producer_work.map(start).transpose()?,
            receiver: receiver_work(config).map(start).transpose()?,
            config_warning,
            master: config.is_master(),
            wanted,
            every: settings.every.filter(|_| config.is_master()),
        })
    }

    fn workers(&self) -> impl Iterator<Item = &Worker> {
        self.producer.iter().chain(&self.receiver)
    }

    /// Updates the member list. The first entry is this node.
    pub fn set_members(&self, entries: &[(NodeName, Vec<IpAddr>)]) {
        let mut v6 = entries.iter().filter_map(|(name, addresses)| {
            let v6 = addresses.iter().find_map(|address| match address {
                IpAddr::V6(v6) => Some(*v6),
                IpAddr::V4(_) => None,
            });
            Some((name.clone(), v6?))
        });
        let own = v6.next().map(|(_, address)| address);
        let members: BTreeMap<NodeName, Ipv6Addr> = v6.collect();
        for Worker { shared, .. } in self.workers() {
            let mut state = shared.lock();
            state.local_address = own;
            state.members.clone_from(&members);
            drop(state);
            shared.wake();
        }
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
                return shared.wake();
            }
        };
        respond(Err(error));
    }

    /// Returns the state for `status`, which on a master describes its own snapshots. `None` if no
    /// worker runs.
    pub fn report(&self) -> Option<MasterSnapshotStatus> {
        let rejected = self
            .workers()
            .map(|it| it.shared.lock().report.rejected_connections);
        let rejected = rejected.sum();
        let report = self.workers().next()?.shared.lock().report.clone();
        let last = report.stored.last();
        Some(MasterSnapshotStatus {
            last: last.map(|last| last.name.clone()),
            age_s: last.map(|last| last.made.until(Timestamp::now())),
            size: last.map(|last| last.size),
            kept: report.stored.len(),
            bytes: report.stored.iter().map(|kept| kept.size).sum(),
            wanted: self.wanted,
            every_s: self.every.map(|every| every.as_secs()),
            on: report.holders.iter().map(ToString::to_string).collect(),
            next_in_s: report
                .next
                .map(|next| next.saturating_duration_since(Instant::now()).as_secs()),
            doing: report.activity,
            rejected_connections: rejected,
        })
    }

    /// Returns the current problems, given the number of other nodes in the cluster.
    pub fn problems(&self, others: usize) -> Vec<Diagnostic> {
        let errors = self.workers();
        let errors = errors.filter_map(|it| it.shared.lock().report.last_error.clone());
        let mut problems: Vec<Diagnostic> =
            self.config_warning.iter().cloned().chain(errors).collect();
        let Some(producer) = &self.producer else {
            return problems;
        };
        let report = producer.shared.lock().report.clone();
        // A small cluster may have fewer agents than configured.
        let wanted = self.wanted.min(others);
        if let Some(last) = report.stored.last()
            && report.holders.len() < wanted
            && report
                .holder_lost
                .is_none_or(|at| at.elapsed() >= REPLICATION_GRACE_PERIOD)
            && last.made.until(Timestamp::now()) >= REPLICATION_GRACE_PERIOD.as_secs()
        {
            let count = report.holders.len();
            let errors: Vec<String> = report
                .push_errors
                .iter()
                .map(|(name, error)| format!("{name} {error}"))
                .collect();
            problems.push(match errors.is_empty() {
                true => diagnostic!(W_SNAPSHOT_COPIES::too_few, count, wanted),
                false => diagnostic!(
                    W_SNAPSHOT_COPIES::push_failed,
                    count,
                    wanted,
                    errors = errors.join("; ")
                ),
            });
        }
        problems
    }

    /// Signals the workers to stop and waits briefly. Any that remain exit with the process.
    pub async fn stop(self) {
        for Worker { shared, .. } in self.workers() {
            shared.stopping.store(true, Ordering::Relaxed);
            shared.wake();
        }
        let is_running = || self.workers().any(|it| !it.thread.is_finished());
        let deadline = tokio::time::Instant::now() + STOP_TIMEOUT;
        while is_running() && tokio::time::Instant::now() < deadline {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    }
}

impl Worker {
    /// Runs `work` on a new thread in the node's network namespace.
    fn start(work: Work, entry: Netns) -> Result<Worker, Diagnostic> {
        let flags = EventfdFlags::CLOEXEC | EventfdFlags::NONBLOCK;
        let wake = eventfd(0, flags).map_err(|errno| {
            diagnostic!(
                E_SNAPSHOT_THREAD::eventfd,
                error = std::io::Error::from(errno)
            )
        })?;
        let shared = Arc::new(Shared {
            state: Mutex::default(),
            wake,
            stopping: AtomicBool::new(false),
        });
        let worker_shared = shared.clone();
        let run = move || {
            if let Err(error) = entry.enter() {
                log!(ERROR, diagnostic!(E_RUN_THREAD::snapshot_namespace), %error);
                return;
            }
            // The mesh and k3s have priority.
            let _ = rustix::process::nice(10);
            work(&worker_shared);
        };
        let builder = std::thread::Builder::new().name("hepto-snapshot".into());
        let thread = builder.spawn(run);
        let thread = thread.map_err(|error| diagnostic!(E_SNAPSHOT_THREAD::spawn, error))?;
        Ok(Worker { shared, thread })
    }
}

/// The time that a snapshot may have too few copies before `status` warns.
const REPLICATION_GRACE_PERIOD: Duration = Duration::from_secs(600);

/// A worker's main function, which runs until the node stops.
type Work = Box<dyn FnOnce(&Shared) + Send>;

/// Returns the number of agents that should hold the latest snapshot. Without the firewall, which
/// keeps unauthenticated peers from the port, no node sends or receives any.
fn wanted_copies(is_master: bool, firewall: FirewallMode, agents: usize) -> usize {
    match (is_master, firewall) {
        (true, FirewallMode::On) => agents,
        _ => 0,
    }
}

/// Returns the receiver's work, if there are other masters and space for their snapshots.
fn receiver_work(config: &Config) -> Option<Work> {
    let Snapshot { keep, space, .. } = config.snapshot;
    // Without the firewall anyone on the LAN could reach the port.
    let unfiltered = config.network.firewall == FirewallMode::None;
    let masters = config.cluster.masters.iter();
    let masters = masters.filter(|master| **master != config.node.name);
    let masters: Vec<NodeName> = masters.cloned().collect();
    if unfiltered || keep == 0 || space == 0 || masters.is_empty() {
        return None;
    }
    let store = MasterSnapshotStore::for_node(&config.node_directory());
    let retention = Retention { keep, space };
    Some(Box::new(move |shared: &Shared| {
        agent::run(shared, &store, &masters, retention);
    }))
}

/// Returns a warning if the recipient is missing, and otherwise the producer's work. `agents` is
/// the number of copies to send.
fn producer_work(config: &Config, agents: usize) -> (Option<Diagnostic>, Option<Work>) {
    let settings = &config.snapshot;
    match Job::new(config) {
        Ok(Some(job)) => {
            let (every, rate) = (settings.every, settings.rate);
            let run = move |shared: &Shared| master::run(shared, &job, every, agents, rate);
            (None, Some(Box::new(run)))
        }
        Ok(None) => (None, None),
        Err(warning) => (Some(warning), None),
    }
}

impl Shared {
    fn lock(&self) -> MutexGuard<'_, State> {
        // Every update leaves the state consistent, so poisoning can be ignored.
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn stopping(&self) -> bool {
        self.stopping.load(Ordering::Relaxed)
    }

    fn wake(&self) {
        // A full counter means that a wakeup is already pending.
        let _ = rustix::io::write(&self.wake, &1_u64.to_ne_bytes());
    }

    /// Blocks until a wakeup, a connection on `listener` or the deadline, then resets the eventfd.
    fn wait(&self, listener: Option<&dyn AsFd>, until: Option<Instant>) {
        let remaining = until.map(|until| until.saturating_duration_since(Instant::now()));
        // Round up, so that the deadline has passed on return.
        let timeout = remaining
            .and_then(|remaining| Timespec::try_from(remaining + Duration::from_millis(1)).ok());
        let mut watched = vec![PollFd::new(&self.wake, PollFlags::IN)];
        let listener = listener.map(AsFd::as_fd);
        watched.extend(
            listener
                .as_ref()
                .map(|listener| PollFd::new(listener, PollFlags::IN)),
        );
        // Ignore EINTR: the caller rechecks its state anyway.
        let _ = poll(&mut watched, timeout.as_ref());
        let _ = rustix::io::read(&self.wake, &mut [0; 8]);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_copies_are_expected_without_replication() {
        assert_eq!(wanted_copies(true, FirewallMode::On, 2), 2);
        assert_eq!(wanted_copies(true, FirewallMode::None, 2), 0);
        assert_eq!(
            wanted_copies(false, FirewallMode::On, 2),
            0,
            "agents send no copies"
        );
    }
}
