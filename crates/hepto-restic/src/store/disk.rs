//! Durable file operations and locks. Tests interrupt the store at each of these operations.

use std::fs::{self, DirBuilder, File};
use std::io::{self, ErrorKind, Write};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use rustix::fs::{FlockOperation, flock};
use rustix::io::{Errno, retry_on_intr};

use super::error::{Result, StoreError, failed};
#[cfg(test)]
use super::tests::failpoint;

#[cfg(not(test))]
fn failpoint(_allocates: bool) -> io::Result<()> {
    Ok(())
}

fn parent(path: &Path) -> &Path {
    path.parent().unwrap_or(path)
}

fn optional<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        result => result.map(Some),
    }
}

pub(super) fn exists(path: &Path) -> Result<bool> {
    path.try_exists().map_err(failed("inspect", path))
}

/// Returns `None` if the file does not exist.
pub(super) fn read(path: &Path) -> Result<Option<Vec<u8>>> {
    optional(fs::read(path)).map_err(failed("read", path))
}

/// Returns the paths in a directory, or none if it does not exist.
pub(super) fn list(directory: &Path) -> Result<Vec<PathBuf>> {
    let entries = optional(fs::read_dir(directory)).map_err(failed("list", directory))?;
    entries
        .into_iter()
        .flatten()
        .map(|entry| {
            entry
                .map(|entry| entry.path())
                .map_err(failed("list", directory))
        })
        .collect()
}

pub(super) fn sync_directory(path: &Path) -> Result<()> {
    File::open(path)
        .and_then(|directory| directory.sync_all())
        .map_err(failed("sync", path))
}

/// Creates a directory and its missing ancestors, but only inside a repository. After a lazy
/// unmount, the repository would otherwise reappear on the disk below the mount point.
pub(super) fn create_directory(path: &Path) -> Result<()> {
    if exists(path)? {
        return Ok(());
    }
    if !path
        .ancestors()
        .any(|root| root.join("hepto/version").exists())
    {
        return Err(failed("create", path)(Errno::NOENT));
    }
    create_directory(parent(path))?;
    create_subdirectory(path)
}

/// Creates a directory whose parent exists.
pub(super) fn create_subdirectory(path: &Path) -> Result<()> {
    match failpoint(true).and_then(|()| DirBuilder::new().mode(0o700).create(path)) {
        Err(error) if error.kind() != ErrorKind::AlreadyExists => {
            Err(failed("create", path)(error))
        }
        _ => sync_directory(parent(path)),
    }
}

/// Creates or truncates a file.
pub(super) fn create(path: &Path) -> Result<File> {
    create_directory(parent(path))?;
    failpoint(true)
        .and_then(|()| {
            File::options()
                .write(true)
                .create(true)
                .truncate(true)
                .mode(0o600)
                .open(path)
        })
        .map_err(failed("create", path))
}

/// Replaces a file atomically. The caller's lock must exclude other writers of this path.
pub(super) fn write(path: &Path, data: &[u8]) -> Result<()> {
    write_via(&path.with_extension("tmp"), path, data)
}

/// Writes `temporary` and renames it to `path`.
pub(super) fn write_via(temporary: &Path, path: &Path, data: &[u8]) -> Result<()> {
    let mut file = create(temporary)?;
    let written = failpoint(true)
        .and_then(|()| file.write_all(data))
        .and_then(|()| file.sync_all());
    let result = written
        .map_err(failed("write", path))
        .and_then(|()| rename(temporary, path));
    if result.is_err() {
        let _ = remove(temporary);
    }
    result
}

pub(super) fn append(path: &Path, data: &[u8]) -> Result<()> {
    failpoint(true)
        .and_then(|()| {
            File::options()
                .append(true)
                .create(true)
                .mode(0o600)
                .open(path)
        })
        .and_then(|mut file| file.write_all(data).and_then(|()| file.sync_all()))
        .map_err(failed("write", path))
}

/// Renames a file or a directory durably, creating the destination's parent if needed.
pub(super) fn rename(from: &Path, to: &Path) -> Result<()> {
    create_directory(parent(to))?;
    failpoint(false)
        .and_then(|()| fs::rename(from, to))
        .map_err(failed("rename", from))?;
    sync_directory(parent(to))?;
    if parent(from) != parent(to) {
        sync_directory(parent(from))?;
    }
    Ok(())
}

/// Deletes a file durably, if it exists.
pub(super) fn remove(path: &Path) -> Result<()> {
    match failpoint(false)
        .and_then(|()| optional(fs::remove_file(path)))
        .map_err(failed("delete", path))?
    {
        Some(()) => sync_directory(parent(path)),
        None => Ok(()),
    }
}

/// Deletes a directory tree, if it exists. The deletion is neither atomic nor durable.
pub(super) fn remove_all(path: &Path) -> Result<()> {
    failpoint(false)
        .and_then(|()| optional(fs::remove_dir_all(path)))
        .map(drop)
        .map_err(failed("delete", path))
}

/// An flock(2) on a directory. It needs no file, so it also works on a full or read-only disk.
#[derive(Debug)]
pub(super) struct Lock(File);

impl Lock {
    /// Fails with [`StoreError::Busy`] if a non-blocking operation would block.
    pub(super) fn acquire(directory: &Path, operation: FlockOperation) -> Result<Self> {
        let file = File::open(directory).map_err(failed("open", directory))?;
        match retry_on_intr(|| flock(&file, operation)) {
            Ok(()) => Ok(Self(file)),
            Err(Errno::WOULDBLOCK) => Err(StoreError::Busy),
            Err(error) => Err(failed("lock", directory)(error)),
        }
    }
}

impl Drop for Lock {
    fn drop(&mut self) {
        // Closing is not enough: a child process between fork and exec shares the descriptor.
        let _ = flock(&self.0, FlockOperation::Unlock);
    }
}
