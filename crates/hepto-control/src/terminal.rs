//! The output and the prompts of commands.

use std::io::{self, BufRead, IsTerminal, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

use clap::Args;
use hepto_diagnostic::{Diagnostic, Exit};
use serde::Serialize;

use crate::node_selection::Target;

/// Set for a remote command whose input comes from a terminal.
pub const CALLER_TERMINAL_VARIABLE: &str = "HEPTO_CALLER_TERMINAL";

/// Arguments of a command that only prints a report.
#[derive(Debug, Args)]
pub struct ReportArgs {
    /// The node.
    #[command(flatten)]
    pub target: Target,
    /// Print JSON
    #[arg(long)]
    pub json: bool,
}

/// Writes to stdout. A closed pipe, as with `| head`, is not an error.
pub fn print(text: &[u8]) -> io::Result<()> {
    match io::stdout().write_all(text) {
        Err(error) if error.kind() == io::ErrorKind::BrokenPipe => Ok(()),
        result => result,
    }
}

/// Prints a report as JSON, or else as `text`.
pub fn print_report(
    json: bool,
    report: &impl Serialize,
    text: impl FnOnce() -> String,
) -> anyhow::Result<()> {
    if json {
        return print_json(report);
    }
    // Reports quote other nodes and pods.
    let lines: Vec<_> = text().split('\n').map(hepto_base::plain_text).collect();
    Ok(print(lines.join("\n").as_bytes())?)
}

/// Prints a report as indented JSON.
pub fn print_json(report: &impl Serialize) -> anyhow::Result<()> {
    let json = serde_json::to_string_pretty(report)? + "\n";
    Ok(print(json.as_bytes())?)
}

/// Writes a new file that only its owner may read.
pub fn create_private_file(path: &Path, mut contents: impl io::Read) -> io::Result<()> {
    let mut options = std::fs::OpenOptions::new();
    options.write(true).create_new(true).mode(0o600);
    let mut file = options.open(path)?;
    io::copy(&mut contents, &mut file)?;
    file.sync_all()
}

/// Fails early with `error` unless run as root. Otherwise, unreadable root-only files would be
/// reported as config errors.
pub fn expect_root(error: Diagnostic) -> Result<(), Diagnostic> {
    match rustix::process::geteuid().is_root() {
        true => Ok(()),
        false => Err(error.with_exit(Exit::NoPermission)),
    }
}

/// Prompts the user, and returns whether they typed `expected`. Fails with `no_terminal` if stdin
/// is not a terminal.
pub fn confirmed(
    expected: &str,
    prompt: &str,
    no_terminal: impl Fn() -> Diagnostic,
) -> anyhow::Result<bool> {
    let input = io::stdin();
    if !has_terminal() {
        return Err(no_terminal().into());
    }
    eprint!("{prompt}");
    io::stderr().flush()?;
    let mut line = String::new();
    input.lock().read_line(&mut line)?;
    Ok(line.trim() == expected)
}

/// Prints a warning about volumes; returns whether to continue. Only an interactive user is
/// prompted, so scripts keep working.
pub fn accepts_outage(warning: &str, node: &str, yes: bool) -> anyhow::Result<bool> {
    eprint!("{warning}");
    let is_interactive = io::stdin().is_terminal() && io::stderr().is_terminal();
    if warning.is_empty() || yes || !is_interactive {
        return Ok(true);
    }
    eprint!("Continue with {node}? [y/N] ");
    let mut reply = String::new();
    io::stdin().lock().read_line(&mut reply)?;
    let accepted = matches!(reply.trim().to_lowercase().as_str(), "y" | "yes");
    if !accepted {
        eprintln!("nothing was changed");
    }
    Ok(accepted)
}

/// Whether a person can respond to a prompt, here or on the administrator's computer.
pub fn has_terminal() -> bool {
    io::stdin().is_terminal() || std::env::var_os(CALLER_TERMINAL_VARIABLE).is_some()
}
