//! Remembers that a large copy to the staging file was in vain, so that it is not repeated until something changes.

use std::fs;
use std::path::Path;
use std::time::{Duration, SystemTime};

use hepto_base::StateFile;
use serde::{Deserialize, Serialize};

use super::request::{LiveReason, Source};

/// A smaller copy is cheap to repeat, and its failure is probably transient.
pub(super) const MIN_COSTLY_BYTES: u64 = if cfg!(test) { 6 << 20 } else { 256 << 20 };
/// The backoff after each consecutive failure.
const BACKOFFS: [Duration; 3] = [
    Duration::from_hours(1),
    Duration::from_hours(6),
    Duration::from_hours(24),
];

#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub(super) struct FailedCopy {
    pub reason: LiveReason,
    bytes: u64,
    /// A freeze is fast only if the files and their copies fit into the page cache.
    memory_bytes: u64,
    time: SystemTime,
    earlier_failures: usize,
}

impl FailedCopy {
    /// Returns `None` if another attempt would be cheap.
    pub fn new(reason: LiveReason, bytes: u64, previous: Option<Self>) -> Option<Self> {
        // A lack of space is detected before the copy.
        let is_costly = bytes >= MIN_COSTLY_BYTES && reason != LiveReason::StagingFull;
        is_costly.then(|| Self {
            reason,
            bytes,
            memory_bytes: memory_bytes(),
            time: SystemTime::now(),
            earlier_failures: previous.map_or(0, |last| last.earlier_failures.saturating_add(1)),
        })
    }

    /// Whether a copy of `bytes` is expected to fail too.
    pub fn rules_out(&self, bytes: u64, memory_bytes: u64, now: SystemTime) -> bool {
        let backoff = BACKOFFS[self.earlier_failures.min(BACKOFFS.len() - 1)];
        let age = now.duration_since(self.time);
        age.is_ok_and(|age| age < backoff)
            && bytes > self.bytes / 2
            && memory_bytes.saturating_sub(self.memory_bytes) <= self.memory_bytes / 10
    }

    /// A damaged file counts as missing.
    pub fn load(sources: &[Source]) -> Option<Self> {
        let stored = sources
            .iter()
            .filter_map(|source| file(source).read().ok()?);
        stored.max_by_key(|failure| failure.time)
    }

    pub fn save(&self, sources: &[Source]) {
        for source in sources {
            if let Err(error) = file(source).save(self) {
                tracing::info!(%error, "cannot record the failed copy");
            }
        }
    }

    pub fn clear(sources: &[Source]) {
        for source in sources {
            let _ = fs::remove_file(file(source).path());
        }
    }
}

fn file(source: &Source) -> StateFile<FailedCopy> {
    StateFile::new(source.cache.join("failed-copy.json"))
}

/// Returns the machine's memory, or the lowest limit of this process's cgroups.
pub(super) fn memory_bytes() -> u64 {
    let first_number = |path: &Path| {
        let text = fs::read_to_string(path).ok()?;
        text.split_whitespace()
            .find_map(|word| word.parse::<u64>().ok())
    };
    let total = first_number(Path::new("/proc/meminfo"));
    let mut bytes = total.map_or(u64::MAX, |kibibytes| kibibytes << 10);
    let cgroups = fs::read_to_string("/proc/self/cgroup").unwrap_or_default();
    for line in cgroups.lines() {
        let (directory, name) = match line.splitn(3, ':').collect::<Vec<_>>()[..] {
            [_, "", path] => (format!("/sys/fs/cgroup{path}"), "memory.max"),
            [_, "memory", path] => (
                format!("/sys/fs/cgroup/memory{path}"),
                "memory.limit_in_bytes",
            ),
            _ => continue,
        };
        let ancestors = Path::new(&directory).ancestors();
        let limits = ancestors.filter_map(|cgroup| first_number(&cgroup.join(name)));
        bytes = limits.fold(bytes, u64::min);
    }
    bytes
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn copy_is_retried_with_less_data_or_more_memory_or_after_the_backoff() {
        const BYTES: u64 = 1 << 30;
        let memory = memory_bytes();
        let mut previous = None;
        for hours in [1, 6, 24, 24] {
            previous = FailedCopy::new(LiveReason::FreezeTimeout, BYTES, previous);
            let failure = previous.unwrap();
            let second = Duration::from_secs(1);
            let due = failure.time + Duration::from_hours(hours);
            assert!(failure.rules_out(BYTES, memory, due - second));
            assert!(!failure.rules_out(BYTES, memory, due));
            assert!(!failure.rules_out(BYTES, memory, failure.time - second));
            assert!(!failure.rules_out(BYTES / 2, memory, failure.time));
            assert!(!failure.rules_out(BYTES, memory * 2, failure.time));
        }
    }
}
