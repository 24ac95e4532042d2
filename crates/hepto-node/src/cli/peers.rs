//! `hepto-node peers`, and its probes.

use std::process::ExitCode;

use clap::{Args, Subcommand};
use hepto_control::terminal::ReportArgs;
use hepto_troubleshoot::cli::{mtu, ping};

use super::status;

/// Arguments of `peers`.
#[derive(Debug, Args)]
#[command(args_conflicts_with_subcommands = true)]
pub struct PeersArgs {
    #[command(flatten)]
    report: ReportArgs,
    #[command(subcommand)]
    probe: Option<Probe>,
}

#[derive(Debug, Subcommand)]
enum Probe {
    /// Ping a peer through the mesh
    Ping(ping::PingArgs),
    /// Measure the path MTU to each peer
    Mtu(mtu::MtuArgs),
}

/// Lists the peers, or runs a probe.
pub fn run(args: PeersArgs) -> anyhow::Result<ExitCode> {
    match args.probe {
        None => status::peers(args.report),
        Some(Probe::Ping(args)) => ping::run(args),
        Some(Probe::Mtu(args)) => mtu::run(args),
    }
}
