//! `hepto-node master recover`.

use std::process::ExitCode;

use clap::Args;
use hepto_control::node_selection::{self, Target};
use hepto_control::terminal::confirm_by_typing;
use hepto_control::{LifecycleRequest, LifecycleResponse, unexpected_response};
use hepto_diagnostic::{Exit, diagnostic};

use super::session::call;
use crate::commands::Command;
use crate::quorum;
use crate::survey::{Survey, select};

/// Arguments of `recover`.
#[derive(Debug, Args)]
pub struct RecoverArgs {
    #[command(flatten)]
    target: Target,
    /// Do not prompt for confirmation
    #[arg(long)]
    yes: bool,
}

/// Warns about the data loss, prompts for confirmation, and requests a cluster reset.
pub fn run(args: RecoverArgs) -> anyhow::Result<ExitCode> {
    let node = node_selection::resolve(&args.target)?;
    // A node of an earlier release may have no such command, and checks the others itself.
    let check = || match call::<Survey>(&node, &Command::Survey) {
        Ok(survey) => quorum::check_recovery(&survey).map(|()| Some(survey)),
        Err(_) => Ok(None),
    };
    node_selection::connect(&node)?;
    check()?;
    eprintln!(
        "{}: the cluster will continue with this master's data. Anything that the other masters \
         wrote since it was last in contact with them will be lost.\nWhen they return, they will move \
         their data aside and join this one. Pods keep running",
        node.name()
    );
    let no_terminal = diagnostic!(E_RECOVER_ASK);
    let prompt = "Type the node's name to continue: ";
    if !args.yes && !confirm_by_typing(&node.node, prompt, no_terminal)? {
        eprintln!("nothing was changed");
        return Ok(Exit::Failed.into());
    }
    // A voter may have returned during the prompt.
    let survey = check()?;
    match node_selection::connect(&node)?.request(LifecycleRequest::Recover)? {
        LifecycleResponse::Recovering => {
            eprintln!("it takes a minute; hepto-node wait reports when it is ready");
            if let Some(survey) = survey {
                advise_demotion(&survey);
            }
            Ok(ExitCode::SUCCESS)
        }
        response => Err(unexpected_response(response)),
    }
}

fn advise_demotion(survey: &Survey) {
    let lost = select(&survey.masters, |node| survey.is_down(node));
    if !lost.is_empty() {
        let nodes = lost.join(" ");
        eprintln!("then, for those that will not return: hepto-node master demote {nodes}");
    }
}
