//! Checks that need no password and read no data, so that they can run before each backup.

use std::path::Path;
use std::time::SystemTime;

use super::error::{Result, StoreError};
use super::health::Health;
use super::layout::{Layout, list};
use super::{Store, disk};
use crate::error::Error;
use crate::id::{FileType, Id};

impl Store {
    /// Fails if a repository has snapshots, but lacks a file without which none can be decrypted.
    pub fn check_keys(&self, volume: &str) -> Result<(), StoreError> {
        let files = self.layout(volume)?.files;
        let has_snapshots = !list(&files, FileType::Snapshot)?.is_empty();
        for kind in [FileType::Config, FileType::Key] {
            if has_snapshots && list(&files, kind)?.iter().all(|(_, size)| *size == 0) {
                let reason = format!("`{}` is missing or empty", kind.dirname());
                return Err(Error::Damaged(reason).into());
            }
        }
        Ok(())
    }

    /// Records in the repository's [`Health`] whether packs or index files have disappeared since
    /// the last call. Fails with [`StoreError::Busy`] during maintenance.
    pub fn detect_lost_files(&self, volume: &str) -> Result<(), StoreError> {
        let layout = self.layout(volume)?;
        let _maintenance = layout.lock_reader()?;
        // The rollback of an interrupted prune will change the count.
        if disk::exists(&layout.path("trash"))? {
            return Ok(());
        }
        // Read first, because a commit may add files meanwhile.
        let expected = Health::load(&layout)?.expected_files;
        let count = count_files(&layout)?;
        Health::update(&layout, |health| {
            health.expected_files = health.expected_files.max(count);
            health.damaged_files = health.damaged_files.max(expected.saturating_sub(count));
            health.suspect |= count < expected;
        })
    }

    /// Returns modification times that change when a repository gains or loses a file.
    /// `with_packs` adds those of the up to 256 directories of packs.
    pub fn modification_times(&self, volume: &str, with_packs: bool) -> Vec<Option<SystemTime>> {
        let Ok(layout) = self.layout(volume) else {
            return Vec::new();
        };
        let names = [
            "config",
            "data",
            "index",
            "keys",
            "snapshots",
            "hepto/catalog.jsonl",
        ];
        let mut paths = Vec::from(names.map(|name| layout.root().join(name)));
        if with_packs {
            paths.extend(disk::list(&layout.root().join("data")).unwrap_or_default());
        }
        let modified = |path: &Path| path.metadata().ok()?.modified().ok();
        paths.iter().map(|path| modified(path)).collect()
    }
}

/// Counts the files that only maintenance deletes. It reads only directories, which is fast even
/// for a large repository on a spinning disk.
pub(super) fn count_files(layout: &Layout) -> Result<u64> {
    let mut directories = disk::list(&layout.root().join("data"))?;
    directories.push(layout.root().join("index"));
    let mut count = 0;
    for directory in directories.iter().filter(|path| path.is_dir()) {
        let paths = disk::list(directory)?;
        let names = paths.iter().filter_map(|path| path.file_name()?.to_str());
        count += names.filter(|name| name.parse::<Id>().is_ok()).count() as u64;
    }
    Ok(count)
}
