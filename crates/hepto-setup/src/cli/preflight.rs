//! `hepto-node node preflight`.

use std::io::{self, IsTerminal};
use std::path::PathBuf;
use std::process::ExitCode;

use clap::Args;
use hepto_config::Config;
use hepto_control::terminal::{expect_root, print_report};
use hepto_diagnostic::{Exit, diagnostic};

use crate::preflight::{self, Report};

/// Arguments of `preflight`.
#[derive(Debug, Args)]
pub struct PreflightArgs {
    /// The node's config file
    #[arg(long, short, value_name = "FILE")]
    pub config: PathBuf,
    /// Print JSON
    #[arg(long)]
    pub json: bool,
}

/// Runs all checks. Exits with 1 if the node cannot run here, 78 if the config is invalid, and 130
/// after Ctrl-C.
pub fn run(args: PreflightArgs) -> anyhow::Result<ExitCode> {
    expect_root(diagnostic!(E_PREFLIGHT_ROOT))?;
    let (report, failure_exit) = match hepto_config::read(&args.config) {
        Err(report) => (Report::invalid_config(&report.diagnostics), Exit::BadConfig),
        Ok((config, warnings)) => {
            if io::stderr().is_terminal() {
                eprintln!(
                    "checking what {} needs; this takes ten to thirty seconds",
                    config.node.name
                );
            }
            (run_checks(&config, &warnings)?, Exit::Failed)
        }
    };
    print_report(args.json, &report, || report.text())?;
    Ok(match report.passed {
        true => ExitCode::SUCCESS,
        false if report.interrupted() => Exit::Interrupted.into(),
        false => failure_exit.into(),
    })
}

/// Runs the checks on a new single-threaded runtime.
fn run_checks(config: &Config, warnings: &hepto_config::Report) -> io::Result<Report> {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()?;
    let report = runtime.block_on(preflight::run(config, &warnings.diagnostics));
    // Do not wait for DNS lookups that are still pending.
    runtime.shutdown_background();
    Ok(report)
}
