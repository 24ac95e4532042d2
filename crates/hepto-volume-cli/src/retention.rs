//! `volume retention`, and the result of a named backup.

use std::collections::{BTreeMap, BTreeSet};
use std::process::ExitCode;

use hepto_base::table;
use hepto_control::terminal::print_report;
use hepto_diagnostic::{Diagnostic, Exit, diagnostic};
use hepto_volume::command::Plan;
use hepto_volume::core::retention::NodeState;
use hepto_volume::model::Retention;
use schemars::JsonSchema;
use serde::Serialize;

use crate::args::RetentionArgs;
use crate::confirm::confirm;
use crate::session::{LocalNode, Session};

/// The output of `volume retention --json`.
#[derive(Debug, Serialize, JsonSchema)]
pub struct RetentionReport {
    /// The namespace, or `node.NODE`.
    namespace: String,
    /// For how many days a daily backup is kept.
    days: u16,
    /// For how many months a monthly backup is kept.
    months: u16,
    /// The state on each backup node: `applied`, `pending`, `unknown` if it is offline, or `unsupported` by its release.
    nodes: BTreeMap<String, &'static str>,
    /// The named backups, each with the nodes that have reported it.
    named_backups: BTreeMap<String, BTreeSet<String>>,
}

pub fn run(args: &RetentionArgs) -> anyhow::Result<ExitCode> {
    let session = Session::open(&LocalNode::find(&args.common.target)?)?;
    let application = args.namespace.trim_end_matches('/');
    let mut status = session.run(session.admin.retention(application))?;
    let is_change = args.days.is_some() || args.months.is_some();
    if is_change {
        let old = &status.retention;
        let new = Retention::new(
            args.days.unwrap_or(old.days),
            args.months.unwrap_or(old.months),
        );
        let prompt = format!(
            "{application} keeps {}, and will keep {}.\nOlder backups are then DELETED unless they have a name, also those of deleted claims.",
            describe(old),
            describe(&new)
        );
        if !new.covers(old) && !confirm(&prompt, args.yes)? {
            return Ok(Exit::Failed.into());
        }
        session.run(session.admin.set_retention(application, old, new))?;
        status = session.run(session.admin.retention(application))?;
    }
    let nodes = status.nodes.iter();
    let report = RetentionReport {
        namespace: application.to_owned(),
        days: status.retention.days,
        months: status.retention.months,
        nodes: nodes
            .clone()
            .map(|(node, state)| (node.clone(), state_name(*state)))
            .collect(),
        named_backups: status.names,
    };
    print_report(args.common.json, &report, || text(&report))?;
    let problems: Vec<_> = nodes
        .filter_map(|(node, state)| state.problem(application, node))
        .collect();
    for problem in &problems {
        eprintln!("warning: {}", with_fix(problem));
    }
    if is_change && !problems.is_empty() {
        return Err(diagnostic!(E_VOLUME_RETENTION::unconfirmed, application).into());
    }
    Ok(ExitCode::SUCCESS)
}

/// Formats a diagnostic as a warning.
pub fn with_fix(problem: &Diagnostic) -> String {
    format!("{}; {}", problem.message(), problem.fix_or_default())
}

fn state_name(state: NodeState) -> &'static str {
    match state {
        NodeState::Applied => "applied",
        NodeState::Unknown => "unknown",
        NodeState::Pending => "pending",
        NodeState::Unsupported => "unsupported",
    }
}

fn describe(retention: &Retention) -> String {
    format!(
        "{} daily and {} monthly backups",
        retention.days, retention.months
    )
}

fn list(nodes: &BTreeSet<String>) -> String {
    nodes.iter().cloned().collect::<Vec<_>>().join(", ")
}

fn text(report: &RetentionReport) -> String {
    let retention = describe(&Retention::new(report.days, report.months));
    let mut sections = vec![format!("{} keeps {retention}\n", report.namespace)];
    if !report.nodes.is_empty() {
        let rows = report
            .nodes
            .iter()
            .map(|(node, state)| [node.clone(), (*state).to_owned()]);
        sections.push(table(&["BACKUP NODE", "RETENTION"], rows));
    }
    if !report.named_backups.is_empty() {
        let rows = report
            .named_backups
            .iter()
            .map(|(name, nodes)| [name.escape_debug().to_string(), list(nodes)]);
        sections.push(table(&["NAMED BACKUP", "STORED ON"], rows));
    }
    sections.join("\n")
}

/// Compares the `result` of a named backup with what the backup nodes have stored.
pub fn confirm_name(
    session: &Session,
    plan: &Plan,
    result: Result<(), Diagnostic>,
    warnings: &mut Vec<String>,
) -> Result<(), Diagnostic> {
    let Some(name) = &plan.backup_name else {
        return result;
    };
    let application = &plan.application;
    let status = match session.run(session.admin.retention(application)) {
        Ok(status) => status,
        Err(error) => return result.and(Err(error)),
    };
    let Some(nodes) = status.names.get(name) else {
        return result.and(Err(diagnostic!(
            E_BACKUP_NAME::unknown,
            subject = application,
            name
        )));
    };
    if result.is_err() {
        eprintln!(
            "warning: {name} exists on {}, but may lack volumes; `hepto-node volume history` shows it, and \
             `hepto-node volume erase {application} --name {name}` frees the name",
            list(nodes)
        );
    }
    for (node, state) in &status.nodes {
        if *state == NodeState::Unsupported {
            warnings.extend(state.problem(application, node).as_ref().map(with_fix));
        }
    }
    result
}
