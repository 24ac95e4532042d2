//! Verifies the quarantined packs and keeps them, whether or not a snapshot follows.
//!
//! Until the next regular backup is committed, `hepto/checkpoint` protects them from pruning. So a first copy that
//! takes days resumes where it stopped.

use std::collections::HashSet;
use std::time::Duration;

use hepto_base::Timestamp;
use serde::{Deserialize, Serialize};

use super::disk;
use super::error::Result;
use super::health::Health;
use super::layout::{Layout, list};
use super::writer::{self, Unlocked, Writer};
use crate::error::Error;
use crate::format::{IndexPack, verify_pack};
use crate::id::{FileType, Id};
use crate::storage::{Directory, Storage};

const FILE: &str = "checkpoint";
/// A backup that has added nothing for this long is abandoned.
const EXPIRY: Duration = Duration::from_hours(14 * 24);

/// How much of a commit's or a maintenance's current step is done.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoreProgress {
    /// Bytes verified.
    pub done: u64,
    /// Bytes to verify.
    pub total: u64,
}

/// What a checkpoint did with the quarantined packs.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CheckpointReport {
    /// Packs that are now in the repository.
    pub accepted: u64,
    /// Invalid packs, which were deleted.
    pub rejected: u64,
}

/// Reads and verifies a pack. Returns `None` if it is invalid, unreadable or missing.
pub(super) fn inspect_pack(
    repository: Unlocked<'_>,
    holder: &Directory,
    id: &Id,
) -> Result<Option<IndexPack>> {
    let data = holder
        .read(FileType::Pack, id)
        .map_err(Error::storage("read", FileType::Pack));
    match data.and_then(|data| verify_pack(repository.cipher, id, &data)) {
        Ok(pack) => Ok(Some(pack)),
        Err(error) if error.is_damage() => {
            tracing::info!(%error, repository = %repository.layout.root().display(), "invalid pack");
            Ok(None)
        }
        Err(error) => Err(error.into()),
    }
}

/// Empties the quarantine of packs and indexes. Returns the names of the new index files too.
pub(super) fn run(
    repository: Unlocked<'_>,
    now: Timestamp,
    progress: &mut dyn FnMut(StoreProgress),
) -> Result<(CheckpointReport, Vec<Id>)> {
    let result = writer::resume(repository).and_then(|()| accept_packs(repository, now, progress));
    // Also after a failure, since an uploaded index may list a pack that was rejected.
    let cleared = clear(repository, FileType::Index);
    result.and_then(|outcome| cleared.map(|()| outcome))
}

fn accept_packs(
    repository: Unlocked<'_>,
    now: Timestamp,
    progress: &mut dyn FnMut(StoreProgress),
) -> Result<(CheckpointReport, Vec<Id>)> {
    let Unlocked { layout, space, .. } = repository;
    let mut packs = list(&layout.quarantine, FileType::Pack)?;
    let mut report = CheckpointReport::default();
    if packs.is_empty() {
        return Ok((report, Vec::new()));
    }
    packs.sort_unstable();
    Health::update(layout, |health| health.checkpointed = Some(now))?;
    // Each line starts with its separator, so that a torn write does not corrupt the next one.
    let names: String = packs
        .iter()
        .flat_map(|(id, _)| ["\n".to_owned(), id.to_hex().to_string()])
        .collect();
    disk::append(&layout.path(FILE), names.as_bytes())?;

    let mut state = StoreProgress {
        done: 0,
        total: packs.iter().map(|&(_, size)| u64::from(size)).sum(),
    };
    let mut writer = Writer::new(repository);
    for (id, size) in packs {
        if let Some(pack) = inspect_pack(repository, &layout.quarantine, &id)? {
            writer.add(pack)?;
            report.accepted += 1;
        } else {
            disk::remove(&layout.quarantine.path(FileType::Pack, &id))?;
            space.release(layout, size.into())?;
            report.rejected += 1;
        }
        state.done += u64::from(size);
        progress(state);
    }
    Ok((report, writer.finish()?))
}

/// Deletes the quarantined files of a type.
pub(super) fn clear(repository: Unlocked<'_>, kind: FileType) -> Result<()> {
    let Unlocked { layout, space, .. } = repository;
    for (id, size) in list(&layout.quarantine, kind)? {
        disk::remove(&layout.quarantine.path(kind, &id))?;
        space.release(layout, size.into())?;
    }
    Ok(())
}

/// Ends the protection, because the backup is complete.
pub(super) fn complete(layout: &Layout) -> Result<()> {
    disk::remove(&layout.path(FILE))
}

/// Returns the packs that prune must keep.
pub(super) fn protected_packs(layout: &Layout, now: Timestamp) -> Result<HashSet<Id>> {
    if Health::load(layout)?
        .checkpointed
        .is_none_or(|time| time.abs_diff(now) > EXPIRY)
    {
        complete(layout)?;
    }
    let text = disk::read(&layout.path(FILE))?.unwrap_or_default();
    Ok(String::from_utf8_lossy(&text)
        .lines()
        .filter_map(|line| line.parse().ok())
        .collect())
}
