//! Checks the watch against the periodic full scan, and counts what its absence costs.

use std::path::{Path, PathBuf};

use super::entry::{Entry, Stat};
use crate::watch::Inodes;

const MAX_UNREPORTED: usize = 10_000;

#[derive(Default)]
pub(super) struct Audit {
    /// Whether the next scan lists everything, whatever the watch reports.
    pub is_due: bool,
    /// An entry that changed without an event.
    pub missed_change: Option<PathBuf>,
    /// See [`Snapshot::touched_bytes`](super::request::Snapshot::touched_bytes).
    pub touched_bytes: u64,
    /// These may have changed during the scan. The watch then reports them next.
    unreported: Vec<(u64, PathBuf)>,
}

impl Audit {
    /// Compares an entry with its present status. Added, removed and replaced names show in their directory's status.
    pub fn compare(&mut self, entry: &Entry, stat: &Stat, reported: &Inodes, path: &Path) {
        // chattr(1) and `touch -a` change only the ctime, and have no event.
        let ctime = entry.stat.ctime;
        if entry.trusted
            && entry.stat.inode == stat.inode
            && !entry.stat.is_same_version(&Stat { ctime, ..*stat })
            && !reported.contains(stat.inode)
            && self.unreported.len() < MAX_UNREPORTED
        {
            self.unreported.push((stat.inode, path.to_owned()));
        }
    }

    /// Counts a file that has to be read only because of its ctime.
    pub fn count_touched(&mut self, entry: &Entry, stat: &Stat) {
        if entry.trusted && entry.stat.shows_no_write(stat) && entry.stat.ctime != stat.ctime {
            self.touched_bytes += stat.data_bytes();
        }
    }

    /// Takes what the watch has reported since the start of the previous scan.
    pub fn confirm(&mut self, reported: Option<&Inodes>) {
        for (inode, path) in self.unreported.drain(..) {
            if reported.is_some_and(|reported| !reported.contains(inode)) {
                self.missed_change = Some(path);
            }
        }
    }
}
