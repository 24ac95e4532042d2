//! Tells the node's directory on the bulk disk from an empty mount point.

use std::ffi::OsString;
use std::fs;
use std::os::unix::ffi::OsStringExt;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use hepto_base::atomic_file;

use crate::volume_error::{Cause, VolumeError, io_error};

/// A file in the node directory with the path of the bulk directory that was last used.
pub const BULK_RECORD: &str = "bulk-storage";

/// Returns the bulk directory that a node last used. `directory` is `<storage>/<node>`.
pub fn last_bulk_directory(directory: &Path) -> Option<PathBuf> {
    let bytes = fs::read(directory.join(BULK_RECORD)).ok()?;
    let path = PathBuf::from(OsString::from_vec(bytes));
    path.is_absolute().then_some(path)
}

/// Records the bulk directory that a node uses from now on.
pub fn record(directory: &Path, bulk: Option<&Path>) -> Result<(), VolumeError> {
    if last_bulk_directory(directory).as_deref() == bulk {
        return Ok(());
    }
    let path = directory.join(BULK_RECORD);
    let written = match bulk {
        Some(bulk) => atomic_file::write(&path, 0o600, bulk.as_os_str().as_encoded_bytes()),
        None => atomic_file::remove(&path),
    };
    written.map_err(io_error(directory))
}

/// Checks that the bulk directory exists, or is new and would be created on a disk of its own.
///
/// # Errors
/// `W-BULK-STORAGE` if the disk seems not to be mounted.
pub fn check_bulk_disk(directory: &Path, bulk: &Path) -> Result<(), VolumeError> {
    if bulk.is_dir() {
        return Ok(());
    }
    let was_used = last_bulk_directory(directory).as_deref() == Some(bulk);
    if was_used || !bulk.parent().is_some_and(Path::is_dir) {
        return Err(Cause::BulkAbsent.at(bulk));
    }
    if [device(Path::new("/")), device(directory)].contains(&device(bulk)) {
        return Err(Cause::BulkOnSameDisk.at(bulk));
    }
    Ok(())
}

/// Returns the device on which a path is, or would be created.
fn device(path: &Path) -> Option<u64> {
    let existing = path.ancestors().find_map(|path| fs::metadata(path).ok())?;
    Some(existing.dev())
}
