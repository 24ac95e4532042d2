//! The successor in a reload: the installed binary, which may have been replaced since this process
//! started. Its own `config check` confirms that it can take over, and then it is executed in this
//! process.

use std::convert::Infallible;
use std::ffi::{CString, OsStr, OsString};
use std::os::fd::AsRawFd;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::MetadataExt;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::process::{ExitStatus, Stdio};
use std::time::Duration;
use std::{fs, io};

use hepto_base::helper_process::SELF_EXE;
use hepto_config::Config;
use hepto_control::state::compat::running_settings;
use hepto_control::state::{Change, State, changes, immutable};
use hepto_diagnostic::{Diagnostic, Exit, diagnostic};
use hepto_membership::replaced_key_check;
use hepto_sandbox as sandbox;
use rustix::io::{FdFlags, fcntl_setfd};
use tokio::process::Command;
use tokio::time::timeout;

use crate::service_manager::handled_signals;
use crate::{new_masters, server_settings};

/// Timeout for the successor's config check. A loaded machine reads a binary slowly.
const CHECK_TIMEOUT: Duration = Duration::from_secs(60);
/// The successor's error output is truncated to this length.
const MAX_STDERR_BYTES: usize = 16 * 1024;
/// A hepto-node that can take over prints this, followed by its version.
const GREETING: &str = "hepto-node ";

/// The command line with which this node was started, and with which its successor will be.
#[derive(Debug, Clone)]
pub struct Successor {
    program: PathBuf,
    config: PathBuf,
    log_format: String,
}

impl Successor {
    /// Call this early, while `/proc/self/exe` still names the file that was started.
    pub fn new(config: &Path, log_format: String) -> Self {
        Successor::of(installed_program(), config, log_format)
    }

    /// Creates the successor for a binary installed at `program`.
    pub fn of(program: PathBuf, config: &Path, log_format: String) -> Self {
        Successor {
            program,
            config: std::path::absolute(config).unwrap_or_else(|_| config.to_owned()),
            log_format,
        }
    }

    /// Path of the installed binary.
    pub fn program(&self) -> &Path {
        &self.program
    }

    /// Checks that the installed binary can take over the node of `run_directory` with the current
    /// config file. Returns its version.
    ///
    /// # Errors
    /// `E-RELOAD-REFUSED`, with its error output or the reason why it cannot be run.
    pub async fn check(self, run_directory: PathBuf) -> Result<String, Diagnostic> {
        let program = self.program.display();
        let mut command = Command::new(&self.program);
        command
            .args(["config", "check", "--running"])
            .args([&run_directory, &self.config])
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .kill_on_drop(true);
        let output = match timeout(CHECK_TIMEOUT, command.output()).await {
            Ok(Ok(output)) => output,
            Ok(Err(error)) => {
                return Err(diagnostic!(E_RELOAD_REFUSED::spawn, program, error));
            }
            Err(_) => {
                let seconds = CHECK_TIMEOUT.as_secs();
                return Err(diagnostic!(E_RELOAD_REFUSED::timeout, program, seconds));
            }
        };
        let stdout = String::from_utf8_lossy(&output.stdout);
        match stdout
            .lines()
            .next()
            .and_then(|line| line.strip_prefix(GREETING))
        {
            Some(version) if output.status.success() => Ok(version.to_owned()),
            _ => Err(check_error(&self.program, output.status, &output.stderr)),
        }
    }

    /// Executes the successor in this process, which keeps its PID, the lock, the environment, the
    /// standard descriptors and the guard's socket. All other descriptors are closed.
    ///
    /// # Errors
    /// Returns only if the exec fails. The process is then unchanged.
    pub(super) fn replace(
        &self,
        state: &State,
        guard: Option<&UnixStream>,
    ) -> io::Result<Infallible> {
        let mut arguments = self.arguments(state.descriptor());
        if let Some(socket) = guard {
            fcntl_setfd(socket, FdFlags::empty())?;
            let number = socket.as_raw_fd().to_string();
            arguments.extend(["--guard", &number].map(OsString::from));
        }
        // A signal that arrives before the successor installs its handlers would kill the node
        // without a teardown. Blocked, it stays pending.
        handled_signals().thread_block()?;
        let result = state
            .set_inheritable(true)
            .and_then(|()| execute(&self.program, &arguments));
        // The exec failed: restore the previous state.
        state.set_inheritable(false)?;
        handled_signals().thread_unblock()?;
        result
    }

    /// Executes the successor as a new run, after a complete teardown. Returns only if that fails.
    pub(super) fn restart(&self) -> io::Result<Infallible> {
        execute(&self.program, &self.run_arguments())
    }

    fn run_arguments(&self) -> Vec<OsString> {
        let mut arguments = vec![self.program.clone().into(), "run".into()];
        arguments.extend(self.common_options().map(OsStr::to_owned));
        arguments
    }

    /// The successor's command line. `lock` is the descriptor of the inherited lock.
    pub(super) fn arguments(&self, lock: i32) -> Vec<OsString> {
        let mut arguments = self.run_arguments();
        arguments.extend(["--lock", &lock.to_string()].map(OsString::from));
        arguments
    }

    /// The options that describe this successor to the guard process.
    pub(super) fn guard_options(&self) -> impl Iterator<Item = &OsStr> {
        let program = [OsStr::new("--program"), self.program.as_os_str()];
        program.into_iter().chain(self.common_options())
    }

    fn common_options(&self) -> [&OsStr; 4] {
        [
            OsStr::new("--config"),
            self.config.as_os_str(),
            OsStr::new("--log-format"),
            OsStr::new(&self.log_format),
        ]
    }
}

/// Executes a program in this process. The service manager's watchdog applies to one PID
/// (sd_watchdog_enabled(3)), so `WATCHDOG_PID` is set to this one.
///
/// # Errors
/// Returns only if the exec fails.
pub(super) fn execute(program: &Path, arguments: &[OsString]) -> io::Result<Infallible> {
    let arguments: Vec<CString> = arguments
        .iter()
        .map(|argument| c_string(argument))
        .collect::<Result<_, _>>()?;
    let own = OsString::from(std::process::id().to_string());
    let environment: Vec<CString> = std::env::vars_os()
        .map(|(mut name, value)| {
            let value = if name == "WATCHDOG_PID" {
                own.clone()
            } else {
                value
            };
            name.push("=");
            name.push(value);
            c_string(&name)
        })
        .collect::<Result<_, _>>()?;
    let program = c_string(program.as_os_str())?;
    Ok(nix::unistd::execve(&program, &arguments, &environment)?)
}

/// Implements `config check --running`: checks that this binary can take over the node of
/// `run_directory`, and returns the line to print.
///
/// # Errors
/// `E-RELOAD-RESTART` if a changed setting requires a restart. `E-RELOAD-FIXED` if the node's data
/// or its cluster depends on a changed setting. `E-K3S-DATASTORE` if its datastore is incompatible
/// with the masters. `E-RELOAD-KEY` if the cluster key was replaced. `E-SANDBOX-VERSION` if the
/// node's init has another protocol version.
pub fn can_take_over(config: &Config, run_directory: &Path) -> Result<String, Diagnostic> {
    let changes = changes(&running_settings(run_directory), &immutable(config));
    if !changes.is_empty() {
        return Err(changes_error(&changes).with_exit(Exit::BadConfig));
    }
    new_masters::check_before_reload(config, run_directory)
        .map_err(|error| error.with_exit(Exit::BadConfig))?;
    replaced_key_check::check_before_reload(config)
        .map_err(|error| error.with_exit(Exit::BadConfig))?;
    server_settings::check_before_reload(config, run_directory)
        .map_err(|error| error.with_exit(Exit::BadConfig))?;
    sandbox::check_protocol_version(run_directory)?;
    Ok(format!("{GREETING}{}", env!("CARGO_PKG_VERSION")))
}

/// The error for changes that a reload cannot apply.
fn changes_error(changes: &[Change]) -> Diagnostic {
    let summary: Vec<String> = changes.iter().map(ToString::to_string).collect();
    let summary = summary.join("; ");
    if changes.iter().all(Change::needs_only_a_restart) {
        return diagnostic!(E_RELOAD_RESTART, changes = summary);
    }
    diagnostic!(E_RELOAD_FIXED, changes = summary)
}

fn c_string(argument: &OsStr) -> io::Result<CString> {
    Ok(CString::new(argument.as_bytes())?)
}

/// The error for a failed check, with the successor's error output and exit status.
fn check_error(program: &Path, status: ExitStatus, stderr: &[u8]) -> Diagnostic {
    let stderr = String::from_utf8_lossy(&stderr[..stderr.len().min(MAX_STDERR_BYTES)]);
    let output = stderr.trim();
    let program = program.display();
    if status.code() == Some(Exit::BadConfig as i32) {
        return diagnostic!(E_RELOAD_REFUSED::config, program, output).with_exit(Exit::BadConfig);
    }
    diagnostic!(E_RELOAD_REFUSED::check_failed, program, status, output)
}

/// The path at which the running binary is installed. `argv[0]` takes precedence, because it may be
/// a symlink that an upgrade repoints.
fn installed_program() -> PathBuf {
    let started = std::env::args_os().next().map(PathBuf::from);
    let same = |path: &PathBuf| {
        let inode = |path: &Path| fs::metadata(path).map(|file| (file.dev(), file.ino()));
        matches!((inode(path), inode(Path::new(SELF_EXE))), (Ok(one), Ok(other)) if one == other)
    };
    started
        .filter(|path| path.is_absolute() && same(path))
        .unwrap_or_else(|| {
            strip_deleted_suffix(&fs::read_link(SELF_EXE).unwrap_or_else(|_| SELF_EXE.into()))
        })
}

/// Strips the suffix that the kernel appends to the link's target after the file was removed or
/// replaced (proc_pid_exe(5)).
fn strip_deleted_suffix(link: &Path) -> PathBuf {
    const SUFFIX: &[u8] = b" (deleted)";
    match link.as_os_str().as_bytes().strip_suffix(SUFFIX) {
        Some(path) if !link.exists() => PathBuf::from(OsStr::from_bytes(path)),
        _ => link.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn replaced_binary_resolves_to_its_install_path() {
        let directory = tempfile::tempdir().unwrap();
        let odd = directory.path().join("node (deleted)");
        assert_eq!(strip_deleted_suffix(&odd), directory.path().join("node"));
        fs::write(&odd, "").unwrap();
        assert_eq!(
            strip_deleted_suffix(&odd),
            odd,
            "the suffix may be part of the name"
        );
        assert_eq!(
            strip_deleted_suffix(Path::new("/usr/bin/hepto-node")),
            Path::new("/usr/bin/hepto-node")
        );
    }

    #[test]
    fn successor_gets_the_same_arguments() {
        let program = "/usr/bin/hepto-node".into();
        let successor = Successor::of(program, Path::new("/etc/hepto/a.toml"), "json".into());
        let text = successor.arguments(7).join(OsStr::new(" "));
        assert_eq!(
            text,
            OsStr::new(
                "/usr/bin/hepto-node run --config /etc/hepto/a.toml --log-format json --lock 7"
            )
        );
    }

    #[tokio::test]
    async fn foreign_binary_is_rejected_and_named() {
        let directory = tempfile::tempdir().unwrap();
        let check = async |program: &Path| {
            let successor = Successor::of(program.into(), Path::new("/c"), "text".into());
            successor.check("/run/hepto/a.b".into()).await.unwrap_err()
        };
        let absent = directory.path().join("absent");
        let program = absent.display();
        let error = io::Error::from(rustix::io::Errno::NOENT);
        assert_eq!(
            check(&absent).await,
            diagnostic!(E_RELOAD_REFUSED::spawn, program, error)
        );
        // /bin/true exits successfully but does not print the greeting.
        for (program, status) in [
            ("/bin/true", "exit status: 0"),
            ("/bin/false", "exit status: 1"),
        ] {
            assert_eq!(
                check(Path::new(program)).await,
                diagnostic!(E_RELOAD_REFUSED::check_failed, program, status, output = "")
            );
        }
    }
}
