//! Turns the alerts of one message into one paragraph for each cause.

use hepto_base::Timestamp;
use hepto_cluster_status::{Application, Group, group};
use hepto_diagnostic::text;

use super::alerts::{Alert, Phase, is_cluster_wide};
use crate::message::translate;

/// Takes the alerts with their keys, sorted by phase.
pub fn paragraphs(
    pending: &[(&String, &Alert)],
    applications: &[Application],
    french: bool,
    now: Timestamp,
) -> Vec<Vec<String>> {
    let mut paragraphs = Vec::new();
    for alerts in pending.chunk_by(|(_, first), (_, second)| first.phase == second.phase) {
        let (cluster_wide, own): (Vec<_>, Vec<_>) = alerts
            .iter()
            .copied()
            .partition(|(key, _)| is_cluster_wide(key));
        let by_node = own.chunk_by(|(_, first), (_, second)| first.node == second.node);
        for alerts in by_node.chain([&cluster_wide[..]]) {
            let problems = alerts.iter().flat_map(|(_, alert)| &alert.problem);
            for group in group(problems.collect(), Vec::new(), applications) {
                let first = alerts
                    .iter()
                    .find(|(_, alert)| alert.problem.as_ref() == group.problems().next());
                paragraphs.extend(first.map(|(_, alert)| lines(alert, &group, french, now)));
            }
        }
    }
    paragraphs
}

fn lines(first: &Alert, group: &Group, french: bool, now: Timestamp) -> Vec<String> {
    let alert = Alert {
        problem: Some(group.headline.clone()),
        ..first.clone()
    };
    let mut lines = alert.lines(french, now);
    for what in group.notes(french) {
        lines.push(match alert.phase {
            Phase::Resolved => translate(&text!(notify_resolved, what), french),
            _ => what,
        });
    }
    if group.is_abridged() && alert.phase != Phase::Resolved {
        lines.push(translate(&text!(notify_details), french));
    }
    lines
}
