//! Makes a prune or a repair a transaction.
//!
//! Removed files move to `hepto/trash`, and added files are noted there before they are written. Renaming the trash
//! commits. The next session or worker rolls back an unfinished transaction, which needs neither a password nor free space.

use std::path::PathBuf;

use super::disk;
use super::error::Result;
use super::layout::Layout;
use crate::id::{FileType, Id};

/// Each type refers only to the types before it. Adding in this order and removing in reverse keeps restic's invariants.
const DEPENDENCY_ORDER: [FileType; 3] = [FileType::Pack, FileType::Index, FileType::Snapshot];

fn directory(layout: &Layout, section: &str, kind: FileType) -> PathBuf {
    layout.path("trash").join(section).join(kind.dirname())
}

fn entries(layout: &Layout, section: &str, kind: FileType) -> Result<Vec<(Id, PathBuf)>> {
    let paths = disk::list(&directory(layout, section, kind))?;
    Ok(paths
        .into_iter()
        .filter_map(|path| Some((path.file_name()?.to_str()?.parse().ok()?, path)))
        .collect())
}

/// Moves a file out of the repository, if it exists.
pub(super) fn remove(layout: &Layout, kind: FileType, id: &Id) -> Result<()> {
    let path = layout.files.path(kind, id);
    if disk::exists(&path)? {
        disk::rename(
            &path,
            &directory(layout, "removed", kind).join(id.to_hex().as_str()),
        )
    } else {
        Ok(())
    }
}

/// Notes that a new file is about to be written.
pub(super) fn note_added(layout: &Layout, kind: FileType, id: &Id) -> Result<()> {
    let directory = directory(layout, "added", kind);
    disk::create(&directory.join(id.to_hex().as_str()))?;
    disk::sync_directory(&directory)
}

/// Deletes the removed files permanently.
pub(super) fn commit(layout: &Layout) -> Result<()> {
    if !disk::exists(&layout.path("trash"))? {
        return Ok(());
    }
    let temporary = layout.temporary();
    disk::rename(&layout.path("trash"), &temporary)?;
    disk::remove_all(&temporary)
}

/// Undoes an unfinished transaction, and returns whether there was one. The caller's lock must exclude maintenance.
pub(super) fn roll_back(layout: &Layout) -> Result<bool> {
    if !disk::exists(&layout.path("trash"))? {
        return Ok(false);
    }
    let _state = layout.lock_state()?;
    for kind in DEPENDENCY_ORDER {
        for (id, path) in entries(layout, "removed", kind)? {
            disk::rename(&path, &layout.files.path(kind, &id))?;
        }
    }
    for kind in DEPENDENCY_ORDER.into_iter().rev() {
        for (id, _) in entries(layout, "added", kind)? {
            disk::remove(&layout.path("incoming").join(id.to_hex().as_str()))?;
            disk::remove(&layout.quarantine.path(kind, &id))?;
            disk::remove(&layout.files.path(kind, &id))?;
        }
    }
    disk::remove_all(&layout.path("trash"))?;
    Ok(true)
}
