//! The freezer of cgroup v1 and v2 (the kernel's `cgroup-v1/freezer-subsystem.rst` and `cgroup-v2.rst`).

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::{self, ErrorKind, Write};
use std::path::{Path, PathBuf};
use std::thread::sleep;
use std::time::{Duration, Instant};

use rustix::io::Errno;
use rustix::process::{Pid, Signal, kill_process};
use serde::{Deserialize, Serialize};

use crate::error::{Error, Result};

const POLL_INTERVAL: Duration = Duration::from_millis(2);
const V1_STATE: &str = "freezer.state";
const V2_FREEZE: &str = "cgroup.freeze";

/// A cgroup with its descendants, in the v1 freezer hierarchy or in the v2 hierarchy.
///
/// The kernel keeps a freeze request per cgroup, so thawing a parent leaves a child frozen that was frozen itself.
/// A cgroup that has been removed counts as empty and frozen.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Cgroup {
    path: PathBuf,
}

impl Cgroup {
    /// Refers to the cgroup at `path`. Fails if that is a directory without a freezer.
    pub fn open(path: impl Into<PathBuf>) -> Result<Self> {
        let cgroup = Self { path: path.into() };
        if cgroup.has(V1_STATE) || cgroup.has(V2_FREEZE) || !cgroup.path.exists() {
            return Ok(cgroup);
        }
        Err(Error::io("find a cgroup freezer in", &cgroup.path)(
            ErrorKind::Unsupported,
        ))
    }

    /// Returns the cgroup's directory.
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Requests a freeze. It is complete when [`Cgroup::is_frozen`] returns true.
    pub fn freeze(&self) -> Result<()> {
        self.write(V1_STATE, "FROZEN")?;
        self.write(V2_FREEZE, "1")
    }

    /// Withdraws this cgroup's freeze request.
    pub fn thaw(&self) -> Result<()> {
        self.write(V1_STATE, "THAWED")?;
        self.write(V2_FREEZE, "0")
    }

    /// Returns whether all processes have stopped, because of this cgroup's request or an ancestor's.
    pub fn is_frozen(&self) -> Result<bool> {
        if let Some(state) = self.read(V1_STATE)? {
            return Ok(state.trim() == "FROZEN");
        }
        Ok(self
            .read("cgroup.events")?
            .is_none_or(|events| events.lines().any(|line| line == "frozen 1")))
    }

    /// Returns the cgroups directly below this one. A pod's are its containers.
    pub fn children(&self) -> Result<Vec<Self>> {
        let list = || {
            let mut children = Vec::new();
            for entry in fs::read_dir(&self.path)? {
                let entry = entry?;
                if entry.file_type()?.is_dir() {
                    children.push(Self { path: entry.path() });
                }
            }
            Ok(children)
        };
        Ok(unless_removed(list())
            .map_err(Error::io("list", &self.path))?
            .unwrap_or_default())
    }

    /// Returns the processes of this cgroup and its descendants.
    pub fn pids(&self) -> Result<Vec<u32>> {
        let text = self.read("cgroup.procs")?.unwrap_or_default();
        // A process outside the reader's PID namespace is listed as 0.
        let mut pids: Vec<u32> = text
            .lines()
            .filter_map(|line| line.parse().ok())
            .filter(|pid| *pid != 0)
            .collect();
        for child in self.children()? {
            pids.extend(child.pids()?);
        }
        Ok(pids)
    }

    /// Kills all processes and waits until they are gone. A frozen process never runs its own code again.
    ///
    /// This thaws the cgroup and its descendants: on v1, a frozen process cannot exit.
    pub fn kill(&self, timeout: Duration) -> Result<()> {
        let start = Instant::now();
        loop {
            // Frozen processes neither fork nor exit, so their PIDs stay valid.
            self.freeze()?;
            self.send_sigkill()?;
            self.thaw_recursively()?;
            sleep(POLL_INTERVAL);
            if self.pids()?.is_empty() {
                return Ok(());
            }
            if start.elapsed() >= timeout {
                return Err(Error::CgroupTimeout {
                    action: "kill",
                    path: self.path.clone(),
                    timeout,
                });
            }
        }
    }

    fn send_sigkill(&self) -> Result<()> {
        // Since Linux 5.14, on v2.
        self.write("cgroup.kill", "1")?;
        let mut killed = BTreeSet::new();
        // A fork that began before the freeze may still add a process.
        loop {
            let new: Vec<u32> = self
                .pids()?
                .into_iter()
                .filter(|pid| killed.insert(*pid))
                .collect();
            if new.is_empty() {
                return Ok(());
            }
            for pid in new
                .into_iter()
                .filter_map(|pid| Pid::from_raw(pid.try_into().ok()?))
            {
                match kill_process(pid, Signal::KILL) {
                    Ok(()) | Err(Errno::SRCH) => {}
                    Err(error) => return Err(Error::io("kill a process of", &self.path)(error)),
                }
            }
        }
    }

    fn thaw_recursively(&self) -> Result<()> {
        self.children()?
            .iter()
            .try_for_each(Self::thaw_recursively)?;
        self.thaw()
    }

    fn has(&self, name: &str) -> bool {
        self.path.join(name).exists()
    }

    fn read(&self, name: &str) -> Result<Option<String>> {
        let path = self.path.join(name);
        match fs::read_to_string(&path) {
            // A threaded cgroup has no process list. Its parent lists the processes.
            Err(error) if Errno::from_io_error(&error) == Some(Errno::OPNOTSUPP) => Ok(None),
            result => unless_removed(result).map_err(Error::io("read", &path)),
        }
    }

    /// Does nothing if the file belongs to the other cgroup version.
    fn write(&self, name: &str, value: &str) -> Result<()> {
        let path = self.path.join(name);
        let result = File::options()
            .write(true)
            .open(&path)
            .and_then(|mut file| file.write_all(value.as_bytes()));
        unless_removed(result)
            .map(drop)
            .map_err(Error::io("write", &path))
    }
}

fn unless_removed<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error)
            if matches!(
                Errno::from_io_error(&error),
                Some(Errno::NOENT | Errno::NODEV)
            ) =>
        {
            Ok(None)
        }
        result => result.map(Some),
    }
}

/// Freezes the cgroups and waits until all their processes have stopped. Call [`thaw_all`] afterwards, also after an error.
pub fn freeze_all(cgroups: &[Cgroup], timeout: Duration) -> Result<()> {
    let start = Instant::now();
    cgroups.iter().try_for_each(Cgroup::freeze)?;
    for cgroup in cgroups {
        while !cgroup.is_frozen()? {
            if start.elapsed() >= timeout {
                return Err(Error::CgroupTimeout {
                    action: "freeze",
                    path: cgroup.path.clone(),
                    timeout,
                });
            }
            sleep(POLL_INTERVAL);
            // v1 can miss a process that was forking, and tries again only on another request.
            cgroup.freeze()?;
        }
    }
    Ok(())
}

/// Thaws every cgroup, even if some fail, and returns the first error.
pub fn thaw_all(cgroups: &[Cgroup]) -> Result<()> {
    let results: Vec<_> = cgroups.iter().map(Cgroup::thaw).collect();
    results.into_iter().collect()
}
