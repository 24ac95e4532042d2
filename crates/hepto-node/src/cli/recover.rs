//! `hepto-node master recover`.

use std::process::ExitCode;

use clap::Args;
use hepto_control::node_selection::{self, Target};
use hepto_control::terminal::confirm_by_typing;
use hepto_control::{LifecycleRequest, LifecycleResponse, unexpected_response};
use hepto_diagnostic::{Exit, diagnostic};

/// Arguments of `recover`.
#[derive(Debug, Args)]
pub struct RecoverArgs {
    #[command(flatten)]
    pub target: Target,
    /// Do not prompt for confirmation
    #[arg(long)]
    pub yes: bool,
}

/// Warns about the data loss, prompts for confirmation, and requests a cluster reset.
pub fn run(args: RecoverArgs) -> anyhow::Result<ExitCode> {
    let node = node_selection::resolve(&args.target)?;
    let mut client = node_selection::connect(&node)?;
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
    match client.request(LifecycleRequest::Recover)? {
        LifecycleResponse::Recovering => {
            eprintln!("it takes a minute; hepto-node wait reports when it is ready");
            Ok(ExitCode::SUCCESS)
        }
        response => Err(unexpected_response(response)),
    }
}
