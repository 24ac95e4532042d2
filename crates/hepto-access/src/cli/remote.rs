//! `--remote`: runs a command on a master, from an administrator's computer. Output files are
//! written here, and the master ignores those options.

use std::ffi::OsString;
use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::{env, fs};

use crate::command::{self, policy};
use crate::list::Scope;
use crate::profile::Credentials;
use clap::ArgMatches;
use hepto_control::node_selection;
use hepto_diagnostic::{Code, Diagnostic, Exit, diagnostic};

const COMMANDS: &str = "admin, cluster status, cluster upgrade, logs, notify, volume";

/// The command has failed on the master, and has printed why.
#[derive(Debug, thiserror::Error)]
#[error("the command exited with code {0}")]
pub struct Failed(pub u8);

/// Returns the value of `--remote`, which only precedes the subcommand, and the other arguments.
fn split_arguments() -> (Option<OsString>, Vec<OsString>) {
    let mut arguments = env::args_os().skip(1);
    let first = arguments.next().unwrap_or_default();
    let path = match first.to_string_lossy().strip_prefix("--remote") {
        Some("") => arguments.next(),
        Some(rest) => rest.strip_prefix('=').map(OsString::from),
        None => return (None, env::args_os().skip(1).collect()),
    };
    (path, arguments.collect())
}

/// Returns the path in `--remote` or `HEPTO_REMOTE`.
pub fn kubeconfig() -> Option<PathBuf> {
    let variable = env::var_os("HEPTO_REMOTE").filter(|path| !path.is_empty());
    split_arguments().0.or(variable).map(PathBuf::from)
}

/// On an administrator's computer, replaces the advice to start a node.
pub fn explain_missing_node(error: anyhow::Error) -> anyhow::Error {
    let is_about_node = |error: &&Diagnostic| error.code() == Code::E_TARGET_NONE;
    let has_no_node = || node_selection::running_nodes().is_ok_and(|nodes| nodes.is_empty());
    match error.downcast_ref().filter(is_about_node) {
        Some(cause) if kubeconfig().is_some() && has_no_node() => {
            let error = diagnostic!(E_ADMIN_REMOTE::needs_node, commands = COMMANDS);
            error.with_exit(cause.exit()).into()
        }
        _ => error,
    }
}

/// A command that is meant for a master.
pub struct Remote(PathBuf);

impl Remote {
    /// Returns `None` if the command runs here. With `HEPTO_REMOTE`, all those do that no master offers.
    pub fn select(mut matches: &ArgMatches) -> anyhow::Result<Option<Remote>> {
        let (option, arguments) = split_arguments();
        let is_listed = policy::authorize(&Scope::Cluster, &arguments).is_some();
        let starts_own_server = ["pull", "verify", "import"]
            .iter()
            .any(|name| arguments.iter().take(2).eq(["volume", name]));
        let is_forwarded = is_listed || (option.is_some() && !starts_own_server);
        if !is_forwarded {
            return Ok(None);
        }
        let Some(path) = kubeconfig() else {
            return Ok(None);
        };
        while let Some((_, inner)) = matches.subcommand() {
            matches = inner;
        }
        if !is_listed || matches.ids().any(|id| id == "node" || id == "config") {
            return Err(diagnostic!(E_ADMIN_REMOTE::local, commands = COMMANDS)
                .with_exit(Exit::Usage)
                .into());
        }
        Ok(Some(Remote(path)))
    }

    /// Runs this process's command line. An exit code other than 0 is the error [`Failed`].
    pub fn run(&self, output: &mut dyn Write) -> anyhow::Result<ExitCode> {
        let credentials = read_credentials(&self.0)?;
        let arguments = split_arguments().1;
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()?;
        match runtime.block_on(command::run(credentials, arguments, output))? {
            0 => Ok(ExitCode::SUCCESS),
            code => Err(Failed(code).into()),
        }
    }
}

fn read_credentials(file: &Path) -> anyhow::Result<Credentials> {
    let path = file.display();
    let text =
        fs::read_to_string(file).map_err(|error| diagnostic!(E_ADMIN_FILE::read, path, error))?;
    Ok(Credentials::parse(&text).ok_or_else(|| diagnostic!(E_ADMIN_FILE::invalid, path))?)
}
