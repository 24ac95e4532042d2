//! `hepto-node diagnose`.

use std::path::PathBuf;
use std::process::ExitCode;

use clap::Args;
use hepto_control::node_selection::Target;
use hepto_control::terminal::{create_private_file, print};
use hepto_diagnostic::diagnostic;

use crate::report;

/// Arguments of `diagnose`.
#[derive(Debug, Args)]
pub struct DiagnoseArgs {
    #[command(flatten)]
    pub(crate) target: Target,
    /// Write the report to a new file, to send with a support request
    #[arg(long, value_name = "FILE")]
    pub bundle: Option<PathBuf>,
}

/// Prints the diagnostic report, or writes it to a file. It is plain text, so that users can review
/// it before they send it.
pub fn run(args: DiagnoseArgs) -> anyhow::Result<ExitCode> {
    let report = report::report(&args.target)?;
    match &args.bundle {
        None => print(report.as_bytes())?,
        Some(path) => {
            create_private_file(path, report.as_bytes())
                .map_err(|error| diagnostic!(E_DIAGNOSE_FILE, path = path.display(), error))?;
            eprintln!(
                "wrote {}: plain text without keys, but with addresses, names and log lines; read it before you send it",
                path.display()
            );
        }
    }
    Ok(ExitCode::SUCCESS)
}
