//! Applies a burst of tables incrementally.
//!
//! A full pass visits every directory, and while one is fenced, the mounts of every pod. The guard
//! repeats that anyway. A new fence or eviction always gets a full pass at once.

use std::io;
use std::path::Path;
use std::time::Duration;

use super::{Lock, Rule, Table, enforce, hide};
use crate::sandbox::Sandbox;

/// Between full passes that no change requires.
const FULL_PASS_INTERVAL: Duration = Duration::from_secs(1);

/// Remembers what is in force in one sandbox.
#[derive(Default)]
pub struct Enforcer {
    table: Table,
    /// The written table has more entries.
    is_incomplete: bool,
    needs_guard: bool,
    next_full_pass: Duration,
}

impl Enforcer {
    /// Writes and enforces a table, and returns whether a guard is needed. `now` is the boot time.
    pub fn apply(
        &mut self,
        run_directory: &Path,
        sandbox: &Sandbox,
        table: Table,
        now: Duration,
    ) -> io::Result<bool> {
        if now < self.next_full_pass && !self.is_incomplete && table == self.table {
            return Ok(self.needs_guard);
        }
        // After an error, nothing is known to be in force.
        let last = std::mem::take(self);
        let lock = Lock::acquire(run_directory)?;
        lock.write(&table)?;
        let changed: Vec<_> = table
            .iter()
            .filter(|(directory, rule)| last.table.get(*directory) != Some(*rule))
            .collect();
        let is_stricter = changed.iter().any(|(directory, rule)| match rule {
            Rule::Evict => sandbox.host_path(directory).try_exists().unwrap_or(true),
            _ => rule.is_expired(now),
        });
        if is_stricter || now >= last.next_full_pass || !lock.frozen_pods().is_empty() {
            self.needs_guard = enforce(&lock, sandbox)?;
            self.next_full_pass = now + FULL_PASS_INTERVAL;
        } else {
            for (directory, rule) in changed {
                if *rule != Rule::Evict {
                    hide::reveal(&sandbox.host_path(directory))?;
                }
            }
            self.needs_guard = table.values().any(|rule| match rule {
                Rule::Open => false,
                Rule::Until(_) => true,
                Rule::Evict => last.needs_guard,
            });
            self.next_full_pass = last.next_full_pass;
        }
        self.table = table;
        Ok(self.needs_guard)
    }

    /// Has the next call reveal an open directory, which a cancelled job may have hidden.
    pub fn recheck(&mut self, directory: &Path) {
        if self.table.get(directory) == Some(&Rule::Open) {
            self.table.remove(directory);
            self.is_incomplete = true;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn only_a_new_fence_or_the_interval_causes_a_search_for_pods() {
        const FENCED: Rule = Rule::Until(Duration::ZERO);
        let run = tempfile::tempdir().unwrap();
        let sandbox = Sandbox {
            init: run.path().into(),
            cgroups: Default::default(),
        };
        let blog = run.path().join("root/blog");
        let mounts = run.path().join("mountinfo");
        fs::create_dir_all(&blog).unwrap();
        fs::write(&mounts, "").unwrap();
        let mut enforcer = Enforcer::default();
        let mut apply = |rule, now| {
            let table = [("/blog".into(), rule), ("/wiki".into(), FENCED)].into();
            enforcer.recheck(Path::new("/blog"));
            enforcer.apply(run.path(), &sandbox, table, now)
        };
        apply(Rule::Open, Duration::ZERO).unwrap();
        apply(FENCED, Duration::ZERO).unwrap();
        assert!(blog.is_file());

        // From here on, a search fails.
        fs::remove_file(mounts).unwrap();
        assert!(apply(Rule::Open, Duration::ZERO).unwrap());
        assert!(blog.is_dir());
        hide::hide(&blog).unwrap();
        apply(Rule::Open, Duration::ZERO).unwrap();
        assert!(blog.is_dir());
        assert!(apply(Rule::Open, FULL_PASS_INTERVAL).is_err());
    }
}
