//! `hepto-node node`: membership, and the installation of a node on this machine.

use std::process::ExitCode;

use clap::Subcommand;
use hepto_membership::cli::node as membership;
use hepto_setup::cli::{adopt, move_storage, preflight, uninstall};

/// Subcommands of `node`.
#[derive(Debug, Subcommand)]
pub enum NodeCommand {
    #[command(flatten)]
    Membership(membership::NodeCommand),
    /// Check this machine and its network before the node's first start
    Preflight(preflight::PreflightArgs),
    /// Move the node's storage to another disk, with a short stop
    MoveStorage(move_storage::MoveStorageArgs),
    /// Start a node from its existing storage, after a reinstallation or in another machine
    Adopt(Box<adopt::AdoptArgs>),
    /// Remove the node from this machine
    Uninstall(uninstall::UninstallArgs),
}

/// Runs the subcommand.
pub fn run(command: NodeCommand) -> anyhow::Result<ExitCode> {
    match command {
        NodeCommand::Membership(command) => membership::run(command),
        NodeCommand::Preflight(args) => preflight::run(args),
        NodeCommand::MoveStorage(args) => move_storage::run(args),
        NodeCommand::Adopt(args) => adopt::run(*args),
        NodeCommand::Uninstall(args) => uninstall::run(args),
    }
}
