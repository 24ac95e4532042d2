//! When a snapshot is made and who gets it: pure, given what happened and the time.
//!
//! One is made at each interval and when asked. Each is then to lie on so many agents: those that hold the one before
//! come first, then the others by name; one that cannot be reached is tried again later, and meanwhile the next takes
//! its place. Each holder is polled, and counts only for as long as it confirms its copy.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use hepto_mesh::name::NodeName;

use super::transfer::CopyState;

/// k3s has not made its datastore yet: looked at again after this.
const NOT_YET: Duration = Duration::from_secs(5);
/// After a failure: this, doubled each time.
const RETRY: Duration = Duration::from_secs(60);
const LONGEST_RETRY: Duration = Duration::from_secs(3600);
/// After an agent was not reached or refused: this, doubled each time.
const AGAIN: Duration = Duration::from_secs(5);
const LONGEST_AGAIN: Duration = Duration::from_secs(600);
/// Between two checks of a holder.
const CHECK_INTERVAL: Duration = Duration::from_secs(60);
/// The same for a holder of an earlier release, which reads the whole file for each check.
const CHECK_INTERVAL_LEGACY: Duration = Duration::from_secs(600);
/// Consecutive checks without a response after which a holder no longer counts. A reload misses fewer.
const MAX_MISSED_CHECKS: u32 = 3;
/// Initial backoff for an agent that loses the same snapshot repeatedly: one that lacks the space for the snapshots of all
/// masters deletes one for each that it receives.
const RESEND_BACKOFF: Duration = Duration::from_secs(600);
const MAX_RESEND_BACKOFF: Duration = Duration::from_secs(24 * 3600);

/// What is to be done now.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Act {
    /// Make a snapshot.
    Make,
    /// Send the latest one to this agent.
    Push(NodeName),
    /// Check that this holder still has the latest one.
    Check(NodeName),
    /// Nothing, until this time or until something happens.
    Wait(Option<Instant>),
}

/// What making a snapshot came to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Made {
    /// It lies on the disk.
    Well,
    /// There is nothing to make one of yet.
    NotYet,
    /// It failed.
    Badly,
}

/// An agent that has confirmed the latest snapshot.
#[derive(Debug)]
struct Holder {
    next_check: Instant,
    /// Consecutive checks without a response.
    missed_checks: u32,
}

/// What happened so far.
#[derive(Debug)]
pub struct Schedule {
    every: Option<Duration>,
    agents: usize,
    due: Option<Instant>,
    failures: u32,
    /// There is a latest snapshot, to be sent.
    latest: bool,
    holders: BTreeMap<NodeName, Holder>,
    /// How often each agent has lost the latest.
    losses: BTreeMap<NodeName, u32>,
    /// Who held the one before.
    before: BTreeSet<NodeName>,
    waits: BTreeMap<NodeName, (Instant, u32)>,
}

impl Schedule {
    /// One every so often, or never; each to so many agents. `latest` is the age of the one that lies on the disk.
    pub fn new(
        every: Option<Duration>,
        agents: usize,
        latest: Option<Duration>,
        now: Instant,
    ) -> Self {
        let rest = |every: Duration| now + every.saturating_sub(latest.unwrap_or(every));
        Schedule {
            every,
            agents,
            due: every.map(rest),
            failures: 0,
            latest: latest.is_some(),
            holders: BTreeMap::new(),
            losses: BTreeMap::new(),
            before: BTreeSet::new(),
            waits: BTreeMap::new(),
        }
    }

    /// Someone asks for a snapshot now.
    pub fn ask(&mut self, now: Instant) {
        self.due = Some(now);
    }

    /// What making one came to.
    pub fn made(&mut self, how: Made, now: Instant) {
        self.due = match (how, self.every) {
            (Made::Well, every) => {
                self.failures = 0;
                self.latest = true;
                self.before = std::mem::take(&mut self.holders).into_keys().collect();
                self.losses.clear();
                self.waits.clear();
                every.map(|every| now + every)
            }
            // An operator who asked is told; the schedule goes on by itself.
            (_, None) => None,
            (Made::NotYet, Some(_)) => Some(now + NOT_YET),
            (Made::Badly, Some(every)) => {
                let wait = doubled(RETRY, self.failures, LONGEST_RETRY.min(every));
                self.failures += 1;
                Some(now + wait)
            }
        };
    }

    /// What sending the latest to an agent came to.
    pub fn pushed(&mut self, agent: &NodeName, kept: bool, now: Instant) {
        if kept {
            self.waits.remove(agent);
            let holder = Holder {
                next_check: now + CHECK_INTERVAL,
                missed_checks: 0,
            };
            self.holders.insert(agent.clone(), holder);
            return;
        }
        let (until, failures) = self.waits.entry(agent.clone()).or_insert((now, 0));
        *until = now + doubled(AGAIN, *failures, LONGEST_AGAIN);
        *failures += 1;
    }

    /// Takes the result of a check; `None`: the holder did not respond.
    pub fn checked(&mut self, agent: &NodeName, copy: Option<CopyState>, now: Instant) {
        let Some(holder) = self.holders.get_mut(agent) else {
            return;
        };
        match copy {
            Some(CopyState::Intact) => {
                (holder.next_check, holder.missed_checks) = (now + CHECK_INTERVAL, 0);
            }
            Some(CopyState::IntactLegacy) => {
                (holder.next_check, holder.missed_checks) = (now + CHECK_INTERVAL_LEGACY, 0);
            }
            Some(CopyState::Missing) => {
                self.holders.remove(agent);
                self.before.insert(agent.clone());
                let losses = self.losses.entry(agent.clone()).or_default();
                if let Some(repeats) = losses.checked_sub(1) {
                    let backoff = doubled(RESEND_BACKOFF, repeats, MAX_RESEND_BACKOFF);
                    self.waits.insert(agent.clone(), (now + backoff, 0));
                }
                *losses += 1;
            }
            None if holder.missed_checks + 1 < MAX_MISSED_CHECKS => {
                holder.missed_checks += 1;
                holder.next_check = now + AGAIN * holder.missed_checks;
            }
            None => {
                self.holders.remove(agent);
                self.pushed(agent, false, now);
            }
        }
    }

    /// Forgets the holders that left the cluster. One that joins again under the same name may have an empty disk.
    pub fn retain_members(&mut self, members: &[NodeName]) {
        self.holders.retain(|name, _| members.contains(name));
        self.waits.retain(|name, _| members.contains(name));
    }

    /// Who holds the latest.
    pub fn holders(&self) -> impl Iterator<Item = &NodeName> {
        self.holders.keys()
    }

    /// When the next is made.
    pub fn due(&self) -> Option<Instant> {
        self.due
    }

    /// What is to be done now, `members` being all other nodes.
    pub fn next(&self, now: Instant, members: &[NodeName]) -> Act {
        if self.due.is_some_and(|due| due <= now) {
            return Act::Make;
        }
        let checks = self.holders.iter();
        let checks = checks.map(|(name, holder)| (holder.next_check, Act::Check(name.clone())));
        let push = self.next_push(now, members);
        let push = push.map(|(at, name)| (at, Act::Push(name.clone())));
        match checks.chain(push).min_by_key(|(at, _)| *at) {
            Some((at, act)) if at <= now => act,
            Some((at, _)) => Act::Wait(Some(self.due.map_or(at, |due| due.min(at)))),
            None => Act::Wait(self.due),
        }
    }

    /// Which agent is sent the latest next, and when; `None` while it has enough copies.
    fn next_push<'a>(
        &self,
        now: Instant,
        members: &'a [NodeName],
    ) -> Option<(Instant, &'a NodeName)> {
        if !self.latest || self.holders.len() >= self.agents {
            return None;
        }
        let due = |name: &NodeName| {
            self.waits
                .get(name)
                .map_or(now, |(until, _)| now.max(*until))
        };
        let lacking = members
            .iter()
            .filter(|name| !self.holders.contains_key(*name));
        lacking
            .map(|name| (due(name), name))
            .min_by_key(|(at, name)| (*at, !self.before.contains(*name), *name))
    }
}

fn doubled(first: Duration, times: u32, most: Duration) -> Duration {
    first.saturating_mul(1 << times.min(16)).min(most)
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
    fn one_is_made_at_once_then_at_each_interval_also_across_a_restart() {
        let now = Instant::now();
        let mut schedule = Schedule::new(Some(6 * HOUR), 2, None, now);
        assert_eq!(schedule.next(now, &[]), Act::Make);
        schedule.made(Made::Well, now);
        assert_eq!(schedule.next(now, &[]), Act::Wait(Some(now + 6 * HOUR)));
        assert_eq!(schedule.next(now + 6 * HOUR, &[]), Act::Make);
        let again = Schedule::new(Some(6 * HOUR), 2, Some(2 * HOUR), now);
        assert_eq!(again.due(), Some(now + 4 * HOUR));
        let late = Schedule::new(Some(6 * HOUR), 2, Some(20 * HOUR), now);
        assert_eq!(late.next(now, &[]), Act::Make);
        let never = Schedule::new(None, 2, None, now);
        assert_eq!(never.next(now, &[]), Act::Wait(None));
    }

    #[test]
    fn an_operator_who_asks_does_not_wait() {
        let now = Instant::now();
        let mut schedule = Schedule::new(None, 0, Some(HOUR), now);
        schedule.ask(now);
        assert_eq!(schedule.next(now, &[]), Act::Make);
        schedule.made(Made::Badly, now);
        assert_eq!(
            schedule.next(now, &[]),
            Act::Wait(None),
            "and is told, once"
        );
    }

    #[test]
    fn failures_are_tried_again_ever_later_and_no_later_than_the_interval() {
        let now = Instant::now();
        let mut schedule = Schedule::new(Some(HOUR / 2), 0, None, now);
        let mut waits = Vec::new();
        for _ in 0..7 {
            schedule.made(Made::Badly, now);
            waits.push(schedule.due().unwrap().duration_since(now).as_secs());
        }
        assert_eq!(waits, [60, 120, 240, 480, 960, 1800, 1800]);
        schedule.made(Made::NotYet, now);
        assert_eq!(schedule.due(), Some(now + NOT_YET));
    }

    #[test]
    fn so_many_agents_get_it_and_those_of_before_come_first() {
        let now = Instant::now();
        let members = names(&["doc", "dopey", "happy"]);
        let mut schedule = Schedule::new(Some(HOUR), 2, Some(Duration::ZERO), now);
        assert_eq!(schedule.next(now, &members), Act::Push(name("doc")));
        schedule.pushed(&name("doc"), false, now);
        assert_eq!(schedule.next(now, &members), Act::Push(name("dopey")));
        schedule.pushed(&name("dopey"), true, now);
        assert_eq!(schedule.next(now, &members), Act::Push(name("happy")));
        schedule.pushed(&name("happy"), true, now);
        assert_eq!(
            schedule.next(now, &members),
            Act::Wait(Some(now + CHECK_INTERVAL)),
            "two have it"
        );
        schedule.made(Made::Well, now + HOUR);
        let later = now + HOUR;
        assert_eq!(schedule.next(later, &members), Act::Push(name("dopey")));
    }

    #[test]
    fn an_agent_that_is_away_is_tried_again_ever_later() {
        let now = Instant::now();
        let members = names(&["doc"]);
        let mut schedule = Schedule::new(None, 2, Some(HOUR), now);
        schedule.pushed(&name("doc"), false, now);
        assert_eq!(schedule.next(now, &members), Act::Wait(Some(now + AGAIN)));
        assert_eq!(schedule.next(now + AGAIN, &members), Act::Push(name("doc")));
        (0..12).for_each(|_| schedule.pushed(&name("doc"), false, now));
        assert_eq!(
            schedule.next(now, &members),
            Act::Wait(Some(now + LONGEST_AGAIN))
        );
        assert_eq!(schedule.next(now, &[]), Act::Wait(None), "nobody is there");
    }

    /// A schedule that wants one copy, which doc has confirmed.
    fn held_by_doc(now: Instant) -> Schedule {
        let mut schedule = Schedule::new(None, 1, Some(HOUR), now);
        schedule.pushed(&name("doc"), true, now);
        schedule
    }

    #[test]
    fn lost_copy_is_not_reported_and_is_sent_again() {
        let (now, doc, members) = (Instant::now(), name("doc"), names(&["bashful", "doc"]));
        let mut schedule = held_by_doc(now);
        let now = now + CHECK_INTERVAL;
        assert_eq!(schedule.next(now, &members), Act::Check(doc.clone()));
        for (copy, interval) in [
            (CopyState::Intact, CHECK_INTERVAL),
            (CopyState::IntactLegacy, CHECK_INTERVAL_LEGACY),
        ] {
            schedule.checked(&doc, Some(copy), now);
            assert_eq!(
                schedule.next(now, &members),
                Act::Wait(Some(now + interval))
            );
        }
        schedule.checked(&doc, Some(CopyState::Missing), now);
        assert_eq!(schedule.holders().count(), 0);
        assert_eq!(schedule.next(now, &members), Act::Push(doc));
    }

    #[test]
    fn repeated_loss_of_one_snapshot_backs_off() {
        let (now, doc, members) = (Instant::now(), name("doc"), names(&["doc"]));
        let mut schedule = held_by_doc(now);
        for expected in [
            Act::Push(doc.clone()),
            Act::Wait(Some(now + RESEND_BACKOFF)),
            Act::Wait(Some(now + 2 * RESEND_BACKOFF)),
        ] {
            schedule.pushed(&doc, true, now);
            schedule.checked(&doc, Some(CopyState::Missing), now);
            assert_eq!(schedule.next(now, &members), expected);
        }
        schedule.made(Made::Well, now);
        assert_eq!(schedule.next(now, &members), Act::Push(doc));
    }

    #[test]
    fn unresponsive_holder_is_replaced_after_three_checks() {
        let (now, doc, members) = (Instant::now(), name("doc"), names(&["doc", "happy"]));
        let mut schedule = held_by_doc(now);
        for copy in [None, None, Some(CopyState::Intact), None, None] {
            schedule.checked(&doc, copy, now);
            assert_eq!(schedule.holders().count(), 1);
        }
        schedule.checked(&doc, None, now);
        assert_eq!(schedule.holders().count(), 0);
        assert_eq!(schedule.next(now, &members), Act::Push(name("happy")));
    }

    #[test]
    fn holder_that_leaves_and_rejoins_is_sent_the_snapshot_again() {
        let now = Instant::now();
        let mut schedule = held_by_doc(now);
        schedule.retain_members(&[]);
        assert_eq!(schedule.holders().count(), 0);
        assert_eq!(schedule.next(now, &names(&["doc"])), Act::Push(name("doc")));
    }

    #[test]
    fn nothing_is_sent_before_there_is_something() {
        let now = Instant::now();
        let mut schedule = Schedule::new(Some(HOUR), 1, None, now);
        schedule.made(Made::NotYet, now);
        assert_eq!(
            schedule.next(now, &names(&["doc"])),
            Act::Wait(Some(now + NOT_YET))
        );
    }
}
