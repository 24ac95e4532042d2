//! The keys of the alerts, on which all senders must agree.
//!
//! A key is `NODE CODE SUBJECTS`, with `*` as the node of a cluster-wide problem. It contains a
//! space, unlike the key of an offline node, which is its name.
//!
//! Earlier releases derive keys from the text. New alerts get such a key while one of them is a
//! sender. An alert keeps its key after the upgrade, so it is neither repeated nor resolved.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use hepto_base::Timestamp;
use hepto_cluster_status::Problem;

use super::alerts::{Alert, Alerts, DAY, Phase, is_outage};
use super::compat;
use super::inputs::Inputs;

const MAX_KEY_BYTES: usize = 1000;
/// An older sender resolves an alert whose key it does not know after ten minutes.
const MAX_DELIVERY_WAIT: Duration = Duration::from_secs(300);

/// Finds the key of each problem.
pub struct Keys<'a> {
    alerts: &'a Alerts,
    has_older_sender: bool,
    now: Timestamp,
    /// The keys of the open alerts, by the key that an earlier release gives their problems.
    by_older_key: BTreeMap<String, &'a String>,
    /// The same, by the key that this release gives them.
    by_typed_key: BTreeMap<String, &'a String>,
    /// The older keys of the reported problems that have subjects.
    with_subjects: BTreeSet<String>,
}

impl<'a> Keys<'a> {
    pub fn new(
        alerts: &'a Alerts,
        inputs: &Inputs,
        has_older_sender: bool,
        now: Timestamp,
    ) -> Keys<'a> {
        let mut by_older_key = BTreeMap::new();
        let mut by_typed_key = BTreeMap::new();
        for (key, alert) in alerts.0.iter().filter(|(_, alert)| alert.is_open()) {
            if let Some(problem) = &alert.problem {
                by_older_key.insert(compat::key(&alert.node, problem), key);
                by_typed_key.extend(typed_key(&alert.node, problem).map(|typed| (typed, key)));
            }
        }
        let mut with_subjects = BTreeSet::new();
        for node in &inputs.status.nodes {
            if inputs.is_online(&node.name) {
                let problems = node.summary.iter().flat_map(|summary| &summary.problems);
                let typed = problems.filter(|problem| problem.details.subjects.is_some());
                with_subjects.extend(typed.map(|problem| compat::key(&node.name, problem)));
            }
        }
        Keys {
            alerts,
            has_older_sender,
            now,
            by_older_key,
            by_typed_key,
            with_subjects,
        }
    }

    /// Returns `None` if the problem has no subjects, and another node reports it with them.
    pub fn of(&self, node: &str, problem: &Problem) -> Option<String> {
        let older = compat::key(node, problem);
        let Some(typed) = typed_key(node, problem) else {
            if self.with_subjects.contains(&older) {
                return None;
            }
            let alias = self.by_older_key.get(&older).copied();
            return Some(self.in_use([alias, Some(&older)]).unwrap_or(older));
        };
        if self.has_older_sender {
            // Until `restore_older_keys` moves it.
            let is_open = self.alerts.0.get(&typed).is_some_and(Alert::is_open);
            return Some(if is_open { typed } else { older });
        }
        // Several problems may share an older key. Subjects tell which one its alert is about.
        let stored = self
            .alerts
            .0
            .get(&older)
            .and_then(|own| own.problem.as_ref());
        let may_match = stored.is_none_or(|stored| {
            stored.details.subjects.is_none() || stored.identity() == problem.identity()
        });
        let alias = self.by_typed_key.get(&typed).copied();
        let candidates = [Some(&typed), alias, may_match.then_some(&older)];
        Some(self.in_use(candidates).unwrap_or(typed))
    }

    /// Returns the key with an open alert, or else with the latest one that counts for flapping.
    fn in_use<const N: usize>(&self, keys: [Option<&String>; N]) -> Option<String> {
        let keys = keys.into_iter().flatten();
        keys.filter_map(|key| Some((key, self.alerts.0.get(key)?)))
            .filter(|(_, alert)| {
                alert.is_open() || (alert.episodes > 0 && alert.age(self.now) < DAY)
            })
            .max_by_key(|(_, alert)| (alert.is_open(), alert.changed_at))
            .map(|(key, _)| key.clone())
    }
}

fn typed_key(node: &str, problem: &Problem) -> Option<String> {
    let scope = if problem.cluster_wide { "*" } else { node };
    let mut key = format!("{scope} {}", problem.identity()?);
    key.truncate(key.floor_char_boundary(MAX_KEY_BYTES));
    Some(key)
}

/// Moves the open alerts to the keys that an older sender expects, as after a rollback. Returns
/// whether there were any.
pub fn restore_older_keys(alerts: &mut Alerts, targets: &[&str], now: Timestamp) -> bool {
    let mut has_changed = false;
    let mut moves = Vec::new();
    for (key, alert) in alerts.0.iter().filter(|(key, _)| !is_outage(key)) {
        // A delivery in progress confirms the key that it has started with.
        let is_pending = targets.iter().any(|target| alert.is_pending(target));
        if let Some(problem) = &alert.problem
            && alert.is_open()
            && (!is_pending || alert.age(now) >= MAX_DELIVERY_WAIT)
            && typed_key(&alert.node, problem).as_ref() == Some(key)
        {
            moves.push((key.clone(), compat::key(&alert.node, problem), is_pending));
        }
    }
    for (key, older, is_pending) in moves {
        let alert = alerts.0[&key].clone();
        let is_moved = match alerts.0.get(&older) {
            _ if older == key => false,
            Some(existing) if existing.is_open() => !is_pending,
            existing => {
                let next = existing.map_or(0, |existing| existing.revision.saturating_add(1));
                let revision = alert.revision.max(next);
                alerts.insert(
                    &older,
                    Alert {
                        revision,
                        ..alert.clone()
                    },
                )
            }
        };
        if is_moved {
            // A removed alert would return with the next push.
            let tombstone = Alert {
                revision: alert.revision.saturating_add(1),
                phase: Phase::Resolved,
                episodes: 0,
                problem: None,
                ..alert
            };
            has_changed |= alerts.insert(&key, tombstone);
        }
    }
    has_changed
}
