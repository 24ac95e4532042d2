//! Keeps the excluded files of a volume's former directory, and moves them back into the volume.

use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::path::{Path, PathBuf};

use rustix::fs::{self, AtFlags, Mode, OFlags};
use rustix::io::Errno;
use serde::{Deserialize, Serialize};

use super::entry::{Entry, file_type};
use super::error::{RestoreError, Result, failed};
use super::excluded::is_cache;
use crate::error::Error;
use crate::exclusions::{Exclusions, is_cache_tag};
use crate::format::MAX_TREE_DEPTH;

/// A directory that no process uses any more. Both operations can be interrupted and repeated.
#[derive(Debug, Serialize, Deserialize)]
pub struct FormerDirectory {
    /// It need not exist.
    pub path: PathBuf,
    /// What its last backup has left out.
    pub exclusions: Exclusions,
}

/// How much of an entry a backup lacks.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Omitted {
    /// At most some of its descendants.
    Descendants,
    /// The contents of a cache, except for the tag.
    Untagged,
    /// A pattern matches it, or it is inside an excluded directory.
    Everything,
}

impl FormerDirectory {
    /// Deletes all but the excluded files, and returns whether there are any. Otherwise the
    /// directory is gone.
    pub fn trim(&self) -> Result<bool, RestoreError> {
        self.with_root(|root| self.trim_entry(root, 0))
    }

    /// Moves the excluded files into `live`, on the same file system. A file stays if its path is
    /// taken, if the parent of the excluded path has been deleted from the volume, or if it cannot be renamed.
    pub fn return_to(&self, live: &Path) -> Result<(), RestoreError> {
        let target = open(live).map_err(failed("open", live))?;
        self.with_root(|root| self.return_children(root, target.as_fd(), Omitted::Descendants, 0))
    }

    fn with_root<T: Default>(&self, work: impl FnOnce(Entry<'_>) -> Result<T>) -> Result<T> {
        let parent = hepto_base::atomic_file::folder(&self.path);
        let directory = match open(parent) {
            Err(Errno::NOENT) => return Ok(T::default()),
            result => result.map_err(failed("open", parent))?,
        };
        let root = Entry {
            directory: directory.as_fd(),
            name: self.path.file_name().unwrap_or_default(),
            path: &self.path,
        };
        match root.stat()? {
            Some(_) => work(root),
            None => Ok(T::default()),
        }
    }

    fn omitted(&self, entry: Entry<'_>) -> Omitted {
        let path = entry.path.strip_prefix(&self.path).unwrap_or(entry.path);
        if self.exclusions.matches(path) {
            Omitted::Everything
        } else if entry.path != self.path && is_cache(&self.exclusions, entry) {
            Omitted::Untagged
        } else {
            Omitted::Descendants
        }
    }

    /// Returns whether the entry stays.
    fn trim_entry(&self, entry: Entry<'_>, depth: usize) -> Result<bool> {
        let omitted = self.omitted(entry);
        let is_excluded = omitted != Omitted::Descendants;
        let mut is_kept = false;
        if !is_directory(entry)? {
            is_kept = is_excluded;
        } else if is_excluded || self.exclusions.reaches_below(depth) {
            for_each_child(entry, depth, &mut |child| {
                is_kept |= match omitted {
                    Omitted::Descendants => self.trim_entry(child, depth + 1)?,
                    Omitted::Untagged => !is_cache_tag(child.name),
                    Omitted::Everything => true,
                };
                Ok(())
            })?;
        }
        if !is_kept {
            entry.remove()?;
        }
        Ok(is_kept)
    }

    fn return_children(
        &self,
        parent: Entry<'_>,
        target: BorrowedFd<'_>,
        omitted: Omitted,
        depth: usize,
    ) -> Result<()> {
        if omitted == Omitted::Descendants && !self.exclusions.reaches_below(depth) {
            return Ok(());
        }
        for_each_child(parent, depth, &mut |child| {
            let omitted = match omitted {
                Omitted::Descendants => self.omitted(child),
                // Without the tag, `trim` would delete the files that stay.
                Omitted::Untagged if is_cache_tag(child.name) => return Ok(()),
                _ => Omitted::Everything,
            };
            // An entry that fails stays where it is, and must not keep the others from returning.
            let _ = self.return_entry(child, target, omitted, depth + 1);
            Ok(())
        })
    }

    fn return_entry(
        &self,
        entry: Entry<'_>,
        target: BorrowedFd<'_>,
        omitted: Omitted,
        depth: usize,
    ) -> Result<()> {
        let Entry {
            directory,
            name,
            path,
        } = entry;
        let destination = Entry {
            directory: target,
            name,
            path,
        };
        // Not every file system has RENAME_NOREPLACE. Nothing else writes to the target.
        if omitted != Omitted::Descendants && destination.stat()?.is_none() {
            return fs::renameat(directory, name, target, name).map_err(failed("move", path));
        }
        if is_directory(entry)? {
            let destination = destination.open_directory()?;
            self.return_children(entry, destination.as_fd(), omitted, depth)?;
            if omitted == Omitted::Everything {
                fs::unlinkat(directory, name, AtFlags::REMOVEDIR)
                    .map_err(failed("delete", path))?;
            }
        }
        Ok(())
    }
}

fn open(directory: &Path) -> rustix::io::Result<OwnedFd> {
    fs::open(directory, OFlags::PATH | OFlags::CLOEXEC, Mode::empty())
}

/// Fails for a mount point, whose files are not the volume's.
fn is_directory(entry: Entry<'_>) -> Result<bool> {
    match entry.stat()? {
        Some(stat) if entry.is_mount_point(&stat)? => {
            Err(RestoreError::Conflict(entry.path.to_owned()))
        }
        stat => Ok(stat.is_some_and(|stat| file_type(&stat).is_dir())),
    }
}

fn for_each_child(
    parent: Entry<'_>,
    depth: usize,
    visit: &mut dyn FnMut(Entry<'_>) -> Result<()>,
) -> Result<()> {
    if depth > MAX_TREE_DEPTH {
        return Err(Error::TooDeep(parent.path.to_owned()).into());
    }
    parent.for_each_child(visit)
}
