//! The replicated table of alerts, which is also the delivery queue.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use hepto_base::Timestamp;
use hepto_cluster_status::Problem;
use hepto_diagnostic::{Code, Role, text};
use serde::{Deserialize, Serialize};

use super::compat;
use crate::message::{MAX_LINE_BYTES, sanitize, translate};

pub const HOUR: Duration = Duration::from_hours(1);
pub const DAY: Duration = Duration::from_hours(24);
/// Applies to offline nodes and to problems separately.
pub const MAX_ALERTS: usize = 256;
/// An alert that has not changed for this long is dropped, even if undelivered.
const RETENTION: Duration = Duration::from_hours(7 * 24);
/// A message that is later than this says so.
const NOTABLE_DELAY: Duration = Duration::from_secs(600);

/// The kind of an alert's latest message. The order breaks ties between senders.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Phase {
    Firing,
    Flapping,
    Reminder,
    Resolved,
}

/// The latest message about one condition.
#[derive(Clone, Serialize, Deserialize)]
pub struct Alert {
    /// Counts the messages, so that two senders that decide the same create the same revision.
    pub revision: u64,
    pub phase: Phase,
    /// How often the condition has started without a quiet day in between.
    pub episodes: u8,
    /// By the clock of the node that holds this copy.
    pub changed_at: Timestamp,
    pub node: String,
    /// Dropped once a closed alert has reached all targets.
    pub problem: Option<Problem>,
    /// The targets that have received this revision.
    pub delivered: BTreeSet<String>,
}

/// Whether a key stands for an offline node.
pub fn is_outage(key: &str) -> bool {
    !key.contains(' ')
}

/// Whether a key stands for a problem that several nodes may report.
pub fn is_cluster_wide(key: &str) -> bool {
    key.starts_with('*')
}

/// Whether a problem is a failed delivery to this target.
pub fn is_failure_of(problem: &Problem, target: &str) -> bool {
    problem.has_code(Code::W_NOTIFY_DELIVERY)
        && (problem.details.name(Role::Target) == Some(target)
            || compat::names_target(problem, target))
}

fn is_workload_or_site(problem: &Problem) -> bool {
    problem.code.starts_with("W-WORKLOAD") || problem.code.starts_with("W-SITE")
}

impl Alert {
    pub fn is_open(&self) -> bool {
        matches!(self.phase, Phase::Firing | Phase::Reminder)
    }

    pub fn is_quorum_loss(&self) -> bool {
        let problem = self.problem.as_ref();
        self.is_open() && problem.is_some_and(|problem| problem.has_code(Code::W_K3S_QUORUM))
    }

    pub fn age(&self, now: Timestamp) -> Duration {
        now.duration_since(self.changed_at)
    }

    /// A target's own failure goes only to the others.
    pub fn is_pending(&self, target: &str) -> bool {
        let is_own_failure = |problem| is_failure_of(problem, target);
        !self.delivered.contains(target) && !self.problem.as_ref().is_none_or(is_own_failure)
    }

    /// Returns its paragraph of a message.
    pub fn lines(&self, french: bool, now: Timestamp) -> Vec<String> {
        let Some(problem) = &self.problem else {
            return Vec::new();
        };
        let what = match &problem.what_fr {
            Some(translation) if french => translation,
            _ => &problem.what,
        };
        let fix = match &problem.fix_fr {
            Some(translation) if french => Some(translation),
            _ => problem.fix.as_ref(),
        };
        let is_own = !problem.is_about_application();
        // An older sender drops the subjects of the messages that are always about the node.
        let names_node = problem.details.name(Role::Node) == Some(&self.node)
            || problem.has_code(Code::W_NOTIFY_OFFLINE)
            || problem.has_code(Code::I_NOTIFY_RESOLVED);
        let what = if is_own && !names_node {
            format!("{}: {what}", self.node)
        } else {
            what.clone()
        };
        let mut lines = match self.phase {
            Phase::Firing | Phase::Flapping => vec![what],
            Phase::Reminder => vec![translate(&text!(notify_reminder, what), french)],
            Phase::Resolved if problem.code == Code::I_NOTIFY_RESOLVED.as_str() => {
                vec![translate(&text!(notify_resolved, what), french)]
            }
            // A phone may show only the first line, in which the old text would read as current.
            Phase::Resolved => {
                let code = &problem.code;
                let subject = if is_own {
                    Some(&*self.node)
                } else {
                    problem.subject().or(compat::missing_subject(problem))
                };
                let ended = match subject {
                    Some(subject) => text!(notify_ended, subject, code),
                    None => text!(notify_ended_for_application, code),
                };
                Vec::from([ended, text!(notify_earlier, what)].map(|line| translate(&line, french)))
            }
        };
        let mut notes = Vec::new();
        if let Some(fix) = fix
            && self.phase != Phase::Resolved
        {
            if is_workload_or_site(problem) {
                notes.push(text!(notify_administrator));
            }
            notes.push(text!(notify_fix, fix = format!("{fix} [{}]", problem.code)));
        }
        if self.phase == Phase::Flapping {
            notes.push(text!(notify_flapping));
        }
        let delay = self.age(now);
        if delay > NOTABLE_DELAY {
            notes.push(text!(notify_delayed, delay));
        }
        lines.extend(notes.iter().map(|note| translate(note, french)));
        lines
    }
}

/// Alerts by key. The methods that change them return whether anything changed.
#[derive(Clone, Default, Serialize, Deserialize)]
pub struct Alerts(pub BTreeMap<String, Alert>);

impl Alerts {
    /// Stores an alert, unless the table is full of open or undelivered ones.
    pub fn insert(&mut self, key: &str, mut alert: Alert) -> bool {
        let similar = self
            .0
            .iter()
            .filter(|(other, _)| is_outage(other) == is_outage(key));
        if !self.0.contains_key(key) && similar.clone().count() >= MAX_ALERTS {
            let finished =
                similar.filter(|(_, old)| old.problem.is_none() && alert.problem.is_some());
            let Some((oldest, _)) = finished.min_by_key(|(_, old)| old.changed_at) else {
                return false;
            };
            self.0.remove(&oldest.clone());
        }
        if let Some(problem) = &mut alert.problem {
            for text in problem.texts_mut() {
                *text = sanitize(text, MAX_LINE_BYTES);
            }
            problem.limit_details();
        }
        self.0.insert(key.into(), alert);
        true
    }

    /// Merges the table that another sender sent at `sent_at` by its own clock.
    pub fn merge(&mut self, other: Alerts, sent_at: Timestamp, now: Timestamp) -> bool {
        let mut has_changed = false;
        for (key, mut theirs) in other.0 {
            theirs.changed_at = now - theirs.age(sent_at);
            let version = (theirs.revision, theirs.phase);
            match self.0.get_mut(&key) {
                Some(ours) if (ours.revision, ours.phase) > version => {}
                Some(ours) if (ours.revision, ours.phase) == version => {
                    has_changed |= !theirs.delivered.is_subset(&ours.delivered);
                    ours.delivered.extend(theirs.delivered);
                }
                _ => has_changed |= self.insert(&key, theirs),
            }
        }
        has_changed
    }

    /// Drops what no target needs any more. Every sender does so by itself.
    pub fn prune(&mut self, targets: &[&str], now: Timestamp) {
        self.0.retain(|_, alert| {
            if !alert.is_open() && !targets.iter().any(|target| alert.is_pending(target)) {
                alert.problem = None;
            }
            alert.age(now) < RETENTION && !targets.is_empty()
        });
    }

    /// Returns the queue of a target: new alerts first, and among them offline nodes.
    pub fn pending(&self, target: &str) -> Vec<(&String, &Alert)> {
        let pending = self.0.iter().filter(|(_, alert)| alert.is_pending(target));
        let mut pending: Vec<_> = pending.collect();
        pending.sort_by_key(|(key, alert)| (alert.phase, !is_outage(key)));
        pending
    }
}
