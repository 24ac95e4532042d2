//! The helper processes. The engine runs only in workers, so that its memory peaks and crashes
//! cannot hurt the mesh. A worker runs one [`Task`] and dies with the thread that started it.

pub mod backup;
pub mod import;
mod priority;
pub mod restore;
pub mod store;
pub mod thaw_watchdog;

use std::ffi::CStr;
use std::fmt::Display;
use std::io;
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use hepto_base::helper_process::Channel;
use hepto_restic::{ChangeQuery, FormerDirectory, remove_tree, with_depth_resources};
use hepto_volume::fence;
use hepto_volume::model::{JobError, Progress};
use hepto_volume::sandbox::Sandbox;
use hepto_volume::system::set_oom_score;
use rustix::process::{Signal, set_parent_process_death_signal};
use serde::{Deserialize, Serialize};

use crate::launcher::{Launcher, WORKER_NAME};

pub use self::priority::Priority;

/// The time that the guard may take to start.
pub const GUARD_START_TIMEOUT: Duration = Duration::from_secs(30);
/// Keeps the OOM killer away from the guard and the watchdog, as far as the node is allowed to.
const PROTECTED_OOM_SCORES: [&str; 2] = ["-900", "0"];

/// Any error of a task.
type Failure = Box<dyn std::error::Error>;

/// The first message to a helper process.
#[derive(Serialize, Deserialize)]
pub enum Role {
    /// Responds with [`Event`]s.
    Worker(Settings, Box<Task>),
    /// Starts the guard and exits, so that the guard is not a child of hepto-node. Responds with a
    /// `Result<(), JobError>`.
    GuardLauncher(Settings, Sandbox),
    /// Responds with `null` once it is running. The path is the node's run directory.
    Guard(PathBuf, Sandbox),
    Watchdog(thaw_watchdog::Watchdog),
}

/// What every worker needs.
#[derive(Serialize, Deserialize)]
pub struct Settings {
    pub launcher: Launcher,
    pub node_directory: PathBuf,
    pub run_directory: PathBuf,
    pub sandbox: Option<Sandbox>,
    pub priority: Priority,
}

/// The work of one process.
#[derive(Serialize, Deserialize)]
pub enum Task {
    Backup(backup::Backup),
    Restore(restore::Restore),
    /// Its output is whether excluded files remain.
    Trim(FormerDirectory),
    /// Moves the excluded files into this directory.
    ReturnExcluded(FormerDirectory, PathBuf),
    CheckRestore(restore::Check),
    Extract(import::Extract),
    Store(store::StoreTask),
    /// Deletes files and directories.
    Remove(Vec<PathBuf>),
}

/// A message from a worker.
#[derive(Serialize, Deserialize)]
pub enum Event {
    Progress(Progress),
    /// The worker waits for a `ChangeResponse`.
    Changes(ChangeQuery),
    /// The task's output, or its error.
    Finished(Result<serde_json::Value, JobError>),
}

struct Context {
    settings: Settings,
    parent: Channel,
}

impl Context {
    fn describe(&self, error: impl Display) -> String {
        match &self.settings.sandbox {
            Some(sandbox) => sandbox.describe(&self.settings.node_directory, error),
            None => error.to_string(),
        }
    }

    fn classify(&self, error: Failure) -> JobError {
        let engine = error.downcast_ref();
        let job = error.downcast_ref();
        let is_permanent = engine.is_some_and(hepto_restic::Error::is_permanent)
            || job.is_some_and(JobError::is_permanent);
        JobError::new(self.describe(error), is_permanent)
    }

    fn report(&self, progress: Progress) {
        if self.parent.send(&Event::Progress(progress)).is_err() {
            // Nobody waits for the result.
            std::process::exit(1);
        }
    }
}

/// Runs `hepto-node volume-worker`. Standard input is the socket to the parent process. Call it
/// before the process opens a file or starts a thread.
pub fn worker_main() -> ExitCode {
    priority::close_inherited_descriptors();
    match run() {
        Ok(()) => ExitCode::SUCCESS,
        Err(_) => ExitCode::FAILURE,
    }
}

fn run() -> io::Result<()> {
    let mut parent = Channel::to_parent()?;
    match parent.receive(None)? {
        Role::Worker(settings, task) => work(Context { settings, parent }, &task),
        Role::GuardLauncher(settings, sandbox) => {
            let result = launch_guard(settings, sandbox);
            parent.send(&result.map_err(|error| JobError::Transient(error.to_string())))
        }
        Role::Guard(run_directory, sandbox) => {
            protect(c"hepto-fence");
            fence::run(&run_directory, &sandbox, move || drop(parent.send(&())))
        }
        Role::Watchdog(watchdog) => {
            protect(c"hepto-thaw");
            watchdog.run(parent)
        }
    }
}

fn protect(name: &CStr) {
    let _ = rustix::thread::set_name(name);
    set_oom_score(&PROTECTED_OOM_SCORES);
    priority::set_priority(Priority::High);
}

fn launch_guard(settings: Settings, sandbox: Sandbox) -> Result<(), Failure> {
    sandbox.cgroups.join()?;
    let request = Role::Guard(settings.run_directory, sandbox);
    // Never waited for: it outlives this process and is reparented to the host's init.
    let (_guard, mut channel) = settings.launcher.spawn(&request)?;
    Ok(channel.receive(Some(GUARD_START_TIMEOUT))?)
}

fn work(context: Context, task: &Task) -> io::Result<()> {
    let _ = rustix::thread::set_name(WORKER_NAME);
    set_parent_process_death_signal(Some(Signal::KILL))?;
    // This fails if the parent died before the signal was requested.
    context.report(Progress::default());
    // The OOM killer takes a worker before any pod.
    set_oom_score(&["1000"]);
    priority::set_priority(context.settings.priority);
    let panics = Channel::to_parent()?;
    std::panic::set_hook(Box::new(move |panic| {
        let error = JobError::Transient(format!("the worker {panic}"));
        let _ = panics.send(&Event::Finished(Err(error)));
    }));
    let run = || run_task(&context, task).map_err(|error| context.classify(error));
    let no_thread = |error| JobError::Transient(format!("cannot start a thread: {error}"));
    let result = with_depth_resources(run).map_err(no_thread).flatten();
    context.parent.send(&Event::Finished(result))
}

fn run_task(context: &Context, task: &Task) -> Result<serde_json::Value, Failure> {
    if let Some(sandbox) = &context.settings.sandbox {
        sandbox.cgroups.join()?;
    }
    match task {
        Task::Backup(backup) => Ok(serde_json::to_value(backup.run(context)?)?),
        Task::Store(task) => task.run(),
        Task::Restore(restore) => Ok(restore.run(context)?.into()),
        Task::CheckRestore(check) => Ok(serde_json::to_value(check.run(context)?)?),
        Task::Extract(extract) => Ok(extract.run()?.into()),
        Task::Trim(former) => Ok(former.trim()?.into()),
        Task::ReturnExcluded(former, live) => Ok(former.return_to(live)?.into()),
        Task::Remove(paths) => Ok(paths.iter().try_for_each(|path| remove_tree(path))?.into()),
    }
}
