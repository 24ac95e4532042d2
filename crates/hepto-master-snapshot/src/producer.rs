//! The master's worker: creates snapshots on schedule and after changes, and sends them to agents.

use std::sync::Arc;
use std::time::{Duration, Instant};

use hepto_base::Timestamp;
use hepto_base::name::NodeName;
use hepto_diagnostic::{Code, Diagnostic, text};
use hepto_rpc::Route;

use super::create::Job;
use super::interim::Changes;
use super::schedule_and_placement::{
    Action, CHECK_INTERVAL, CREATE_BACKOFF, NOT_READY_RETRY, Outcome, Schedule,
};
use super::transfer::{self, CopyState, Offer, SendError};
use super::{Shared, fetch};
use crate::status::MasterSnapshot;

/// Errors that are expected right after k3s starts, before its datastore or API is available.
const NOT_READY_CODES: [Code; 2] = [Code::E_DATASTORE_ABSENT, Code::E_DATASTORE_UNSERVED];

/// The latest snapshot of one kind, and its copies.
struct Track {
    schedule: Schedule,
    latest: Option<MasterSnapshot>,
    /// Caches the digest.
    offer: Option<Offer>,
}

impl Track {
    fn new(schedule: Schedule, latest: Option<MasterSnapshot>) -> Track {
        Track {
            schedule,
            latest,
            offer: None,
        }
    }

    fn next(&mut self, members: &[NodeName]) -> Action {
        self.schedule.retain_members(members);
        self.schedule.next(Instant::now(), members)
    }
}

/// Runs until the node stops. Without `changes`, it takes no interim snapshots.
pub(super) fn run(
    shared: &Shared,
    job: &Job,
    every: Option<Duration>,
    agents: usize,
    rate: u64,
    mut changes: Option<Changes>,
) {
    job.remove_partial();
    let is_outdated = every.is_some() && job.have_masters_changed();
    let latest = if is_outdated {
        None
    } else {
        history(job).pop()
    };
    let age = latest
        .as_ref()
        .map(|last| Timestamp::now().duration_since(last.made));
    let schedule = Schedule::new(every, agents, age, Instant::now());
    let mut scheduled = Track::new(schedule, latest);
    let mut interim = None::<Track>;
    let mut generation = job.generation();
    while !shared.stopping() {
        let members = shared.members.peers();
        let now = Instant::now();
        let is_raised = std::mem::replace(&mut generation, job.generation()) < generation;
        if !shared.lock().requests.is_empty() || (is_raised && every.is_some()) {
            scheduled.schedule.request(now);
        }
        let action = scheduled.next(&members);
        let interim_action = interim.as_mut().map(|track| track.next(&members));
        scheduled.latest = publish(shared, job, &scheduled.schedule, interim.as_ref());
        // Two kinds of copies are each checked half as often, so idle traffic stays the same.
        let delay = CHECK_INTERVAL * u32::from(interim.is_some());
        match (action, interim_action.zip(interim.as_mut()), &mut changes) {
            (Action::Create, ..) if !shared.was_ready() && shared.lock().requests.is_empty() => {
                scheduled.schedule.record_outcome(Outcome::NotReady, now);
            }
            (Action::Create, _, changes) => {
                let (outcome, _) = create(shared, job, changes.as_mut(), false);
                scheduled.schedule.record_outcome(outcome, Instant::now());
                interim.take_if(|_| outcome == Outcome::Created);
            }
            (Action::Push(agent), ..) => {
                let sent = push(shared, job, &agent, &mut scheduled, rate);
                let errors = &mut shared.lock().report.push_errors;
                errors.remove(&agent);
                errors.extend(sent.err().map(|error| (agent, Arc::new(error))));
            }
            (Action::Check(agent), ..) => check(shared, job, &agent, &mut scheduled, delay),
            (_, Some((Action::Push(to), track)), _) => drop(push(shared, job, &to, track, rate)),
            (_, Some((Action::Check(agent), track)), _) => check(shared, job, &agent, track, delay),
            // Changes come last, so that a snapshot reaches its agents before the next replaces it.
            (.., Some(changes)) if changes.next_poll <= now => {
                interim = follow_changes(shared, job, changes, &scheduled).or(interim);
            }
            (Action::Wait(until), other, changes) => {
                let mut times = vec![until, changes.as_ref().map(|changes| changes.next_poll)];
                if let Some((Action::Wait(until), _)) = other {
                    times.push(until);
                }
                let until = times.into_iter().flatten().min();
                let timeout = until.map(|until| until.saturating_duration_since(now));
                shared.wakeup.wait(&[], timeout);
            }
        }
    }
}

/// Takes an interim snapshot if one is due, or else polls for changes.
fn follow_changes(
    shared: &Shared,
    job: &Job,
    changes: &mut Changes,
    scheduled: &Track,
) -> Option<Track> {
    let now = Instant::now();
    if !shared.was_ready() {
        changes.next_poll = now + NOT_READY_RETRY;
        return None;
    }
    if !changes.is_due(now) || scheduled.latest.is_none() {
        changes.poll(job, now);
        return None;
    }
    let (_, latest) = create(shared, job, Some(changes), true);
    if latest.is_none() {
        changes.next_poll = now + CREATE_BACKOFF.delay(changes.failures);
        changes.failures += 1;
        return None;
    }
    Some(Track::new(scheduled.schedule.for_interim(now), latest))
}

/// Lists the scheduled and requested snapshots, oldest first.
fn history(job: &Job) -> Vec<MasterSnapshot> {
    let labeled = job.store().labeled(&job.node).into_iter();
    labeled
        .filter(|(_, label)| !label.interim)
        .map(|(snapshot, _)| snapshot)
        .collect()
}

/// Updates the report, and returns the latest snapshot of the history.
fn publish(
    shared: &Shared,
    job: &Job,
    schedule: &Schedule,
    interim: Option<&Track>,
) -> Option<MasterSnapshot> {
    let stored = history(job);
    let holders: Vec<_> = schedule.holders().cloned().collect();
    let report = &mut shared.lock().report;
    if holders.len() < report.holders.len() {
        report.holder_lost = Some(Instant::now());
    }
    report.stored = stored;
    report.holders = holders;
    report.next = schedule.due();
    report.activity = None;
    report.interim = interim.and_then(|track| track.latest.clone());
    let holders = interim.iter().flat_map(|track| track.schedule.holders());
    report.interim_holders = holders.map(ToString::to_string).collect();
    report.stored.last().cloned()
}

fn set_activity(shared: &Shared, what: String) {
    shared.lock().report.activity = Some(what);
}

fn create(
    shared: &Shared,
    job: &Job,
    mut changes: Option<&mut Changes>,
    interim: bool,
) -> (Outcome, Option<MasterSnapshot>) {
    set_activity(shared, "creating one".into());
    // Requests that arrive during creation wait for the next snapshot.
    let requests = (!interim).then(|| std::mem::take(&mut shared.lock().requests));
    if let (Some(changes), true) = (&mut changes, shared.was_ready()) {
        changes.poll(job, Instant::now());
    }
    let result = job.create_as(interim);
    if let (Some(changes), Ok(_)) = (changes, &result) {
        changes.on_snapshot(Instant::now());
    }
    let outcome = match &result {
        Ok(_) => Outcome::Created,
        Err(error) if NOT_READY_CODES.contains(&error.code()) => Outcome::NotReady,
        Err(_) => Outcome::Failed,
    };
    log(&result, outcome, interim);
    let mut state = shared.lock();
    match outcome {
        Outcome::Created if interim => state.report.last_error = None,
        Outcome::Created => {
            state.report.last_error = None;
            state.report.push_errors.clear();
            // The caller may poll `status` for the copies as soon as it has the response.
            state.report.holders.clear();
        }
        Outcome::NotReady => {}
        Outcome::Failed => state.report.last_error = result.as_ref().err().cloned(),
    }
    drop(state);
    for respond in requests.into_iter().flatten() {
        respond(result.clone());
    }
    (outcome, result.ok())
}

fn log(result: &Result<MasterSnapshot, Diagnostic>, outcome: Outcome, interim: bool) {
    match result {
        Ok(snapshot) => tracing::info!(
            name = snapshot.name,
            bytes = snapshot.size,
            interim,
            "a snapshot was made"
        ),
        Err(error) if outcome == Outcome::NotReady => tracing::debug!("no snapshot yet: {error}"),
        Err(error) => {
            let message = text!(snapshot_not_made, cause = error.message_text());
            error.clone().with_message(message).log();
        }
    }
}

/// Returns the route to the agent and the offer for the track's snapshot.
fn prepare<'a>(
    shared: &Shared,
    job: &Job,
    agent: &NodeName,
    track: &'a mut Track,
) -> Result<(Route, &'a Offer), SendError> {
    let latest = track.latest.as_ref().ok_or(SendError::SnapshotGone)?;
    let to = shared.members.route(agent)?;
    let current = match track.offer.take().filter(|offer| offer.name == latest.name) {
        Some(cached) => cached,
        None => Offer::of(&job.store(), latest)?,
    };
    Ok((to, track.offer.insert(current)))
}

/// Queries a holder about its copy. If that is intact, the next check is postponed by `delay`.
fn check(shared: &Shared, job: &Job, agent: &NodeName, track: &mut Track, delay: Duration) {
    let copy =
        prepare(shared, job, agent, track).and_then(|(to, offer)| transfer::check(to, offer));
    let mut checked_at = Instant::now();
    match &copy {
        Ok(CopyState::Missing) => tracing::info!(%agent, "the agent no longer has the snapshot"),
        Ok(_) => checked_at += delay,
        Err(error) => {
            tracing::debug!(%agent, error = error.to_string(), "the snapshot's copy was not confirmed")
        }
    }
    track.schedule.checked(agent, copy.ok(), checked_at);
}

fn push(
    shared: &Shared,
    job: &Job,
    agent: &NodeName,
    track: &mut Track,
    rate: u64,
) -> Result<(), SendError> {
    let sent = prepare(shared, job, agent, track).and_then(|(to, offer)| {
        if offer.label.interim {
            // This fails on an earlier release, which would rotate its history out.
            fetch::list(to, &job.node)?;
        }
        let progress = |received: u64| {
            let percent = received * 100 / offer.size.max(1);
            set_activity(shared, format!("sending one to {agent}, {percent} %"));
        };
        progress(0);
        transfer::send(to, &job.store(), offer, rate, &shared.stopping, &progress)
    });
    track.schedule.pushed(agent, sent.is_ok(), Instant::now());
    match &sent {
        Ok(()) => tracing::info!(%agent, "the agent stored the snapshot"),
        Err(why) => tracing::debug!(%agent, %why, "the agent did not store the snapshot"),
    }
    sent
}
