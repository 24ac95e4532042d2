//! `hepto-node exec`, and the hidden commands that build what it enters.

use std::ffi::{OsStr, OsString};
use std::os::unix::process::{CommandExt, ExitStatusExt};
use std::process::{Command, ExitCode, ExitStatus};

use clap::Args;
use hepto_config::paths::RunDirectory;
use hepto_control::node_selection::{self, Target, sandbox_error};
use hepto_diagnostic::{Diagnostic, diagnostic};
use hepto_sandbox as sandbox;
use nix::sys::signal::{SigHandler, Signal, signal};

/// Arguments of `exec`.
#[derive(Debug, Args)]
pub struct ExecArgs {
    #[command(flatten)]
    pub target: Target,
    /// Enter only the node's network namespace; keep this machine's files and processes
    #[arg(long)]
    pub net: bool,
    /// The command and its arguments
    #[arg(last = true, required = true)]
    pub command: Vec<OsString>,
}

/// Runs a command in the node's namespaces and returns its exit code.
pub fn run(args: ExecArgs) -> anyhow::Result<ExitCode> {
    let node = node_selection::resolve(&args.target)?;
    let (program, arguments) = args
        .command
        .split_first()
        .ok_or_else(|| diagnostic!(E_EXEC_COMMAND::missing))?;
    if args.net || is_mesh_only(&node) {
        return exec_in_network(&node, program, arguments);
    }
    if !sandbox::is_running(&node.path) {
        return Err(diagnostic!(E_EXEC_NO_SANDBOX, node = node.name()).into());
    }
    run_in_sandbox(&node, program, arguments)
}

/// Returns whether the node is running with k3s disabled. It then has only a network namespace.
fn is_mesh_only(node: &RunDirectory) -> bool {
    hepto_status::query_status(node).is_ok_and(|status| status.k3s.is_none())
}

/// Replaces this process with the command, in the node's network namespace.
fn exec_in_network(
    node: &RunDirectory,
    program: &OsStr,
    arguments: &[OsString],
) -> anyhow::Result<ExitCode> {
    if !node.namespace().exists() {
        return Err(diagnostic!(E_EXEC_NO_NETWORK::not_running, node = node.name()).into());
    }
    sandbox::enter_network(&node.namespace(), &node.path).map_err(sandbox_error)?;
    Err(spawn_error(program, &Command::new(program).args(arguments).exec()).into())
}

/// Runs a program in all of a node's namespaces, with the node's environment and TERM.
fn run_in_sandbox(
    node: &RunDirectory,
    program: &OsStr,
    arguments: &[OsString],
) -> anyhow::Result<ExitCode> {
    sandbox::enter(&node.path).map_err(sandbox_error)?;
    let mut command = Command::new(program);
    command
        .args(arguments)
        .env_clear()
        .envs(sandbox::environment())
        .current_dir("/");
    if let Some(term) = std::env::var_os("TERM") {
        command.env("TERM", term);
    }
    let mut child = command
        .spawn()
        .map_err(|error| spawn_error(program, &error))?;
    ignore_terminal_signals();
    Ok(exit_code(child.wait()?))
}

/// Ignores SIGINT and SIGQUIT. The terminal also sends them to the child, which handles them while
/// this process keeps waiting.
#[allow(unsafe_code)]
fn ignore_terminal_signals() {
    for ignored in [Signal::SIGINT, Signal::SIGQUIT] {
        // SAFETY: SIG_IGN runs no code. After the spawn, so that the command does not inherit it.
        let _ = unsafe { signal(ignored, SigHandler::SigIgn) };
    }
}

/// Converts an exit status as a shell does: death by signal N becomes 128 + N.
fn exit_code(status: ExitStatus) -> ExitCode {
    let code = status
        .code()
        .or_else(|| status.signal().map(|signal| 128 + signal));
    ExitCode::from(code.and_then(|code| u8::try_from(code).ok()).unwrap_or(1))
}

/// Builds the error for a program that cannot be started.
pub(super) fn spawn_error(program: &OsStr, error: &std::io::Error) -> Diagnostic {
    diagnostic!(E_EXEC_COMMAND::spawn, program = program.display(), error)
}

/// Builds the sandbox, starts init in it, and exits. Reads its settings from stdin.
pub fn sandbox() -> anyhow::Result<ExitCode> {
    sandbox::sandbox()?;
    Ok(ExitCode::SUCCESS)
}

/// Runs as PID 1 of the node. Reads its settings from stdin.
pub fn init() -> anyhow::Result<ExitCode> {
    sandbox::init()?;
    Ok(ExitCode::SUCCESS)
}
