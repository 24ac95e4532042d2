//! Runs a task in a worker process and waits for its result.

use std::io::{self, ErrorKind};

use rustix::event::{PollFd, PollFlags, Timespec, poll};
use serde::de::DeserializeOwned;

use super::cancel::Cancel;
use super::shared::Shared;
use crate::model::{JobError, Progress};
use crate::process::Channel;
use crate::worker::store::{Operation, StoreTask};
use crate::worker::{self, Event, GUARD_START_TIMEOUT, Priority, Role, Task};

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
        state.observe(settings);
        let cgroups = state.sandbox.as_ref().map(|it| it.cgroups.clone());
        worker::Settings {
            launcher: settings.launcher.clone(),
            run_directory: settings.run_directory.clone(),
            cgroups: cgroups.unwrap_or_default(),
            priority: self.priority,
        }
    }

    /// Runs a task. `progress` gets the latest value at least once per second.
    pub fn run<T: DeserializeOwned>(
        &self,
        task: Task,
        progress: &mut dyn FnMut(Progress),
    ) -> Result<T, JobError> {
        let request = Role::Worker(self.settings(), Box::new(task));
        let started = self.shared.settings.launcher.spawn(&request);
        drop(request);
        let (mut child, mut channel) =
            started.map_err(|error| format!("cannot start a worker: {error}"))?;
        let watched = self.cancel.watch(channel.socket());
        let result = watched.and_then(|()| receive_result(&mut channel, progress));
        // Its file locks are free only once it has exited.
        let _ = child.kill();
        match (result, child.wait()) {
            (Ok(output), _) => {
                serde_json::from_value(output?).map_err(|error| error.to_string().into())
            }
            (Err(_), Ok(status)) => {
                Err(format!("the worker exited unexpectedly ({status})").into())
            }
            (Err(error), Err(_)) => Err(format!("the worker failed: {error}").into()),
        }
    }

    /// Runs an operation on this node's store.
    pub fn store<T: DeserializeOwned>(
        &self,
        operation: Operation,
        tick: &mut dyn FnMut(),
    ) -> Result<T, String> {
        let store = self.shared.settings.store.clone();
        self.run(Task::Store(StoreTask { store, operation }), &mut |_| tick())
            .map_err(|error| error.message)
    }

    /// Starts the guard, if there is a sandbox.
    pub fn start_guard(&self) -> Result<(), String> {
        let settings = self.settings();
        let Some(sandbox) = self.shared.state().sandbox.clone() else {
            return Ok(());
        };
        let request = Role::GuardLauncher(settings, sandbox);
        let started = self.shared.settings.launcher.spawn(&request);
        let (mut launcher, mut channel) = started.map_err(|error| error.to_string())?;
        let watched = self.cancel.watch(channel.socket());
        let result = watched.and_then(|()| channel.receive(Some(GUARD_START_TIMEOUT)));
        let _ = launcher.kill();
        let _ = launcher.wait();
        result.map_err(|error| error.to_string())?
    }
}

fn receive_result(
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
                Event::Finished(result) => return Ok(result),
            }
        }
        progress(latest);
    }
}
