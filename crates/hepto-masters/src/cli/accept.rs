//! `hepto-node master accept`: the owner's consent to a promotion.

use std::process::ExitCode;

use clap::Args;
use hepto_control::node_selection::{self, Target};
use hepto_control::terminal::print;

use super::session::{call, confirm};
use crate::commands::Command;
use crate::survey::{Survey, select};

/// Arguments of `master accept`.
#[derive(Debug, Args)]
pub struct AcceptArgs {
    /// Withdraw a consent that has not been used
    #[arg(long)]
    withdraw: bool,
    /// Do not prompt
    #[arg(long)]
    yes: bool,
    /// Show the plan, and change nothing
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    target: Target,
}

/// Gives or withdraws the consent.
pub fn run(args: &AcceptArgs) -> anyhow::Result<ExitCode> {
    let run = node_selection::resolve(&args.target)?;
    let node = &run.node;
    if args.withdraw {
        if confirm(
            &[format!("{node} will refuse to become a master.")],
            args.dry_run,
            args.yes,
        )? {
            call::<()>(&run, &Command::Consent(false))?;
        }
        return Ok(ExitCode::SUCCESS);
    }
    let survey: Survey = call(&run, &Command::Survey)?;
    let state = survey.state(&survey.own).cloned().unwrap_or_default();
    if state.is_master {
        print(format!("{node} is already a master.\n").as_bytes())?;
        return Ok(ExitCode::SUCCESS);
    }
    if let Some(obstacle) = state.obstacle {
        return Err(obstacle.into());
    }
    let plan = [
        format!("An administrator may then make {node} a master."),
        "It would hold the cluster key and all Secrets: whoever steals it controls the cluster."
            .into(),
        "A master needs 2 GB of memory, an SSD and an unmetered Internet connection.".into(),
    ];
    if confirm(&plan, args.dry_run, args.yes)? {
        call::<()>(&run, &Command::Consent(true))?;
        let mut ready = select(survey.nodes.keys(), |name| {
            *name != survey.own
                && survey.reports(name, |state| state.has_consent && !state.is_master)
        });
        ready.push(survey.own.clone());
        let next = format!(
            "Next, on {}. To add masters:\n  hepto-node master promote {}\n\
             Or, to hand the role over:\n  hepto-node master move {node}\n",
            survey.masters.join(" or "),
            ready.join(" ")
        );
        print(next.as_bytes())?;
    }
    Ok(ExitCode::SUCCESS)
}
