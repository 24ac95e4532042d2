//! Decides when a condition has lasted, or been absent, long enough for a message.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use hepto_base::Timestamp;
use hepto_cluster_status::Problem;
use hepto_diagnostic::Code;

use super::alerts::{Alert, Alerts, DAY, Phase, is_outage};
use super::conditions::{Conditions, is_event};
use super::inputs::Inputs;

/// The time until a change causes a message, and until it may join another change's message.
struct Delay {
    due: Duration,
    early: Duration,
}

const OFFLINE: Delay = Delay {
    due: Duration::from_secs(300),
    early: Duration::from_secs(240),
};
const ONLINE: Delay = Delay {
    due: Duration::from_secs(120),
    early: Duration::from_secs(30),
};
/// Also for its resolution: a restarted master needs five minutes to find all problems again.
const PROBLEM: Delay = Delay {
    due: Duration::from_secs(600),
    early: Duration::from_secs(360),
};
const IMMEDIATE: Delay = Delay {
    due: Duration::ZERO,
    early: Duration::ZERO,
};
/// The failovers of a whole node share a message.
const WHILE_FAILING_OVER: Delay = Delay {
    due: Duration::from_secs(300),
    early: Duration::ZERO,
};
const WHILE_FLAPPING: Delay = Delay {
    due: Duration::from_mins(120),
    early: Duration::from_mins(115),
};
const REMINDER: Delay = Delay {
    due: DAY,
    early: Duration::from_hours(12),
};
/// A problem that disappears for less time, as in a crash loop, counts as continuous.
const MAX_GAP: Duration = Duration::from_secs(120);
/// The nodes of one home lose and regain their sessions within this time. Waiting for the
/// others keeps their alerts in step.
const SETTLING_TIME: Duration = Duration::from_secs(60);
const FLAPPING_EPISODES: u8 = 3;

/// An uninterrupted observation.
struct Timer {
    /// The alert's revision, and whether its condition is present.
    revision: u64,
    is_present: bool,
    since: Timestamp,
    seen_at: Timestamp,
}

/// This sender's timers.
#[derive(Default)]
pub struct Debouncer {
    timers: BTreeMap<String, Timer>,
    /// The number of offline nodes.
    outage_count: usize,
    outages_changed_at: Timestamp,
}

impl Debouncer {
    /// Applies the changes that are due, and returns whether there were any.
    pub fn update(
        &mut self,
        alerts: &mut Alerts,
        conditions: &Conditions,
        inputs: &Inputs,
        now: Timestamp,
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
            let is_quorum = problem.has_code(Code::W_K3S_QUORUM);
            let is_urgent =
                problem.rules().is_urgent && matches!(phase, Phase::Firing | Phase::Flapping);
            let (elapsed, delay) = match (phase, old) {
                (Phase::Reminder, _) if problem.hint => return,
                (Phase::Reminder, Some(old)) if !old.is_open() => (lasted, WHILE_FLAPPING),
                (Phase::Reminder, Some(old)) if lasted >= OFFLINE.due => (old.age(now), REMINDER),
                (Phase::Reminder, _) => return,
                _ if is_event(problem) && conditions.is_failing_over => {
                    (lasted, WHILE_FAILING_OVER)
                }
                _ if is_event(problem) => (lasted, IMMEDIATE),
                _ if is_urgent => (lasted, IMMEDIATE),
                // A retry may stop again within minutes, which needs another message.
                (Phase::Resolved, _) if is_upgrade || is_quorum => (lasted, ONLINE),
                _ if !is_outage(key) => (lasted, PROBLEM),
                (Phase::Resolved, _) => (lasted, ONLINE),
                _ => (lasted, OFFLINE),
            };
            is_due |= is_urgent || elapsed >= delay.due + margin;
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
                && !conditions.hidden.contains(key)
                && let Some(problem) = &alert.problem
                && let Some(resolution) = conditions.resolution(inputs, &alert.node, problem)
            {
                observe(key, &alert.node, &resolution, false);
            }
        }
        self.timers.retain(|key, timer| {
            let max_gap = if is_outage(key) {
                Duration::ZERO
            } else {
                MAX_GAP
            };
            now <= timer.seen_at + max_gap
        });
        if !is_due {
            return false;
        }
        let mut has_changed = false;
        for (key, alert) in changes {
            has_changed |= alerts.insert(&key, alert);
        }
        has_changed
    }

    /// Returns the time to add to each delay, because a node has just gone or returned.
    fn settling_margin(&mut self, conditions: &Conditions, now: Timestamp) -> Duration {
        let count = conditions
            .present
            .keys()
            .filter(|key| is_outage(key))
            .count();
        if count != self.outage_count {
            self.outage_count = count;
            self.outages_changed_at = now;
        }
        if now < self.outages_changed_at + SETTLING_TIME {
            SETTLING_TIME
        } else {
            Duration::ZERO
        }
    }

    /// Returns for how long this revision has been present, or absent.
    fn measure(&mut self, key: &str, revision: u64, is_present: bool, now: Timestamp) -> Duration {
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
        now.duration_since(since)
    }
}

/// Returns the phase and the episode count of an alert's next message.
fn next_phase(old: Option<&Alert>, is_present: bool, now: Timestamp) -> (Phase, u8) {
    match old.filter(|old| old.is_open() || old.age(now) < DAY) {
        None => (Phase::Firing, 1),
        Some(old) if !is_present => (Phase::Resolved, old.episodes),
        Some(old) if old.phase != Phase::Resolved => (Phase::Reminder, old.episodes),
        Some(old) if old.episodes < FLAPPING_EPISODES - 1 => (Phase::Firing, old.episodes + 1),
        Some(_) => (Phase::Flapping, FLAPPING_EPISODES),
    }
}
