//! Tells settled files from those that may still be changing.

use std::collections::HashSet;
use std::time::{Duration, SystemTime};

use rustix::fs::FileType;

use super::entry::{Stat, Time};

/// Decides whether a file's next change is certain to show in its status.
pub(super) struct ChangeDetection {
    mapped: HashSet<u64>,
    cutoff: Time,
    settle_time: Duration,
}

impl ChangeDetection {
    /// `mapped` must have been collected after `start`. A mapping that is created later updates the ctime with its first page fault.
    pub fn new(start: SystemTime, settle_time: Duration, mapped: HashSet<u64>) -> Self {
        Self {
            mapped,
            cutoff: (start - settle_time).into(),
            settle_time,
        }
    }

    pub fn is_mapped(&self, stat: &Stat) -> bool {
        stat.kind() == FileType::RegularFile && self.mapped.contains(&stat.inode)
    }

    pub fn is_settled(&self, stat: &Stat) -> bool {
        // A ctime is in the future if the clock was set back. The next change replaces it with a different one.
        !self.is_mapped(stat)
            && (stat.ctime < self.cutoff
                || stat.ctime > (SystemTime::now() + self.settle_time).into())
    }
}
