//! A node's side of the protocol, as a primary and as a backup node.
//!
//! The service feeds [`Node`] with requests, facts and results. After each call that takes
//! `&mut self`, it must, in this order:
//!
//! 1. call [`Node::reconcile_standby`], and store [`Node::take_unsaved`] durably,
//! 2. apply [`Node::gates`],
//! 3. send the response, if there is one,
//! 4. stop the running jobs that [`Node::jobs`] no longer lists, and then start the new ones.
//!
//! It repeats steps 2 and 4 at [`Node::next_wakeup`], and sends [`Node::renewal_requests`].

mod advance;
mod contact;
mod copies;
mod failures;
mod job;
mod key_change;
mod lease_renewal;
mod order;
mod plan;
mod progress;
mod report_versions;
mod standby;
mod state;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;

use hepto_restic::{Exclusions, Password};

use self::advance::{advance, is_repointed};
use self::contact::Contact;
pub use self::failures::{REPORTED_FAILURES, RETRY_BACKOFF};
pub use self::job::{Access, Capture, Denied, Gate, Job, Outcome};
pub use self::order::{MAX_URGENT_TRANSFERS, Position};
use self::report_versions::ReportVersions;
pub use self::standby::STANDBY_RESERVE_PERCENT;
pub use self::state::{CopyId, Saved};
use self::state::{Directory, Entry};
use crate::model::{
    Assignment, Branch, Facts, JobError, Lifecycle, LocalState, Now, Phase, Progress,
    RECORD_FORMAT, Report, Snapshot, SnapshotKind, Version, VolumeId, VolumeReport,
};
use crate::requests::{Delivery, KeyChange, SyncRequest, SyncResponse, Token};

/// The decisions of one node. It does no I/O and reads no clock.
#[derive(Debug)]
pub struct Node {
    name: String,
    session: u64,
    saved: Saved,
    is_unsaved: bool,
    /// The service keeps this current.
    pub facts: Facts,
    /// For restores on a node that must not store the password.
    passwords: BTreeMap<VolumeId, Password>,
    /// Of the earlier claims that restores read, by their IDs.
    source_passwords: BTreeMap<VolumeId, Password>,
    /// For the volumes whose keys are being replaced.
    key_changes: BTreeMap<VolumeId, KeyChange>,
    /// When each volume's primary last requested a lease from this node.
    renewed_at: BTreeMap<VolumeId, Duration>,
    /// From [`SyncRequest::evictions`]. The master repeats them, so they are not stored.
    evictions: Vec<(VolumeId, Version)>,
    /// When this node may next request leases.
    next_renewal: Duration,
    contact: Contact,
    failures: Vec<Failure>,
    /// Permanent failures of jobs that are no longer wanted.
    abandoned: Vec<Failure>,
    /// The running and finished jobs of the current tasks.
    transfers: Vec<(Job, Progress)>,
    reports: ReportVersions,
}

#[derive(Debug)]
struct Failure {
    job: Job,
    count: u32,
    error: JobError,
    retry_at: Duration,
}

impl Node {
    /// `session` must be random. `is_same_boot` is whether `saved` was stored since the machine
    /// booted: leases survive a restart of the service, but not a reboot.
    pub fn new(name: &str, mut saved: Saved, is_same_boot: bool, session: u64) -> Node {
        if !is_same_boot {
            for entry in saved.volumes.values_mut() {
                entry.lease_end = Duration::ZERO;
            }
        }
        Node {
            name: name.into(),
            session,
            saved,
            is_unsaved: false,
            facts: Facts::default(),
            passwords: BTreeMap::new(),
            source_passwords: BTreeMap::new(),
            key_changes: BTreeMap::new(),
            renewed_at: BTreeMap::new(),
            evictions: Vec::new(),
            next_renewal: Duration::ZERO,
            contact: Contact::default(),
            failures: Vec::new(),
            abandoned: Vec::new(),
            transfers: Vec::new(),
            reports: ReportVersions::new(session),
        }
    }

    /// Returns the durable state if it has changed since the last call. If it cannot be stored,
    /// send no report until a retry with [`Node::saved`] has succeeded.
    pub fn take_unsaved(&mut self) -> Option<&Saved> {
        std::mem::take(&mut self.is_unsaved).then_some(&self.saved)
    }

    /// Returns the durable state.
    pub fn saved(&self) -> &Saved {
        &self.saved
    }

    /// Returns all assignments, including those in which this node has no role any more.
    pub fn assignments(&self) -> impl Iterator<Item = &Assignment> {
        self.saved.volumes.values().map(|entry| &entry.assignment)
    }

    /// Returns the assignment of a volume.
    pub fn assignment(&self, volume: VolumeId) -> Option<&Assignment> {
        Some(&self.saved.volumes.get(&volume)?.assignment)
    }

    /// Returns the password, which every job that needs it can rely on.
    pub fn password(&self, volume: VolumeId) -> Option<&Password> {
        let stored = self.saved.volumes.get(&volume)?.password.as_ref();
        stored.or(self.passwords.get(&volume))
    }

    /// Returns the password of a [`crate::model::RestoreTask::source`].
    pub fn source_password(&self, source: VolumeId) -> Option<&Password> {
        self.source_passwords.get(&source)
    }

    fn lacks_source_password(&self, entry: &Entry) -> bool {
        let source = entry.source(&self.name);
        source.is_some_and(|source| self.source_password(source).is_none())
    }

    /// Returns what the volume's backups leave out.
    pub fn exclusions(&self, volume: VolumeId) -> Exclusions {
        let entry = self.saved.volumes.get(&volume);
        entry
            .map(|entry| entry.exclusions.clone())
            .unwrap_or_default()
    }

    /// Whether this node has adopted or installed a directory for the volume.
    pub fn has_live_directory(&self, volume: VolumeId) -> bool {
        self.saved
            .volumes
            .get(&volume)
            .is_some_and(|entry| entry.directory.is_live())
    }

    /// Returns the path that the volume had when a copy was made, if that has changed since.
    pub fn former_path(&self, volume: VolumeId, copy: CopyId) -> Option<&Path> {
        self.saved
            .volumes
            .get(&volume)?
            .copies
            .get(&copy)?
            .former_path
            .as_deref()
    }

    /// Returns whether a regular backup has writes that a takeover has left out. The service must
    /// relabel it before it reports the assignment.
    pub fn is_abandoned(&self, volume: VolumeId, snapshot: &Snapshot) -> bool {
        let range = self
            .saved
            .volumes
            .get(&volume)
            .and_then(|entry| entry.abandoned);
        snapshot.kind == SnapshotKind::Regular
            && range.is_some_and(|(fork, last)| snapshot.age_key() > fork && snapshot.epoch <= last)
    }

    /// Registers the assignment that is stored in a repository, unless the volume is known. Call it
    /// at startup, so that a disk from another machine is found.
    pub fn recover(&mut self, assignment: Assignment) {
        let entry = self.saved.volumes.entry(assignment.id());
        entry.or_insert_with(|| Entry::new(assignment));
    }

    /// Handles [`crate::requests::SyncRequest`]. The caller has verified that a master sent it.
    pub fn sync(&mut self, request: SyncRequest, now: Now) -> SyncResponse {
        let known = request.known;
        let accepts_delta = request.accepts_delta;
        self.receive(request, now);
        self.respond(known, accepts_delta, now)
    }

    /// The first half of [`Node::sync`]: applies the request.
    pub fn receive(&mut self, request: SyncRequest, now: Now) {
        self.contact.record(now.boot);
        for delivery in request.deliveries {
            self.accept(delivery, now);
        }
        for change in request.key_changes {
            self.accept_key_change(change);
        }
        for grant in request.grants {
            self.extend_lease(grant, now);
        }
        if !request.evictions.is_empty() {
            self.evictions = request.evictions;
        }
        for (volume, is_wanted) in request.standby {
            self.request_standby(volume, is_wanted);
        }
        self.reconcile_standby();
        self.forget_purged_volumes();
    }

    /// The second half: returns what a master with the digest `known` lacks.
    pub fn respond(&mut self, known: Option<u64>, accepts_delta: bool, now: Now) -> SyncResponse {
        let report = self.report(now);
        self.reports.update(report);
        let (report, delta) = self.reports.since(known, accepts_delta);
        SyncResponse {
            token: self.token(now),
            time: Some(now.wall),
            digest: self.reports.digest(),
            report,
            delta,
        }
    }

    fn forget_purged_volumes(&mut self) {
        let count = self.saved.volumes.len();
        self.saved.volumes.retain(|id, entry| {
            let facts = self.facts.volumes.get(id);
            let has_repository = facts.is_some_and(|facts| facts.repository.is_some());
            !entry.assignment.is_purged() || entry.has_directories() || has_repository
        });
        self.is_unsaved |= self.saved.volumes.len() != count;
    }

    fn token(&self, now: Now) -> Token {
        Token {
            session: self.session,
            time: now.boot,
        }
    }

    fn accept(&mut self, delivery: Delivery, now: Now) {
        let new = &delivery.assignment;
        let id = delivery.assignment.id();
        let old = self.assignment(id).cloned();
        let is_newer = old
            .as_ref()
            .is_none_or(|old| new.version.supersedes(old.version));
        if !is_newer && old.as_ref() != Some(new) {
            return;
        }
        let entry = self.saved.volumes.entry(id);
        let entry = entry.or_insert_with(|| Entry::new(new.clone()));
        if old.as_ref().is_some_and(|old| is_repointed(old, new))
            && let Some(facts) = self.facts.volumes.get_mut(&id)
        {
            facts.sent.clear();
        }
        if is_newer {
            let previous = entry.assignment.version;
            if previous.lineage() != new.version.lineage() {
                entry.abandoned = delivery.fork.map(|fork| (fork, previous.epoch));
            }
            lease_renewal::carry_over(entry, old.as_ref(), new, now);
            advance(entry, new.clone(), &self.name, &mut self.saved.last_copy);
        }
        entry.rank = delivery.rank;
        entry.recovery_key = delivery.recovery_key.or(entry.recovery_key.take());
        let known = entry.password.take().or(self.passwords.remove(&id));
        let password = delivery.password.or(known);
        if entry.stores_password(&self.name) {
            entry.password = password;
        } else if entry.restores(&self.name) {
            self.passwords
                .extend(password.map(|password| (id, password)));
        }
        if let Some(exclusions) = delivery.exclusions {
            entry.set_exclusions(exclusions);
        }
        let source = entry.source(&self.name).zip(delivery.source_password);
        self.source_passwords.extend(source);
        self.source_passwords.retain(|source, _| {
            let mut entries = self.saved.volumes.values();
            entries.any(|entry| entry.source(&self.name) == Some(*source))
        });
        self.is_unsaved = true;
        self.forget_obsolete_failures(now);
        self.forget_obsolete_transfers();
    }

    /// Decides whether `peer` may access a repository. Check again before a commit.
    ///
    /// # Errors
    /// Returns why it may not.
    pub fn authorize(&self, peer: &str, volume: VolumeId, access: Access) -> Result<(), Denied> {
        let assignment = self.assignment(volume).ok_or(Denied::NotAssigned)?;
        let version = assignment.version;
        let require = |condition: bool, denied| if condition { Ok(()) } else { Err(denied) };
        let Access::Append(kind, epoch) = access else {
            let mut entries = self.saved.volumes.values();
            let is_involved = assignment.participants().any(|node| node == peer)
                || entries.any(|successor| successor.source(peer) == Some(volume));
            return require(is_involved, Denied::NotPrimary);
        };
        let is_assigned = assignment.is_backup_node(&self.name) && !assignment.is_purged();
        require(is_assigned, Denied::NotAssigned)?;
        if kind == SnapshotKind::Diverged {
            let node = peer.into();
            let is_known = assignment.diverged.contains(&Branch { node, epoch });
            return require(is_known, Denied::NotPrimary);
        }
        require(epoch == version.epoch, Denied::WrongEpoch(version.epoch))?;
        require(assignment.primary == peer, Denied::NotPrimary)?;
        require(version.phase != Phase::Revoked, Denied::Revoked)
    }

    /// Returns the gate of every volume. A volume that is not listed is open. After a job
    /// [`Job::SetAside`] or with [`Gate::Open`], there may be no directory.
    pub fn gates(&self, now: Now) -> BTreeMap<VolumeId, Gate> {
        let gates = self.saved.volumes.iter();
        gates
            .map(|(id, entry)| (*id, self.gate(entry, now)))
            .collect()
    }

    fn gate(&self, entry: &Entry, now: Now) -> Gate {
        let assignment = &entry.assignment;
        let is_revoked = assignment.version.phase == Phase::Revoked;
        match entry.directory {
            _ if assignment.volume.claim().is_none() => Gate::Open,
            Directory::Retiring { .. } | Directory::Installing => Gate::Fenced,
            _ if assignment.primary != self.name => Gate::Open,
            directory if directory.is_closed() || is_revoked => Gate::Fenced,
            _ if assignment.lease().is_none() => Gate::Open,
            _ if now.boot < entry.lease_end => Gate::Leased(entry.lease_end),
            _ => Gate::Fenced,
        }
    }

    fn is_missing(&self, volume: VolumeId) -> bool {
        let facts = self.facts.volumes.get(&volume);
        facts.is_some_and(|facts| facts.is_missing)
    }

    fn has_failed_disk(&self, entry: &Entry) -> bool {
        self.facts
            .disk_failures
            .of(&entry.assignment.volume)
            .is_some()
    }

    /// Whether the primary may take the directory at the volume's path. After the loss of its state,
    /// it recognizes its own, unless a move or a failover may have been about to replace that.
    fn may_adopt(&self, entry: &Entry) -> bool {
        let assignment = &entry.assignment;
        let facts = self.facts.volumes.get(&assignment.id());
        let is_recognized = facts.is_some_and(|facts| facts.is_verified)
            && assignment.version.phase == Phase::Active
            && assignment.lifecycle == Lifecycle::Bound
            && (assignment.origin.is_none() || assignment.has_backup);
        assignment.may_adopt || is_recognized
    }

    fn local_state(&self, entry: &Entry, now: Now) -> LocalState {
        let assignment = &entry.assignment;
        let is_missing = !entry.directory.is_live() || self.is_missing(assignment.id());
        match entry.directory {
            Directory::Retiring { .. } | Directory::Installing => LocalState::Changing,
            _ if assignment.primary != self.name => LocalState::None,
            _ if is_missing && self.may_adopt(entry) => LocalState::Changing,
            _ if is_missing => LocalState::Missing,
            directory if directory.is_closed() => LocalState::Closed,
            _ if self.gate(entry, now) == Gate::Fenced => LocalState::Fenced,
            _ => LocalState::Open,
        }
    }

    /// Returns the current report.
    pub fn report(&self, now: Now) -> Report {
        let volumes = self.saved.volumes.iter();
        let volumes = volumes.map(|(id, entry)| (*id, self.volume_report(entry, now)));
        Report {
            record_format: RECORD_FORMAT,
            supports_retention: true,
            offered: self.facts.offered,
            used: self.facts.used,
            backup_available: self.facts.backup_available.map(round_down),
            available: self.facts.space.map(|space| round_down(space.available)),
            bulk_available: self
                .facts
                .bulk_space
                .map(|space| round_down(space.available)),
            disk_failures: self.facts.disk_failures.clone(),
            volumes: volumes.collect(),
            images: Some(self.facts.images.clone()),
            usage: self.facts.usage.clone(),
        }
    }

    fn volume_report(&self, entry: &Entry, now: Now) -> VolumeReport {
        let assignment = &entry.assignment;
        let id = entry.assignment.id();
        let mut facts = self.facts.volumes.get(&id).cloned().unwrap_or_default();
        facts.progress = self.progress(assignment);
        facts.standby = Some(entry.standby.clone());
        facts.keys = self.key_state(id);
        facts.standby_error = self.reported_error(&Job::UpdateStandby(id));
        let uses_password = entry.stores_password(&self.name) || entry.restores(&self.name);
        let failures = self.failures.iter();
        let failures =
            failures.filter(|failure| failure.job.is_task() && failure.job.volumes().contains(&id));
        let failure = failures.max_by_key(|failure| (failure.error.is_permanent(), failure.count));
        let diverged = entry.copies.values().filter(|copy| copy.is_diverged());
        VolumeReport {
            assignment: assignment.clone(),
            state: self.local_state(entry, now),
            needs_password: (uses_password && self.password(id).is_none())
                || self.lacks_source_password(entry),
            is_primary_alive: self.is_primary_alive(assignment, now),
            tasks: entry.tasks.clone(),
            failure: failure.map(|failure| (failure.count, failure.describe())),
            is_failure_permanent: failure.is_some_and(|failure| failure.error.is_permanent()),
            diverged: diverged.map(|copy| copy.epoch).collect(),
            left_behind: Some(self.left_behind(entry)),
            holds_data: entry.has_directories() || facts.repository.is_some(),
            exclusions: entry.exclusions.clone(),
            facts,
        }
    }
}

/// Keeps five significant bits, so that the report does not change with every write to the disk.
fn round_down(bytes: u64) -> u64 {
    let dropped = (u64::BITS - bytes.leading_zeros()).saturating_sub(5);
    bytes >> dropped << dropped
}
