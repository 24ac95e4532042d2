//! Applies a volume's exclusions to the listings of a scan.

use std::collections::BTreeSet;
use std::ffi::{CString, OsStr};
use std::os::fd::BorrowedFd;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;

use rustix::fs::FileType;
use serde::{Deserialize, Serialize};

use super::entry::Stat;
use crate::exclusions::{CACHE_TAG, Exclusions};
use crate::format::escape_name;

/// The caches are only named in messages, and pods can create any number of them.
const MAX_LISTED_CACHES: usize = 8;
const MAX_LISTED_CHARS: usize = 200;

/// Names with their inode numbers.
pub(super) type Names = Vec<(CString, u64)>;

/// The exclusions with which a file cache was filled.
#[derive(Default, Serialize, Deserialize)]
pub(super) struct Excluded {
    pub rules: Exclusions,
    /// The tagged directories. One that was deleted stays until the next full scan.
    pub caches: BTreeSet<String>,
}

impl Excluded {
    /// Returns what is kept of an excluded directory, or `None` if it is not excluded. `path` is
    /// relative to the volume's root.
    pub fn remains(&mut self, directory: BorrowedFd<'_>, path: &Path) -> Option<Names> {
        if self.rules.matches(path) {
            return Some(Vec::new());
        }
        let label = || {
            let label = escape_name(path.as_os_str().as_bytes());
            label.chars().take(MAX_LISTED_CHARS).collect::<String>()
        };
        if path.as_os_str().is_empty() || !self.rules.is_cache(directory) {
            if !self.caches.is_empty() {
                self.caches.remove(&label());
            }
            return None;
        }
        if self.caches.len() < MAX_LISTED_CACHES {
            self.caches.insert(label());
        }
        // The tag stays, so that a restored directory is still a cache.
        let tag = Stat::at(directory, CACHE_TAG).ok()?;
        Some(vec![(CACHE_TAG.to_owned(), tag.inode)])
    }

    /// Removes the excluded entries other than directories.
    pub fn filter(&self, directory: BorrowedFd<'_>, path: &Path, names: &mut Names) {
        if self.rules.patterns.is_empty() {
            return;
        }
        names.retain(|(name, _)| {
            let path = path.join(OsStr::from_bytes(name.as_bytes()));
            !self.rules.matches(&path)
                || Stat::at(directory, name).is_ok_and(|stat| stat.kind() == FileType::Directory)
        });
    }

    /// Returns the patterns and the caches.
    pub fn paths(&self) -> Vec<String> {
        let paths = self.rules.patterns.iter().chain(&self.caches);
        paths.cloned().collect()
    }
}
