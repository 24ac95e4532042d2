//! Freezes a group's pods for a capture, under a watchdog process.
//!
//! The watchdog thaws the pods when its deadline passes or the worker's socket closes, so they
//! thaw even if the worker and hepto-node are both killed. It also holds a lock, so that two
//! captures never thaw each other's freeze.

use std::collections::HashSet;
use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};
use std::process::Child;
use std::time::Duration;

use hepto_base::helper_process::Channel;
use hepto_restic::{
    Cgroup, ChangeClient, Changes, Cursor, Error, Freeze, FullListing, freeze_all, mapped_inodes,
    thaw_all,
};
use hepto_volume::clock::boot_time;
use hepto_volume::fence::{Lock, hide, pods};
use hepto_volume::sandbox::Sandbox;
use serde::{Deserialize, Serialize};

use super::priority::{self, Priority};
use super::{Context, Event, Role};
use crate::launcher::Launcher;

const FREEZE_LOCK: &str = "volume-freeze.lock";
/// Lets the worker abandon a freeze by itself before the watchdog does.
const WATCHDOG_MARGIN: Duration = Duration::from_secs(1);
/// How long a thaw waits for the list of fenced pods.
const LOCK_TIMEOUT: Duration = Duration::from_millis(500);

/// The request of a watchdog. It responds with its deadline once the pods may be frozen.
#[derive(Serialize, Deserialize)]
pub struct Watchdog {
    pub run_directory: PathBuf,
    pub pods: Vec<Cgroup>,
    pub timeout: Duration,
}

impl Watchdog {
    /// Runs the watchdog.
    pub fn run(&self, mut worker: Channel) -> io::Result<()> {
        let lock = File::create(self.run_directory.join(FREEZE_LOCK))?;
        lock.lock()?;
        worker.send(&(boot_time() + self.timeout))?;
        let result = worker.receive::<()>(Some(self.timeout));
        if result.is_ok() {
            return Ok(());
        }
        let thawed = thaw(&self.run_directory, &self.pods);
        drop(lock);
        // A worker that was stopped may still freeze the pods when it continues.
        if result.is_err_and(|error| error.kind() == io::ErrorKind::WouldBlock)
            && worker.receive::<()>(None).is_err()
        {
            return thaw(&self.run_directory, &self.pods).map_err(io::Error::other);
        }
        thawed.map_err(io::Error::other)
    }
}

/// Thaws the pods that are not fenced. Without the lock, a fence still holds on their containers.
fn thaw(run_directory: &Path, pods: &[Cgroup]) -> Result<(), Error> {
    let lock = Lock::acquire_within(run_directory, LOCK_TIMEOUT);
    let fenced = lock.as_ref().map(Lock::frozen_pods).unwrap_or_default();
    let pods = pods.iter().filter(|pod| !fenced.contains(pod.path()));
    thaw_all(&pods.cloned().collect::<Vec<_>>())
}

/// The [`Freeze`] of the pods that use some directories.
pub struct PodFreeze {
    pub launcher: Launcher,
    pub run_directory: PathBuf,
    pub sandbox: Sandbox,
    /// Paths in the sandbox.
    pub directories: Vec<PathBuf>,
    /// Applies outside a freeze.
    pub priority: Priority,
    pub frozen: Option<Frozen>,
    pub client: ChangeClient,
    pub lookup: PodLookup,
}

/// The last search for the pods, which reads the mount table of every container on the node.
#[derive(Default)]
pub struct PodLookup {
    pods: Vec<Cgroup>,
    /// The boot time at which it started.
    started: Option<Duration>,
    /// Below the capture's settle time, so that no file of a newer pod counts as settled.
    max_age: Duration,
}

/// A freeze in progress.
pub struct Frozen {
    pods: Vec<Cgroup>,
    watchdog: Child,
    channel: Channel,
    deadline: Duration,
}

impl PodFreeze {
    pub(super) fn new(
        context: &Context,
        sandbox: Sandbox,
        directories: Vec<PathBuf>,
        settle_time: Duration,
    ) -> Self {
        Self {
            launcher: context.settings.launcher.clone(),
            run_directory: context.settings.run_directory.clone(),
            sandbox,
            directories,
            priority: context.settings.priority,
            frozen: None,
            client: ChangeClient::default(),
            lookup: PodLookup {
                max_age: settle_time / 2,
                ..PodLookup::default()
            },
        }
    }

    fn pods(&mut self, max_age: Duration) -> Result<Vec<Cgroup>, Error> {
        let now = boot_time();
        let is_recent = self
            .lookup
            .started
            .is_some_and(|started| now.saturating_sub(started) < max_age);
        if !is_recent && self.frozen.is_none() {
            self.lookup.pods = self.find_pods()?;
            self.lookup.started = Some(now);
        }
        Ok(self.lookup.pods.clone())
    }

    fn find_pods(&self) -> Result<Vec<Cgroup>, Error> {
        let directories = self.directories.iter();
        let paths: Vec<_> = directories
            .flat_map(|directory| [hide::hidden_path(directory), directory.clone()])
            .collect();
        let users = pods::users(&self.sandbox, &paths);
        let users = users.map_err(Error::io("read the mounts of", &self.sandbox.init))?;
        users.pods.into_iter().map(Cgroup::open).collect()
    }

    fn start_watchdog(&self, pods: Vec<Cgroup>, timeout: Duration) -> io::Result<Frozen> {
        let request = Role::Watchdog(Watchdog {
            run_directory: self.run_directory.clone(),
            pods: pods.clone(),
            timeout: timeout + WATCHDOG_MARGIN,
        });
        let (mut watchdog, mut channel) = self.launcher.spawn(&request)?;
        match channel.receive(Some(timeout)) {
            Ok(deadline) => Ok(Frozen {
                pods,
                watchdog,
                channel,
                deadline,
            }),
            Err(error) => {
                let _ = watchdog.kill();
                let _ = watchdog.wait();
                Err(error)
            }
        }
    }
}

impl Freeze for PodFreeze {
    fn mapped_inodes(&mut self) -> Result<HashSet<u64>, Error> {
        mapped_inodes(&self.pods(self.lookup.max_age)?)
    }

    fn changes(&mut self, volumes: &[(&Path, Option<Cursor>)]) -> Vec<Changes> {
        // A capture has just called `mapped_inodes`.
        let (Ok(pods), Ok(mut service)) = (self.pods(Duration::MAX), Channel::to_parent()) else {
            return vec![Changes::default(); volumes.len()];
        };
        self.client.changes(&pods, volumes, &mut |query| {
            let sent = service.send(&Event::Changes(query.clone()));
            let response = sent.and_then(|()| service.receive(None));
            response.unwrap_or_else(|error| FullListing::Failed(error.to_string()).into())
        })
    }

    fn freeze(&mut self, timeout: Duration) -> Result<(), Error> {
        let pods = self.pods(Duration::ZERO)?;
        if pods.is_empty() {
            return Ok(());
        }
        priority::set_priority(Priority::High);
        let started = self.start_watchdog(pods, timeout);
        let frozen = started.map_err(Error::io("start a watchdog in", &self.run_directory))?;
        freeze_all(&self.frozen.insert(frozen).pods, timeout)
    }

    fn thaw(&mut self) -> Result<bool, Error> {
        let result = self.frozen.take().map_or(Ok(true), |mut frozen| {
            let is_in_time = boot_time() < frozen.deadline;
            let thawed = thaw(&self.run_directory, &frozen.pods);
            if thawed.is_ok() {
                // Otherwise the watchdog tries again.
                let _ = frozen.channel.send(&());
            }
            drop(frozen.channel);
            let _ = frozen.watchdog.wait();
            thawed.map(|()| is_in_time)
        });
        priority::set_priority(self.priority);
        result
    }
}
