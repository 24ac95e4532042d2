//! One machine: the product's state machines, connected to a model of k3s as the daemon does it.

use std::time::Instant;

use hepto_base::Timestamp;
use hepto_base::name::NodeName;
use hepto_config::Masters;
use hepto_daemon::ha_state::HaMasters;
use hepto_diagnostic::{Diagnostic, text};
use hepto_k3s::acquire::{BinaryInfo, Digest};
use hepto_k3s::lifecycle::{Action, Event, Membership, Timeouts};
use hepto_k3s::readiness_probe::NotReady;
use hepto_k3s::upgrade::PersistedState;
use hepto_k3s::{Join, Lifecycle, Role, State};
use hepto_mesh::record::Datastore;

use super::etcd::Cluster;
use super::k3s::{Disk, K3s};
use crate::plan;
use crate::reconcile::Reconciler;
use crate::survey::{Etcd, NodeState};

/// A running hepto-node.
pub struct Process {
    pub lifecycle: Lifecycle,
    pub ha: Option<HaMasters>,
    pub masters: Masters,
    pub reconciler: Reconciler,
    /// It stays a server until it has left etcd.
    pub role: Role,
    /// For how long it has waited for the restart lock.
    pub lock_wait: u32,
    /// Why its files allow no start.
    pub lacks_datastore: bool,
}

pub struct Machine {
    pub name: NodeName,
    pub disk: Disk,
    pub has_power: bool,
    /// It has the keys from before a takeover, so no other node reaches it.
    pub is_isolated: bool,
    /// `None` for the tick of a reload.
    pub process: Option<Process>,
    pub k3s: Option<K3s>,
    /// What its last record says.
    pub announced: Datastore,
    pub announced_reset_at: Timestamp,
    next_pid: i32,
}

impl Machine {
    pub fn new(name: NodeName, disk: Disk) -> Machine {
        Machine {
            name,
            disk,
            has_power: true,
            is_isolated: false,
            process: None,
            k3s: None,
            announced: Datastore::Unknown,
            announced_reset_at: Timestamp::EPOCH,
            next_pid: 0,
        }
    }

    pub fn is_online(&self) -> bool {
        self.has_power && !self.is_isolated
    }

    pub fn power_off(&mut self) {
        self.has_power = false;
        self.process = None;
        self.k3s = None;
    }

    pub fn set_paused(&mut self, is_paused: bool, now: Instant) {
        self.disk.is_paused = is_paused;
        if is_paused {
            self.k3s = None;
            self.handle([Event::Pause, Event::Stopped], now);
        } else {
            self.handle([Event::Begin], now);
        }
    }

    pub fn handle(&mut self, events: impl IntoIterator<Item = Event>, now: Instant) {
        if let Some(process) = &mut self.process {
            for event in events {
                process.lifecycle.handle(now, event);
            }
        }
    }

    pub fn is_master(&self) -> bool {
        let process = self.process.as_ref();
        process.is_some_and(|process| process.masters.contains(&self.name))
    }

    /// Starts hepto-node, as `Workload::new` does.
    pub fn start(&mut self, now: Instant) {
        let disk = &self.disk;
        let masters = Masters::new(disk.listed.clone()).expect("a list has masters");
        let is_server = masters.contains(&self.name) || disk.has_etcd();
        let role = if is_server { Role::Server } else { Role::Agent };
        let binary = BinaryInfo {
            sha256: Digest::of(&b"k3s"[..]).expect("a slice is readable"),
            name: "k3s".into(),
            images: None,
        };
        let persisted = PersistedState {
            has_run: true,
            is_running: self.k3s.is_some(),
            last_started: Some(binary.clone()),
            last_good: Some(binary.clone()),
            attempt: None,
        };
        let mut lifecycle = Lifecycle::new(role, persisted, Timeouts::default(), 7, now);
        if masters.is_ha() || disk.replica.is_some() || disk.wants_reset {
            let membership = match role {
                _ if role == Role::Agent || disk.has_members() => Membership::Joined,
                _ if disk.sqlite.is_some() => Membership::Standalone,
                _ => Membership::None,
            };
            let server = self
                .k3s
                .as_ref()
                .filter(|k3s| is_server && k3s.role == role);
            let join = server.map_or(Join::Implicit, |k3s| k3s.join.clone());
            lifecycle = lifecycle
                .with_ha(membership, join)
                .with_cluster_reset(disk.reset_at, disk.wants_reset);
        }
        self.process = Some(Process {
            lifecycle,
            ha: HaMasters::new(&self.name, &masters),
            masters,
            reconciler: Reconciler::default(),
            role,
            lock_wait: 0,
            lacks_datastore: false,
        });
        self.handle([Event::Acquired(binary)], now);
        self.set_paused(self.disk.is_paused, now);
    }

    /// Executes the lifecycle's actions, as the supervisor does.
    pub fn execute_actions(&mut self, now: Instant) {
        while let Some(process) = &mut self.process {
            process.lifecycle.handle_timeout(now);
            let Some(action) = process.lifecycle.poll_action() else {
                return;
            };
            let events = match action {
                Action::Prepare => self.adopt(),
                Action::Disk(plan) => {
                    let wants_migration = process.lifecycle.wants_migration();
                    let migration = wants_migration.then_some(Event::MigrationPrepared(Ok(())));
                    let result = Ok(());
                    let done = Event::DiskDone { plan, result };
                    migration.into_iter().chain([done]).collect()
                }
                Action::Spawn(_) => vec![self.spawn()],
                Action::Probe { pid } => vec![self.probe(pid)],
                Action::Terminate { .. } => {
                    self.k3s
                        .iter_mut()
                        .for_each(|k3s| k3s.is_terminating = true);
                    Vec::new()
                }
                Action::Unpack(_) | Action::Stalled => Vec::new(),
            };
            self.handle(events, now);
        }
    }

    fn adopt(&self) -> Vec<Event> {
        let mut events = Vec::new();
        let mut changed = false;
        if let Some((k3s, process)) = self.k3s.as_ref().zip(self.process.as_ref()) {
            events.push(Event::Spawned { pid: k3s.pid });
            events.extend(k3s.has_notified.then_some(Event::Notified));
            let has_new_master = process
                .masters
                .iter()
                .any(|name| !k3s.masters.contains(name));
            let is_server = self.is_master();
            let was_server = k3s.role == Role::Server;
            changed = k3s.role != process.role || is_server && was_server && has_new_master;
        }
        let settings = String::new();
        events.push(Event::Prepared { settings, changed });
        events
    }

    fn spawn(&mut self) -> Event {
        let is_master = self.is_master();
        let process = self.process.as_mut().expect("it has decided the start");
        let disk = &mut self.disk;
        let join = process.lifecycle.join().clone();
        if process.lifecycle.reset_at() > disk.reset_at {
            disk.reset_at = process.lifecycle.reset_at();
            if is_master {
                disk.replica = None;
            }
        }
        if process.role == Role::Agent || disk.has_left {
            disk.replica = None;
            disk.has_left = false;
        }
        if disk.replica.is_some() && !disk.has_members() {
            if !is_master || !matches!(join, Join::Via(_)) {
                return Event::PrepareFailed("its etcd would wait for ever".into());
            }
            disk.replica = None;
        }
        if disk.is_removed() {
            if !is_master || !matches!(join, Join::Via(_)) {
                return Event::PrepareFailed("it was removed".into());
            }
            disk.replica = None;
        }
        let has_data = disk.sqlite.is_some() || disk.replica.is_some() || disk.restored.is_some();
        let needs_data = process.role == Role::Server && !matches!(join, Join::Via(_));
        process.lacks_datastore = needs_data && !has_data && disk.has_been_ready;
        if process.lacks_datastore {
            return Event::PrepareFailed("its datastore is missing".into());
        }
        self.next_pid += 1;
        let masters = process.masters.iter().cloned().collect();
        self.k3s = Some(K3s::new(self.next_pid, process.role, join, masters));
        Event::Spawned { pid: self.next_pid }
    }

    fn probe(&mut self, pid: i32) -> Event {
        let role = self.process.as_ref().map(|process| process.role);
        let k3s = self.k3s.as_ref().filter(|k3s| Some(k3s.role) == role);
        let is_ready = k3s.is_some_and(K3s::is_healthy);
        self.disk.has_been_ready |= is_ready;
        let not_ready = NotReady {
            message: text!(k3s_check_log),
            fix: text!(k3s_check_log),
            liveness_failed: role == Some(Role::Server),
            is_unregistered: false,
        };
        let result = if is_ready { Ok(()) } else { Err(not_ready) };
        Event::Probed { pid, result }
    }

    /// Updates its record, and finishes a demotion, as the workload does every second.
    pub fn maintain(&mut self, now: Instant) {
        let is_master = self.is_master();
        let lacks_vote = self.lacks_vote();
        let Some(process) = &mut self.process else {
            return;
        };
        let lifecycle = &mut process.lifecycle;
        if !is_master && lifecycle.is_ha_master() && !self.disk.has_etcd() {
            process.role = Role::Agent;
            lifecycle.handle(now, Event::Left);
        }
        let is_stuck = now.duration_since(lifecycle.since()).as_secs() >= 60
            && matches!(lifecycle.state(), State::Joining | State::Degraded);
        if is_master && is_stuck && self.disk.is_removed() {
            lifecycle.handle(now, Event::Removed);
        }
        self.announced_reset_at = lifecycle.reset_at();
        self.announced = match () {
            () if !lifecycle.is_ha_master() => Datastore::Unknown,
            () if lifecycle.serves() => Datastore::Serving,
            () if lifecycle.holds_data(|| lacks_vote) => Datastore::Member,
            () => Datastore::Empty,
        };
    }

    fn lacks_vote(&self) -> bool {
        match self.stored_members() {
            Some(etcd) => self.disk.is_removed() || !etcd.has_voter(&self.name),
            None => !self.disk.wants_reset,
        }
    }

    fn stored_members(&self) -> Option<Etcd> {
        let replica = self.disk.replica.as_ref()?;
        (self.disk.has_etcd() && !replica.members.is_empty()).then(|| Etcd {
            members: replica.members.clone(),
            ..Etcd::default()
        })
    }

    /// Returns its cluster and member ID while its etcd runs.
    pub fn running_member(&self) -> Option<(usize, u64)> {
        let replica = self
            .disk
            .replica
            .as_ref()
            .filter(|replica| !replica.is_removed)?;
        let runs = self.k3s.as_ref().is_some_and(K3s::runs_etcd) && !self.is_isolated;
        runs.then_some((replica.cluster, replica.id))
    }

    /// Whether its API server accepts writes.
    pub fn serves(&self) -> bool {
        let k3s = self.k3s.as_ref();
        self.is_online() && k3s.is_some_and(|k3s| k3s.runs_etcd() && k3s.is_healthy())
    }

    pub fn migration_error(&self) -> Option<Diagnostic> {
        let process = self.process.as_ref()?;
        let masters: Vec<_> = process.masters.iter().cloned().collect();
        let cause = process.lifecycle.migration_failure()?;
        Some(plan::reverted_migration(cause, &self.name, &masters))
    }

    /// Responds to a query, as `Local::report` does.
    pub fn report(&self, clusters: &[Cluster]) -> Option<NodeState> {
        let process = self.process.as_ref()?;
        let disk = &self.disk;
        let current = self.running_member().and_then(|(cluster, id)| {
            let cluster = &clusters[cluster];
            let has_quorum = cluster.has_leader() && cluster.member(id)?.is_voter;
            (has_quorum && disk.has_etcd()).then(|| Etcd {
                members: cluster.members.clone(),
                has_quorum,
                is_leader: cluster.leader == Some(id),
            })
        });
        Some(NodeState {
            version: disk.list_version,
            listed: disk.listed.clone(),
            running: process.masters.iter().cloned().collect(),
            is_master: self.is_master(),
            is_ready: process.lifecycle.state() == State::Ready,
            is_paused: disk.is_paused,
            has_been_ready: disk.has_been_ready,
            has_etcd: disk.has_etcd(),
            has_sqlite: disk.sqlite.is_some(),
            is_removed: disk.is_removed(),
            lacks_vote: self.lacks_vote(),
            is_resetting: disk.wants_reset,
            etcd: current.or_else(|| self.stored_members()),
            has_consent: true,
            migration_error: self.migration_error(),
            ..NodeState::default()
        })
    }
}
