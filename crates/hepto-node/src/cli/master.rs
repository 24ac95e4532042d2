//! `hepto-node master`: the commands that concern masters.

use std::process::ExitCode;

use clap::Subcommand;
use hepto_masters::cli::{accept, recover, roles};
use hepto_setup::cli::{restore, takeover, trust};

use super::master_snapshot;

/// Subcommands of `master`.
#[derive(Debug, Subcommand)]
pub enum MasterCommand {
    /// Consent to this node becoming a master
    Accept(accept::AcceptArgs),
    /// Turn agents into masters
    Promote(roles::RoleArgs),
    /// Turn masters into agents
    Demote(roles::RoleArgs),
    /// Hand a master's role over to an agent, without losing a write
    Move(hepto_masters::cli::handover::MoveArgs),
    /// Create a snapshot of a master, or list the snapshots on this node
    #[command(subcommand)]
    Snapshot(master_snapshot::MasterSnapshotCommand),
    /// Replace the lost master with this machine, and restart its applications
    Takeover(Box<takeover::TakeoverArgs>),
    /// Confirm the new master and keys on this node, after a theft
    Trust(trust::TrustArgs),
    /// Restore a master on this machine from a snapshot, under the same name
    Restore(restore::RestoreArgs),
    /// Reset the cluster to this master's data after quorum is lost
    Recover(recover::RecoverArgs),
}

/// Runs the subcommand.
pub fn run(command: MasterCommand) -> anyhow::Result<ExitCode> {
    match command {
        MasterCommand::Accept(args) => accept::run(&args),
        MasterCommand::Promote(args) => roles::promote(&args),
        MasterCommand::Demote(args) => roles::demote(&args),
        MasterCommand::Move(args) => hepto_masters::cli::handover::run(args),
        MasterCommand::Snapshot(command) => master_snapshot::run(command),
        MasterCommand::Takeover(args) => takeover::run(*args),
        MasterCommand::Trust(args) => trust::run(args),
        MasterCommand::Restore(args) => restore::run(args),
        MasterCommand::Recover(args) => recover::run(args),
    }
}
