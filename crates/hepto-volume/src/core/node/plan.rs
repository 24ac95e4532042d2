//! Derives a node's jobs from its assignments, and records their results.

use std::collections::BTreeMap;
use std::time::Duration;

use hepto_base::deletion::{DataCopy, Deletion};

use super::Node;
use super::job::{Capture, Job, Outcome};
use super::state::{Directory, Entry, OldCopy, Staging};
use crate::model::{
    Assignment, Branch, Destination, JobError, Lifecycle, Now, Phase, Repository, Standby,
};

impl Job {
    /// Returns whether an operation may be waiting for the job.
    pub(super) fn is_task(&self) -> bool {
        use Job::{Adopt, AwaitUnused, Backup, Install, Restore, SetAside};
        matches!(
            self,
            Adopt(_) | AwaitUnused(..) | Backup { .. } | Restore(..) | SetAside(..) | Install(_)
        )
    }
}

impl Node {
    /// Returns the jobs that should be running, in the order in which they start. One that has
    /// failed is omitted until its retry.
    pub fn jobs(&self, now: Now) -> Vec<Job> {
        let mut jobs = self.pending_jobs(now);
        let waiting = self
            .failures
            .iter()
            .filter(|failure| now.boot < failure.retry_at);
        jobs.retain(|job| !waiting.clone().any(|failure| failure.job == *job));
        jobs.sort_by_cached_key(|job| self.position(job));
        jobs
    }

    /// Returns the regular backups with their intervals. The service schedules them, and starts one
    /// at once if its volumes or epochs have changed. It stops one that is no longer listed.
    pub fn captures(&self) -> Vec<(Capture, Duration)> {
        let mut groups = BTreeMap::<(String, &str), (Vec<_>, Duration)>::new();
        for (id, entry) in &self.saved.volumes {
            let assignment = &entry.assignment;
            let restore = assignment.restore.as_ref();
            let is_due = self.can_back_up(entry)
                && assignment.lifecycle == Lifecycle::Bound
                && assignment.version.phase == Phase::Active
                && restore.is_none_or(|restore| restore.destination != Destination::InPlace);
            if !is_due {
                continue;
            }
            let Some(interval) = assignment.interval else {
                continue;
            };
            for node in &assignment.backup_nodes {
                let key = (assignment.volume.application(), node.as_str());
                let group = groups.entry(key).or_insert((Vec::new(), interval));
                group.0.push((*id, assignment.version.epoch));
                group.1 = group.1.min(interval);
            }
        }
        // Backups of the other disk alone would displace the last capture that a failover can use.
        for entry in self.saved.volumes.values() {
            let assignment = &entry.assignment;
            if assignment.is_backed_up_from(&self.name) && self.has_failed_disk(entry) {
                groups
                    .retain(|(application, _), _| *application != assignment.volume.application());
            }
        }
        let captures = groups.into_iter().map(|(key, (volumes, interval))| {
            let capture = Capture {
                application: key.0,
                to: key.1.into(),
                volumes,
            };
            (capture, interval)
        });
        captures.collect()
    }

    /// Returns the `CLOCK_BOOTTIME` at which a gate, a job or a lease next needs attention.
    pub fn next_wakeup(&self, now: Now) -> Option<Duration> {
        let retries = self.failures.iter().map(|failure| failure.retry_at);
        let expiries = self.saved.volumes.values().map(|entry| entry.lease_end);
        let times = retries.chain(expiries).filter(|time| *time > now.boot);
        times.chain(self.next_renewal()).min()
    }

    fn can_back_up(&self, entry: &Entry) -> bool {
        let is_intact = entry.directory.is_live() && !self.is_missing(entry.assignment.id());
        is_intact && entry.password.is_some()
    }

    pub(super) fn pending_jobs(&self, now: Now) -> Vec<Job> {
        let mut jobs = self.backup_jobs();
        for entry in self.saved.volumes.values() {
            // On an unmounted disk, every directory would seem to be gone.
            if !self.has_failed_disk(entry) {
                jobs.extend(self.directory_job(entry));
                jobs.extend(self.restore_job(entry));
                jobs.extend(self.copy_jobs(entry));
            }
            let facts = self.facts.volumes.get(&entry.assignment.id());
            if self.key_changes.contains_key(&entry.assignment.id()) {
                jobs.push(Job::Rekey(entry.assignment.id()));
            } else if let Some(repository) = facts.and_then(|facts| facts.repository.as_ref()) {
                jobs.extend(self.repository_job(&entry.assignment, repository, now));
            }
        }
        jobs
    }

    fn directory_job(&self, entry: &Entry) -> Option<Job> {
        let assignment = &entry.assignment;
        let id = entry.assignment.id();
        let is_missing = !entry.directory.is_live() || self.is_missing(id);
        let version = assignment.version;
        match entry.directory {
            Directory::Retiring { copy, .. } => Some(Job::SetAside(id, copy)),
            Directory::Installing => Some(Job::Install(id)),
            _ if assignment.primary != self.name || assignment.lifecycle != Lifecycle::Bound => {
                None
            }
            _ if is_missing && self.may_adopt(entry) && entry.in_place_task().is_none() => {
                Some(Job::Adopt(id))
            }
            Directory::OPEN if version.phase == Phase::Stopped => {
                Some(Job::AwaitUnused(id, version.epoch))
            }
            _ => None,
        }
    }

    fn backup_jobs(&self) -> Vec<Job> {
        let mut groups = BTreeMap::<_, Vec<&Entry>>::new();
        for entry in self.saved.volumes.values() {
            let assignment = &entry.assignment;
            if assignment.primary != self.name {
                continue;
            }
            let Some(task) = &assignment.backup else {
                continue;
            };
            let done = entry.task(task.id).map(|state| &state.snapshots);
            for node in &task.nodes {
                if done.is_none_or(|done| !done.contains_key(node)) {
                    let key = (task.id, task.kind, assignment.volume.application(), node);
                    groups.entry(key).or_default().push(entry);
                }
            }
        }
        let is_ready = |entry: &&Entry| {
            let is_active = entry.assignment.version.phase == Phase::Active;
            self.can_back_up(entry) && (is_active || entry.directory.is_closed())
        };
        groups.retain(|_, entries| entries.iter().all(is_ready));
        let jobs = groups.into_iter().map(|(key, entries)| {
            let (task, kind, application, to) = key;
            let assignments = entries.iter().map(|entry| &entry.assignment);
            let capture = Capture {
                application,
                to: to.clone(),
                volumes: assignments
                    .map(|assignment| (assignment.id(), assignment.version.epoch))
                    .collect(),
            };
            Job::Backup {
                task,
                capture,
                kind,
            }
        });
        jobs.collect()
    }

    fn restore_job(&self, entry: &Entry) -> Option<Job> {
        let assignment = &entry.assignment;
        let id = entry.assignment.id();
        if entry.directory == Directory::Installing || entry.can_install(&self.name) {
            return None;
        }
        let Some(task) = assignment.restore_on(&self.name) else {
            return self.staging_job(entry);
        };
        let is_in_use = task.destination == Destination::InPlace
            && assignment.volume.claim().is_some()
            && entry.directory == Directory::OPEN;
        let has_password = self.password(id).is_some() && !self.lacks_source_password(entry);
        let is_due = !is_in_use && entry.task(task.id).is_none() && has_password;
        is_due.then(|| Job::Restore(id, task.clone()))
    }

    fn repository_job(
        &self,
        assignment: &Assignment,
        repository: &Repository,
        now: Now,
    ) -> Option<Job> {
        let branches = repository.diverged.iter().map(|snapshot| Branch {
            node: snapshot.primary.clone(),
            epoch: snapshot.epoch,
        });
        if let Some(branch) = branches
            .clone()
            .find(|branch| assignment.discarded.contains(branch))
        {
            return Some(Job::DiscardSnapshots(assignment.id(), branch));
        }
        // This node's own clock decides too, since the master's clock or record may be wrong.
        let is_old = repository.is_expired(now.wall);
        let is_replaced = assignment.is_replicated
            && !assignment.is_backup_node(&self.name)
            && (assignment.restore.as_ref()).is_none_or(|task| task.from != self.name);
        let is_evicted = self
            .evictions
            .contains(&(assignment.id(), assignment.version));
        let deletion = Deletion {
            version: (),
            is_requested: assignment.lifecycle == Lifecycle::Discarded
                || (assignment.lifecycle == Lifecycle::Expired && is_old),
        };
        let successors = DataCopy {
            version: (),
            is_complete: assignment.lifecycle == Lifecycle::Bound && (is_old || is_evicted),
            // While no master was reachable, this may have become the last copy.
            is_verified: is_replaced && (is_evicted || self.contact.is_current(now.boot)),
        };
        let is_obsolete = deletion.is_allowed([successors]) && repository.diverged.is_empty();
        is_obsolete.then(|| Job::DeleteRepository(assignment.id()))
    }

    /// Records the result of a job. It is ignored if the job is no longer needed. Call it before
    /// updating the facts.
    pub fn finished(&mut self, job: &Job, result: Result<Outcome, JobError>, now: Now) {
        if !self.pending_jobs(now).contains(job) {
            return;
        }
        if let Ok(outcome) = &result {
            self.apply(job, outcome);
            self.complete_transfer(job);
            self.is_unsaved = true;
        }
        self.record_attempt(job, result.err(), now);
        self.forget_obsolete_failures(now);
    }

    fn apply(&mut self, job: &Job, outcome: &Outcome) {
        if let Job::Rekey(id) = job {
            self.key_changes.remove(id);
        }
        for (index, id) in job.volumes().into_iter().enumerate() {
            let Some(entry) = self.saved.volumes.get_mut(&id) else {
                continue;
            };
            if let (Job::Restore(_, task), Outcome::Staged) = (job, outcome) {
                // As after a failover: what is at the path is set aside, and staging replaces it.
                self.saved.last_copy += 1;
                entry.staging = Staging::Complete(task.id);
                entry.directory = Directory::Retiring {
                    copy: self.saved.last_copy,
                    epoch: entry.assignment.version.epoch,
                    final_backup: None,
                };
                continue;
            }
            let has_new_identity = apply_to(entry, &self.name, job, outcome, index);
            if !entry.stores_password(&self.name) {
                self.passwords
                    .extend(entry.password.take().map(|password| (id, password)));
            }
            if let Some(facts) = self.facts.volumes.get_mut(&id) {
                facts.is_missing &= !has_new_identity;
            }
        }
    }
}

/// Records a result for the job's volume number `index`. Returns whether the service has recorded
/// the directory's identity.
fn apply_to(entry: &mut Entry, node: &str, job: &Job, outcome: &Outcome, index: usize) -> bool {
    match job {
        Job::Adopt(_) => {
            entry.directory = Directory::OPEN;
            return true;
        }
        Job::Install(_) => {
            // The next deletion finds out whether any excluded file has stayed.
            for old in entry.copies.values_mut() {
                old.is_trimmed = false;
            }
            let staged = std::mem::replace(&mut entry.staging, Staging::None);
            entry.directory = Directory::OPEN;
            if let Some(task) = entry
                .in_place_task()
                .filter(|task| staged == Staging::Complete(*task))
            {
                entry.directory = Directory::CLOSED;
                entry.update_task(task, |state| state.is_done = true);
            }
            return true;
        }
        Job::AwaitUnused(..) => entry.directory = Directory::CLOSED,
        Job::Backup { task, capture, .. } => {
            if let Outcome::Snapshots(ids) = outcome
                && let Some(id) = ids.get(index)
            {
                let count = entry
                    .assignment
                    .backup
                    .as_ref()
                    .map(|backup| backup.nodes.len());
                entry.update_task(*task, |state| {
                    state.snapshots.insert(capture.to.clone(), id.clone());
                    state.is_done = Some(state.snapshots.len()) >= count;
                });
                if entry.directory.is_closed() {
                    entry.directory = Directory::Live {
                        is_closed: true,
                        final_backup: Some(*task),
                    };
                }
            }
        }
        Job::Restore(_, task) => {
            entry.update_task(task.id, |state| state.is_done = true);
            match task.destination {
                Destination::Staging => entry.staging = Staging::Complete(task.id),
                Destination::NewDirectory(_) => {}
                Destination::InPlace => {
                    if entry.directory == Directory::None {
                        entry.directory = Directory::OPEN;
                    }
                    return true;
                }
            }
        }
        Job::UpdateStandby(_) => {
            if let Outcome::Updated(snapshot) = outcome {
                entry.standby = Standby::Ready(snapshot.clone());
            }
        }
        Job::SetAside(..) => set_aside(entry, node, outcome),
        Job::UploadDiverged { copy, to, .. } => {
            if let Some(copy) = entry.copies.get_mut(copy) {
                copy.uploaded_to.push(to.clone());
            }
        }
        Job::DeleteCopy(_, copy) if *outcome == Outcome::Kept => {
            entry
                .copies
                .entry(*copy)
                .and_modify(|old| old.is_trimmed = true);
        }
        Job::DeleteCopy(_, copy) => drop(entry.copies.remove(copy)),
        Job::DeleteStaging(_) => entry.staging = Staging::None,
        Job::Rekey(_) => entry.has_former_keys = false,
        Job::DiscardSnapshots(..) | Job::DeleteRepository(_) => {}
    }
    false
}

fn set_aside(entry: &mut Entry, node: &str, outcome: &Outcome) {
    if let Directory::Retiring {
        copy,
        epoch,
        final_backup,
    } = entry.directory
        && *outcome != Outcome::Absent
    {
        let is_handed_over = final_backup.is_some() && final_backup == entry.assignment.handover;
        let old = OldCopy {
            epoch,
            is_superseded: is_handed_over && entry.exclusions.is_empty(),
            is_handed_over,
            exclusions: Some(entry.exclusions.clone()),
            is_trimmed: false,
            uploaded_to: Vec::new(),
            former_path: None,
        };
        entry.copies.insert(copy, old);
    }
    entry.directory = match entry.can_install(node) {
        true => Directory::Installing,
        false => Directory::None,
    };
}
