//! `hepto-node master move`: one change of the masters adds the new one, and another removes the old
//! one. etcd replicates the data, so no write is lost. The command has no state of its own: the
//! current list determines the remaining steps.

mod departure;
pub(crate) mod steps;

use std::process::ExitCode;
use std::thread;
use std::time::{Duration, Instant};

use clap::Args;
use hepto_base::name::NodeName;
use hepto_config::Config;
use hepto_control::node_selection;
use hepto_diagnostic::diagnostic;
use hepto_notify::NotifyReport;
use hepto_status::StatusClient;

use self::departure::Departure;
use self::steps::Handover;
use super::ChangeOptions;
use super::session::Session;
use crate::plan;
use crate::survey::Survey;

const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// Longer than the node waits for the other senders.
const NOTIFY_RESPONSE_TIMEOUT: Duration = Duration::from_secs(15);
/// The other nodes may offer no space, so the move continues afterwards.
const SNAPSHOT_TIMEOUT: Duration = Duration::from_secs(300);

/// Arguments of `master move`.
#[derive(Debug, Args)]
pub struct MoveArgs {
    /// The agent that becomes a master; its owner first runs `hepto-node master accept`
    #[arg(value_name = "NODE")]
    name: NodeName,
    /// The master that it replaces; by default this one
    #[arg(long, value_name = "MASTER")]
    from: Option<NodeName>,
    #[command(flatten)]
    options: ChangeOptions,
}

/// Starts or continues the move.
pub fn run(args: MoveArgs) -> anyhow::Result<ExitCode> {
    let session = Session::open(&args.options)?;
    let survey = session.survey()?;
    let new = &args.name;
    for node in args.from.iter().chain([new]) {
        let is_known = survey.nodes.contains_key(node) || survey.masters.contains(node);
        anyhow::ensure!(is_known, diagnostic!(E_HANDOVER_NODE::unknown, node));
    }
    let from = args.from.as_ref().unwrap_or(&survey.own);
    let handover = Handover::plan(&survey, from, new)?;
    let mut lines = plan::describe(&survey, &handover.target);
    lines.extend(handover.describe());
    if !session.confirm(&lines)? {
        return Ok(ExitCode::SUCCESS);
    }

    let (config, _) = node_selection::running_config(&session.run)?;
    let has_second_step = handover.intermediate != handover.target;
    if let Err(error) = session.change(&survey.masters, &handover.intermediate) {
        // Another run may be ahead. Even one that was killed may have a proposal in flight.
        let has_target = |survey: Survey| survey.masters == handover.target;
        let is_overtaken = has_second_step && session.survey().is_ok_and(has_target);
        if !is_overtaken {
            return Err(error);
        }
    }
    if has_second_step {
        if handover.target.len() == 1 && *new != survey.own {
            wait_for_notification_settings(&session, new)?;
            wait_for_snapshot(&session, &config, new);
        }
        session.change(&handover.intermediate, &handover.target)?;
    }
    let Some(old) = &handover.old else {
        eprintln!("{new} is the master");
        return Ok(ExitCode::SUCCESS);
    };
    eprintln!("{new} has replaced {old} as a master");
    print_departure(&session, old, new)?;
    Ok(ExitCode::SUCCESS)
}

/// Prints what the cluster still needs `old` for. The commands are for the master `new`.
pub fn print_departure(session: &Session, old: &NodeName, new: &NodeName) -> anyhow::Result<()> {
    let (config, _) = node_selection::running_config(&session.run)?;
    for line in Departure::inspect(&session.run, &config, old)?.advice(old, new) {
        eprintln!("{line}");
    }
    Ok(())
}

/// Waits until `node` has this master's notification settings, which a former master erases.
pub fn wait_for_notification_settings(session: &Session, node: &NodeName) -> anyhow::Result<()> {
    let name = node.to_string();
    let is_confirmed = wait_until(session.remaining(), || {
        if is_demoted(session)? {
            return Ok(true);
        }
        let report: NotifyReport = node_selection::connect(&session.run)?.call_service(
            hepto_notify::SERVICE_NAME,
            &hepto_notify::Command::default(),
            NOTIFY_RESPONSE_TIMEOUT,
        )?;
        let has_settings = report.senders.contains(&name) && !report.unconfirmed.contains(&name);
        Ok(report.targets.is_empty() || has_settings)
    });
    anyhow::ensure!(is_confirmed, diagnostic!(E_HANDOVER_NOTIFY, node));
    Ok(())
}

/// A takeover needs a snapshot of the master that it replaces, so those of the old one do not help.
fn wait_for_snapshot(session: &Session, config: &Config, node: &NodeName) {
    let has_copy = || {
        let status = node_selection::connect(&session.run)?.cluster_status()?;
        Ok(status.nodes.iter().any(|member| {
            member.name == node.as_str()
                && member.reports(|summary| !summary.snapshot_on.is_empty())
        }))
    };
    let settings = &config.snapshot;
    if settings.recipient.is_some() && settings.every.is_some() && settings.agents > 0 {
        eprintln!("waiting until another node has a snapshot of {node}");
        if wait_until(SNAPSHOT_TIMEOUT.min(session.remaining() / 2), has_copy) {
            return;
        }
    }
    eprintln!("warning: {}", diagnostic!(W_HANDOVER_SNAPSHOT, node));
}

/// Whether another run has removed this master, so that there is nothing left to wait for.
fn is_demoted(session: &Session) -> anyhow::Result<bool> {
    let survey = session.survey()?;
    Ok(!survey.masters.contains(&survey.own))
}

/// Returns `false` after the timeout. Errors are retried, because the node may be reloading.
fn wait_until(timeout: Duration, condition: impl Fn() -> anyhow::Result<bool>) -> bool {
    let start = Instant::now();
    while !condition().unwrap_or(false) {
        if start.elapsed() >= timeout {
            return false;
        }
        thread::sleep(POLL_INTERVAL);
    }
    true
}
