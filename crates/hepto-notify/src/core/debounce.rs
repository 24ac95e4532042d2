//! Decides when a condition has lasted, or been absent, long enough for a message.

use std::collections::{BTreeMap, BTreeSet};

use hepto_cluster_status::Problem;
use hepto_diagnostic::Code;

use super::alerts::{Alert, Alerts, DAY, HOUR, Phase, is_outage};
use super::conditions::{Conditions, is_event};
use super::inputs::Inputs;

/// Seconds until a change causes a message, and until it may join another change's message.
struct Delay {
    due: u64,
    early: u64,
}

const OFFLINE: Delay = Delay {
    due: 300,
    early: 240,
};
const ONLINE: Delay = Delay {
    due: 120,
    early: 30,
};
/// Also for its resolution: a restarted master needs five minutes to find all problems again.
const PROBLEM: Delay = Delay {
    due: 600,
    early: 360,
};
const IMMEDIATE: Delay = Delay { due: 0, early: 0 };
/// The failovers of a whole node share a message.
const WHILE_FAILING_OVER: Delay = Delay { due: 300, early: 0 };
const WHILE_FLAPPING: Delay = Delay {
    due: 2 * HOUR,
    early: 2 * HOUR - 300,
};
const REMINDER: Delay = Delay {
    due: DAY,
    early: DAY / 2,
};
/// A problem that disappears for fewer seconds, as in a crash loop, counts as continuous.
const MAX_GAP: u64 = 120;
/// The nodes of one home lose and regain their sessions within this many seconds. Waiting for the
/// others keeps their alerts in step.
const SETTLING_TIME: u64 = 60;
const FLAPPING_EPISODES: u8 = 3;

/// An uninterrupted observation.
struct Timer {
    /// The alert's revision, and whether its condition is present.
    revision: u64,
    is_present: bool,
    since: u64,
    seen_at: u64,
}

/// This sender's timers.
#[derive(Default)]
pub struct Debouncer {
    timers: BTreeMap<String, Timer>,
    /// The number of offline nodes, and when it last changed.
    outages: (usize, u64),
}

impl Debouncer {
    /// Applies the changes that are due, and returns whether there were any.
    pub fn update(
        &mut self,
        alerts: &mut Alerts,
        conditions: &Conditions,
        inputs: &Inputs,
        now: u64,
    ) -> bool {
        let mut changes = Vec::new();
        let mut is_due = false;
        let margin = self.settling_margin(conditions, now);
        let mut observe = |key: &String, node: &String, problem: &Problem, is_present| {
            let old = alerts.0.get(key);
            let revision = old.map_or(0, |old| old.revision);
            let lasted = self.measure(key, revision, is_present, now);
            let (phase, episodes) = next_phase(old, is_present, now);
            let is_upgrade = problem.code == Code::E_UPGRADE_STOPPED.as_str();
            let (elapsed, delay) = match (phase, old) {
                (Phase::Reminder, _) if problem.hint => return,
                (Phase::Reminder, Some(old)) if !old.is_open() => (lasted, WHILE_FLAPPING),
                (Phase::Reminder, Some(old)) if lasted >= OFFLINE.due => (old.age(now), REMINDER),
                (Phase::Reminder, _) => return,
                _ if is_event(problem) && conditions.is_failing_over => {
                    (lasted, WHILE_FAILING_OVER)
                }
                _ if is_event(problem) => (lasted, IMMEDIATE),
                (Phase::Firing | Phase::Flapping, _) if is_upgrade => (lasted, IMMEDIATE),
                // A retry may stop again within minutes, which needs another message.
                (Phase::Resolved, _) if is_upgrade => (lasted, ONLINE),
                _ if !is_outage(key) => (lasted, PROBLEM),
                (Phase::Resolved, _) => (lasted, ONLINE),
                _ => (lasted, OFFLINE),
            };
            is_due |= elapsed >= delay.due + margin;
            if elapsed >= delay.early {
                let alert = Alert {
                    revision: revision.saturating_add(1),
                    phase,
                    episodes,
                    changed_at: now,
                    node: node.clone(),
                    problem: Some(problem.clone()),
                    delivered: BTreeSet::new(),
                };
                changes.push((key.clone(), alert));
            }
        };
        for (key, (node, problem)) in &conditions.present {
            observe(key, node, problem, true);
        }
        for (key, alert) in &alerts.0 {
            if alert.is_open()
                && !conditions.present.contains_key(key)
                && !conditions.muted.contains(key)
                && let Some(problem) = &alert.problem
                && let Some(resolution) = conditions.resolution(inputs, &alert.node, problem)
            {
                observe(key, &alert.node, &resolution, false);
            }
        }
        self.timers
            .retain(|key, timer| now <= timer.seen_at + if is_outage(key) { 0 } else { MAX_GAP });
        let due = changes.into_iter().filter(|_| is_due);
        due.fold(false, |has_changed, (key, alert)| {
            alerts.insert(&key, alert) | has_changed
        })
    }

    /// Returns the seconds to add to each delay, because a node has just gone or returned.
    fn settling_margin(&mut self, conditions: &Conditions, now: u64) -> u64 {
        let count = conditions
            .present
            .keys()
            .filter(|key| is_outage(key))
            .count();
        if count != self.outages.0 {
            self.outages = (count, now);
        }
        SETTLING_TIME * u64::from(now < self.outages.1 + SETTLING_TIME)
    }

    /// Returns for how many seconds this revision has been present, or absent.
    fn measure(&mut self, key: &str, revision: u64, is_present: bool, now: u64) -> u64 {
        let is_same = |timer: &&Timer| timer.revision == revision && timer.is_present == is_present;
        let running = self.timers.get(key).filter(is_same);
        let since = running.map_or(now, |timer| timer.since);
        self.timers.insert(
            key.into(),
            Timer {
                revision,
                is_present,
                since,
                seen_at: now,
            },
        );
        now - since
    }
}

/// Returns the phase and the episode count of an alert's next message.
fn next_phase(old: Option<&Alert>, is_present: bool, now: u64) -> (Phase, u8) {
    match old.filter(|old| old.is_open() || old.age(now) < DAY) {
        None => (Phase::Firing, 1),
        Some(old) if !is_present => (Phase::Resolved, old.episodes),
        Some(old) if old.phase != Phase::Resolved => (Phase::Reminder, old.episodes),
        Some(old) if old.episodes < FLAPPING_EPISODES - 1 => (Phase::Firing, old.episodes + 1),
        Some(_) => (Phase::Flapping, FLAPPING_EPISODES),
    }
}
