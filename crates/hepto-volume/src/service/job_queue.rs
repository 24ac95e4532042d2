//! Decides which jobs start, within the limits on concurrency, and records their results.

use std::sync::Arc;
use std::time::Duration;

use hepto_diagnostic::{diagnostic, text};
use hepto_restic::LiveReason;
use hepto_rpc::Cancel;

use super::error::Error;
use super::jobs::{self, Output};
use super::settings::copy_path;
use super::shared::Shared;
use super::state::{Running, State, Subject, Work};
use crate::core::node::{Capture, Job, Outcome, REPORTED_FAILURES};
use crate::model::{JobError, Now, Snapshot, SnapshotKind};
use crate::system::now;
use crate::worker::backup::BackupOutput;
use crate::{clock, fence};

/// Workers that an operation waits for.
const MAX_URGENT: usize = 4;
/// Workers for regular backups and cleanup.
const MAX_BACKGROUND: usize = 3;
/// A regular backup that has run this long yields to one that is waiting. It resumes later.
const TIME_SLICE: Duration = Duration::from_secs(1800);
const HOUSEKEEPING_INTERVAL: Duration = Duration::from_secs(3600);
/// The first housekeeping waits for the sandbox, and for the node to settle.
const HOUSEKEEPING_DELAY: Duration = Duration::from_secs(300);
const GUARD_RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// Which limit applies to a job.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Class {
    /// It needs no worker.
    Inline,
    Urgent,
    Background,
}

fn class(work: &Work) -> Class {
    match work {
        Work::Job(Job::Backup { .. } | Job::Restore(..)) => Class::Urgent,
        Work::Job(
            Job::Adopt(_)
            | Job::AwaitUnused(..)
            | Job::SetAside(..)
            | Job::Install(_)
            | Job::DiscardSnapshots(..),
        )
        | Work::StartGuard => Class::Inline,
        _ => Class::Background,
    }
}

/// Returns the backup node that a job uploads to.
fn destination(work: &Work) -> Option<&str> {
    match work {
        Work::Scheduled(capture) | Work::Job(Job::Backup { capture, .. }) => Some(&capture.to),
        Work::Job(Job::UploadDiverged { to, .. }) => Some(to),
        _ => None,
    }
}

/// Whether `work` must wait until `running` has ended.
fn conflicts(work: &Work, running: &Running) -> bool {
    let volumes = work.volumes();
    let overlaps = running.work.volumes().iter().any(|id| volumes.contains(id));
    let to = destination(work);
    let shares_repository = to.is_some() && to == destination(&running.work);
    *work == running.work || overlaps && (shares_repository || running.cancel.is_cancelled())
}

/// Whether a job may run although the assignment that requires it is not stored. These free space
/// or change nothing on this node.
fn is_safe_while_unsaved(work: &Work) -> bool {
    class(work) == Class::Background || *work == Work::StartGuard
}

pub struct JobQueue {
    next_housekeeping: Option<Duration>,
    next_guard_start: Duration,
}

impl JobQueue {
    pub fn new(shared: &Shared) -> JobQueue {
        let has_store = shared.settings.store.directory.exists();
        JobQueue {
            next_housekeeping: has_store.then(|| now().boot + HOUSEKEEPING_DELAY),
            next_guard_start: Duration::ZERO,
        }
    }

    /// Starts the jobs that are due, and returns the boot time at which the next one is. A job that
    /// waits for another needs no deadline, since each wakes the main loop when it ends.
    pub fn start_jobs(
        &mut self,
        shared: &Arc<Shared>,
        state: &mut State,
        now: Now,
    ) -> Option<Duration> {
        let local = Now {
            boot: now.boot,
            ..clock::local()
        };
        state
            .schedule
            .observe(&shared.settings.name, state.node.assignments(), local);
        let mut due: Vec<Work> = state.node.jobs(now).into_iter().map(Work::Job).collect();
        let mut captures = state.node.captures();
        captures.retain(|_| state.sandbox.is_some());
        for (capture, time) in &mut captures {
            let facts = &state.node.facts.volumes;
            let mut sent =
                (capture.volumes.iter()).filter_map(|(id, _)| facts.get(id)?.sent.get(&capture.to));
            if sent.any(|snapshot| snapshot.epoch == 1 && snapshot.size == 0) {
                *time = state.schedule.interval_while_empty(capture, *time);
            }
            *time = state.schedule.due(capture, *time);
        }
        captures.sort_by_key(|(_, time)| *time);
        let later = captures.split_off(captures.partition_point(|(_, time)| *time <= now.boot));
        due.extend(captures.into_iter().map(|(next, _)| Work::Scheduled(next)));

        let can_guard = state.sandbox.is_some() && now.boot >= self.next_guard_start;
        if !state.needs_guard || fence::is_running(&shared.settings.run_directory) {
            state.set_problem(Subject::Guard, None);
        } else if can_guard {
            self.next_guard_start = now.boot + GUARD_RETRY_INTERVAL;
            due.push(Work::StartGuard);
        }
        if self.next_housekeeping.is_some_and(|time| time <= now.boot) {
            self.next_housekeeping = Some(now.boot + HOUSEKEEPING_INTERVAL);
            due.push(Work::Housekeeping);
        } else if state.node.assignments().next().is_some() {
            let first = now.boot + HOUSEKEEPING_DELAY;
            self.next_housekeeping.get_or_insert(first);
        }

        // Before the first member list, every connection would fail.
        let has_members = shared.requests.members().local_address().is_some();
        for work in due {
            let is_possible = has_members || class(&work) == Class::Inline;
            if is_possible && make_room(state, &work, now) {
                start(shared, state, work, now);
            }
        }
        let next_capture = later.first().map(|(_, time)| *time);
        next_capture.into_iter().chain(self.next_housekeeping).min()
    }
}

/// Returns whether `work` can start now. Otherwise it may cancel a regular backup in its way.
fn make_room(state: &mut State, work: &Work, now: Now) -> bool {
    if state.is_unsaved && !is_safe_while_unsaved(work) {
        return false;
    }
    let class = class(work);
    let mut is_free = true;
    for running in state.running.iter().filter(|job| conflicts(work, job)) {
        if class == Class::Urgent && self::class(&running.work) == Class::Background {
            running.cancel.cancel();
        }
        is_free = false;
    }
    let limit = match class {
        Class::Inline => usize::MAX,
        Class::Urgent => MAX_URGENT,
        Class::Background => MAX_BACKGROUND,
    };
    let peers = || {
        state
            .running
            .iter()
            .filter(|job| self::class(&job.work) == class)
    };
    if !is_free || peers().count() < limit {
        return is_free;
    }
    let oldest = peers().find_map(|running| match &running.work {
        Work::Scheduled(capture) => Some((capture, running)),
        _ => None,
    });
    if let Some((capture, running)) = oldest
        && now.boot > running.started.boot + TIME_SLICE
    {
        running.cancel.cancel();
        state.schedule.postpone(capture, now);
    }
    false
}

fn start(shared: &Arc<Shared>, state: &mut State, work: Work, now: Now) {
    if let Work::Job(Job::SetAside(volume, copy)) = &work
        && let Some(assignment) = state.node.assignment(*volume)
    {
        let copy = copy_path(&assignment.volume.path, *copy);
        state.is_unsaved |= state.evicting.insert(copy);
        shared.apply(state);
    }
    let running = Running {
        work,
        cancel: Cancel::default(),
        started: now,
    };
    state.running.push(running.clone());
    let job = running.clone();
    let spawned = shared.spawn(move |shared| {
        let result = jobs::run(shared, &job);
        shared.update(|state| finish(state, &job, result));
    });
    if let Err(error) = spawned {
        finish(state, &running, Err(Error::Io("start a thread", error)));
    }
}

fn finish(state: &mut State, job: &Running, result: Result<Output, Error>) {
    state
        .running
        .retain(|other| !other.cancel.is_same(&job.cancel));
    // The same job may be wanted again by now, but it must then start from the beginning.
    if job.cancel.is_cancelled() {
        return;
    }
    let result = result.map_err(JobError::from);
    match &job.work {
        Work::Job(core_job) => {
            let outcome = result.as_ref().map(|output| match output {
                Output::Outcome(outcome) => outcome.clone(),
                Output::Backup(_) if matches!(core_job, Job::UploadDiverged { .. }) => {
                    Outcome::Done
                }
                Output::Backup(backup) => {
                    Outcome::Snapshots(backup.snapshots.iter().map(|new| new.id.clone()).collect())
                }
            });
            match &outcome {
                Ok(_) => tracing::debug!(job = ?core_job, "finished a volume job"),
                Err(error) => tracing::info!(job = ?core_job, %error, "a volume job failed"),
            }
            state
                .node
                .finished(core_job, outcome.map_err(Clone::clone), now());
            if let Job::Backup {
                capture,
                kind: SnapshotKind::Regular,
                ..
            } = core_job
            {
                record_backup(state, capture, job.started, result);
            }
        }
        Work::Scheduled(capture) => record_backup(state, capture, job.started, result),
        Work::StartGuard => {
            let problem = result
                .err()
                .map(|error| diagnostic!(E_BACKUP_FENCE::guard, error));
            state.set_problem(Subject::Guard, problem);
        }
        Work::Housekeeping => {
            if let Err(error) = result {
                tracing::info!(%error, "cannot delete unused temporary data of volumes");
            }
        }
    }
}

fn record_backup(
    state: &mut State,
    capture: &Capture,
    started: Now,
    result: Result<Output, JobError>,
) {
    let (application, node) = (&capture.application, &capture.to);
    let subject = Subject::Backup(application.clone(), node.clone());
    match result {
        Ok(Output::Backup(backup)) => {
            let BackupOutput {
                snapshots,
                live_reason,
                frozen_for,
                uploaded_bytes,
            } = backup;
            let frozen_ms = frozen_for.as_millis();
            tracing::info!(
                application,
                node,
                uploaded_bytes,
                frozen_ms,
                "backed up volumes"
            );
            let is_triggered = snapshots.iter().any(Snapshot::is_triggered);
            for ((volume, _), snapshot) in capture.volumes.iter().zip(snapshots) {
                let facts = state.facts(*volume);
                facts.errors.remove(node);
                facts.sent.insert(node.clone(), snapshot);
            }
            state
                .schedule
                .succeeded(capture, started.boot, is_triggered, clock::local());
            state.is_unsaved = true;
            let problem = live_reason.map(|reason| {
                let reason = match reason {
                    LiveReason::FreezeFailed => text!(backup_live_freeze_failed),
                    LiveReason::FreezeTimeout => text!(backup_live_freeze_timeout),
                    LiveReason::StagingFull => text!(backup_live_staging_full),
                    LiveReason::UnfrozenWriter => text!(backup_live_unfrozen_writer),
                };
                diagnostic!(W_BACKUP_LIVE, application, node, reason)
            });
            state.set_problem(subject, problem);
        }
        Ok(Output::Outcome(_)) => {}
        Err(error) => {
            tracing::debug!(application, node, %error, "a backup failed");
            for (volume, _) in &capture.volumes {
                let errors = &mut state.facts(*volume).errors;
                errors.insert(node.clone(), error.to_string());
            }
            let problem = diagnostic!(W_BACKUP_FAILED, application, node, error);
            if error.is_permanent() {
                state.schedule.failed_permanently(capture, now());
                state.set_problem(subject, Some(problem.with_fix(text!(backup_fix_local))));
            } else if state.schedule.failed(capture, now()) >= REPORTED_FAILURES {
                state.set_problem(subject, Some(problem));
            }
        }
    }
}
