//! Snapshots of a master: all that brings it up elsewhere under the same name, encrypted to the snapshot key, kept in a
//! rotation, and sent to a few other nodes over the mesh; and how it is brought up again.
//!
//! `archive` says what is in one and `age` how it is sealed; `store` keeps them, `transfer` carries one, `schedule`
//! (pure) decides when; `create` makes one, `restore` turns one into a node's storage. In a running node all work is on
//! plain threads, `hepto-snapshot`, inside the node's network namespace: on [`master`]'s a master makes and sends its own, on
//! [`agent`]'s any node takes what other masters bring. They never hold up the main loop, and nothing depends on them.

mod agent;
pub mod archive;
pub mod create;
mod master;
pub mod restore;
mod schedule;
pub mod store;
mod transfer;

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv6Addr};
use std::os::fd::{AsFd, OwnedFd};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use hepto_mesh::name::NodeName;
use hepto_net::Entry;
use rustix::event::{EventfdFlags, PollFd, PollFlags, Timespec, eventfd, poll};
use tokio::sync::oneshot;

use crate::config::{Config, FirewallMode, Snapshot};
use crate::control::Answer;
use crate::fault::Fault;
use crate::status::Kept;
use crate::status::Timestamp;
use crate::status::{Problem, SnapshotStatus};
use store::{Bounds, SnapshotStore};

/// How long a node that stops waits for the thread: what was begun is swept at the next start.
const FAREWELL: Duration = Duration::from_secs(2);

/// The snapshots of a running node.
pub struct Snapshots {
    /// Makes this master's own, and sends them.
    maker: Option<Worker>,
    /// Takes those of other masters.
    keeper: Option<Worker>,
    /// What `status` warns of for as long as the node runs with its config.
    unset: Option<Problem>,
    master: bool,
    /// On how many agents the latest is to lie.
    wanted: usize,
    every: Option<Duration>,
}

/// A thread of the snapshots, and what it shares with the main loop.
struct Worker {
    shared: Arc<Shared>,
    thread: JoinHandle<()>,
}

/// What the thread and the main loop both see.
struct Shared {
    state: Mutex<State>,
    wake: OwnedFd,
    ends: AtomicBool,
}

#[derive(Default)]
struct State {
    /// The other nodes.
    members: BTreeMap<NodeName, Ipv6Addr>,
    /// This node's own overlay address.
    own: Option<Ipv6Addr>,
    /// Who waits for a snapshot that he asked for.
    asked: Vec<oneshot::Sender<Answer>>,
    report: Report,
}

/// What the thread tells.
#[derive(Debug, Default, Clone)]
struct Report {
    kept: Vec<Kept>,
    /// Agents that confirm that they hold the latest.
    holders: Vec<NodeName>,
    /// When one of them last stopped doing so.
    holder_lost: Option<Instant>,
    next: Option<Instant>,
    doing: Option<String>,
    /// What last went wrong, until it goes well.
    trouble: Option<Problem>,
    /// Why agents did not take the latest, by name.
    refusals: BTreeMap<NodeName, String>,
    /// Connections of others than the master.
    strangers: u64,
}

impl Snapshots {
    /// Starts this node's parts: a master's with a recipient, and that of a node with room for other masters' snapshots.
    pub fn start(config: &Config, entry: Entry) -> Result<Snapshots, Fault> {
        let settings = &config.snapshot;
        let wanted = wanted(config.is_master(), config.network.firewall, settings.agents);
        let (unset, making) = making(config, wanted);
        let start = |work: Work| Worker::start(work, entry.clone());
        Ok(Snapshots {
            maker: making.map(start).transpose()?,
            keeper: keeping(config).map(start).transpose()?,
            unset,
            master: config.is_master(),
            wanted,
            every: settings.every.filter(|_| config.is_master()),
        })
    }

    fn workers(&self) -> impl Iterator<Item = &Worker> {
        self.maker.iter().chain(&self.keeper)
    }

    /// Tells who is there, the node itself first.
    pub fn members(&self, entries: &[(NodeName, Vec<IpAddr>)]) {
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
            state.own = own;
            state.members.clone_from(&members);
            drop(state);
            shared.wake();
        }
    }

    /// Makes a snapshot now; the answer comes when it lies on the disk.
    pub fn ask(&self, answer: oneshot::Sender<Answer>) {
        let refusal = match (self.master, &self.unset, &self.maker) {
            (false, ..) => {
                Some("[E-SNAPSHOT-AGENT] snapshots are made on the master alone".to_owned())
            }
            (true, Some(unset), _) => Some(format!(
                "[{}] {}\n  fix: {}",
                unset.code,
                unset.what,
                unset.fix.as_deref().unwrap_or_default()
            )),
            (true, None, None) => Some("[E-SNAPSHOT-AGENT] this node runs no k3s".to_owned()),
            (true, None, Some(_)) => None,
        };
        match (refusal, &self.maker) {
            (None, Some(Worker { shared, .. })) => {
                shared.lock().asked.push(answer);
                shared.wake();
            }
            // Who asked may have gone away.
            (refusal, _) => drop(answer.send(Answer::Refused(refusal.unwrap_or_default()))),
        }
    }

    /// What `status` shows, on a master of its own; `None` where this node has no part in snapshots.
    pub fn report(&self) -> Option<SnapshotStatus> {
        let strangers = self.workers().map(|it| it.shared.lock().report.strangers);
        let strangers = strangers.sum();
        let report = self.workers().next()?.shared.lock().report.clone();
        let last = report.kept.last();
        Some(SnapshotStatus {
            last: last.map(|last| last.name.clone()),
            age_s: last.map(|last| last.made.until(Timestamp::now())),
            size: last.map(|last| last.size),
            kept: report.kept.len(),
            bytes: report.kept.iter().map(|kept| kept.size).sum(),
            wanted: self.wanted,
            every_s: self.every.map(|every| every.as_secs()),
            on: report.holders.iter().map(ToString::to_string).collect(),
            next_in_s: report
                .next
                .map(|next| next.saturating_duration_since(Instant::now()).as_secs()),
            doing: report.doing,
            strangers,
        })
    }

    /// What is wrong with them now, in a cluster of so many other nodes.
    pub fn problems(&self, others: usize) -> Vec<Problem> {
        let troubles = self.workers();
        let troubles = troubles.filter_map(|it| it.shared.lock().report.trouble.clone());
        let mut problems: Vec<Problem> = self.unset.iter().cloned().chain(troubles).collect();
        let Some(maker) = &self.maker else {
            return problems;
        };
        let report = maker.shared.lock().report.clone();
        // A small cluster has no more agents than it has.
        let wanted = self.wanted.min(others);
        if let Some(last) = report.kept.last()
            && report.holders.len() < wanted
            && report.holder_lost.is_none_or(|at| at.elapsed() >= PATIENCE)
            && last.made.until(Timestamp::now()) >= PATIENCE.as_secs()
        {
            let why: Vec<String> = report
                .refusals
                .iter()
                .map(|(name, why)| format!("; {name} {why}"))
                .collect();
            problems.push(Problem {
                code: "W-SNAPSHOT-COPIES".into(),
                what: format!(
                    "the last snapshot is on {} of {wanted} agents{}",
                    report.holders.len(),
                    why.concat()
                ),
                fix: Some(
                    "see that other nodes run and have room; or lower snapshot.agents".into(),
                ),
            });
        }
        problems
    }

    /// Ends the threads; at the latest with the process.
    pub async fn stop(self) {
        for Worker { shared, .. } in self.workers() {
            shared.ends.store(true, Ordering::Relaxed);
            shared.wake();
        }
        let runs = || self.workers().any(|it| !it.thread.is_finished());
        let end = tokio::time::Instant::now() + FAREWELL;
        while runs() && tokio::time::Instant::now() < end {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    }
}

impl Worker {
    /// Has a thread do this in the node's network.
    fn start(work: Work, entry: Entry) -> Result<Worker, Fault> {
        let failed = |what: &str, error: std::io::Error| {
            let fault = Fault::new("E-SNAPSHOT-THREAD", format!("{what}: {error}"));
            fault.fix("raise the limits of tasks and of open files (ulimit -u, ulimit -n)")
        };
        let flags = EventfdFlags::CLOEXEC | EventfdFlags::NONBLOCK;
        let wake = eventfd(0, flags)
            .map_err(|errno| failed("cannot make an event for the snapshots", errno.into()))?;
        let shared = Arc::new(Shared {
            state: Mutex::default(),
            wake,
            ends: AtomicBool::new(false),
        });
        let own = shared.clone();
        let run = move || {
            if let Err(error) = entry.enter() {
                return tracing::error!(code = "E-RUN-THREAD", fix = "restart the node, and report its log", %error, "the thread hepto-snapshot cannot enter the node's network namespace");
            }
            // The mesh and k3s come first.
            let _ = rustix::process::nice(10);
            work(&own);
        };
        let builder = std::thread::Builder::new().name("hepto-snapshot".into());
        let thread = builder.spawn(run);
        let thread =
            thread.map_err(|error| failed("cannot start the thread hepto-snapshot", error))?;
        Ok(Worker { shared, thread })
    }
}

/// How long a snapshot may lack agents before `status` says so.
const PATIENCE: Duration = Duration::from_secs(600);

/// What a thread does until the node stops.
type Work = Box<dyn FnOnce(&Shared) + Send>;

/// On how many agents the latest of a master is to lie, of those that its config asks for: without the firewall, which keeps
/// strangers from the port, no node sends or takes any.
fn wanted(is_master: bool, firewall: FirewallMode, agents: usize) -> usize {
    match (is_master, firewall) {
        (true, FirewallMode::On) => agents,
        _ => 0,
    }
}

/// Taking what other masters bring, where there are any and room for it.
fn keeping(config: &Config) -> Option<Work> {
    let Snapshot { keep, space, .. } = config.snapshot;
    // Without the firewall anyone on the LAN could reach the port.
    let alone = config.network.firewall == FirewallMode::None;
    let masters = config.cluster.masters.iter();
    let masters = masters.filter(|master| **master != config.node.name);
    let masters: Vec<NodeName> = masters.cloned().collect();
    if alone || keep == 0 || space == 0 || masters.is_empty() {
        return None;
    }
    let store = SnapshotStore::of(&config.node_directory());
    let bounds = Bounds { keep, space };
    Some(Box::new(move |shared: &Shared| {
        agent::run(shared, &store, &masters, bounds);
    }))
}

/// Making a master's own, and what is unset that it should have. `agents` is on how many the latest is to lie.
fn making(config: &Config, agents: usize) -> (Option<Problem>, Option<Work>) {
    let settings = &config.snapshot;
    match create::Job::new(config) {
        Ok(Some(job)) => {
            let (every, rate) = (settings.every, settings.rate);
            let run = move |shared: &Shared| master::run(shared, &job, every, agents, rate);
            (None, Some(Box::new(run)))
        }
        Ok(None) => (None, None),
        Err(fault) => {
            let Fault {
                code, what, fix, ..
            } = fault;
            let code = code.into();
            (Some(Problem { code, what, fix }), None)
        }
    }
}

impl Shared {
    fn lock(&self) -> MutexGuard<'_, State> {
        // Each change is whole: what a thread that panicked left is as good as any.
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn ends(&self) -> bool {
        self.ends.load(Ordering::Relaxed)
    }

    fn wake(&self) {
        // Full means that it is awake.
        let _ = rustix::io::write(&self.wake, &1_u64.to_ne_bytes());
    }

    /// Waits until something happens, `listener` has a connection, or a time comes; empties the event.
    fn wait(&self, listener: Option<&dyn AsFd>, until: Option<Instant>) {
        let rest = until.map(|until| until.saturating_duration_since(Instant::now()));
        // One more millisecond, so that a time that has come is not waited for again.
        let timeout =
            rest.and_then(|rest| Timespec::try_from(rest + Duration::from_millis(1)).ok());
        let mut watched = vec![PollFd::new(&self.wake, PollFlags::IN)];
        let listener = listener.map(AsFd::as_fd);
        watched.extend(
            listener
                .as_ref()
                .map(|listener| PollFd::new(listener, PollFlags::IN)),
        );
        // Interrupted or not: the caller looks at everything anew.
        let _ = poll(&mut watched, timeout.as_ref());
        let _ = rustix::io::read(&self.wake, &mut [0; 8]);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_copies_are_wanted_where_none_are_sent() {
        assert_eq!(wanted(true, FirewallMode::On, 2), 2);
        assert_eq!(wanted(true, FirewallMode::None, 2), 0);
        assert_eq!(wanted(false, FirewallMode::On, 2), 0, "an agent's");
    }
}
