//! Decides when to create a snapshot and which agents receive it. A pure state machine, driven by
//! events and the current time.
//!
//! A snapshot is created at each interval and on request. It is then sent to the configured number
//! of agents: first to the holders of the previous one, then to the others by name. An unreachable
//! agent is retried later, and the next one takes its place meanwhile. Each holder is polled, and
//! counts only while it confirms its copy.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use hepto_base::Backoff;
use hepto_base::name::NodeName;

use super::transfer::CopyState;

/// The retry interval while k3s is not ready yet.
pub const NOT_READY_RETRY: Duration = Duration::from_secs(5);
/// After the creation of a snapshot fails.
pub const CREATE_BACKOFF: Backoff = Backoff::from_secs(60, 3600);
/// After a push fails.
const PUSH_BACKOFF: Backoff = Backoff::from_secs(5, 600);
/// The interval between checks of a holder.
pub const CHECK_INTERVAL: Duration = Duration::from_secs(60);
/// The check interval for a holder of an earlier release, which reads the whole file each time.
const UNCACHED_CHECK_INTERVAL: Duration = Duration::from_secs(600);
/// Consecutive checks without a response after which a holder no longer counts. A reload misses
/// fewer.
const MAX_MISSED_CHECKS: u32 = 3;
/// For an agent that loses the same snapshot repeatedly: one that lacks the space
/// for the snapshots of all masters deletes one for each that it receives.
const RESEND_BACKOFF: Backoff = Backoff::from_secs(600, 24 * 3600);

/// The next action for the worker.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Action {
    /// Create a snapshot.
    Create,
    /// Send the latest snapshot to this agent.
    Push(NodeName),
    /// Check that this holder still has the latest snapshot.
    Check(NodeName),
    /// Wait until this time, or until an event.
    Wait(Option<Instant>),
}

/// The outcome of creating a snapshot.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Outcome {
    /// The snapshot is on disk.
    Created,
    /// The datastore is not available yet.
    NotReady,
    /// Creation failed.
    Failed,
}

/// An agent that has confirmed the latest snapshot.
#[derive(Debug)]
struct Holder {
    next_check: Instant,
    /// Consecutive checks without a response.
    missed_checks: u32,
}

/// Scheduling state of one master.
#[derive(Debug)]
pub struct Schedule {
    every: Option<Duration>,
    agents: usize,
    due: Option<Instant>,
    failures: u32,
    /// Whether there is a snapshot to send.
    has_snapshot: bool,
    holders: BTreeMap<NodeName, Holder>,
    /// The number of times that each agent has lost the latest snapshot.
    losses: BTreeMap<NodeName, u32>,
    /// The holders of the previous snapshot.
    previous_holders: BTreeSet<NodeName>,
    backoffs: BTreeMap<NodeName, (Instant, u32)>,
}

impl Schedule {
    /// Creates a schedule with the interval `every`, if any, and `agents` copies. `latest_age` is
    /// the age of the newest snapshot on disk.
    pub fn new(
        every: Option<Duration>,
        agents: usize,
        latest_age: Option<Duration>,
        now: Instant,
    ) -> Self {
        let next_due = |every: Duration| now + every.saturating_sub(latest_age.unwrap_or(every));
        Schedule {
            every,
            agents,
            due: every.map(next_due),
            failures: 0,
            has_snapshot: latest_age.is_some(),
            holders: BTreeMap::new(),
            losses: BTreeMap::new(),
            previous_holders: BTreeSet::new(),
            backoffs: BTreeMap::new(),
        }
    }

    /// Returns a schedule that only places an interim snapshot, preferably on this one's holders.
    pub fn for_interim(&self, now: Instant) -> Schedule {
        Schedule {
            previous_holders: self.holders().cloned().collect(),
            ..Schedule::new(None, self.agents, Some(Duration::ZERO), now)
        }
    }

    /// Makes a snapshot due immediately.
    pub fn request(&mut self, now: Instant) {
        self.due = Some(now);
    }

    /// Records the outcome of creating a snapshot.
    pub fn record_outcome(&mut self, outcome: Outcome, now: Instant) {
        self.due = match (outcome, self.every) {
            (Outcome::Created, every) => {
                self.failures = 0;
                self.has_snapshot = true;
                self.previous_holders = std::mem::take(&mut self.holders).into_keys().collect();
                self.losses.clear();
                self.backoffs.clear();
                every.map(|every| now + every)
            }
            // Do not retry a manual request: the operator receives the error.
            (_, None) => None,
            (Outcome::NotReady, Some(_)) => Some(now + NOT_READY_RETRY),
            (Outcome::Failed, Some(every)) => {
                let wait = CREATE_BACKOFF.delay(self.failures).min(every);
                self.failures += 1;
                Some(now + wait)
            }
        };
    }

    /// Records the result of sending the latest snapshot to an agent.
    pub fn pushed(&mut self, agent: &NodeName, stored: bool, now: Instant) {
        if stored {
            self.backoffs.remove(agent);
            let holder = Holder {
                next_check: now + CHECK_INTERVAL,
                missed_checks: 0,
            };
            self.holders.insert(agent.clone(), holder);
            return;
        }
        let (until, failures) = self.backoffs.entry(agent.clone()).or_insert((now, 0));
        *until = now + PUSH_BACKOFF.delay(*failures);
        *failures += 1;
    }

    /// Records the result of a check; `None` if the holder did not respond.
    pub fn checked(&mut self, agent: &NodeName, copy: Option<CopyState>, now: Instant) {
        let Some(holder) = self.holders.get_mut(agent) else {
            return;
        };
        match copy {
            Some(CopyState::Intact) => {
                holder.next_check = now + CHECK_INTERVAL;
                holder.missed_checks = 0;
            }
            Some(CopyState::IntactUncached) => {
                holder.next_check = now + UNCACHED_CHECK_INTERVAL;
                holder.missed_checks = 0;
            }
            Some(CopyState::Missing) => {
                self.holders.remove(agent);
                self.previous_holders.insert(agent.clone());
                let losses = self.losses.entry(agent.clone()).or_default();
                if let Some(repeats) = losses.checked_sub(1) {
                    let backoff = RESEND_BACKOFF.delay(repeats);
                    self.backoffs.insert(agent.clone(), (now + backoff, 0));
                }
                *losses += 1;
            }
            None if holder.missed_checks + 1 < MAX_MISSED_CHECKS => {
                holder.missed_checks += 1;
                holder.next_check = now + PUSH_BACKOFF.min * holder.missed_checks;
            }
            None => {
                self.holders.remove(agent);
                self.pushed(agent, false, now);
            }
        }
    }

    /// Forgets the holders that left the cluster. One that joins again under the same name may have
    /// an empty disk.
    pub fn retain_members(&mut self, members: &[NodeName]) {
        self.holders.retain(|name, _| members.contains(name));
        self.backoffs.retain(|name, _| members.contains(name));
    }

    /// Iterates over the agents that hold the latest snapshot.
    pub fn holders(&self) -> impl Iterator<Item = &NodeName> {
        self.holders.keys()
    }

    /// Returns the time when the next snapshot is due.
    pub fn due(&self) -> Option<Instant> {
        self.due
    }

    /// Returns the next action. `members` are all other nodes.
    pub fn next(&self, now: Instant, members: &[NodeName]) -> Action {
        if self.due.is_some_and(|due| due <= now) {
            return Action::Create;
        }
        let checks = self.holders.iter();
        let checks = checks.map(|(name, holder)| (holder.next_check, Action::Check(name.clone())));
        let push = self.next_push(now, members);
        let push = push.map(|(at, name)| (at, Action::Push(name.clone())));
        match checks.chain(push).min_by_key(|(at, _)| *at) {
            Some((at, action)) if at <= now => action,
            Some((at, _)) => Action::Wait(Some(self.due.map_or(at, |due| due.min(at)))),
            None => Action::Wait(self.due),
        }
    }

    /// Returns the next agent to push to and the time; `None` while there are enough copies.
    fn next_push<'a>(
        &self,
        now: Instant,
        members: &'a [NodeName],
    ) -> Option<(Instant, &'a NodeName)> {
        if !self.has_snapshot || self.holders.len() >= self.agents {
            return None;
        }
        let due = |name: &NodeName| {
            self.backoffs
                .get(name)
                .map_or(now, |(until, _)| now.max(*until))
        };
        let lacking = members
            .iter()
            .filter(|name| !self.holders.contains_key(*name));
        lacking
            .map(|name| (due(name), name))
            .min_by_key(|(at, name)| (*at, !self.previous_holders.contains(*name), *name))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR: Duration = Duration::from_secs(3600);

    fn names(all: &[&str]) -> Vec<NodeName> {
        all.iter().map(|name| name.parse().unwrap()).collect()
    }

    fn name(text: &str) -> NodeName {
        text.parse().unwrap()
    }

    #[test]
    fn creates_at_start_and_each_interval_across_restarts() {
        let now = Instant::now();
        let mut schedule = Schedule::new(Some(6 * HOUR), 2, None, now);
        assert_eq!(schedule.next(now, &[]), Action::Create);
        schedule.record_outcome(Outcome::Created, now);
        assert_eq!(schedule.next(now, &[]), Action::Wait(Some(now + 6 * HOUR)));
        assert_eq!(schedule.next(now + 6 * HOUR, &[]), Action::Create);
        let restarted = Schedule::new(Some(6 * HOUR), 2, Some(2 * HOUR), now);
        assert_eq!(restarted.due(), Some(now + 4 * HOUR));
        let late = Schedule::new(Some(6 * HOUR), 2, Some(20 * HOUR), now);
        assert_eq!(late.next(now, &[]), Action::Create);
        let never = Schedule::new(None, 2, None, now);
        assert_eq!(never.next(now, &[]), Action::Wait(None));
    }

    #[test]
    fn manual_request_runs_immediately() {
        let now = Instant::now();
        let mut schedule = Schedule::new(None, 0, Some(HOUR), now);
        schedule.request(now);
        assert_eq!(schedule.next(now, &[]), Action::Create);
        schedule.record_outcome(Outcome::Failed, now);
        assert_eq!(
            schedule.next(now, &[]),
            Action::Wait(None),
            "a manual request is not retried"
        );
    }

    #[test]
    fn failure_backoff_is_capped_by_the_interval() {
        let now = Instant::now();
        let mut schedule = Schedule::new(Some(HOUR / 2), 0, None, now);
        let mut backoffs = Vec::new();
        for _ in 0..7 {
            schedule.record_outcome(Outcome::Failed, now);
            backoffs.push(schedule.due().unwrap().duration_since(now).as_secs());
        }
        assert_eq!(backoffs, [60, 120, 240, 480, 960, 1800, 1800]);
        schedule.record_outcome(Outcome::NotReady, now);
        assert_eq!(schedule.due(), Some(now + NOT_READY_RETRY));
    }

    #[test]
    fn pushes_configured_copies_and_prefers_previous_holders() {
        let now = Instant::now();
        let members = names(&["doc", "dopey", "happy"]);
        let mut schedule = Schedule::new(Some(HOUR), 2, Some(Duration::ZERO), now);
        assert_eq!(schedule.next(now, &members), Action::Push(name("doc")));
        schedule.pushed(&name("doc"), false, now);
        assert_eq!(schedule.next(now, &members), Action::Push(name("dopey")));
        schedule.pushed(&name("dopey"), true, now);
        assert_eq!(schedule.next(now, &members), Action::Push(name("happy")));
        schedule.pushed(&name("happy"), true, now);
        assert_eq!(
            schedule.next(now, &members),
            Action::Wait(Some(now + CHECK_INTERVAL)),
            "two copies exist"
        );
        schedule.record_outcome(Outcome::Created, now + HOUR);
        let later = now + HOUR;
        assert_eq!(schedule.next(later, &members), Action::Push(name("dopey")));
    }

    #[test]
    fn unreachable_agent_is_retried_with_backoff() {
        let now = Instant::now();
        let members = names(&["doc"]);
        let mut schedule = Schedule::new(None, 2, Some(HOUR), now);
        schedule.pushed(&name("doc"), false, now);
        assert_eq!(
            schedule.next(now, &members),
            Action::Wait(Some(now + PUSH_BACKOFF.min))
        );
        assert_eq!(
            schedule.next(now + PUSH_BACKOFF.min, &members),
            Action::Push(name("doc"))
        );
        (0..12).for_each(|_| schedule.pushed(&name("doc"), false, now));
        assert_eq!(
            schedule.next(now, &members),
            Action::Wait(Some(now + PUSH_BACKOFF.max))
        );
        assert_eq!(schedule.next(now, &[]), Action::Wait(None), "no members");
    }

    /// A schedule that wants one copy, which doc has confirmed.
    fn held_by_doc(now: Instant) -> Schedule {
        let mut schedule = Schedule::new(None, 1, Some(HOUR), now);
        schedule.pushed(&name("doc"), true, now);
        schedule
    }

    #[test]
    fn lost_copy_is_not_reported_and_is_sent_again() {
        let now = Instant::now();
        let doc = name("doc");
        let members = names(&["bashful", "doc"]);
        let mut schedule = held_by_doc(now);
        let now = now + CHECK_INTERVAL;
        assert_eq!(schedule.next(now, &members), Action::Check(doc.clone()));
        for (copy, interval) in [
            (CopyState::Intact, CHECK_INTERVAL),
            (CopyState::IntactUncached, UNCACHED_CHECK_INTERVAL),
        ] {
            schedule.checked(&doc, Some(copy), now);
            assert_eq!(
                schedule.next(now, &members),
                Action::Wait(Some(now + interval))
            );
        }
        schedule.checked(&doc, Some(CopyState::Missing), now);
        assert_eq!(schedule.holders().count(), 0);
        assert_eq!(schedule.next(now, &members), Action::Push(doc));
    }

    #[test]
    fn repeated_loss_of_one_snapshot_backs_off() {
        let now = Instant::now();
        let doc = name("doc");
        let members = names(&["doc"]);
        let mut schedule = held_by_doc(now);
        for expected in [
            Action::Push(doc.clone()),
            Action::Wait(Some(now + RESEND_BACKOFF.min)),
            Action::Wait(Some(now + 2 * RESEND_BACKOFF.min)),
        ] {
            schedule.pushed(&doc, true, now);
            schedule.checked(&doc, Some(CopyState::Missing), now);
            assert_eq!(schedule.next(now, &members), expected);
        }
        schedule.record_outcome(Outcome::Created, now);
        assert_eq!(schedule.next(now, &members), Action::Push(doc));
    }

    #[test]
    fn unresponsive_holder_is_replaced_after_three_checks() {
        let now = Instant::now();
        let doc = name("doc");
        let members = names(&["doc", "happy"]);
        let mut schedule = held_by_doc(now);
        for copy in [None, None, Some(CopyState::Intact), None, None] {
            schedule.checked(&doc, copy, now);
            assert_eq!(schedule.holders().count(), 1);
        }
        schedule.checked(&doc, None, now);
        assert_eq!(schedule.holders().count(), 0);
        assert_eq!(schedule.next(now, &members), Action::Push(name("happy")));
    }

    #[test]
    fn holder_that_leaves_and_rejoins_is_sent_the_snapshot_again() {
        let now = Instant::now();
        let mut schedule = held_by_doc(now);
        schedule.retain_members(&[]);
        assert_eq!(schedule.holders().count(), 0);
        assert_eq!(
            schedule.next(now, &names(&["doc"])),
            Action::Push(name("doc"))
        );
    }

    #[test]
    fn nothing_is_pushed_before_first_snapshot() {
        let now = Instant::now();
        let mut schedule = Schedule::new(Some(HOUR), 1, None, now);
        schedule.record_outcome(Outcome::NotReady, now);
        assert_eq!(
            schedule.next(now, &names(&["doc"])),
            Action::Wait(Some(now + NOT_READY_RETRY))
        );
    }
}
