//! Decides which jobs start, within the limits on concurrency, and records their results.

use std::sync::Arc;
use std::time::Duration;

use hepto_diagnostic::{diagnostic, log, text};
use hepto_restic::LiveReason;
use hepto_rpc::Cancel;
use hepto_volume::core::node::{Capture, Job, Outcome, REPORTED_FAILURES};
use hepto_volume::model::{JobError, Now, Progress, Snapshot, SnapshotKind};
use hepto_volume::system::now;
use hepto_volume::{clock, fence};

use super::error::Error;
use super::first_backups::Captures;
use super::imports;
use super::job_limits::{Class, Contender, class, destination, has_room};
use super::jobs::{self, Output};
use super::round::Round;
use super::settings::copy_path;
use super::shared::Shared;
use super::state::{Running, State, Subject, Work};
use crate::worker::backup::BackupOutput;

/// A backup joins a round despite those limits, unless this many uploads to its node are running.
const MAX_PER_NODE: usize = 6;
/// A regular backup that has run this long yields to one that is waiting. It resumes later.
const TIME_SLICE: Duration = Duration::from_secs(1800);
const HOUSEKEEPING_INTERVAL: Duration = Duration::from_secs(3600);
/// The first housekeeping waits for the sandbox, and for the node to settle.
const HOUSEKEEPING_DELAY: Duration = Duration::from_secs(300);
const GUARD_RETRY_INTERVAL: Duration = Duration::from_secs(1);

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
    matches!(
        class(work),
        Class::Background | Class::Seed | Class::Housekeeping
    ) || *work == Work::StartGuard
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
        let (mut captures, seeds) = match state.sandbox {
            Some(_) => state.captures_and_seeds(),
            None => Default::default(),
        };
        due.retain(|work| !defer_for_seeds(state, work, &seeds));
        for (capture, time) in &mut captures {
            *time = state
                .schedule
                .due(capture, state.backup_interval(capture, *time));
        }
        let captures = (captures.into_iter()).map(|(next, time)| (Work::Scheduled(next), time));
        let seeds = (seeds.into_iter()).map(|(next, time)| (Work::Seed(next), time));
        let mut timed: Vec<_> = captures.chain(seeds).collect();
        timed.sort_by_key(|(_, time)| *time);
        let later = timed.split_off(timed.partition_point(|(_, time)| *time <= now.boot));
        due.extend(timed.into_iter().map(|(work, _)| work));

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
        } else if state.node.assignments().next().is_some()
            || imports::has_directory(&shared.settings, state.sandbox.as_ref())
        {
            let first = now.boot + HOUSEKEEPING_DELAY;
            self.next_housekeeping.get_or_insert(first);
        }
        if state.next_deferred_maintenance().is_some() {
            due.push(Work::Maintenance);
        }

        // Before the first member list, every connection would fail.
        let has_members = shared.requests.members().local_address().is_some();
        // First, so that the backups of one request all wait for the same jobs, and start together.
        due.iter().for_each(|work| preempt(state, work));
        start_evictions(shared, state, &due);
        for work in &due {
            let is_possible =
                has_members || matches!(class(work), Class::Inline | Class::Housekeeping);
            if is_possible && is_free(state, work) && make_room(state, work, now) {
                start_round(shared, state, members(state, work, &due, &later), now);
            }
        }
        let next_capture = later.first().map(|(_, time)| *time);
        next_capture.into_iter().chain(self.next_housekeeping).min()
    }
}

/// Returns whether a requested backup waits for seeds, whose progress then becomes its own. If it
/// uploaded their data itself, the namespace would get no other backup for days. It does not wait
/// for a seed that keeps failing, so that its operation gets the error.
fn defer_for_seeds(state: &mut State, work: &Work, seeds: &Captures) -> bool {
    let Work::Job(job @ Job::Backup { capture, .. }) = work else {
        return false;
    };
    let mut sum = Progress::default();
    for (Capture { to, volumes, .. }, _) in seeds {
        let id = volumes[0].0;
        if *to == capture.to
            && capture.volumes.contains(&volumes[0])
            && (state.seeds.get(id, to)).is_some_and(|seed| seed.retry.failures < REPORTED_FAILURES)
            && let Some(progress) = state.facts(id).first_backups.get(to)
        {
            sum.done = sum.done.saturating_add(progress.done);
            sum.total = sum.total.saturating_add(progress.total);
        }
    }
    state.node.record_progress(job, sum);
    sum.total > 0
}

/// Whether two backups to different nodes can share a capture.
fn is_same_backup(first: &Work, second: &Work) -> bool {
    match (first, second) {
        (Work::Scheduled(first), Work::Scheduled(second)) => first.volumes == second.volumes,
        (Work::Job(Job::Backup { task, .. }), Work::Job(Job::Backup { task: other, .. })) => {
            task == other && first.volumes() == second.volumes()
        }
        _ => false,
    }
}

/// Returns `work`, and the backups that start with it: those that are due, and those of `later` that
/// are only out of step. A retry takes none of the latter along.
fn members(state: &State, work: &Work, due: &[Work], later: &[(Work, Duration)]) -> Vec<Work> {
    let is_steady =
        |work: &Work| matches!(work, Work::Scheduled(capture) if state.schedule.is_steady(capture));
    let early = later.iter().map(|(other, _)| other);
    let early = early.filter(|other| is_steady(work) && is_steady(other));
    let others = due.iter().chain(early).filter(|other| {
        let uploads =
            (state.running.iter()).filter(|job| destination(&job.work) == destination(other));
        *other != work
            && is_same_backup(work, other)
            && is_free(state, other)
            && uploads.count() < MAX_PER_NODE
    });
    [work].into_iter().chain(others).cloned().collect()
}

fn is_free(state: &State, work: &Work) -> bool {
    (!state.is_unsaved || is_safe_while_unsaved(work))
        && !state.running.iter().any(|job| conflicts(work, job))
}

/// Cancels the regular backups that are in the way of urgent work.
fn preempt(state: &State, work: &Work) {
    for running in state.running.iter().filter(|job| conflicts(work, job)) {
        let yields = matches!(class(&running.work), Class::Background | Class::Seed);
        if yields && class(work) == Class::Urgent && !state.is_unsaved {
            running.cancel.cancel();
        }
    }
}

fn contender<'a>(state: &State, work: &'a Work, elapsed: Duration) -> Contender<'a> {
    let position = match work {
        Work::Job(job) => state.node.position(job),
        _ => None,
    };
    Contender {
        work,
        position,
        elapsed,
    }
}

/// Returns whether the limits let `work` start now. Otherwise it may cancel a regular backup.
fn make_room(state: &mut State, work: &Work, now: Now) -> bool {
    let mut running = Vec::new();
    for job in &state.running {
        running.push(contender(
            state,
            &job.work,
            now.boot.saturating_sub(job.started.boot),
        ));
    }
    if has_room(&contender(state, work, Duration::ZERO), &running) {
        return true;
    }
    let mut peers = state
        .running
        .iter()
        .filter(|job| class(&job.work) == class(work));
    let oldest = peers.find_map(|running| match &running.work {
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

/// Stores the copies that are about to be set aside, all with one write.
fn start_evictions(shared: &Shared, state: &mut State, due: &[Work]) {
    let count = state.evicting.len();
    for work in due {
        if let Work::Job(Job::SetAside(volume, copy)) = work
            && is_free(state, work)
            && let Some(assignment) = state.node.assignment(*volume)
        {
            state
                .evicting
                .insert(copy_path(&assignment.volume.path, *copy));
        }
    }
    if state.evicting.len() > count {
        state.is_unsaved = true;
        shared.apply(state);
    }
}

fn start_round(shared: &Arc<Shared>, state: &mut State, members: Vec<Work>, now: Now) {
    let nodes: Vec<_> = members
        .iter()
        .filter_map(destination)
        .map(str::to_owned)
        .collect();
    let round = match &state.sandbox {
        Some(sandbox) if nodes.len() > 1 => {
            Some(Arc::new(Round::new(&shared.settings, sandbox, nodes)))
        }
        _ => None,
    };
    for work in members {
        start(shared, state, work, round.clone(), now);
    }
}

fn start(shared: &Arc<Shared>, state: &mut State, work: Work, round: Option<Arc<Round>>, now: Now) {
    let running = Running {
        work,
        cancel: Cancel::default(),
        started: now,
        round,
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
    state.touch(&job.work);
    // The same job may be wanted again by now, but it must then start from the beginning.
    if job.cancel.is_cancelled() {
        return;
    }
    let result = result.map_err(JobError::from);
    match &job.work {
        Work::Job(Job::Backup { capture, .. }) if matches!(result, Ok(Output::NeedsSeeds(_))) => {
            record_backup(state, capture, job.started, result);
        }
        Work::Job(core_job) => {
            let outcome = result.as_ref().map(|output| match output {
                Output::Outcome(outcome) => outcome.clone(),
                Output::NeedsSeeds(_) | Output::Slice { .. } => {
                    unreachable!("the core has no seeds")
                }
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
        Work::Seed(capture) => record_seed(state, capture, result),
        Work::StartGuard => {
            let problem = result
                .err()
                .map(|error| diagnostic!(E_BACKUP_FENCE::guard, error));
            state.set_problem(Subject::Guard, problem);
        }
        // It reports its own failure.
        Work::Maintenance => {}
        Work::Housekeeping => {
            if let Err(error) = result {
                tracing::info!(%error, "cannot delete unused temporary data of volumes");
            }
        }
    }
}

fn record_seed(state: &mut State, capture: &Capture, result: Result<Output, JobError>) {
    let application = &capture.application;
    let node = &capture.to;
    let volume = capture.volumes[0].0;
    let Some(seed) = state.seeds.get(volume, node) else {
        return;
    };
    let Err(error) = result else {
        return seed.finish_slice(
            matches!(result, Ok(Output::Slice { is_last: true })),
            now().boot,
        );
    };
    tracing::debug!(application, node, %error, "a separate upload failed");
    let failures = seed.retry.failed(now().boot);
    if let Some(progress) = state.facts(volume).first_backups.get_mut(node) {
        progress.remaining_s = None;
    }
    if failures >= REPORTED_FAILURES {
        let problem = match error.is_permanent() {
            true => diagnostic!(W_BACKUP_FAILED::local, application, node, error),
            false => diagnostic!(W_BACKUP_FAILED::remote, application, node, error),
        };
        state.set_problem(Subject::Seed(volume, node.clone()), Some(problem));
    }
}

fn record_backup(
    state: &mut State,
    capture: &Capture,
    started: Now,
    result: Result<Output, JobError>,
) {
    let application = &capture.application;
    let node = &capture.to;
    let subject = Subject::Backup(application.clone(), node.clone());
    match result {
        Ok(Output::Backup(backup)) => {
            let BackupOutput {
                snapshots,
                live_reason,
                frozen_for,
                uploaded_bytes,
                missed_change,
            } = backup;
            if let Some(path) = missed_change.as_deref().map(hepto_base::plain_text) {
                log!(WARN, diagnostic!(W_BACKUP_MISSED_CHANGE, path));
            }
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
                facts.first_backups.remove(node);
                (state.seeds.0).retain(|seed| (seed.volume, &seed.to) != (*volume, node));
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
        Ok(Output::NeedsSeeds(volumes)) => {
            state.set_problem(subject, None);
            for (volume, progress) in volumes {
                tracing::info!(application, node, %volume, "uploading a volume's new data separately");
                state.seeds.add(volume, node);
                let facts = state.facts(volume);
                facts.errors.remove(node);
                facts.first_backups.insert(node.clone(), progress.into());
            }
        }
        Ok(Output::Outcome(_) | Output::Slice { .. }) => {}
        Err(error) => {
            tracing::debug!(application, node, %error, "a backup failed");
            for (volume, _) in &capture.volumes {
                let errors = &mut state.facts(*volume).errors;
                errors.insert(node.clone(), error.to_string());
            }
            if error.is_permanent() {
                state.schedule.failed_permanently(capture, now());
                let problem = diagnostic!(W_BACKUP_FAILED::local, application, node, error);
                state.set_problem(subject, Some(problem));
            } else if state.schedule.failed(capture, now()) >= REPORTED_FAILURES {
                let problem = diagnostic!(W_BACKUP_FAILED::remote, application, node, error);
                state.set_problem(subject, Some(problem));
            }
        }
    }
}
