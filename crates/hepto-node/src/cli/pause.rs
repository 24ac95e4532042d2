//! `hepto-node pause` and `hepto-node resume`.

use std::process::ExitCode;
use std::time::Duration;

use clap::Args;
use hepto_control::node_selection::{self, Target};
use hepto_control::state::RunRecord;
use hepto_control::terminal::accepts_outage;
use hepto_control::{LifecycleRequest, LifecycleResponse, unexpected_response};
use hepto_diagnostic::Exit;
use hepto_status::volume_warnings::{self, Outage};

/// Longer than any drain and the shutdown that follows it.
const PAUSE_TIMEOUT: Duration = Duration::from_secs(300);

/// Arguments of `pause`.
#[derive(Debug, Args)]
pub struct PauseArgs {
    #[command(flatten)]
    pub target: Target,
    /// Do not prompt if volumes exist only on this node
    #[arg(long)]
    pub yes: bool,
}

/// Stops k3s and its pods until `resume`.
pub fn pause(args: PauseArgs) -> anyhow::Result<ExitCode> {
    let node = node_selection::resolve(&args.target)?;
    let mut client = node_selection::connect(&node)?;
    if let Some(record) = RunRecord::read(&node.path) {
        let warning = volume_warnings::outage_warning(&node, &record.directory, Outage::Pause);
        if !accepts_outage(&warning, &node.name(), args.yes)? {
            return Ok(Exit::Failed.into());
        }
    }
    eprintln!("{}: k3s and its pods are stopping", node.name());
    match client.request_with_timeout(LifecycleRequest::Pause, PAUSE_TIMEOUT)? {
        LifecycleResponse::Paused => eprintln!(
            "{} is paused, and stays so after a restart; the mesh stays up. To resume: hepto-node resume",
            node.name()
        ),
        response => return Err(unexpected_response(response)),
    }
    Ok(ExitCode::SUCCESS)
}

/// Lets k3s start again.
pub fn resume(target: Target) -> anyhow::Result<ExitCode> {
    let node = node_selection::resolve(&target)?;
    match node_selection::connect(&node)?.request(LifecycleRequest::Resume)? {
        LifecycleResponse::Resumed => eprintln!(
            "{} is resuming; hepto-node wait reports when it is ready",
            node.name()
        ),
        response => return Err(unexpected_response(response)),
    }
    Ok(ExitCode::SUCCESS)
}
