//! The list of a repository's backups, readable without the password.
//!
//! An entry counts only while its snapshot file exists. So one rename commits a backup, one rename expires it, and
//! the catalog never disagrees with what restic sees.

use std::collections::HashSet;

use hepto_base::Timestamp;
use serde::{Deserialize, Serialize};

use super::disk::{self, Lock};
use super::error::Result;
use super::layout::{Layout, list};
use crate::id::{FileType, Id};
use crate::repository::to_json;

const FILE: &str = "catalog.jsonl";
/// Ends the capture ID of a triggered backup: a regular one that was neither scheduled nor requested. Backup nodes of
/// every release store that ID, whereas older ones would drop a new field.
pub const TRIGGERED_SUFFIX: &str = "triggered";

/// Why a snapshot was taken.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum SnapshotKind {
    /// A scheduled, requested or triggered backup.
    Regular,
    /// The state of a volume before an in-place restore. It is kept as long as daily backups.
    Safety,
    /// What a former primary wrote after its last backup. It is kept until a person discards it.
    Diverged,
}

impl SnapshotKind {
    /// Returns the spelling in JSON, in tables and in restic's tags.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Regular => "regular",
            Self::Safety => "safety",
            Self::Diverged => "diverged",
        }
    }
}

/// A complete, verified snapshot.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CatalogEntry {
    /// The name of the snapshot file.
    pub snapshot: Id,
    /// The time of arrival according to the backup node.
    pub time: Timestamp,
    /// When the primary captured the data, by its own clock.
    pub captured: Timestamp,
    /// The primary's epoch.
    pub epoch: u64,
    /// The primary's name.
    pub primary: String,
    /// Shared by the snapshots of all volumes that were captured at the same instant.
    pub capture_id: String,
    /// Why the snapshot was taken.
    pub kind: SnapshotKind,
    /// Whether it is crash-consistent. Otherwise it was copied while the application was writing.
    pub consistent: bool,
    /// The total size of its files in bytes, according to the primary.
    pub size: u64,
    /// The same without the holes of sparse files. Older releases do not record it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub data_size: Option<u64>,
    /// The number of its files, according to the primary.
    pub files: u64,
    /// The paths that it leaves out, according to the primary.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub excluded: Vec<String>,
    /// Verification found that some of its data is lost. The store sets this, and clears it after a repair.
    #[serde(default)]
    pub damaged: bool,
}

/// Decodes a catalog file. It skips invalid lines, so that damage to one entry does not hide the others.
pub fn decode_catalog(text: &[u8]) -> Vec<CatalogEntry> {
    text.split(|&byte| byte == b'\n')
        .filter_map(|line| serde_json::from_slice(line).ok())
        .collect()
}

/// Returns the entries in order of arrival.
pub(super) fn load(layout: &Layout) -> Result<Vec<CatalogEntry>> {
    let present: HashSet<Id> = list(&layout.files, FileType::Snapshot)?
        .into_iter()
        .map(|(id, _)| id)
        .collect();
    let mut entries = decode_catalog(&disk::read(&layout.path(FILE))?.unwrap_or_default());
    entries.retain(|entry| present.contains(&entry.snapshot));
    Ok(entries)
}

/// Keeps the entries of snapshots in the trash, so it need not wait for maintenance.
pub(super) fn mark_diverged(layout: &Layout, snapshots: &[Id]) -> Result<()> {
    let state = layout.lock_state()?;
    let mut kind = SnapshotKind::Diverged;
    let mut entries = decode_catalog(&disk::read(&layout.path(FILE))?.unwrap_or_default());
    for entry in entries.iter_mut().rev() {
        if snapshots.contains(&entry.snapshot) {
            entry.kind = kind;
            if !entry.damaged {
                kind = SnapshotKind::Safety;
            }
        }
    }
    save(layout, &state, &entries)
}

/// Replaces the catalog. No snapshot may be in the trash, since a rollback would bring it back without its entry.
pub(super) fn save(layout: &Layout, _state: &Lock, entries: &[CatalogEntry]) -> Result<()> {
    let text: Vec<u8> = entries
        .iter()
        .flat_map(|entry| to_json(entry).into_iter().chain([b'\n']))
        .collect();
    disk::write(&layout.path(FILE), &text)
}
