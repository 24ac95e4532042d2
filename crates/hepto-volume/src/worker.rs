//! The helper processes. The engine runs only in workers, so that its memory peaks and crashes
//! cannot hurt the mesh. A worker runs one [`Task`] and dies with the thread that started it.

pub mod backup;
pub mod freeze;
pub mod restore;
pub mod store;
mod sys;

use std::ffi::CStr;
use std::io;
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use hepto_restic::{remove_tree, with_depth_resources};
use hepto_sandbox::NodeCgroups;
use rustix::process::{Signal, set_parent_process_death_signal};
use serde::{Deserialize, Serialize};

pub use self::sys::Priority;
use crate::guard;
use crate::host::Sandbox;
use crate::model::{JobError, Progress};
use crate::process::{Channel, Launcher, WORKER_NAME};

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
    /// `Result<(), String>`.
    GuardLauncher(Settings, Sandbox),
    /// Responds with `null` once it is running. The path is the node's run directory.
    Guard(PathBuf, Sandbox),
    Watchdog(freeze::Watchdog),
}

/// What every worker needs.
#[derive(Serialize, Deserialize)]
pub struct Settings {
    pub launcher: Launcher,
    pub run_directory: PathBuf,
    pub cgroups: NodeCgroups,
    pub priority: Priority,
}

/// The work of one process.
#[derive(Serialize, Deserialize)]
pub enum Task {
    Backup(backup::Backup),
    Restore(restore::Restore),
    CheckRestore(restore::Check),
    Store(store::StoreTask),
    /// Deletes files and directories.
    Remove(Vec<PathBuf>),
}

/// A message from a worker.
#[derive(Serialize, Deserialize)]
pub enum Event {
    Progress(Progress),
    /// The task's output, or its error.
    Finished(Result<serde_json::Value, JobError>),
}

struct Context {
    settings: Settings,
    parent: Channel,
}

impl Context {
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
    sys::close_inherited_descriptors();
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
            parent.send(&launch_guard(settings, sandbox).map_err(|error| error.to_string()))
        }
        Role::Guard(run_directory, sandbox) => {
            protect(c"hepto-fence");
            guard::run(&run_directory, &sandbox, move || drop(parent.send(&())))
        }
        Role::Watchdog(watchdog) => {
            protect(c"hepto-thaw");
            watchdog.run(parent)
        }
    }
}

fn protect(name: &CStr) {
    let _ = rustix::thread::set_name(name);
    sys::set_oom_score(&PROTECTED_OOM_SCORES);
    sys::set_priority(Priority::High);
}

fn launch_guard(settings: Settings, sandbox: Sandbox) -> Result<(), Failure> {
    settings.cgroups.join()?;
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
    sys::set_oom_score(&["1000"]);
    sys::set_priority(context.settings.priority);
    let panics = Channel::to_parent()?;
    std::panic::set_hook(Box::new(move |panic| {
        let _ = panics.send(&Event::Finished(Err(format!("the worker {panic}").into())));
    }));
    let result = with_depth_resources(|| run_task(&context, task).map_err(classify))
        .unwrap_or_else(|error| Err(format!("cannot start a thread: {error}").into()));
    context.parent.send(&Event::Finished(result))
}

fn run_task(context: &Context, task: &Task) -> Result<serde_json::Value, Failure> {
    context.settings.cgroups.join()?;
    match task {
        Task::Backup(backup) => Ok(serde_json::to_value(backup.run(context)?)?),
        Task::Store(task) => task.run(),
        Task::Restore(restore) => Ok(restore.run(context)?.into()),
        Task::CheckRestore(check) => Ok(serde_json::to_value(check.run()?)?),
        Task::Remove(paths) => Ok(paths.iter().try_for_each(|path| remove_tree(path))?.into()),
    }
}

fn classify(error: Failure) -> JobError {
    let is_permanent = error
        .downcast_ref()
        .is_some_and(hepto_restic::Error::is_permanent)
        || error
            .downcast_ref::<JobError>()
            .is_some_and(|error| error.is_permanent);
    JobError {
        message: error.to_string(),
        is_permanent,
    }
}
