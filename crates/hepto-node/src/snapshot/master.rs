//! The master's part: makes snapshots by the schedule and sends the latest to so many agents.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use hepto_mesh::name::NodeName;

use super::create::Job;
use super::schedule::{Act, Made, Schedule};
use super::store::SnapshotStore;
use super::transfer::{self, CopyState, Offer};
use super::{Report, Shared};
use crate::config::SNAPSHOT_PORT;
use crate::control::Answer;
use crate::fault::Fault;
use crate::status::Kept;
use crate::status::Problem;
use crate::status::Timestamp;

/// What a k3s that has just been started lacks: its datastore, or its API.
const NOT_YET: [&str; 2] = ["E-DATASTORE-ABSENT", "E-DATASTORE-UNSERVED"];

/// Runs until the node stops.
pub(super) fn run(shared: &Shared, job: &Job, every: Option<Duration>, agents: usize, rate: u64) {
    let store = job.store();
    job.sweep();
    let kept = store.list_of(&job.node);
    let age = kept.last().map(|last| last.made.until(Timestamp::now()));
    let mut schedule = Schedule::new(every, agents, age.map(Duration::from_secs), Instant::now());
    let mut offer: Option<Offer> = None;
    tell(shared, job, &schedule, |_| {});
    while !shared.ends() {
        let (members, asked) = {
            let state = shared.lock();
            let names: Vec<NodeName> = state.members.keys().cloned().collect();
            (names, !state.asked.is_empty())
        };
        if asked {
            schedule.ask(Instant::now());
        }
        schedule.retain_members(&members);
        publish_holders(shared, &schedule);
        match schedule.next(Instant::now(), &members) {
            Act::Make => {
                make(shared, job, &mut schedule);
                offer = None;
                tell(shared, job, &schedule, |_| {});
            }
            Act::Push(agent) => {
                let latest = store.list_of(&job.node).pop();
                let sent = push(shared, &store, &agent, latest.as_ref(), &mut offer, rate);
                schedule.pushed(&agent, sent.is_ok(), Instant::now());
                tell(shared, job, &schedule, |report| {
                    report.refusals.remove(&agent);
                    if let Err(why) = sent {
                        tracing::debug!(%agent, why, "the snapshot was not taken");
                        report.refusals.insert(agent.clone(), why);
                    } else {
                        tracing::info!(%agent, "the snapshot is kept there");
                    }
                });
            }
            Act::Check(agent) => {
                let latest = store.list_of(&job.node).pop();
                let copy = check(shared, &store, &agent, latest.as_ref(), &mut offer);
                schedule.checked(&agent, copy, Instant::now());
                publish_holders(shared, &schedule);
                tell(shared, job, &schedule, |_| {});
            }
            Act::Wait(until) => shared.wait(None, until),
        }
    }
}

/// Updates the reported holders, and notes when one was lost.
fn publish_holders(shared: &Shared, schedule: &Schedule) {
    let holders: Vec<NodeName> = schedule.holders().cloned().collect();
    let report = &mut shared.lock().report;
    if holders.len() < report.holders.len() {
        report.holder_lost = Some(Instant::now());
    }
    report.holders = holders;
}

fn tell(shared: &Shared, job: &Job, schedule: &Schedule, change: impl FnOnce(&mut Report)) {
    let kept = job.store().list_of(&job.node);
    let mut state = shared.lock();
    state.report.kept = kept;
    state.report.holders = schedule.holders().cloned().collect();
    state.report.next = schedule.due();
    state.report.doing = None;
    change(&mut state.report);
}

fn doing(shared: &Shared, what: String) {
    shared.lock().report.doing = Some(what);
}

fn make(shared: &Shared, job: &Job, schedule: &mut Schedule) {
    doing(shared, "makes one".into());
    // Who asks while it is made gets the next one.
    let asked = std::mem::take(&mut shared.lock().asked);
    let taken = job.take();
    let made = match &taken {
        Ok(_) => Made::Well,
        Err(fault) if NOT_YET.contains(&fault.code) => Made::NotYet,
        Err(_) => Made::Badly,
    };
    schedule.made(made, Instant::now());
    log(&taken, made);
    let mut state = shared.lock();
    match made {
        Made::Well => {
            state.report.trouble = None;
            state.report.refusals.clear();
        }
        Made::NotYet => {}
        Made::Badly => state.report.trouble = taken.as_ref().err().map(problem),
    }
    drop(state);
    for answer in asked {
        // Who asked may have gone away.
        let _ = answer.send(match &taken {
            Ok(kept) => Answer::Snapshot(kept.clone()),
            Err(fault) => Answer::Refused(fault.to_string()),
        });
    }
}

fn log(taken: &Result<Kept, Fault>, made: Made) {
    match taken {
        Ok(kept) => tracing::info!(name = kept.name, bytes = kept.size, "a snapshot was made"),
        Err(fault) if made == Made::NotYet => tracing::debug!("no snapshot yet: {fault}"),
        Err(fault) => tracing::error!(
            code = fault.code,
            fix = fault.remedy(),
            "no snapshot was made: {}",
            fault.what
        ),
    }
}

fn problem(fault: &Fault) -> Problem {
    Problem {
        code: fault.code.into(),
        what: fault.what.clone(),
        fix: fault.fix.clone(),
    }
}

/// The agent's address, and the offer of the latest snapshot, which is cached in `offer`.
fn prepare<'a>(
    shared: &Shared,
    store: &SnapshotStore,
    agent: &NodeName,
    latest: Option<&Kept>,
    offer: &'a mut Option<Offer>,
) -> Result<(SocketAddr, &'a Offer), String> {
    let latest = latest.ok_or("there is no snapshot any more")?;
    let address = shared.lock().members.get(agent).copied();
    let to = SocketAddr::from((address.ok_or("is no member any more")?, SNAPSHOT_PORT));
    let current = match offer.take().filter(|offer| offer.name == latest.name) {
        Some(cached) => cached,
        None => Offer::of(store, latest).map_err(|error| error.to_string())?,
    };
    Ok((to, offer.insert(current)))
}

/// What a holder reports about its copy; `None` without a response.
fn check(
    shared: &Shared,
    store: &SnapshotStore,
    agent: &NodeName,
    latest: Option<&Kept>,
    offer: &mut Option<Offer>,
) -> Option<CopyState> {
    let copy = prepare(shared, store, agent, latest, offer)
        .and_then(|(to, offer)| transfer::check(to, offer).map_err(|error| error.to_string()));
    match &copy {
        Ok(CopyState::Missing) => tracing::info!(%agent, "the agent no longer has the snapshot"),
        Ok(_) => {}
        Err(error) => tracing::debug!(%agent, error, "the snapshot's copy was not confirmed"),
    }
    copy.ok()
}

fn push(
    shared: &Shared,
    store: &SnapshotStore,
    agent: &NodeName,
    latest: Option<&Kept>,
    offer: &mut Option<Offer>,
    rate: u64,
) -> Result<(), String> {
    let (to, offer) = prepare(shared, store, agent, latest, offer)?;
    let progress = |have: u64| {
        let percent = have * 100 / offer.size.max(1);
        doing(shared, format!("sends one to {agent}, {percent} %"));
    };
    progress(0);
    transfer::send(to, store, offer, rate, &shared.ends, &progress)
}
