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

/// Prompts with a yes-or-no `question`. The default is no.
///
/// # Errors
/// `no_terminal`, as a usage error, unless [`has_terminal`].
pub fn confirm(question: &str, no_terminal: Diagnostic) -> anyhow::Result<bool> {
    require_terminal(no_terminal)?;
    Ok(prompt_yes_or_no(question)?)
}

/// Like [`confirm`], for a change that a habitual `y` must not start: the user types `expected`.
pub fn confirm_by_typing(
    expected: &str,
    prompt: &str,
    no_terminal: Diagnostic,
) -> anyhow::Result<bool> {
    require_terminal(no_terminal)?;
    Ok(read_reply(prompt)?.eq_ignore_ascii_case(expected))
}

/// Returns `None` unless the reply is a yes or a no, in English or French.
pub fn parse_yes_or_no(reply: &str) -> Option<bool> {
    match reply.to_lowercase().as_str() {
        "y" | "yes" | "oui" => Some(true),
        "n" | "no" | "non" => Some(false),
        _ => None,
    }
}

fn require_terminal(error: Diagnostic) -> Result<(), Diagnostic> {
    if has_terminal() {
        return Ok(());
    }
    Err(error.with_exit(Exit::Usage))
}

fn prompt_yes_or_no(question: &str) -> io::Result<bool> {
    let reply = read_reply(&format!("{question} [y/N] "))?;
    Ok(parse_yes_or_no(&reply) == Some(true))
}

/// Returns the next line without surrounding whitespace. It is empty at the end of the input.
fn read_reply(prompt: &str) -> io::Result<String> {
    eprint!("{prompt}");
    let mut line = Vec::new();
    io::stdin().lock().read_until(b'\n', &mut line)?;
    Ok(String::from_utf8_lossy(&line).trim().to_owned())
}

/// Prints a warning about volumes; returns whether to continue. Only an interactive user is
/// prompted, so scripts keep working.
pub fn accepts_outage(warning: &str, node: &str, yes: bool) -> anyhow::Result<bool> {
    eprint!("{warning}");
    let is_interactive = io::stdin().is_terminal() && io::stderr().is_terminal();
    if warning.is_empty() || yes || !is_interactive {
        return Ok(true);
    }
    let accepted = prompt_yes_or_no(&format!("Continue with {node}?"))?;
    if !accepted {
        eprintln!("nothing was changed");
    }
    Ok(accepted)
}

/// Whether a person can respond to a prompt, here or on the administrator's computer.
pub fn has_terminal() -> bool {
    io::stdin().is_terminal() || std::env::var_os(CALLER_TERMINAL_VARIABLE).is_some()
}
