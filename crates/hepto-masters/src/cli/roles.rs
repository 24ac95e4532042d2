//! `hepto-node master promote` and `master demote`.

use std::process::ExitCode;

use anyhow::bail;
use clap::Args;
use hepto_base::name::NodeName;
use hepto_control::terminal::print;
use hepto_diagnostic::diagnostic;

use super::handover::{print_departure, wait_for_notification_settings};
use super::session::{ChangeOptions, Session};
use crate::plan;
use crate::survey::{Survey, select};

const MAX_MASTERS: usize = 5;

/// Arguments of `master promote` and `master demote`.
#[derive(Debug, Args)]
pub struct RoleArgs {
    /// The nodes whose role changes
    #[arg(value_name = "NODE", required = true)]
    nodes: Vec<NodeName>,
    #[command(flatten)]
    options: ChangeOptions,
}

/// Turns agents into masters.
pub fn promote(args: &RoleArgs) -> anyhow::Result<ExitCode> {
    let session = Session::open(&args.options)?;
    let survey = session.survey()?;
    let mut masters = survey.masters.clone();
    for node in &args.nodes {
        if !masters.contains(node) {
            masters.push(node.clone());
        }
    }
    if masters.len() > MAX_MASTERS {
        bail!(diagnostic!(
            E_MASTERS_COUNT::too_many,
            count = masters.len()
        ));
    }
    apply(&session, &survey, &masters)
}

/// Turns masters into agents.
pub fn demote(args: &RoleArgs) -> anyhow::Result<ExitCode> {
    let session = Session::open(&args.options)?;
    let survey = session.survey()?;
    // A revoked master is no member, and an interrupted command has already unlisted it.
    let is_known = |node: &NodeName| {
        survey.nodes.contains_key(node)
            || survey.masters.contains(node)
            || survey.reports(&survey.own, |state| state.former.contains(node))
    };
    if let Some(node) = args.nodes.iter().find(|node| !is_known(node)) {
        bail!(diagnostic!(E_MASTERS_CANDIDATE::unknown, node));
    }
    let masters = select(&survey.masters, |name| !args.nodes.contains(name));
    apply(&session, &survey, &masters)
}

fn apply(session: &Session, survey: &Survey, masters: &[NodeName]) -> anyhow::Result<ExitCode> {
    plan::check(survey, masters)?;
    if session.confirm(&plan::describe(survey, masters))? {
        if survey.masters != masters && !masters.contains(&survey.own) {
            wait_for_notification_settings(session, &masters[0])?;
        }
        session.change(&survey.masters, masters)?;
        print(format!("Done. Masters: {}\n", masters.join(", ")).as_bytes())?;
        for old in select(&survey.masters, |name| !masters.contains(name)) {
            print_departure(session, &old, &masters[0])?;
        }
    }
    Ok(ExitCode::SUCCESS)
}
