//! Runs a task in a worker process and waits for its result.

use std::io::{self, ErrorKind};
use std::time::Duration;

use hepto_base::helper_process::Channel;
use hepto_rpc::Cancel;
use hepto_volume::model::{JobError, Progress};
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use serde::de::DeserializeOwned;

use super::error::{Error, Result};
use super::shared::Shared;
use crate::worker::store::{Operation, StoreTask};
use crate::worker::{self, Event, GUARD_START_TIMEOUT, Priority, Role, Task};

/// How often a waiting thread checks its condition.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The longest time between two calls of a progress callback.
const TICK: Timespec = Timespec {
    tv_sec: 1,
    tv_nsec: 0,
};

/// Starts workers for one job or session.
#[derive(Clone, Copy)]
pub struct Runner<'a> {
    pub shared: &'a Shared,
    /// Kills the worker.
    pub cancel: &'a Cancel,
    pub priority: Priority,
}

impl Runner<'_> {
    fn settings(&self) -> worker::Settings {
        let settings = &self.shared.settings;
        let mut state = self.shared.state();
        state.find_sandbox(settings);
        worker::Settings {
            launcher: settings.launcher.clone(),
            node_directory: settings.node_directory.clone(),
            run_directory: settings.run_directory.clone(),
            sandbox: state.sandbox.clone(),
            priority: self.priority,
        }
    }

    /// Runs a task. `progress` gets the latest value at least once per second.
    pub fn run<T: DeserializeOwned>(
        &self,
        task: Task,
        progress: &mut dyn FnMut(Progress),
    ) -> Result<T> {
        let request = Role::Worker(self.settings(), Box::new(task));
        let output = self.exchange(request, |channel| {
            receive_result(self.shared, channel, progress)
        })?;
        serde_json::from_value(output).map_err(|error| Error::Worker(error.into()))
    }

    /// Starts a helper process, receives its result, and stops it.
    fn exchange<T>(
        &self,
        request: Role,
        receive: impl FnOnce(&mut Channel) -> io::Result<Result<T, JobError>>,
    ) -> Result<T> {
        let started = self.shared.settings.launcher.spawn(&request);
        drop(request);
        let (mut child, mut channel) =
            started.map_err(|error| Error::Io("start a worker", error))?;
        let watched = self.cancel.watch(channel.socket());
        let result = watched.and_then(|()| receive(&mut channel));
        // Its file locks are free only once it has exited.
        let _ = child.kill();
        match (result, child.wait()) {
            (Ok(output), _) => Ok(output?),
            (Err(error), Ok(status)) if error.kind() != ErrorKind::WouldBlock => {
                Err(Error::WorkerExited(status))
            }
            (Err(error), _) => Err(Error::Worker(error)),
        }
    }

    /// Runs an operation on this node's store.
    pub fn store<T: DeserializeOwned>(
        &self,
        operation: Operation,
        tick: &mut dyn FnMut(),
    ) -> Result<T> {
        let store = self.shared.settings.store.clone();
        self.run(Task::Store(StoreTask { store, operation }), &mut |_| tick())
    }

    /// Starts the guard, if there is a sandbox.
    pub fn start_guard(&self) -> Result<()> {
        let settings = self.settings();
        let Some(sandbox) = settings.sandbox.clone() else {
            return Ok(());
        };
        let receive = |channel: &mut Channel| channel.receive(Some(GUARD_START_TIMEOUT));
        self.exchange(Role::GuardLauncher(settings, sandbox), receive)
    }
}

/// Calls `check` until it returns a value or fails, or the token is cancelled.
pub fn poll_until<T>(cancel: &Cancel, mut check: impl FnMut() -> Result<Option<T>>) -> Result<T> {
    while !cancel.is_cancelled() {
        if let Some(value) = check()? {
            return Ok(value);
        }
        std::thread::sleep(POLL_INTERVAL);
    }
    Err(Error::Cancelled)
}

/// Like [`poll_until`], for a condition without a value.
pub fn wait_until(cancel: &Cancel, mut is_done: impl FnMut() -> Result<bool>) -> Result<()> {
    poll_until(cancel, || Ok(if is_done()? { Some(()) } else { None }))
}

fn receive_result(
    shared: &Shared,
    channel: &mut Channel,
    progress: &mut dyn FnMut(Progress),
) -> io::Result<Result<serde_json::Value, JobError>> {
    let mut latest = Progress::default();
    loop {
        let is_readable = channel.has_buffered_data() || {
            let mut socket = [PollFd::new(channel.socket(), PollFlags::IN)];
            match poll(&mut socket, Some(&TICK)).map_err(io::Error::from) {
                Err(error) if error.kind() == ErrorKind::Interrupted => false,
                count => count? > 0,
            }
        };
        if is_readable {
            match channel.receive(None)? {
                Event::Progress(value) => latest = value,
                Event::Changes(query) => {
                    channel.send(&shared.changes.query(&query))?;
                    // The pods may be frozen, and the callback may wait for the disk.
                    continue;
                }
                Event::Finished(result) => return Ok(result),
            }
        }
        progress(latest);
    }
}
