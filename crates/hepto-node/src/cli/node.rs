//! `hepto-node node`: membership, and the installation of a node on this machine.

use std::process::ExitCode;

use clap::Subcommand;
use hepto_membership::cli::node as membership;
use hepto_setup::cli::{preflight, uninstall};

/// Subcommands of `node`.
#[derive(Debug, Subcommand)]
pub enum NodeCommand {
    #[command(flatten)]
    Membership(membership::NodeCommand),
    /// Check this machine and its network before the node's first start
    Preflight(preflight::PreflightArgs),
    /// Remove the node from this machine
    Uninstall(uninstall::UninstallArgs),
}

/// Runs the subcommand.
pub fn run(command: NodeCommand) -> anyhow::Result<ExitCode> {
    match command {
        NodeCommand::Membership(command) => membership::run(command),
        NodeCommand::Preflight(args) => preflight::run(args),
        NodeCommand::Uninstall(args) => uninstall::run(args),
    }
}
