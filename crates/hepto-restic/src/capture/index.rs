//! Which blobs a repository has, according to its index files.

use std::collections::BTreeSet;
use std::path::Path;

use serde::{Serialize, Serializer};

use super::entry::BlobId;
use super::index_cache::{IndexCache, Summary};
use crate::cipher::Cipher;
use crate::error::{Error, Result};
use crate::format::{self, BlobKind, IndexFile};
use crate::id::{FileType, Id};
use crate::storage::Storage;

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

/// Half of a blob's ID, with its kind in the lowest bit.
pub(super) fn key(kind: BlobKind, id: &BlobId) -> u128 {
    u128::from_be_bytes(id.as_chunks().0[0]) & !1 | u128::from(kind == BlobKind::Tree)
}

/// A set of blobs that takes 16 bytes for each one that was loaded.
#[derive(Default)]
pub(super) struct Index {
    cache: IndexCache,
    /// The index files that list the blobs.
    files: Vec<Id>,
    /// Sorted.
    loaded: Vec<u128>,
    added: BTreeSet<u128>,
    /// The plaintext size of the loaded chunks.
    pub data_bytes: u64,
    /// The version of the file cache of which the repository has every blob.
    pub version: Option<Id>,
}

impl Index {
    /// Reads the index files that `storage` lists now, downloading only those that `cache` lacks.
    pub fn load(storage: &dyn Storage, cipher: &Cipher, cache: &Path) -> Result<Self> {
        let listed = storage
            .list(FileType::Index)
            .map_err(Error::storage("list", FileType::Index))?;
        let mut index = Self {
            cache: IndexCache::create(cache),
            ..Self::default()
        };
        for (id, _) in listed {
            let summary = match index.cache.summary(&id) {
                None => index.download(storage, cipher, &id)?,
                cached => cached,
            };
            index.extend(id, summary);
        }
        index.loaded.sort_unstable();
        index.files.sort_unstable();
        let (version, former) = index.cache.version().unzip();
        let former = former.unwrap_or_default();
        if former.iter().all(|id| index.includes(id)) {
            index.version = version;
        }
        index.cache.retain(&[&former[..], &index.files].concat());
        Ok(index)
    }

    /// Returns what another repository had after its last capture, without contacting it.
    pub fn last_known(cache: &Path) -> Self {
        let cache = IndexCache::at(cache);
        let mut index = Self::default();
        if let Some((version, files)) = cache.version() {
            index.version = Some(version);
            for id in files {
                index.extend(id, cache.summary(&id));
            }
        }
        index.loaded.sort_unstable();
        index
    }

    pub fn contains(&self, key: u128) -> bool {
        self.loaded.binary_search(&key).is_ok() || self.added.contains(&key)
    }

    /// Returns whether the blob is new.
    pub fn insert(&mut self, key: u128) -> bool {
        self.loaded.binary_search(&key).is_err() && self.added.insert(key)
    }

    /// Records an index file that was uploaded.
    pub fn add_file(&mut self, id: Id, file: &IndexFile) {
        self.cache.save_summary(&id, &summarize(file));
        self.files.push(id);
    }

    /// Records that the index files list every blob of this version of the file cache.
    pub fn save_version(&self, version: Id) {
        self.cache.save_version(version, &self.files);
    }

    /// Whether no blob of a former index file was lost. Every commit replaces index files.
    fn includes(&self, file: &Id) -> bool {
        let has_all = |summary: Summary| summary.keys.iter().all(|key| self.contains(*key));
        self.files.binary_search(file).is_ok() || self.cache.summary(file).is_some_and(has_all)
    }

    fn extend(&mut self, id: Id, summary: Option<Summary>) {
        // Without the file, its blobs are uploaded again, which is better than no backup.
        let Some(summary) = summary else {
            return tracing::info!(%id, "ignoring a damaged index file");
        };
        self.files.push(id);
        self.loaded.extend(summary.keys);
        self.data_bytes = self.data_bytes.saturating_add(summary.data_bytes);
    }

    fn download(&self, storage: &dyn Storage, cipher: &Cipher, id: &Id) -> Result<Option<Summary>> {
        let data = storage
            .read(FileType::Index, id)
            .map_err(Error::storage("read", FileType::Index))?;
        let summary = decode(cipher, &data).as_ref().map(summarize);
        Ok(summary.inspect(|summary| self.cache.save_summary(id, summary)))
    }
}

fn summarize(file: &IndexFile) -> Summary {
    let blobs = || file.packs.iter().flat_map(|pack| &pack.blobs);
    let chunks = blobs().filter(|blob| blob.kind == BlobKind::Data);
    let lengths = chunks.map(|blob| blob.uncompressed_length.unwrap_or(blob.length));
    Summary {
        keys: blobs()
            .map(|blob| key(blob.kind, blob.id.as_bytes()))
            .collect(),
        data_bytes: lengths.map(u64::from).sum(),
    }
}

fn decode(cipher: &Cipher, data: &[u8]) -> Option<IndexFile> {
    let json = format::decode_file(cipher.decrypt(data)?, MAX_JSON_BYTES).ok()?;
    format::decode_index(&json).ok()
}
