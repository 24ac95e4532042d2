//! `hepto-node admin`: access to the cluster from other computers.

use std::process::ExitCode;

use clap::Subcommand;

use super::kubeconfig;

/// Subcommands of `admin`.
#[derive(Debug, Subcommand)]
pub enum AdminCommand {
    #[command(flatten)]
    Personal(hepto_access::cli::AdminCommand),
    /// Print an admin kubeconfig for another computer, such as your laptop (on a master)
    Kubeconfig(kubeconfig::KubeconfigArgs),
}

/// Runs the subcommand.
pub fn run(command: AdminCommand) -> anyhow::Result<ExitCode> {
    match command {
        AdminCommand::Personal(command) => hepto_access::cli::run(command),
        AdminCommand::Kubeconfig(args) => kubeconfig::run(&args),
    }
}
