//! `hepto-node cluster status`.

use std::process::ExitCode;

use clap::Args;
use hepto_control::Client;
use hepto_control::node_selection::request_with_retry;
use hepto_control::terminal::{ReportArgs, print_report};
use hepto_status::StatusClient;

/// Arguments of `cluster status`.
#[derive(Debug, Args)]
pub struct ClusterStatusArgs {
    #[command(flatten)]
    pub report: ReportArgs,
    /// List every application, site and problem, instead of grouping problems by cause
    #[arg(long)]
    pub all: bool,
    /// Exit with 4 if a node is offline, 3 if one is not ready, and 5 if there is another problem
    #[arg(long)]
    pub check: bool,
}

/// Prints the cluster's status.
pub fn run(args: ClusterStatusArgs) -> anyhow::Result<ExitCode> {
    let status = request_with_retry(&args.report.target, Client::cluster_status)?;
    print_report(args.report.json, &status, || {
        if args.all {
            status.full_text()
        } else {
            status.text()
        }
    })?;
    if args.check
        && let Some(failure) = status.check()
    {
        return Ok(failure.into());
    }
    Ok(ExitCode::SUCCESS)
}
