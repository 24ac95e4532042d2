//! The service's mutable state, and the steps that follow each change of the core.

mod observation;

use std::cell::LazyCell;
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use hepto_base::Timestamp;
use hepto_base::name::NodeName;
use hepto_diagnostic::{Diagnostic, diagnostic, log};
use hepto_restic::Password;
use hepto_rpc::Cancel;
use hepto_volume::core::node::{Access, Capture, Denied, Gate, Job, Node, Saved};
use hepto_volume::directory_identity::create_private_directory;
use hepto_volume::fence::{self, Enforcer, Rule, Table};
use hepto_volume::model::{Lifecycle, Now, Phase, VolumeFacts, VolumeId};
use hepto_volume::sandbox::Sandbox;
use hepto_volume::system::{now, random};

use super::backup_disk::Unavailable;
use super::backup_schedule::{EMPTY_INTERVAL, Schedule};
use super::first_backups::{Captures, Seeds};
use super::pod_usage::Meter;
use super::round::Round;
use super::settings::Settings;
use super::state_file::{self, HistoryState, Stored};

/// What a job's thread does.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Work {
    /// What the core requires.
    Job(Job),
    /// A regular backup.
    Scheduled(Capture),
    /// Uploads a slice of one volume ahead of its backup.
    Seed(Capture),
    StartGuard,
    /// Deletes unused temporary data, and scrubs idle repositories.
    Housekeeping,
    /// Runs one [`DeferredMaintenance`].
    Maintenance,
}

impl Work {
    pub fn is_set_aside(&self) -> bool {
        matches!(self, Work::Job(Job::SetAside(..)))
    }

    pub fn volumes(&self) -> Vec<VolumeId> {
        match self {
            Work::Job(job) => job.volumes(),
            Work::Scheduled(capture) | Work::Seed(capture) => {
                capture.volumes.iter().map(|(id, _)| *id).collect()
            }
            Work::StartGuard | Work::Housekeeping | Work::Maintenance => Vec::new(),
        }
    }
}

/// A job that has a thread.
#[derive(Debug, Clone)]
pub struct Running {
    pub work: Work,
    pub cancel: Cancel,
    pub started: Now,
    /// Set for backups that share a capture.
    pub round: Option<Arc<Round>>,
}

/// A use of a repository on this node.
#[derive(Debug)]
pub struct Session {
    pub volume: VolumeId,
    pub peer: NodeName,
    /// `None` for a scrub, and once the session has ended and its thread runs maintenance.
    pub access: Option<Access>,
    pub cancel: Cancel,
}

impl Session {
    /// Maintenance needs its repository alone, and a node maintains one repository at a time.
    pub fn blocks_maintenance(&self, volume: VolumeId) -> bool {
        self.volume == volume || self.access.is_none()
    }
}

/// Maintenance that was due after a backup, and waits for another session to end.
pub struct DeferredMaintenance {
    pub password: Password,
    /// Whether that backup found the store full.
    pub is_full: bool,
}

/// What a problem is about. Each subject has at most one.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Subject {
    Load,
    Save,
    Fence,
    Guard,
    /// The backups of an application to a node.
    Backup(String, String),
    /// The seed of a volume on a node.
    Seed(VolumeId, String),
    /// The disk of `backup.directory`.
    Disk,
    /// The store as a whole.
    Store,
    Repository(VolumeId),
    Maintenance(VolumeId),
    Space(VolumeId),
    Damage(VolumeId),
}

/// Everything that the service's threads share.
pub struct State {
    pub node: Node,
    pub schedule: Schedule,
    pub seeds: Seeds,
    pub meter: Meter,
    /// See [`Stored::evicting`].
    pub evicting: BTreeSet<PathBuf>,
    /// See [`Stored::histories`].
    pub histories: BTreeMap<VolumeId, HistoryState>,
    /// The result of the last check of the backup disk.
    pub disk: Option<Result<(), Unavailable>>,
    /// That result has changed since the repositories were listed.
    pub is_scan_due: bool,
    /// The state on disk is out of date.
    pub is_unsaved: bool,
    pub sandbox: Option<Sandbox>,
    pub needs_guard: bool,
    pub running: Vec<Running>,
    pub sessions: Vec<Session>,
    /// The number of workers that verify uploads.
    pub verifying: usize,
    pub deferred_maintenance: BTreeMap<VolumeId, DeferredMaintenance>,
    /// The boot time before which a repository gets no maintenance.
    pub maintenance_backoff: BTreeMap<VolumeId, Duration>,
    /// The repositories whose maintenance failed while the store was full.
    pub awaiting_space: BTreeSet<VolumeId>,
    /// The arrival time of recent captures, by peer and capture ID.
    pub arrivals: Vec<(NodeName, String, Timestamp)>,
    pub problems: BTreeMap<Subject, Diagnostic>,
    /// The fences of an unreadable state. They hold until their assignments arrive again.
    inherited: Table,
    /// The run directory may have a table that is not empty.
    has_table: bool,
    enforcer: Enforcer,
    /// The boot time from which the next observation checks all directories.
    next_inspection: Duration,
    /// The volumes of the jobs that have ended since the last observation.
    touched: BTreeSet<VolumeId>,
}

impl State {
    /// Loads the durable state.
    pub fn load(settings: &Settings) -> State {
        let file = state_file::of(&settings.node_directory);
        let replacement = Stored {
            node: Saved::after_loss(now().wall),
            ..Stored::default()
        };
        let (stored, error) = match file.load() {
            Ok(None) if settings.state_directory().exists() => (replacement, None),
            Ok(stored) => (stored.unwrap_or_default(), None),
            Err(error) => (replacement, Some(error)),
        };
        let is_same_boot = !stored.boot_id.is_empty() && stored.boot_id == state_file::boot_id();
        let mut node = Node::new(&settings.name, stored.node, is_same_boot, random());
        node.facts.offered = settings.store.offered;
        for (id, sent) in stored.sent {
            node.facts.volumes.entry(id).or_default().sent = sent;
        }
        let table = fence::read_table(&settings.run_directory).unwrap_or_default();
        let mut state = State {
            node,
            schedule: stored.schedule,
            seeds: Seeds::default(),
            meter: Meter::default(),
            evicting: stored.evicting,
            histories: stored.histories,
            disk: None,
            is_scan_due: false,
            is_unsaved: false,
            sandbox: None,
            needs_guard: false,
            running: Vec::new(),
            sessions: Vec::new(),
            verifying: 0,
            deferred_maintenance: BTreeMap::new(),
            maintenance_backoff: BTreeMap::new(),
            awaiting_space: BTreeSet::new(),
            arrivals: Vec::new(),
            problems: BTreeMap::new(),
            inherited: Table::new(),
            has_table: !table.is_empty(),
            enforcer: Enforcer::default(),
            next_inspection: Duration::ZERO,
            touched: BTreeSet::new(),
        };
        state.schedule.resume(now());
        if let Some(error) = error {
            let path = file.path();
            let problem = diagnostic!(E_BACKUP_STATE::read, path = path.display(), error);
            state.set_problem(Subject::Load, Some(problem));
            state.inherited = table;
        }
        state
    }

    /// Sets or clears a problem, and logs it if it is new.
    pub fn set_problem(&mut self, subject: Subject, problem: Option<Diagnostic>) {
        let old = self.problems.remove(&subject);
        if let Some(problem) = problem {
            if old.is_none_or(|old| old.code() != problem.code()) {
                log!(WARN, problem);
            }
            self.problems.insert(subject, problem);
        }
    }

    /// Records a change of the backup disk. Without the disk, the node has no repositories.
    pub fn set_disk(&mut self, disk: Result<(), Unavailable>) {
        let error = disk.as_ref().err();
        let is_gone = error.is_some_and(|error| !error.is_readable);
        let reported = if self.node.facts.offered > 0 {
            error
        } else {
            None
        };
        self.set_problem(
            Subject::Disk,
            reported.map(|error| error.diagnostic.clone()),
        );
        for facts in self.node.facts.volumes.values_mut() {
            facts.is_store_unavailable = reported.is_some();
            if is_gone {
                facts.repository = None;
            }
        }
        if is_gone {
            for session in &self.sessions {
                session.cancel.cancel();
            }
        }
        self.disk = Some(disk);
        self.is_scan_due = true;
    }

    pub fn facts(&mut self, volume: VolumeId) -> &mut VolumeFacts {
        self.node.facts.volumes.entry(volume).or_default()
    }

    /// Stores the state, applies the gates, and cancels what is no longer wanted or allowed. Call
    /// it after every change of the core, before unlocking.
    pub fn apply(&mut self, settings: &Settings) {
        self.node.reconcile_standby();
        self.is_unsaved |= self.node.take_unsaved().is_some();
        // Only an assignment or the result of a job can leave something to forget.
        if self.is_unsaved || !self.touched.is_empty() {
            self.forget_former_backup_nodes(settings);
        }
        self.save(settings);
        let now = now();
        self.cancel_unwanted(settings, now);
        let result = self.enforce(settings, now);
        self.needs_guard = *result.as_ref().unwrap_or(&true);
        let problem = result.err();
        let problem = problem.map(|error| diagnostic!(E_BACKUP_FENCE::enforce, error));
        self.set_problem(Subject::Fence, problem);
    }

    fn forget_former_backup_nodes(&mut self, settings: &Settings) {
        let own = self.node.assignments();
        let own = own.filter(|volume| volume.primary == *settings.name);
        let mut targets = BTreeSet::new();
        let mut groups = BTreeSet::new();
        for assignment in own {
            for node in &assignment.backup_nodes {
                targets.insert((assignment.id(), node.clone()));
                if assignment.interval.is_some() && assignment.lifecycle == Lifecycle::Bound {
                    let application = assignment.volume.application();
                    groups.insert(Subject::Backup(application, node.clone()));
                }
            }
        }
        let is_used = |id: VolumeId, node: &str| targets.contains(&(id, node.to_owned()));
        self.schedule.retain(is_used);
        self.seeds.0.retain(|seed| is_used(seed.volume, &seed.to));
        for (id, facts) in &mut self.node.facts.volumes {
            facts.sent.retain(|node, _| is_used(*id, node));
            facts.errors.retain(|node, _| is_used(*id, node));
            facts.first_backups.retain(|node, _| is_used(*id, node));
        }
        self.problems.retain(|subject, _| match subject {
            Subject::Backup(..) => groups.contains(subject),
            Subject::Seed(id, node) => self
                .seeds
                .get(*id, node)
                .is_some_and(|seed| seed.retry.failures > 0),
            _ => true,
        });
    }

    fn save(&mut self, settings: &Settings) {
        if !self.is_unsaved {
            return;
        }
        let facts = self.node.facts.volumes.iter();
        let sent = facts.filter(|(_, facts)| !facts.sent.is_empty());
        let stored = Stored {
            boot_id: state_file::boot_id(),
            node: self.node.saved().clone(),
            schedule: self.schedule.clone(),
            sent: sent.map(|(id, facts)| (*id, facts.sent.clone())).collect(),
            evicting: self.evicting.clone(),
            histories: self.histories.clone(),
        };
        let file = state_file::of(&settings.node_directory);
        let created = create_private_directory(&settings.state_directory());
        let error = created.and_then(|()| file.save(&stored)).err();
        self.is_unsaved = error.is_some();
        let path = file.path();
        let problem =
            |error: io::Error| diagnostic!(E_BACKUP_STATE::write, path = path.display(), error);
        self.set_problem(Subject::Save, error.map(problem));
    }

    fn cancel_unwanted(&self, settings: &Settings, now: Now) {
        let jobs = LazyCell::new(|| self.node.jobs(now));
        let backups = LazyCell::new(|| self.captures_and_seeds());
        for running in &self.running {
            let is_wanted = match &running.work {
                Work::Job(job) => jobs.contains(job),
                Work::Scheduled(capture) => backups.0.iter().any(|(wanted, _)| wanted == capture),
                Work::Seed(capture) => backups.1.iter().any(|(wanted, _)| wanted == capture),
                Work::StartGuard | Work::Housekeeping | Work::Maintenance => true,
            };
            if !is_wanted {
                running.cancel.cancel();
            }
        }
        for session in &self.sessions {
            let peer = &session.peer;
            let volume = session.volume;
            let is_allowed = match session.access {
                Some(access) => self.authorize(settings, peer, volume, access).is_ok(),
                None => !self.has_operation(volume),
            };
            if !is_allowed {
                session.cancel.cancel();
            }
        }
    }

    /// Decides whether a peer may access a repository.
    pub fn authorize(
        &self,
        settings: &Settings,
        peer: &NodeName,
        volume: VolumeId,
        access: Access,
    ) -> Result<(), Denied> {
        if access == Access::Read && settings.masters.contains(peer) {
            return Ok(());
        }
        self.node.authorize(peer, volume, access)
    }

    /// Whether an operation may be about to use the volume's snapshots.
    pub fn has_operation(&self, volume: VolumeId) -> bool {
        self.node.assignment(volume).is_some_and(|own| {
            own.backup.is_some() || own.restore.is_some() || own.version.phase != Phase::Active
        })
    }

    /// Returns a repository whose deferred maintenance no session blocks.
    pub fn next_deferred_maintenance(&self) -> Option<VolumeId> {
        let mut volumes = self.deferred_maintenance.keys().copied();
        volumes.find(|volume| !self.is_maintenance_blocked(*volume))
    }

    pub fn is_maintenance_blocked(&self, volume: VolumeId) -> bool {
        let mut sessions = self.sessions.iter();
        sessions.any(|session| session.blocks_maintenance(volume))
    }

    /// Returns whether a guard is needed.
    fn enforce(&mut self, settings: &Settings, now: Now) -> io::Result<bool> {
        let table = self.table(settings, now);
        if table.is_empty() && !self.has_table {
            return Ok(false);
        }
        self.has_table = true;
        let Some(sandbox) = &self.sandbox else {
            self.enforcer = Enforcer::default();
            fence::Lock::acquire(&settings.run_directory)?.write(&table)?;
            return Ok(table.values().any(|rule| *rule != Rule::Open));
        };
        let is_empty = table.is_empty();
        let needs_guard = self
            .enforcer
            .apply(&settings.run_directory, sandbox, table, now.boot)?;
        self.has_table = !is_empty;
        Ok(needs_guard)
    }

    fn table(&mut self, settings: &Settings, now: Now) -> Table {
        let gates = self.node.gates(now);
        let mut assignments: Vec<_> = self.node.assignments().collect();
        // A new claim may have the directory of a deleted one, and then its rule applies.
        assignments.sort_by_key(|volume| volume.lifecycle == Lifecycle::Bound);
        let mut table = Table::new();
        for assignment in assignments {
            let path = &assignment.volume.path;
            self.inherited.remove(path);
            let rule = match gates.get(&assignment.id()) {
                Some(Gate::Fenced) => Rule::Until(Duration::ZERO),
                Some(Gate::Leased(deadline)) => Rule::Until(*deadline),
                _ if assignment.primary == *settings.name => Rule::Open,
                _ => continue,
            };
            if assignment.volume.claim().is_some() && settings.check_claim_path(path).is_ok() {
                table.insert(path.clone(), rule);
            }
        }
        table.extend(self.inherited.clone());
        table.extend(self.evicting.iter().map(|copy| (copy.clone(), Rule::Evict)));
        table
    }

    /// Returns the regular backups with their intervals, and the seeds with the boot times at which
    /// they are due.
    pub fn captures_and_seeds(&self) -> (Captures, Captures) {
        self.seeds.split(self.node.captures())
    }

    /// Whether a volume has no seed on a node, and one would be scheduled.
    pub fn may_seed(&mut self, volume: VolumeId, to: &str) -> bool {
        let has_volume = |capture: &Capture| capture.volumes.iter().any(|(id, _)| *id == volume);
        self.seeds.get(volume, to).is_none()
            && (self.node.captures().iter())
                .any(|(capture, _)| capture.to == to && has_volume(capture))
    }

    /// Returns a capture's interval, which is shorter while a volume's last backup is empty.
    pub fn backup_interval(&self, capture: &Capture, configured: Duration) -> Duration {
        let mut interval = configured;
        for (id, _) in &capture.volumes {
            let Some(facts) = self.node.facts.volumes.get(id) else {
                continue;
            };
            match facts.sent.get(&capture.to).filter(|sent| sent.size == 0) {
                Some(_) if facts.has_unsaved_data => interval = interval.min(EMPTY_INTERVAL),
                Some(sent) if sent.epoch == 1 => {
                    interval = self.schedule.interval_while_empty(capture, interval);
                }
                _ => {}
            }
        }
        interval
    }
}
