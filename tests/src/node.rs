//! Controls and inspects a `hepto-node run` process from the outside.

use std::fs::{self, File};
use std::io;
use std::net::IpAddr;
use std::os::unix::fs::PermissionsExt;
use std::os::unix::process::ExitStatusExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Output, Stdio};
use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant};

use hepto_lab::{Home, Namespaces};
use hepto_net::echo::{Echo, echo};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use serde_json::Value;

use crate::command::output_in;
use crate::{NodeSpec, Outcome, TIMEOUT, ensure, scale_timeout, until, within};

/// Memory usage of a process, in bytes (proc(5)).
#[derive(Debug, Clone, Copy)]
pub struct Memory {
    /// Resident set size (`VmRSS`).
    pub resident: u64,
    /// Resident memory that is not backed by a file (`RssAnon`).
    pub anonymous: u64,
    /// The anonymous memory in heaps and stacks. Excludes relocated data, which grows with the code.
    pub allocated: u64,
}

/// Sums the anonymous pages of the mappings in `/proc/PID/smaps` that have no file.
fn allocated_bytes(smaps: &str) -> u64 {
    let mut has_file = false;
    let mut kilobytes = 0;
    for line in smaps.lines() {
        match line.split_whitespace().collect::<Vec<_>>()[..] {
            ["Anonymous:", size, _] if !has_file => {
                kilobytes += size.parse::<u64>().expect("a number");
            }
            [range, _, _, _, inode, ..] if !range.ends_with(':') => has_file = inode != "0",
            _ => {}
        }
    }
    kilobytes * 1024
}

/// A node in a home. Dropping it kills the process, and prints the log if the test failed.
#[derive(Debug)]
pub struct Node {
    /// The settings in its config file.
    pub spec: NodeSpec,
    /// Path of the config file.
    pub config: PathBuf,
    /// Extra environment variables.
    pub environment: Vec<(String, String)>,
    program: PathBuf,
    home: Arc<Home>,
    log: PathBuf,
    process: Option<Child>,
}

impl Node {
    pub(crate) fn new(program: PathBuf, home: Arc<Home>, spec: NodeSpec, config: PathBuf) -> Node {
        let log = config.with_extension("log");
        Node {
            spec,
            config,
            environment: Vec::new(),
            program,
            home,
            log,
            process: None,
        }
    }

    /// Copies the binary under test to `path`, as a package would, and runs it from there.
    ///
    /// # Panics
    /// If the file cannot be written.
    pub fn install_at(&mut self, path: &Path) {
        replace_file(
            path,
            &fs::read(&self.program).expect("the program under test"),
        );
        self.program = path.to_owned();
    }

    /// Runs the node without a capability, given in lowercase without the `cap_` prefix.
    ///
    /// # Panics
    /// If the wrapper script cannot be written.
    pub fn drop_capability(&mut self, capability: &str) {
        let script = self.config.with_extension("sh");
        let text = format!(
            "#!/bin/sh\nexec setpriv --inh-caps=-{capability} --bounding-set=-{capability} -- {:?} \"$@\"\n",
            self.program
        );
        replace_file(&script, text.as_bytes());
        self.program = script;
    }

    /// Sets an environment variable for the next start.
    pub fn set_env(&mut self, name: &str, value: impl ToString) {
        self.environment.push((name.to_owned(), value.to_string()));
    }

    /// Returns the home in which the node runs.
    #[must_use]
    pub fn home(&self) -> &Arc<Home> {
        &self.home
    }

    /// Returns `node.name`.
    #[must_use]
    pub fn name(&self) -> &str {
        &self.spec.name
    }

    /// Marks the node's directory as belonging to its cluster. Otherwise the first start would
    /// treat files that the test put there as foreign.
    ///
    /// # Panics
    /// If the marker cannot be written.
    pub fn claim(&self) {
        let directory = self.spec.storage.join(self.name());
        let claimed = fs::create_dir_all(&directory)
            .and_then(|()| fs::write(directory.join("cluster"), &self.spec.cluster));
        claimed.expect("the node's directory");
    }

    /// Starts `hepto-node run` and appends its output to the log file.
    ///
    /// # Panics
    /// If the node is already running or cannot be spawned.
    pub fn start(&mut self) {
        assert!(self.process.is_none(), "{} is already running", self.name());
        let log = File::options()
            .create(true)
            .append(true)
            .open(&self.log)
            .expect("a log file");
        let mut command = self.command(&["run", "--log-format", "text", "--config"]);
        // glibc (debug builds) uses one heap per thread. The static binary has a single heap.
        command.arg(&self.config).env("MALLOC_ARENA_MAX", "1");
        command.envs(self.environment.iter().map(|(name, value)| (name, value)));
        command
            .stdout(log.try_clone().expect("duplicate the descriptor"))
            .stderr(log);
        self.process = Some(
            self.home
                .space()
                .spawn(&mut command)
                .expect("spawn hepto-node"),
        );
    }

    /// Returns a handle for a node that a command sets up in the same directories as this one.
    #[must_use]
    pub fn sibling(&self, name: &str) -> Node {
        let spec = NodeSpec {
            name: name.into(),
            ..self.spec.clone()
        };
        let config = self.config.with_file_name(format!("{name}.toml"));
        Node::new(self.program.clone(), self.home.clone(), spec, config)
    }

    /// Whether [`Node::start`] has spawned a process whose exit has not been awaited.
    #[must_use]
    pub fn is_started(&self) -> bool {
        self.process.is_some()
    }

    /// Returns the supervisor's PID.
    ///
    /// # Panics
    /// If the node was not started.
    #[must_use]
    pub fn pid(&self) -> i32 {
        let process = self.process.as_ref().expect("the node was started");
        process.id().try_into().expect("the PID fits in an i32")
    }

    /// Simulates a crash by killing only the supervisor.
    ///
    /// # Panics
    /// If the node was not started.
    pub fn crash(&mut self) {
        let mut process = self.process.take().expect("the node was started");
        process.kill().expect("the child process exists");
        process.wait().expect("the child process exists");
    }

    /// Sends SIGTERM and waits for the supervisor to exit.
    ///
    /// # Panics
    /// If the node was not started or does not exit within `timeout`.
    pub fn stop(&mut self, timeout: Duration) -> ExitStatus {
        self.signal(Signal::SIGTERM);
        self.wait_for_exit(timeout)
    }

    /// Stops the node, and asserts that it exits successfully. Draining k3s may take a minute.
    #[track_caller]
    pub fn shut_down(&mut self) {
        assert!(self.stop(2 * TIMEOUT).success(), "{}", self.log());
    }

    /// Sends a signal to the supervisor.
    ///
    /// # Panics
    /// If the node was not started.
    pub fn signal(&self, signal: Signal) {
        kill(Pid::from_raw(self.pid()), signal).expect("the child process exists");
    }

    /// Waits for the supervisor to exit.
    ///
    /// # Panics
    /// If the node was not started or does not exit within `timeout`.
    pub fn wait_for_exit(&mut self, timeout: Duration) -> ExitStatus {
        let mut process = self.process.take().expect("the node was started");
        let poll = || {
            process
                .try_wait()
                .expect("the child process exists")
                .ok_or("still running")
        };
        within(timeout, &format!("{} exits", self.spec.name), poll).0
    }

    /// Returns the log so far.
    #[must_use]
    pub fn log(&self) -> String {
        fs::read_to_string(&self.log).unwrap_or_default()
    }

    /// Builds a `hepto-node` command. The caller spawns it in the home.
    #[must_use]
    pub fn command(&self, arguments: &[&str]) -> Command {
        let mut command = Command::new(&self.program);
        command.args(arguments).stdin(Stdio::null());
        command
    }

    /// Runs a `hepto-node` subcommand in the home. Inserts `--config` after the first argument.
    ///
    /// # Panics
    /// If the command cannot be spawned.
    pub fn cli(&self, arguments: &[&str]) -> Output {
        let (subcommand, rest) = arguments.split_first().expect("a command");
        let mut command = self.command(&[subcommand, "--config"]);
        output_in(self.home.space(), command.arg(&self.config).args(rest))
    }

    /// Runs a `hepto-node` subcommand in the home, with `--config` after all arguments.
    #[must_use]
    pub fn run(&self, arguments: &[&str]) -> Outcome {
        let mut command = self.command(arguments);
        Outcome::in_space(self.home.space(), command.arg("--config").arg(&self.config))
    }

    /// Reloads the node, and asserts that the new process takes over.
    #[track_caller]
    pub fn reload(&self) {
        self.run(&["reload", "--wait"]).success();
    }

    /// Replaces every occurrence of `from` in the config file. Panics if there is none.
    #[track_caller]
    pub fn edit_config(&self, from: &str, to: &str) {
        let text = fs::read_to_string(&self.config).expect("the config file");
        assert!(text.contains(from), "no {from:?} in:\n{text}");
        fs::write(&self.config, text.replace(from, to)).expect("the config file");
    }

    /// Returns the output of `status --json`.
    ///
    /// # Errors
    /// The command's standard error, if it fails.
    ///
    /// # Panics
    /// If the output violates the published schema.
    pub fn status(&self) -> Result<Value, String> {
        self.report("status")
    }

    /// Returns the output of `peers --json`.
    ///
    /// # Errors
    /// The command's standard error, if it fails.
    ///
    /// # Panics
    /// If the output violates the published schema.
    pub fn peers(&self) -> Result<Vec<Value>, String> {
        let report = self.report("peers")?;
        report
            .as_array()
            .cloned()
            .ok_or_else(|| format!("not a list: {report}"))
    }

    fn report(&self, subcommand: &str) -> Result<Value, String> {
        let outcome = self.run(&[subcommand, "--json"]);
        ensure(outcome.code == 0, &outcome.stderr)?;
        // Validate every report that a test reads against the published schema.
        Ok(outcome.json(subcommand))
    }

    /// Returns the node's network namespace, combined with its home's mounts.
    ///
    /// # Errors
    /// If the namespace does not exist.
    pub fn netns(&self) -> Result<Namespaces, String> {
        let path = format!("/run/netns/hepto-{}.{}", self.spec.cluster, self.spec.name);
        self.home
            .space()
            .network_at(Path::new(&path))
            .map_err(|error| error.to_string())
    }

    /// Like [`Node::netns`], but panics if the namespace does not exist.
    #[track_caller]
    pub fn space(&self) -> Namespaces {
        self.netns().expect("the node's namespace")
    }

    /// Waits for the node to report its overlay addresses, and returns them, IPv4 first.
    ///
    /// # Panics
    /// If it does not have both within [`TIMEOUT`].
    pub fn overlay(&self) -> [IpAddr; 2] {
        let what = format!("{} has overlay addresses", self.name());
        within(TIMEOUT, &what, || self.try_overlay()).0
    }

    /// Returns the overlay addresses, IPv4 first, without waiting.
    ///
    /// # Errors
    /// If `status` fails or an address is missing.
    pub fn try_overlay(&self) -> Result<[IpAddr; 2], String> {
        let status = self.status()?;
        let mut addresses: Vec<IpAddr> =
            serde_json::from_value(status["mesh"]["addresses"].clone())
                .map_err(|error| error.to_string())?;
        addresses.sort();
        addresses
            .try_into()
            .map_err(|other| format!("expected one address per family: {other:?}"))
    }

    /// Sends one echo request from the node's namespace.
    ///
    /// # Errors
    /// If there is no reply.
    pub fn echo(&self, request: Echo) -> Result<Duration, String> {
        self.netns()?
            .run(|| echo(request))
            .map_err(|error| error.to_string())?
            .map_err(|error| format!("{}: {error}", request.to))
    }

    /// Waits until all `nodes` can ping each other over both overlay address families. Returns the
    /// time elapsed since `start`.
    ///
    /// # Panics
    /// If that takes longer than `timeout` from `start`, scaled by [`scale_timeout`].
    pub fn wait_for_mesh(nodes: &[&Node], start: Instant, timeout: Duration) -> Duration {
        let remaining = || scale_timeout(timeout).saturating_sub(start.elapsed());
        let overlay = |node: &&Node| {
            let what = format!("{} has its overlay addresses", node.name());
            within(remaining(), &what, || node.try_overlay()).0
        };
        let addresses: Vec<[IpAddr; 2]> = nodes.iter().map(overlay).collect();
        for (from, node) in nodes.iter().enumerate() {
            for (to, pair) in addresses.iter().enumerate().filter(|(to, _)| *to != from) {
                for address in pair {
                    let what = format!("{} pings {} at {address}", node.name(), nodes[to].name());
                    let request = Echo {
                        timeout: Duration::from_millis(200),
                        ..Echo::new(*address)
                    };
                    within(remaining(), &what, || node.echo(request));
                }
            }
        }
        start.elapsed()
    }

    /// Waits until the log contains `needle`.
    ///
    /// # Panics
    /// After `timeout`.
    pub fn wait_for_log(&self, needle: &str, timeout: Duration) {
        until(timeout, &format!("{} logs {needle:?}", self.name()), || {
            self.log().contains(needle)
        });
    }

    /// Returns the supervisor's memory usage.
    ///
    /// # Panics
    /// If the node was not started.
    #[must_use]
    pub fn memory(&self) -> Memory {
        let status = fs::read_to_string(format!("/proc/{}/status", self.pid()))
            .expect("read the process status");
        let bytes = |name: &str| -> u64 {
            let line = status.lines().find_map(|line| line.strip_prefix(name));
            let kilobytes = line
                .expect("a memory field in the process status")
                .trim()
                .trim_end_matches(" kB");
            kilobytes.parse::<u64>().expect("a number") * 1024
        };
        let smaps = fs::read_to_string(format!("/proc/{}/smaps", self.pid()));
        Memory {
            allocated: allocated_bytes(&smaps.expect("read the process's mappings")),
            resident: bytes("VmRSS:"),
            anonymous: bytes("RssAnon:"),
        }
    }

    /// Runs a program in the node's network namespace, with its hosts file and resolver (`exec
    /// --net`).
    ///
    /// # Errors
    /// The exit status and output, if it fails.
    pub fn exec_net(&self, program: &[&str]) -> Result<String, String> {
        Outcome::from(self.cli(&[&["exec", "--net", "--"], program].concat())).into_result()
    }

    /// Runs a program in all of the node's namespaces (`exec`).
    ///
    /// # Errors
    /// The exit status and output, if it fails.
    pub fn exec(&self, program: &[&str]) -> Result<String, String> {
        Outcome::from(self.cli(&[&["exec", "--"], program].concat())).into_result()
    }

    /// Runs `kubectl` on this node, which must be a master.
    ///
    /// # Errors
    /// The exit status and output, if it fails.
    pub fn kubectl(&self, arguments: &[&str]) -> Result<String, String> {
        Outcome::from(self.cli(&[&["kubectl"], arguments].concat())).into_result()
    }
}

/// Replaces an executable atomically, as a package manager does. Running processes keep the old
/// one.
///
/// # Panics
/// If the file cannot be written.
pub fn replace_file(path: &Path, content: &[u8]) {
    // The stand-in uses `.new` for its own files in the same directory.
    let temporary = path.with_extension("replacement");
    fs::write(&temporary, content).expect("write the executable");
    fs::set_permissions(&temporary, fs::Permissions::from_mode(0o755))
        .expect("write the executable");
    fs::rename(&temporary, path).expect("write the executable");
}

impl Drop for Node {
    fn drop(&mut self) {
        let exit = match &mut self.process {
            Some(process) => {
                kill_if_running(process).map_or_else(|error| error.to_string(), describe)
            }
            None => "not running".to_owned(),
        };
        if thread::panicking() {
            println!("---- {} ({exit}):\n{}", self.spec.name, self.log());
        }
    }
}

fn kill_if_running(process: &mut Child) -> io::Result<Option<ExitStatus>> {
    let exit = process.try_wait()?;
    if exit.is_none() {
        process.kill()?;
        process.wait()?;
    }
    Ok(exit)
}

fn describe(exit: Option<ExitStatus>) -> String {
    match exit {
        None => "was running".to_owned(),
        Some(status) if status.signal().is_some() => format!("killed: {status}"),
        Some(status) => format!("exited: {status}"),
    }
}
