//! Counts the failures of jobs, delays their retries, and selects those that `status` shows.

use std::mem::discriminant;
use std::time::Duration;

use hepto_base::Backoff;

use super::job::Job;
use super::{Failure, Node};
use crate::model::{JobError, Now};

/// `status` reports a job that has failed this often in a row.
pub const REPORTED_FAILURES: u32 = 4;
/// A permanent error counts as this many failures. So a master that knows only the count gives up
/// at once too, and a job that stays wanted waits a minute for a person to remove the cause.
const PERMANENT_FAILURES: u32 = 7;
/// For jobs and for regular backups.
pub const RETRY_BACKOFF: Backoff = Backoff::from_secs(1, 300);
/// How long `status` shows a permanent error after its operation has given up.
const ABANDONED_RETENTION: Duration = Duration::from_secs(3600);

impl Failure {
    /// Names the backup node too, since the error may be about its disk.
    pub(super) fn describe(&self) -> String {
        match &self.job {
            Job::Backup { capture, .. } => format!("{} (backup to {})", self.error, capture.to),
            _ => self.error.to_string(),
        }
    }
}

impl Node {
    /// Returns the failed jobs that need a person's attention.
    pub fn reported_failures(&self, now: Now) -> impl Iterator<Item = (&Job, &JobError)> {
        let current = self
            .failures
            .iter()
            .filter(|failure| failure.count >= REPORTED_FAILURES);
        let recent = self
            .abandoned
            .iter()
            .filter(move |failure| now.boot < failure.retry_at + ABANDONED_RETENTION);
        current
            .chain(recent)
            .map(|failure| (&failure.job, &failure.error))
    }

    pub(super) fn reported_error(&self, job: &Job) -> Option<String> {
        let failure = self.failures.iter().find(|failure| failure.job == *job)?;
        (failure.count >= REPORTED_FAILURES).then(|| failure.describe())
    }

    /// Whether the job restores the safety backup that its operation has taken.
    pub fn is_rollback(&self, job: &Job) -> bool {
        let Job::Restore(volume, task) = job else {
            return false;
        };
        let tasks = self
            .saved
            .volumes
            .get(volume)
            .into_iter()
            .flat_map(|entry| &entry.tasks);
        tasks
            .flat_map(|(_, state)| state.snapshots.values())
            .any(|snapshot| *snapshot == task.snapshot)
    }

    /// Records the end of an attempt, with its error if it has failed.
    pub(super) fn record_attempt(&mut self, job: &Job, error: Option<JobError>, now: Now) {
        if !self.is_rollback(job) {
            let subject = |job: &Job| (discriminant(job), job.volumes());
            self.abandoned
                .retain(|failure| subject(&failure.job) != subject(job));
        }
        let index = self.failures.iter().position(|failure| failure.job == *job);
        let mut count = index.map_or(0, |index| self.failures.remove(index).count) + 1;
        let Some(error) = error else { return };
        if error.is_permanent() {
            count = count.max(PERMANENT_FAILURES);
        }
        self.failures.push(Failure {
            job: job.clone(),
            count,
            error,
            retry_at: now.boot + RETRY_BACKOFF.delay(count - 1),
        });
    }

    pub(super) fn forget_obsolete_failures(&mut self, now: Now) {
        if self.failures.is_empty() {
            return;
        }
        let pending = self.pending_jobs(now);
        let obsolete = self
            .failures
            .extract_if(.., |failure| !pending.contains(&failure.job));
        self.abandoned
            .extend(obsolete.filter(|failure| failure.error.is_permanent()));
    }
}
