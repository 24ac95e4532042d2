//! Which blobs a repository has, according to its index files.

use std::collections::{BTreeSet, HashSet};
use std::ffi::OsString;
use std::fs;
use std::path::Path;

use serde::{Serialize, Serializer};

use super::entry::BlobId;
use crate::cipher::Cipher;
use crate::error::{Error, Result};
use crate::format::{self, BlobKind};
use crate::id::{FileType, Id};
use crate::storage::{Storage, content_id};

/// The first plaintext byte of an index or snapshot file whose JSON is compressed.
pub(super) const COMPRESSED_JSON: u8 = 2;
/// restic writes index files of under 10 MiB.
const MAX_JSON_BYTES: u64 = 256 << 20;

/// A blob ID in JSON.
pub(super) struct Hex(pub BlobId);

impl Serialize for Hex {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        Id::new(self.0).serialize(serializer)
    }
}

#[derive(Default, Serialize)]
pub(super) struct IndexFile {
    pub packs: Vec<IndexPack>,
}

#[derive(Serialize)]
pub(super) struct IndexPack {
    pub id: Id,
    pub blobs: Vec<IndexBlob>,
}

#[derive(Serialize)]
pub(super) struct IndexBlob {
    pub id: Hex,
    #[serde(rename = "type")]
    pub kind: BlobKind,
    pub offset: u32,
    pub length: u32,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub uncompressed_length: Option<u32>,
}

/// A set of blobs that takes 33 bytes for each one that was loaded.
#[derive(Default)]
pub(super) struct Index {
    /// Sorted.
    loaded: Vec<(BlobKind, BlobId)>,
    added: BTreeSet<(BlobKind, BlobId)>,
}

impl Index {
    /// Reads the index files that `storage` lists now, downloading only those that `cache` lacks.
    pub fn load(storage: &dyn Storage, cipher: &Cipher, cache: &Path) -> Result<Self> {
        let files = storage
            .list(FileType::Index)
            .map_err(Error::storage("list", FileType::Index))?;
        let names: HashSet<OsString> = files
            .iter()
            .map(|(id, _)| id.to_hex().as_str().into())
            .collect();
        for entry in fs::read_dir(cache).into_iter().flatten().flatten() {
            if !names.contains(&entry.file_name()) {
                let _ = fs::remove_file(entry.path());
            }
        }
        let mut loaded = Vec::new();
        for (id, _) in &files {
            let data = read_through_cache(storage, cache, id)?;
            // Without the file, its blobs are uploaded again, which is better than no backup.
            let Some(file) = decode(cipher, &data) else {
                tracing::info!(%id, "ignoring a damaged index file");
                continue;
            };
            loaded.extend(
                file.packs
                    .iter()
                    .flat_map(|pack| &pack.blobs)
                    .map(|blob| (blob.kind, *blob.id.as_bytes())),
            );
        }
        loaded.sort_unstable();
        Ok(Self {
            loaded,
            added: BTreeSet::new(),
        })
    }

    pub fn contains(&self, kind: BlobKind, id: &BlobId) -> bool {
        let key = (kind, *id);
        self.loaded.binary_search(&key).is_ok() || self.added.contains(&key)
    }

    /// Returns whether the blob is new.
    pub fn insert(&mut self, kind: BlobKind, id: BlobId) -> bool {
        self.loaded.binary_search(&(kind, id)).is_err() && self.added.insert((kind, id))
    }
}

/// Keeps a copy of an index file. A failure only costs a download, since copies are verified when they are read.
pub(super) fn cache_file(cache: &Path, id: &Id, data: &[u8]) {
    if let Err(error) = fs::write(cache.join(id.to_hex().as_str()), data) {
        tracing::debug!(%error, "cannot cache an index file");
    }
}

fn read_through_cache(storage: &dyn Storage, cache: &Path, id: &Id) -> Result<Vec<u8>> {
    if let Ok(data) = fs::read(cache.join(id.to_hex().as_str()))
        && content_id(&data) == *id
    {
        return Ok(data);
    }
    let data = storage
        .read(FileType::Index, id)
        .map_err(Error::storage("read", FileType::Index))?;
    cache_file(cache, id, &data);
    Ok(data)
}

fn decode(cipher: &Cipher, data: &[u8]) -> Option<format::IndexFile> {
    let json = format::decode_file(cipher.decrypt(data)?, MAX_JSON_BYTES).ok()?;
    format::decode_index(&json).ok()
}
