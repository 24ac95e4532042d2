//! The master's worker: creates snapshots on schedule and sends the latest to agents.

use std::sync::Arc;
use std::time::{Duration, Instant};

use hepto_base::Timestamp;
use hepto_base::name::NodeName;
use hepto_diagnostic::{Code, Diagnostic, text};
use hepto_rpc::Route;

use super::create::Job;
use super::schedule_and_placement::{Action, Outcome, Schedule};
use super::store::MasterSnapshotStore;
use super::transfer::{self, CopyState, Offer, SendError};
use super::{Report, Shared};
use crate::status::MasterSnapshot;

/// Errors that are expected right after k3s starts, before its datastore or API is available.
const NOT_READY_CODES: [Code; 2] = [Code::E_DATASTORE_ABSENT, Code::E_DATASTORE_UNSERVED];

/// Runs until the node stops.
pub(super) fn run(shared: &Shared, job: &Job, every: Option<Duration>, agents: usize, rate: u64) {
    let store = job.store();
    job.remove_partial();
    let stored = store.list_of(&job.node);
    let age = stored.last().map(|last| last.made.until(Timestamp::now()));
    let mut schedule = Schedule::new(every, agents, age.map(Duration::from_secs), Instant::now());
    let mut offer: Option<Offer> = None;
    publish(shared, job, &schedule, |_| {});
    while !shared.stopping() {
        let members = shared.members.peers();
        if !shared.lock().requests.is_empty() {
            schedule.request(Instant::now());
        }
        schedule.retain_members(&members);
        publish_holders(shared, &schedule);
        match schedule.next(Instant::now(), &members) {
            Action::Create => {
                create(shared, job, &mut schedule);
                offer = None;
                publish(shared, job, &schedule, |_| {});
            }
            Action::Push(agent) => {
                let latest = store.list_of(&job.node).pop();
                let sent = push(shared, &store, &agent, latest.as_ref(), &mut offer, rate);
                schedule.pushed(&agent, sent.is_ok(), Instant::now());
                publish(shared, job, &schedule, |report| {
                    report.push_errors.remove(&agent);
                    if let Err(error) = sent {
                        tracing::debug!(%agent, why = error.to_string(), "the agent did not store the snapshot");
                        report.push_errors.insert(agent.clone(), Arc::new(error));
                    } else {
                        tracing::info!(%agent, "the agent stored the snapshot");
                    }
                });
            }
            Action::Check(agent) => {
                let latest = store.list_of(&job.node).pop();
                let copy = check(shared, &store, &agent, latest.as_ref(), &mut offer);
                schedule.checked(&agent, copy, Instant::now());
                publish_holders(shared, &schedule);
                publish(shared, job, &schedule, |_| {});
            }
            Action::Wait(until) => {
                let timeout = until.map(|until| until.saturating_duration_since(Instant::now()));
                shared.wakeup.wait(&[], timeout);
            }
        }
    }
}

/// Updates the reported holders, and records when one was lost.
fn publish_holders(shared: &Shared, schedule: &Schedule) {
    let holders: Vec<NodeName> = schedule.holders().cloned().collect();
    let report = &mut shared.lock().report;
    if holders.len() < report.holders.len() {
        report.holder_lost = Some(Instant::now());
    }
    report.holders = holders;
}

fn publish(shared: &Shared, job: &Job, schedule: &Schedule, change: impl FnOnce(&mut Report)) {
    let stored = job.store().list_of(&job.node);
    let mut state = shared.lock();
    state.report.stored = stored;
    state.report.holders = schedule.holders().cloned().collect();
    state.report.next = schedule.due();
    state.report.activity = None;
    change(&mut state.report);
}

fn set_activity(shared: &Shared, what: String) {
    shared.lock().report.activity = Some(what);
}

fn create(shared: &Shared, job: &Job, schedule: &mut Schedule) {
    set_activity(shared, "creating one".into());
    // Requests that arrive during creation wait for the next snapshot.
    let requests = std::mem::take(&mut shared.lock().requests);
    let result = job.create();
    let outcome = match &result {
        Ok(_) => Outcome::Created,
        Err(error) if NOT_READY_CODES.contains(&error.code()) => Outcome::NotReady,
        Err(_) => Outcome::Failed,
    };
    schedule.record_outcome(outcome, Instant::now());
    log(&result, outcome);
    let mut state = shared.lock();
    match outcome {
        Outcome::Created => {
            state.report.last_error = None;
            state.report.push_errors.clear();
        }
        Outcome::NotReady => {}
        Outcome::Failed => state.report.last_error = result.as_ref().err().cloned(),
    }
    drop(state);
    for respond in requests {
        respond(result.clone());
    }
}

fn log(result: &Result<MasterSnapshot, Diagnostic>, outcome: Outcome) {
    match result {
        Ok(snapshot) => tracing::info!(
            name = snapshot.name,
            bytes = snapshot.size,
            "a snapshot was made"
        ),
        Err(error) if outcome == Outcome::NotReady => tracing::debug!("no snapshot yet: {error}"),
        Err(error) => {
            let message = text!(snapshot_not_made, cause = error.message_text());
            error.clone().with_message(message).log();
        }
    }
}

/// Returns the route to the agent and the offer for the latest snapshot, which is cached in `offer`.
fn prepare<'a>(
    shared: &Shared,
    store: &MasterSnapshotStore,
    agent: &NodeName,
    latest: Option<&MasterSnapshot>,
    offer: &'a mut Option<Offer>,
) -> Result<(Route, &'a Offer), SendError> {
    let latest = latest.ok_or(SendError::SnapshotGone)?;
    let to = shared.members.route(agent)?;
    let current = match offer.take().filter(|offer| offer.name == latest.name) {
        Some(cached) => cached,
        None => Offer::of(store, latest)?,
    };
    Ok((to, offer.insert(current)))
}

/// Queries a holder about its copy; `None` if it does not respond.
fn check(
    shared: &Shared,
    store: &MasterSnapshotStore,
    agent: &NodeName,
    latest: Option<&MasterSnapshot>,
    offer: &mut Option<Offer>,
) -> Option<CopyState> {
    let copy = prepare(shared, store, agent, latest, offer)
        .and_then(|(to, offer)| transfer::check(to, offer));
    match &copy {
        Ok(CopyState::Missing) => tracing::info!(%agent, "the agent no longer has the snapshot"),
        Ok(_) => {}
        Err(error) => {
            tracing::debug!(%agent, error = error.to_string(), "the snapshot's copy was not confirmed")
        }
    }
    copy.ok()
}

fn push(
    shared: &Shared,
    store: &MasterSnapshotStore,
    agent: &NodeName,
    latest: Option<&MasterSnapshot>,
    offer: &mut Option<Offer>,
    rate: u64,
) -> Result<(), SendError> {
    let (to, offer) = prepare(shared, store, agent, latest, offer)?;
    let progress = |received: u64| {
        let percent = received * 100 / offer.size.max(1);
        set_activity(shared, format!("sending one to {agent}, {percent} %"));
    };
    progress(0);
    transfer::send(to, store, offer, rate, &shared.stopping, &progress)
}
