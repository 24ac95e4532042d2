//! The error of a command that was run with `--json`.

use clap::ArgMatches;
use hepto_diagnostic::Diagnostic;
use schemars::JsonSchema;
use serde::Serialize;

/// The last line on stderr of a command with `--json` that fails.
#[derive(Serialize, JsonSchema)]
pub struct ErrorReport {
    /// Why it failed.
    error: Diagnostic,
}

/// Prints the error as one line, if the command line asks for JSON. Stdout is only for the report.
pub fn print(matches: &ArgMatches, error: &Diagnostic) {
    if wants_json(matches) {
        let error = error.clone();
        let json = serde_json::to_string(&ErrorReport { error });
        eprintln!("{}", json.expect("all its keys are strings"));
    }
}

fn wants_json(matches: &ArgMatches) -> bool {
    match matches.subcommand() {
        Some((_, subcommand)) => wants_json(subcommand),
        None => matches!(matches.try_get_one("json"), Ok(Some(true))),
    }
}
