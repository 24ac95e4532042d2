//! Snapshot files.

use serde::Deserialize;

use super::encoding::read_file;
use crate::cipher::Cipher;
use crate::error::{Error, Result};
use crate::exclusions::Exclusions;
use crate::id::{FileType, Id};
use crate::storage::Storage;

/// Only the tree and the exclusions are used. The other fields are decoded to reject a file in which restic would find a wrong type.
#[derive(Deserialize)]
#[expect(dead_code)]
struct SnapshotFile {
    time: String,
    tree: Id,
    paths: Vec<String>,
    parent: Option<Id>,
    original: Option<Id>,
    hostname: Option<String>,
    username: Option<String>,
    uid: Option<u32>,
    gid: Option<u32>,
    tags: Option<Vec<String>>,
    excludes: Option<Vec<String>>,
    /// Not a field of restic. Earlier releases omit it, and left out caches by default.
    #[serde(default)]
    includes_caches: bool,
    program_version: Option<String>,
}

/// Decodes the JSON text of a snapshot file and returns the ID of its root tree.
pub fn decode_snapshot(json: &[u8]) -> Result<Id> {
    Ok(decode(json)?.tree)
}

fn decode(json: &[u8]) -> Result<SnapshotFile> {
    let snapshot: SnapshotFile = serde_json::from_slice(json)
        .map_err(|error| Error::Damaged(format!("invalid snapshot: {error}")))?;
    (snapshot.time.parse::<jiff::Timestamp>())
        .map_err(|error| Error::Damaged(format!("invalid snapshot time: {error}")))?;
    Ok(snapshot)
}

/// Returns the ID of a snapshot's root tree.
pub(crate) fn read_snapshot(storage: &dyn Storage, cipher: &Cipher, id: &Id) -> Result<Id> {
    decode_snapshot(&read_file(storage, cipher, FileType::Snapshot, id)?)
}

/// Returns what a snapshot may have left out. Invalid patterns count as none.
pub(crate) fn read_exclusions(
    storage: &dyn Storage,
    cipher: &Cipher,
    id: &Id,
) -> Result<Exclusions> {
    let snapshot = decode(&read_file(storage, cipher, FileType::Snapshot, id)?)?;
    let text = snapshot.excludes.unwrap_or_default().join(",");
    Ok(Exclusions {
        patterns: Exclusions::parse_patterns(&text).unwrap_or_default(),
        excludes_caches: !snapshot.includes_caches,
    })
}
