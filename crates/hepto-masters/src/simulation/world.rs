//! The machines, their etcd clusters, a client that keeps writing, and the invariants.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use hepto_base::Timestamp;
use hepto_base::name::NodeName;
use hepto_daemon::ha_state::{Member, OwnDatastore, latest_served_reset};
use hepto_k3s::lifecycle::Event;
use hepto_mesh::record::Datastore;

use super::etcd::{Cluster, Data};
use super::k3s::{Disk, Progress, Surroundings};
use super::machine::Machine;
use super::{Defect, Violation};
use crate::reconcile::Step;
use crate::survey::{Peer, Survey};

/// As after a takeover.
const FIRST_REVISION: u64 = 1 << 48;
const WRITE_INTERVAL: u32 = 3;
const SNAPSHOT_INTERVAL: u32 = 30;
/// k3s's own promotion of learners.
const LEARNER_INTERVAL: u32 = 15;
/// The restart lock's longest wait for an API server.
const LOCK_TIMEOUT: u32 = 180;
/// Masters that are superseded stop once they see the other datastore serve.
const MAX_OVERLAP_SECONDS: u32 = 3;
const POWER_CUT_SECONDS: u32 = 40;
/// The operator does not give up on a machine that is booting.
const BOOT_SECONDS: u32 = 20;

/// What can happen to a machine.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Fault {
    /// Until the operator has finished.
    Off,
    /// Until then too, unless a fix asks its owner to resume it.
    Paused,
    /// It restarts without its datastore.
    Emptied,
    PowerCut,
}

/// A master's snapshot.
#[derive(Clone)]
pub struct Snapshot {
    pub taken_at: u32,
    pub disk: Disk,
}

pub struct World {
    pub machines: Vec<Machine>,
    pub clusters: Vec<Cluster>,
    pub seconds: u32,
    pub defect: Option<Defect>,
    pub migration_fails: bool,
    pub snapshots: BTreeMap<NodeName, Snapshot>,
    /// A command has warned that it loses writes, and the next datastore that serves shows which.
    pub expects_loss: bool,
    /// The faults to come, by second: each with the index of its machine.
    pub faults: BTreeMap<u32, (usize, Fault)>,
    /// The seconds at which the state of any machine has changed.
    pub steps: Vec<u32>,
    fingerprint: String,
    power_returns: Option<(u32, usize)>,
    /// What the client knows.
    acknowledged: Data,
    /// The etcd, or `None` for SQLite, that has served in the last tick.
    served: Option<Option<usize>>,
    overlap_seconds: u32,
    start: Instant,
}

pub fn names(text: &str) -> Vec<NodeName> {
    let words = text.split_whitespace();
    words.map(|name| name.parse().expect("a name")).collect()
}

impl World {
    /// Creates a cluster whose first node is the only master, with SQLite.
    pub fn new(nodes: &str, defect: Option<Defect>) -> World {
        let nodes = names(nodes);
        let machine = |name: &NodeName| {
            let data = Data {
                revision: FIRST_REVISION,
                ..Data::default()
            };
            let disk = Disk {
                listed: vec![nodes[0].clone()],
                sqlite: (*name == nodes[0]).then_some(data),
                has_been_ready: true,
                ..Disk::default()
            };
            Machine::new(name.clone(), disk)
        };
        World {
            machines: nodes.iter().map(machine).collect(),
            clusters: Vec::new(),
            seconds: 0,
            defect,
            migration_fails: false,
            snapshots: BTreeMap::new(),
            expects_loss: false,
            faults: BTreeMap::new(),
            steps: Vec::new(),
            fingerprint: String::new(),
            power_returns: None,
            acknowledged: Data::default(),
            served: None,
            overlap_seconds: 0,
            start: Instant::now(),
        }
    }

    pub fn now(&self) -> Instant {
        self.start + Duration::from_secs(self.seconds.into())
    }

    pub fn index(&self, name: &str) -> usize {
        let mut machines = self.machines.iter();
        let index = machines.position(|machine| machine.name.as_str() == name);
        index.unwrap_or_else(|| panic!("there is no machine {name}"))
    }

    pub fn apply(&mut self, index: usize, fault: Fault) {
        let now = self.now();
        let machine = &mut self.machines[index];
        match fault {
            Fault::Paused => machine.set_paused(true, now),
            Fault::Off => machine.power_off(),
            Fault::Emptied | Fault::PowerCut => {
                machine.power_off();
                self.power_returns = Some((self.seconds + POWER_CUT_SECONDS, index));
            }
        }
        if fault == Fault::Emptied {
            machine.disk.sqlite = None;
            machine.disk.replica = None;
            machine.disk.restored = None;
            machine.disk.wants_reset = false;
        }
    }

    /// Whether a fault is still to come, or to end by itself.
    pub fn has_pending_fault(&self) -> bool {
        !self.faults.is_empty() || self.power_returns.is_some()
    }

    /// Advances by a second, and checks the invariants.
    pub fn tick(&mut self) -> Result<(), Violation> {
        self.seconds += 1;
        if let Some((index, fault)) = self.faults.remove(&self.seconds) {
            self.apply(index, fault);
        }
        if let Some((_, index)) = self.power_returns.filter(|(at, _)| *at == self.seconds) {
            self.machines[index].has_power = true;
        }
        self.power_returns
            .take_if(|(at, _)| *at + BOOT_SECONDS <= self.seconds);
        self.spread_lists();
        self.run_etcd();
        self.store_members();
        for index in 0..self.machines.len() {
            self.run_k3s(index);
            self.run_lifecycle(index);
        }
        self.reconcile();
        self.store_members();
        self.write()?;
        self.record_step();
        Ok(())
    }

    /// One machine gets the newest list in each tick. Its reload takes the next.
    fn spread_lists(&mut self) {
        let now = self.now();
        let online = self.machines.iter().filter(|machine| machine.is_online());
        let newest = online
            .map(|machine| &machine.disk)
            .max_by_key(|disk| disk.list_version);
        let Some((version, listed)) = newest.map(|disk| (disk.list_version, disk.listed.clone()))
        else {
            return;
        };
        let mut has_sent = false;
        for machine in self
            .machines
            .iter_mut()
            .filter(|machine| machine.is_online())
        {
            match &machine.process {
                None => machine.start(now),
                Some(process) if process.masters.iter().ne(&machine.disk.listed) => {
                    machine.process = None;
                }
                Some(_) if machine.disk.list_version < version && !has_sent => {
                    machine.disk.list_version = version;
                    machine.disk.listed.clone_from(&listed);
                    has_sent = true;
                }
                Some(_) => {}
            }
        }
    }

    fn run_etcd(&mut self) {
        let running: Vec<_> = self
            .machines
            .iter()
            .filter_map(Machine::running_member)
            .collect();
        for (index, cluster) in self.clusters.iter_mut().enumerate() {
            let own = running.iter().filter(|member| member.0 == index);
            cluster.tick(own.map(|member| member.1).collect());
            let learner = cluster.members.iter().find(|member| !member.is_voter);
            if self.seconds.is_multiple_of(LEARNER_INTERVAL)
                && let Some(learner) = learner
            {
                cluster.promote(learner.id);
            }
        }
    }

    /// A leader has stored the changes that it has committed. The others follow in the next tick.
    fn store_members(&mut self) {
        for machine in &mut self.machines {
            if let Some((cluster, id)) = machine.running_member()
                && self.clusters[cluster].leader == Some(id)
                && let Some(replica) = &mut machine.disk.replica
            {
                replica.members.clone_from(&self.clusters[cluster].members);
            }
        }
    }

    fn run_k3s(&mut self, index: usize) {
        let now = self.now();
        let servers = self.machines.iter().filter(|machine| machine.serves());
        let server = |machine: &Machine| {
            let cluster = machine.running_member().map(|member| member.0);
            (machine.name.clone(), cluster)
        };
        let servers: Vec<_> = servers.map(server).collect();
        let mut surroundings = Surroundings {
            clusters: &mut self.clusters,
            servers: &servers,
            now: Timestamp(self.seconds.into()),
            migration_fails: self.migration_fails,
            defect: self.defect,
        };
        let machine = &mut self.machines[index];
        // Its events wait for the end of a reload.
        let (Some(k3s), Some(_)) = (&mut machine.k3s, &machine.process) else {
            return;
        };
        let was_migrating = machine.disk.sqlite.is_some() && !k3s.runs_etcd();
        match k3s.tick(&machine.name, &mut machine.disk, &mut surroundings) {
            Progress::Running(event) => machine.handle(event, now),
            Progress::Exited(event) => {
                machine.k3s = None;
                let joined = machine.disk.has_members().then_some(Event::Joined);
                machine.handle(joined.into_iter().chain([event]), now);
                if was_migrating && self.defect == Some(Defect::MigrationRepeats) {
                    machine.start(now);
                    let absent = hepto_k3s::lifecycle::Cluster::Absent;
                    machine.handle([Event::Cluster(absent)], now - Duration::from_secs(5));
                }
            }
        }
    }

    /// Passes on the mesh's state, as the daemon's core does.
    fn run_lifecycle(&mut self, index: usize) {
        let now = self.now();
        let others_serve = self.other_members_serve(index);
        let (before, rest) = self.machines.split_at_mut(index);
        let (machine, after) = rest.split_first_mut().expect("the index is valid");
        let Some(process) = &mut machine.process else {
            return;
        };
        let members = before.iter().chain(&*after).map(|other| Member {
            name: &other.name,
            datastore: other.announced,
            reset_at: other.announced_reset_at,
            is_live: other.is_online(),
        });
        let members: Vec<_> = members.collect();
        let live = || members.iter().filter(|member| member.is_live);
        let lifecycle = &mut process.lifecycle;
        let own = OwnDatastore {
            reset_at: lifecycle.reset_at(),
            is_standalone: lifecycle.is_standalone()
                && self.defect != Some(Defect::OldRecordsCount),
        };
        let mesh = Event::Mesh {
            master_live: live().any(|member| process.masters.contains(member.name)),
            has_peers: live().next().is_some(),
        };
        lifecycle.handle(now, mesh);
        let reset_at = latest_served_reset(&process.masters, &members);
        lifecycle.handle(now, Event::ServedResetTime { reset_at });
        if let Some(ha) = &mut process.ha {
            lifecycle.handle(now, Event::Cluster(ha.cluster_state(&members, own)));
        }
        let is_leaving = !process.masters.contains(&machine.name);
        if is_leaving && let Some(replica) = &mut machine.disk.replica {
            replica.is_removed |= reset_at > lifecycle.reset_at();
        }
        process.lock_wait = if lifecycle.awaits_restart_lock() {
            process.lock_wait + 1
        } else {
            0
        };
        if process.lock_wait > 0 && (others_serve || process.lock_wait > LOCK_TIMEOUT) {
            lifecycle.handle(now, Event::RestartLockAcquired);
        }
        machine.execute_actions(now);
        machine.maintain(now);
    }

    /// The condition of the restart lock.
    fn other_members_serve(&self, index: usize) -> bool {
        let machine = &self.machines[index];
        let members = machine
            .disk
            .replica
            .iter()
            .flat_map(|replica| &replica.members);
        let mut nodes = members.filter_map(|member| member.node.as_ref());
        nodes.all(|node| *node == machine.name || self.machines[self.index(node)].serves())
    }

    /// Returns what this node would find by querying all others.
    pub fn survey(&self, index: usize) -> Option<Survey> {
        let machine = &self.machines[index];
        machine.process.as_ref()?;
        let peer = |other: &Machine| {
            let peer = match other.report(&self.clusters) {
                Some(state) if other.is_online() => Peer::Online(Box::new(state)),
                _ => Peer::Offline,
            };
            (other.name.clone(), peer)
        };
        Some(Survey {
            own: machine.name.clone(),
            masters: machine.disk.listed.clone(),
            nodes: self.machines.iter().map(peer).collect(),
            k3s_versions: BTreeMap::new(),
            ingress: BTreeSet::new(),
            announced: BTreeSet::new(),
        })
    }

    /// All nodes decide from the same observations, and their steps then take effect in turn.
    fn reconcile(&mut self) {
        let now = self.now();
        let Some(mut survey) = (0..self.machines.len()).find_map(|index| self.survey(index)) else {
            return;
        };
        for index in 0..self.machines.len() {
            let machine = &mut self.machines[index];
            let (Some(process), false) = (&mut machine.process, machine.is_isolated) else {
                continue;
            };
            survey.own.clone_from(&machine.name);
            survey.masters.clone_from(&machine.disk.listed);
            if let Some(step) = process.reconciler.next(&survey, now) {
                self.execute(index, step);
            }
        }
    }

    fn execute(&mut self, index: usize, step: Step) {
        if step == Step::Leave {
            self.machines[index].disk.has_left = true;
            return;
        }
        let may_leave = self.other_members_serve(index);
        let Some((cluster, own)) = self.machines[index].running_member() else {
            return;
        };
        match step {
            Step::Remove(id) if self.is_left_to_itself(cluster, id) => {}
            Step::Remove(id) => self.clusters[cluster].remove(id),
            Step::RemoveSelf(id) if may_leave => self.clusters[cluster].remove(id),
            Step::Promote(id) => self.clusters[cluster].promote(id),
            Step::TransferLeadership(id) => self.clusters[cluster].transfer_leadership(own, id),
            Step::RemoveSelf(_) | Step::Leave => {}
        }
    }

    fn is_left_to_itself(&self, cluster: usize, id: u64) -> bool {
        let node = self.clusters[cluster]
            .member(id)
            .and_then(|member| member.node.as_ref());
        matches!(
            self.defect,
            Some(Defect::OnlineMembersStay | Defect::DoneIgnoresEtcd)
        ) && node.is_some_and(|node| self.machines[self.index(node)].is_online())
    }

    /// Checks the datastore that serves, and writes to it.
    fn write(&mut self) -> Result<(), Violation> {
        let serving = self.machines.iter_mut().filter(|machine| machine.serves());
        let mut serving: Vec<_> = serving.collect();
        serving.retain(|machine| {
            let member = machine.running_member();
            member.is_none_or(|(cluster, _)| self.clusters[cluster].has_leader())
        });
        let cluster_of = |machine: &Machine| machine.running_member().map(|member| member.0);
        let Some((machine, others)) = serving.split_first_mut() else {
            self.served = None;
            return Ok(());
        };
        let cluster = cluster_of(machine);
        if let Some(other) = others
            .iter()
            .find(|other| cluster.is_none() || cluster_of(other) != cluster)
        {
            self.overlap_seconds += 1;
            if self.expects_loss && self.overlap_seconds <= MAX_OVERLAP_SECONDS {
                return Ok(());
            }
            return Err(format!(
                "{} and {} serve different datastores",
                machine.name, other.name
            ));
        }
        let data = match cluster {
            Some(cluster) => &mut self.clusters[cluster].data,
            None => machine
                .disk
                .sqlite
                .as_mut()
                .ok_or("it serves without a datastore")?,
        };
        let is_replaced = self.served.replace(cluster) != Some(cluster);
        if !(is_replaced && std::mem::take(&mut self.expects_loss)) {
            if !data.writes.starts_with(&self.acknowledged.writes) {
                return Err("an acknowledged write is lost without a warning".into());
            }
            if data.revision < self.acknowledged.revision {
                return Err("the revision has fallen".into());
            }
        }
        if self.seconds.is_multiple_of(WRITE_INTERVAL) {
            data.writes.push(self.seconds.into());
            data.revision += 1;
        }
        self.acknowledged.clone_from(data);
        for machine in serving {
            // A write is acknowledged once the voters have stored it.
            if let Some(replica) = &mut machine.disk.replica {
                replica.data.clone_from(&self.acknowledged);
            }
            let last = self.snapshots.get(&machine.name);
            if last.is_none_or(|last| last.taken_at + SNAPSHOT_INTERVAL <= self.seconds) {
                let disk = machine.disk.clone();
                let taken_at = self.seconds;
                self.snapshots
                    .insert(machine.name.clone(), Snapshot { taken_at, disk });
            }
        }
        Ok(())
    }

    fn record_step(&mut self) {
        let fingerprint = self.describe();
        if fingerprint != self.fingerprint {
            self.fingerprint = fingerprint;
            self.steps.push(self.seconds);
        }
    }

    /// Describes every machine in one line.
    pub fn describe(&self) -> String {
        let line = |machine: &Machine| {
            let disk = &machine.disk;
            let state = machine
                .process
                .as_ref()
                .map(|process| process.lifecycle.state());
            let members = disk.replica.iter().flat_map(|replica| &replica.members);
            let members: Vec<_> = members
                .map(|member| (member.node.as_deref(), member.is_voter))
                .collect();
            let datastore = match (&disk.sqlite, disk.has_etcd()) {
                (Some(_), _) => "SQLite",
                (None, true) if disk.is_removed() => "removed",
                (None, true) => "etcd",
                (None, false) => "empty",
            };
            let announced: Datastore = machine.announced;
            format!(
                "{}: list {}, {state:?}, {datastore}, {announced:?}, {members:?}\n",
                machine.name,
                disk.listed.join(" ")
            )
        };
        self.machines.iter().map(line).collect()
    }
}
