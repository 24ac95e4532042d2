//! Enforces fences: a volume whose lease has expired is hidden and its pods are frozen.
//!
//! The service writes a [`Table`] to the run directory and calls [`enforce`]. A detached guard
//! process does the same whenever a deadline passes, so a fence does not depend on hepto-node. The
//! table outlives a reload or a crash, so neither lifts a fence or causes one. The guard runs in
//! the node's cgroups, where the sandbox's teardown kills it.

mod enforcer;
pub mod hide;
pub mod pods;

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use hepto_base::StateFile;
use rustix::time::{ClockId, Timespec};
use serde::{Deserialize, Serialize};

pub use self::enforcer::Enforcer;
use crate::clock::boot_time;
use crate::sandbox::Sandbox;

/// The [`Table`]. A guard of an earlier release may read it, so its format must stay compatible.
const TABLE_FILE: &str = "volume-fences.json";
/// The pod cgroups that a fence has frozen.
const FROZEN_FILE: &str = "volume-frozen.json";
/// Locked by whoever enforces the table or renames a volume.
const ENFORCE_LOCK: &str = "volume-fences.lock";
/// Locked by the guard for as long as it runs.
const GUARD_LOCK: &str = "volume-guard.lock";
/// How often the guard reads the table, and looks for new pods on fenced volumes.
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// How long the guard waits for [`ENFORCE_LOCK`] before it freezes pods without it.
const LOCK_TIMEOUT: Duration = Duration::from_millis(250);

/// The rule for each directory, by its path in the sandbox.
pub type Table = BTreeMap<PathBuf, Rule>;

/// Whether pods may use a directory.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Rule {
    /// They may.
    Open,
    /// They may until this [`boot_time`].
    Until(Duration),
    /// Never again: its pods are killed.
    Evict,
}

impl Rule {
    /// Whether the lease has expired.
    pub fn is_expired(self, now: Duration) -> bool {
        matches!(self, Rule::Until(deadline) if deadline <= now)
    }
}

/// Proves that no other process changes fences or renames volumes.
pub struct Lock {
    _file: File,
    run_directory: PathBuf,
}

impl Lock {
    /// Waits for the lock.
    pub fn acquire(run_directory: &Path) -> io::Result<Lock> {
        let file = File::create(run_directory.join(ENFORCE_LOCK))?;
        file.lock()?;
        Ok(Lock {
            _file: file,
            run_directory: run_directory.to_owned(),
        })
    }

    /// Like [`Lock::acquire`], but gives up after `timeout`.
    pub fn acquire_within(run_directory: &Path, timeout: Duration) -> Option<Lock> {
        let file = File::create(run_directory.join(ENFORCE_LOCK)).ok()?;
        lock_within(&file, timeout).ok()?;
        Some(Lock {
            _file: file,
            run_directory: run_directory.to_owned(),
        })
    }

    /// Returns the pod cgroups that a fence has frozen.
    pub fn frozen_pods(&self) -> BTreeSet<PathBuf> {
        self.frozen_file().read().ok().flatten().unwrap_or_default()
    }

    fn frozen_file(&self) -> StateFile<BTreeSet<PathBuf>> {
        StateFile::new(self.run_directory.join(FROZEN_FILE))
    }

    /// Replaces the table.
    pub fn write(&self, table: &Table) -> io::Result<()> {
        StateFile::new(self.run_directory.join(TABLE_FILE)).save(table)
    }
}

fn lock_within(file: &File, timeout: Duration) -> io::Result<()> {
    let deadline = boot_time() + timeout;
    while let Err(error) = file.try_lock() {
        if boot_time() >= deadline {
            return Err(error.into());
        }
        std::thread::sleep(Duration::from_millis(2));
    }
    Ok(())
}

/// Reads the table. It is empty if none was written.
pub fn read_table(run_directory: &Path) -> io::Result<Table> {
    let table = StateFile::new(run_directory.join(TABLE_FILE)).read();
    Ok(table.map_err(io::Error::other)?.unwrap_or_default())
}

/// Returns the pods of the directories whose lease has expired.
fn fenced_pods(table: &Table, sandbox: &Sandbox, now: Duration) -> io::Result<BTreeSet<PathBuf>> {
    let expired = table.iter().filter(|(_, rule)| rule.is_expired(now));
    let paths = expired.flat_map(|(path, _)| [hide::hidden_path(path), path.clone()]);
    Ok(pods::users(sandbox, &paths.collect::<Vec<_>>())?.pods)
}

/// Applies the table, and returns whether a guard is needed. Every step is attempted.
pub fn enforce(lock: &Lock, sandbox: &Sandbox) -> io::Result<bool> {
    let table = read_table(&lock.run_directory)?;
    let now = boot_time();
    let evicted = table.iter().filter(|(_, rule)| **rule == Rule::Evict);
    let mut evicted: Vec<_> = evicted.map(|(directory, _)| directory.clone()).collect();
    let mut results = Vec::new();
    let to_freeze = fenced_pods(&table, sandbox, now)?;
    let before = lock.frozen_pods();
    if before.is_empty() && to_freeze.is_empty() {
        // The target of a failover rarely has anything to set aside, and finding pods is expensive.
        evicted.retain(|copy| sandbox.host_path(copy).try_exists().unwrap_or(true));
    }
    let to_kill = pods::users(sandbox, &evicted)?;
    let after: BTreeSet<PathBuf> = to_freeze.union(&to_kill.pods).cloned().collect();
    if !after.is_subset(&before) {
        results.push(lock.frozen_file().save(&(&before | &after)));
    }
    // Freeze first: a rename may wait for the disk.
    results.extend(to_freeze.iter().map(|pod| pods::set_frozen(pod, true)));
    results.extend(to_kill.pods.iter().map(|pod| pods::kill(pod)));
    results.extend(table.iter().map(|(directory, rule)| match rule {
        Rule::Evict => Ok(()),
        _ if rule.is_expired(now) => hide::hide(&sandbox.host_path(directory)),
        _ => hide::reveal(&sandbox.host_path(directory)),
    }));
    if !before.is_subset(&after) {
        let mut released = before.difference(&after);
        let thawed = released.try_for_each(|pod| pods::set_frozen(pod, false));
        results.push(thawed.and_then(|()| lock.frozen_file().save(&after)));
    }
    results.into_iter().collect::<io::Result<()>>()?;
    let has_lease = table.values().any(|rule| matches!(rule, Rule::Until(_)));
    Ok(has_lease || !to_kill.is_empty())
}

/// Whether a guard is running.
pub fn is_running(run_directory: &Path) -> bool {
    File::open(run_directory.join(GUARD_LOCK)).is_ok_and(|file| file.try_lock_shared().is_err())
}

/// Runs the guard until nothing needs it. Calls `started` once [`is_running`] holds.
pub fn run(run_directory: &Path, sandbox: &Sandbox, started: impl FnOnce()) -> io::Result<()> {
    let singleton = File::create(run_directory.join(GUARD_LOCK))?;
    // `is_running` holds the lock briefly. A second guard exits.
    lock_within(&singleton, POLL_INTERVAL)?;
    started();
    // The pods that were frozen without the lock, and are not in the list of frozen pods yet.
    let mut unlisted = BTreeSet::new();
    while sandbox.is_running() && run_directory.join(GUARD_LOCK).exists() {
        let checked = boot_time();
        let table = read_table(run_directory).unwrap_or_default();
        // Errors are retried here, and reported by the service, which runs into them too.
        if let Some(lock) = Lock::acquire_within(run_directory, LOCK_TIMEOUT) {
            let all = &lock.frozen_pods() | &unlisted;
            if !unlisted.is_empty() && lock.frozen_file().save(&all).is_ok() {
                unlisted.clear();
            }
            if matches!(enforce(&lock, sandbox), Ok(false)) {
                // Released first, so that whoever adds a lease next sees that there is no guard.
                drop(singleton);
                return Ok(());
            }
        } else {
            // hepto-node hangs while it holds the lock.
            for pod in fenced_pods(&table, sandbox, boot_time()).unwrap_or_default() {
                let _ = pods::set_frozen(&pod, true);
                unlisted.insert(pod);
            }
        }
        let deadlines = table.into_values().filter_map(|rule| match rule {
            Rule::Until(deadline) if deadline > checked => Some(deadline),
            _ => None,
        });
        let next = deadlines.fold(boot_time() + POLL_INTERVAL, Duration::min);
        let next = Timespec::try_from(next).map_err(io::Error::other)?;
        // An absolute sleep on this clock ends at once after a suspend. EINTR only ends it early.
        let _ = rustix::thread::clock_nanosleep_absolute(ClockId::Boottime, &next);
    }
    Ok(())
}
