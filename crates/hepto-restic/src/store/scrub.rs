//! Verifies a repository without its password, while no backup arrives to supply it.
//!
//! Every file but the config is named by its SHA-256 digest. Which snapshots use a damaged file is encrypted, so a
//! scrub only counts such files. It repairs and deletes nothing.

use std::io::ErrorKind;

use hepto_base::Timestamp;

use super::error::Result;
use super::health::Health;
use super::inspect::count_files;
use super::layout::{Layout, list};
use super::verify::rotate;
use crate::error::Error;
use crate::id::{FileType, Id};
use crate::storage::{Storage, content_id};

/// Checks the key, index and snapshot files and some packs. Returns how many files are damaged or missing.
pub(super) fn run(layout: &Layout, now: Timestamp) -> Result<u64> {
    let health = Health::load(layout)?;
    let count = count_files(layout)?;
    let mut damaged = health.expected_files.saturating_sub(count);
    let packs = list(&layout.files, FileType::Pack)?.into_iter();
    let packs = packs.map(|(id, size)| (id, u64::from(size))).collect();
    let (packs, cursor) = rotate(packs, health.cursor);
    let mut files: Vec<_> = packs.into_iter().map(|id| (FileType::Pack, id)).collect();
    for kind in [FileType::Key, FileType::Index, FileType::Snapshot] {
        files.extend(
            list(&layout.files, kind)?
                .into_iter()
                .map(|(id, _)| (kind, id)),
        );
    }
    for (kind, id) in files {
        damaged += u64::from(is_damaged(layout, kind, &id)?);
    }
    Health::update(layout, |health| {
        health.scrubbed = Some(now);
        health.expected_files = health.expected_files.max(count);
        health.damaged_files = damaged;
        if damaged == 0 {
            health.cursor = cursor;
        } else {
            // The cursor stays, so that the next scrub finds the damage again unless it was repaired.
            health.suspect = true;
            health.damage_found = Some(now);
        }
    })?;
    Ok(damaged)
}

fn is_damaged(layout: &Layout, kind: FileType, id: &Id) -> Result<bool> {
    let read = match layout.files.read(kind, id) {
        // A diverged snapshot was discarded since the listing.
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(false),
        read => read.map_err(Error::storage("read", kind)),
    };
    match read {
        Ok(data) => Ok(content_id(&data) != *id),
        Err(error) if error.is_damage() => Ok(true),
        Err(error) => Err(error.into()),
    }
}
