//! The plan and the summary of a command for a whole node, as text.

use std::collections::BTreeMap;

use hepto_base::{Seconds, Timestamp, plain_text, table};
use hepto_status::format::{duration, rfc3339};
use hepto_volume::command::batch::Action;

use super::report::{ApplicationReport, ApplicationState, NodeReport};

/// Returns what a person confirms.
pub(super) fn plan(action: &Action, report: &NodeReport, now: Timestamp) -> String {
    let node = &report.node;
    let details = details(action, report, now);
    if !report
        .applications
        .iter()
        .any(|entry| entry.state == ApplicationState::Planned)
    {
        return details;
    }
    let downtime = "Their pods stop while the last changes are copied. Pods without a claim restart to follow them.";
    let consequence = match action {
        Action::Failover { .. } => format!(
            "The applications start from their newest backups. Later writes are MISSING there; if {node} returns, they are kept as diverged copies.\n\
             Make sure that {node} is off or has lost these volumes. Otherwise two nodes may write at the same time."
        ),
        Action::Move { .. } => {
            format!("The applications move off {node} with their latest writes. {downtime}")
        }
        Action::Failback => format!(
            "The applications return to {node} with their latest writes, and its diverged copies are kept. {downtime}"
        ),
        Action::Discard => format!(
            "These diverged copies from {node} are DELETED, with the writes that only they contain.\n\
             To keep some, pass --except NAMESPACE, or first run: hepto-node volume restore VOLUME --snapshot ID --into CLAIM"
        ),
    };
    format!("{details}{consequence}\n")
}

/// Returns the table of the plan, with its warnings and obstacles.
pub(super) fn details(action: &Action, report: &NodeReport, now: Timestamp) -> String {
    let node = &report.node;
    let entries = report.applications.iter();
    let overview = match action {
        Action::Discard if report.applications.is_empty() => {
            format!("nothing to do: no diverged copy from {node} is known\n")
        }
        Action::Failback if report.applications.is_empty() => {
            format!("nothing to do: no application has to return to {node}\n")
        }
        _ if report.applications.is_empty() => {
            format!("nothing to do: no application has to leave {node}\n")
        }
        Action::Discard => table(
            &["APPLICATION", "STATE", "DIVERGED COPIES OF"],
            entries.map(|entry| {
                [
                    entry.namespace.clone(),
                    label(entry.state).into(),
                    entry.volumes.join(", "),
                ]
            }),
        ),
        _ => table(
            &[
                "APPLICATION",
                "STATE",
                "TARGET",
                "ESTIMATE",
                "GIVES UP",
                "CLAIMS",
            ],
            entries.map(|entry| row(action, entry, now)),
        ),
    };
    overview + &notes(report)
}

fn row(action: &Action, entry: &ApplicationReport, now: Timestamp) -> [String; 6] {
    let loss = match (entry.backup_time, action) {
        (Some(time), _) => format!(
            "writes after {} ({} ago)",
            rfc3339(time),
            duration(now.duration_since(time))
        ),
        (None, Action::Failover { .. }) => "-".into(),
        _ if entry.state != ApplicationState::Planned => "-".into(),
        _ if entry.warnings.is_empty() => "nothing".into(),
        _ => "see the warnings".into(),
    };
    let claims: Vec<_> = entry
        .volumes
        .iter()
        .filter_map(|name| name.rsplit('/').next())
        .collect();
    [
        entry.namespace.clone(),
        label(entry.state).into(),
        entry.target.as_deref().unwrap_or("-").into(),
        entry.estimate_s.map_or("-".into(), estimate),
        loss,
        claims.join(", "),
    ]
}

/// Rounds up, by at most a third beyond the first half minute.
fn estimate(Seconds(seconds): Seconds) -> String {
    match seconds {
        ..180 => format!("{} s", seconds.next_multiple_of(10)),
        180..10_800 => format!("{} min", seconds.div_ceil(60)),
        _ => format!("{} h", seconds.div_ceil(3600)),
    }
}

fn label(state: ApplicationState) -> &'static str {
    match state {
        ApplicationState::Done => "done",
        ApplicationState::Started => "started",
        ApplicationState::Planned => "planned",
        ApplicationState::Skipped => "skipped",
        ApplicationState::Blocked => "BLOCKED",
        ApplicationState::Failed => "FAILED",
    }
}

/// Lists the warnings, and then the errors. Each appears once, with all its applications.
fn notes(report: &NodeReport) -> String {
    let mut groups = BTreeMap::<_, Vec<&str>>::new();
    for entry in &report.applications {
        let warnings = entry.warnings.iter().map(|warning| (None, warning.clone()));
        let error = entry
            .error
            .iter()
            .map(|error| (Some(entry.state), error.to_string()));
        for key in warnings.chain(error) {
            groups.entry(key).or_default().push(&entry.namespace);
        }
    }
    let mut text = String::new();
    for warning in &report.warnings {
        text += &format!("warning: {warning}\n");
    }
    for ((state, note), mut names) in groups {
        names.dedup();
        text += &format!(
            "{}: {}: {note}\n",
            state.map_or("warning", label),
            names.join(", ")
        );
    }
    // They quote other nodes and pods.
    text.lines().map(|line| plain_text(line) + "\n").collect()
}

/// Returns the result, and the next command. That ends with the options in `target`.
pub(super) fn summary(action: &Action, report: &NodeReport, target: &str) -> String {
    let NodeReport {
        operation, node, ..
    } = report;
    let mut counts = BTreeMap::<_, usize>::new();
    let mut targets = BTreeMap::<_, Vec<&str>>::new();
    for entry in &report.applications {
        *counts.entry(entry.state).or_default() += 1;
        if let (ApplicationState::Done, Some(to)) = (entry.state, &entry.target) {
            targets.entry(to).or_default().push(&entry.namespace);
        }
    }
    let mut text = notes(report);
    for (to, names) in targets {
        text += &format!("now on {to}: {}\n", names.join(", "));
    }
    let totals: Vec<_> = counts
        .iter()
        .map(|(state, count)| format!("{count} {}", label(*state)))
        .collect();
    text += &format!("{node}: {operation}: {}\n", totals.join(", "));
    if !report.is_success() {
        text += "Run the same command again to retry the others.\n";
    } else if matches!(action, Action::Failover { .. } | Action::Move { .. }) {
        text +=
            &format!("Once {node} is back in service: hepto-node volume failback {node}{target}\n");
    }
    text
}

#[cfg(test)]
mod tests {
    use hepto_diagnostic::diagnostic;

    use super::*;

    #[test]
    fn common_obstacle_is_listed_once_and_fails_the_command() {
        let blocked = |name: &str| ApplicationReport {
            namespace: name.into(),
            state: ApplicationState::Blocked,
            error: Some(diagnostic!(E_VOLUME_REFUSED::no_target)),
            ..ApplicationReport::default()
        };
        let blog = ApplicationReport {
            namespace: "blog".into(),
            target: Some("happy".into()),
            estimate_s: Some(Seconds(112)),
            backup_time: Some(Timestamp(0)),
            ..ApplicationReport::default()
        };
        let mut report = NodeReport {
            operation: "failover",
            node: "doc".into(),
            applications: vec![blog, blocked("chat"), blocked("wiki")],
            ..NodeReport::default()
        };
        let action = Action::Failover {
            to: None,
            force: false,
        };
        let text = plan(&action, &report, Timestamp(240));
        for part in [
            "happy",
            "120 s",
            "writes after 1970-01-01T00:00:00Z (4 min ago)",
            "BLOCKED: chat, wiki: ",
        ] {
            assert_eq!(text.matches(part).count(), 1, "{part}: {text}");
        }
        report.applications[0].state = ApplicationState::Done;
        let text = summary(&action, &report, "");
        assert!(
            text.contains("now on happy: blog\ndoc: failover: 1 done, 2 BLOCKED\n"),
            "{text}"
        );
        assert!(!report.is_success());
    }
}
