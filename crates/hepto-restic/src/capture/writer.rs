//! Writes blobs into packs, and packs into index files (restic's `doc/design.rst`, repository format 2).

use std::io;
use std::mem::take;
use std::sync::Arc;
use std::time::{Duration, Instant};

use serde::Serialize;
use zstd::bulk::Compressor;

use super::entry::BlobId;
use super::index::{COMPRESSED_JSON, Index, key};
use super::request::Source;
use super::spool::{Records, Spool};
use crate::cipher::Cipher;
use crate::error::{Error, Result};
use crate::format::{Blob, BlobKind, IndexFile, IndexPack};
use crate::id::{FileType, Id};
use crate::repository::{
    MAX_CHUNK_BYTES, MIN_CHUNK_BYTES, PACK_BYTES, read_config, to_json, unlock,
};
use crate::storage::{Storage, content_id};

const ZSTD_LEVEL: i32 = 3;
/// Bounds the header of a pack whose blobs are tiny.
const MAX_PACK_BLOBS: usize = 8192;

/// An interrupted capture resumes from its last index file. One is written when any of these limits is reached.
const MAX_UNINDEXED_BYTES: usize = 32 << 20;
const MAX_UNINDEXED_BLOBS: usize = 16_384;
const INDEX_INTERVAL: Duration = Duration::from_secs(30);

#[derive(Default)]
struct Pack {
    data: Vec<u8>,
    blobs: Vec<Blob>,
}

/// Adds files to one repository. It must not be used after an error, since it then counts blobs as stored that are not.
pub(super) struct Writer {
    storage: Arc<dyn Storage>,
    cipher: Cipher,
    compressor: Compressor<'static>,
    compressed: Vec<u8>,
    pub index: Index,
    version: Id,
    /// While this is set, nothing is uploaded.
    pub spool: Option<Spool>,
    /// restic keeps data and trees in separate packs.
    data_pack: Pack,
    tree_pack: Pack,
    unindexed: IndexFile,
    unindexed_bytes: usize,
    indexed_at: Instant,
    /// The smallest chunk size, from the repository's config file.
    pub chunk_bytes: u32,
    pub uploaded_bytes: u64,
}

impl Writer {
    pub fn open(source: &Source) -> Result<Self> {
        let storage = source.storage.clone();
        let cipher = Cipher::new(&unlock(&*storage, &source.password)?);
        let chunk_bytes = read_config(&*storage, &cipher)?
            .chunk_size
            .unwrap_or(0)
            .clamp(MIN_CHUNK_BYTES, MAX_CHUNK_BYTES)
            .next_power_of_two();
        Ok(Self {
            index: Index::load(&*storage, &cipher, &source.cache)?,
            storage,
            cipher,
            compressor: Compressor::new(ZSTD_LEVEL).expect("the level is valid"),
            compressed: Vec::new(),
            version: Id::random(),
            spool: None,
            data_pack: Pack::default(),
            tree_pack: Pack::default(),
            unindexed: IndexFile::default(),
            unindexed_bytes: 0,
            indexed_at: Instant::now(),
            chunk_bytes: chunk_bytes as u32,
            uploaded_bytes: 0,
        })
    }

    /// Identifies the file cache that this capture saves.
    pub fn version(&self) -> Id {
        self.version
    }

    /// Whether all repositories of the capture have every blob of that file cache.
    pub fn has_version(&self, version: Id) -> bool {
        self.index.version == Some(version)
            && (self.spool.iter()).all(|spool| spool.peers_have_version(version))
    }

    /// Whether all repositories of the capture have the blob.
    pub fn contains(&self, kind: BlobKind, id: &BlobId) -> bool {
        let key = key(kind, id);
        self.index.contains(key) && self.spool.iter().all(|spool| spool.peers_have(key))
    }

    /// The same for the chunks of a file of this size.
    pub fn contains_file(&self, chunks: &[BlobId], bytes: u64) -> bool {
        let is_in =
            |index: &Index| (chunks.iter()).all(|id| index.contains(key(BlobKind::Data, id)));
        is_in(&self.index) && (self.spool.iter()).all(|spool| spool.peers_have_file(bytes, &is_in))
    }

    /// Uploads the spool, and all later blobs directly. Unless it was published, the other workers capture for themselves.
    pub fn drain_spool(&mut self, advance: &mut dyn FnMut(u64)) -> Result<()> {
        let Some(mut spool) = self.spool.take() else {
            return Ok(());
        };
        // Nobody may wait for this repository's network.
        spool.leader.resign();
        self.add_records(&mut spool.records, advance)
    }

    /// Stores the blobs of a spool, and verifies them.
    pub fn add_records(
        &mut self,
        records: &mut Records,
        advance: &mut dyn FnMut(u64),
    ) -> Result<()> {
        let path = records.path.clone();
        let failed = |error: io::Error| Error::io("read", &path)(error);
        let mut offset = 0;
        let mut plaintext = Vec::new();
        while offset < records.end {
            let start = offset;
            let expected = records.read(&mut offset, &mut plaintext).map_err(failed)?;
            let kind = [BlobKind::Data, BlobKind::Tree][(expected & 1) as usize];
            if key(kind, &self.add(kind, &plaintext)?) != expected {
                return Err(failed(io::ErrorKind::InvalidData.into()));
            }
            advance(offset - start);
        }
        Ok(())
    }

    /// Stores a blob unless the repository has it. It may stay in memory until [`Writer::flush`], or in the spool.
    pub fn add(&mut self, kind: BlobKind, plaintext: &[u8]) -> Result<BlobId> {
        let id = *content_id(plaintext).as_bytes();
        let push = |spool: &mut Spool| spool.push(key(kind, &id), plaintext);
        if self.contains(kind, &id) || self.spool.as_mut().is_some_and(push) {
            return Ok(id);
        }
        self.drain_spool(&mut drop)?;
        if !self.index.insert(key(kind, &id)) {
            return Ok(id);
        }
        // Leaves room for the rest of the pack below the format's 32-bit offsets.
        let length = i32::try_from(plaintext.len())
            .map_err(|_| Error::Repository("a directory's listing exceeds 2 GiB".to_owned()))?;
        let is_compressed = self
            .compress(plaintext)
            .is_some_and(|bytes| bytes < plaintext.len());
        let pack = match kind {
            BlobKind::Data => &mut self.data_pack,
            BlobKind::Tree => &mut self.tree_pack,
        };
        let offset = pack.data.len();
        self.cipher.encrypt_into(
            if is_compressed {
                &self.compressed
            } else {
                plaintext
            },
            &mut pack.data,
        );
        pack.blobs.push(Blob {
            id: Id::new(id),
            kind,
            offset: offset as u32,
            length: (pack.data.len() - offset) as u32,
            uncompressed_length: is_compressed.then_some(length.cast_unsigned()),
        });
        if pack.data.len() >= PACK_BYTES as usize || pack.blobs.len() >= MAX_PACK_BLOBS {
            self.upload_pack(kind)?;
            if self.is_index_due() {
                self.upload_index()?;
            }
        }
        Ok(id)
    }

    /// Uploads and indexes all blobs.
    pub fn flush(&mut self) -> Result<()> {
        self.upload_pack(BlobKind::Data)?;
        self.upload_pack(BlobKind::Tree)?;
        (self.data_pack, self.tree_pack) = Default::default();
        self.upload_index()
    }

    pub fn upload_snapshot(&mut self, snapshot: &impl Serialize) -> Result<Id> {
        let data = self.encode_json(snapshot);
        self.upload(FileType::Snapshot, &data)
    }

    fn compress(&mut self, plaintext: &[u8]) -> Option<usize> {
        self.compressed.clear();
        self.compressed
            .reserve(zstd::zstd_safe::compress_bound(plaintext.len()));
        self.compressor
            .compress_to_buffer(plaintext, &mut self.compressed)
            .ok()
    }

    fn encode_json(&mut self, value: &impl Serialize) -> Vec<u8> {
        let json = to_json(value);
        match self.compress(&json) {
            Some(_) => self
                .cipher
                .encrypt(&[&[COMPRESSED_JSON], self.compressed.as_slice()].concat()),
            None => self.cipher.encrypt(&json),
        }
    }

    fn pack(&mut self, kind: BlobKind) -> &mut Pack {
        match kind {
            BlobKind::Data => &mut self.data_pack,
            BlobKind::Tree => &mut self.tree_pack,
        }
    }

    fn upload_pack(&mut self, kind: BlobKind) -> Result<()> {
        let Pack { mut data, blobs } = take(self.pack(kind));
        if blobs.is_empty() {
            return Ok(());
        }
        let header = self.cipher.encrypt(&pack_header(&blobs));
        data.extend_from_slice(&header);
        data.extend_from_slice(&(header.len() as u32).to_le_bytes());
        let id = self.upload(FileType::Pack, &data)?;
        self.unindexed.packs.push(IndexPack { id, blobs });
        self.unindexed_bytes += data.len();
        // A new buffer would cost a page fault for every 4 KiB.
        data.clear();
        self.pack(kind).data = data;
        Ok(())
    }

    fn is_index_due(&self) -> bool {
        let blobs: usize = self
            .unindexed
            .packs
            .iter()
            .map(|pack| pack.blobs.len())
            .sum();
        self.unindexed_bytes >= MAX_UNINDEXED_BYTES
            || blobs >= MAX_UNINDEXED_BLOBS
            || self.indexed_at.elapsed() >= INDEX_INTERVAL
    }

    fn upload_index(&mut self) -> Result<()> {
        let file = take(&mut self.unindexed);
        if !file.packs.is_empty() {
            let data = self.encode_json(&file);
            let id = self.upload(FileType::Index, &data)?;
            self.index.add_file(id, &file);
        }
        self.unindexed_bytes = 0;
        self.indexed_at = Instant::now();
        Ok(())
    }

    fn upload(&mut self, kind: FileType, data: &[u8]) -> Result<Id> {
        let id = content_id(data);
        self.storage
            .create(kind, &id, data)
            .map_err(Error::storage("create", kind))?;
        self.uploaded_bytes += data.len() as u64;
        Ok(id)
    }
}

fn pack_header(blobs: &[Blob]) -> Vec<u8> {
    let mut header = Vec::new();
    for blob in blobs {
        header.push(
            u8::from(blob.kind == BlobKind::Tree)
                | u8::from(blob.uncompressed_length.is_some()) << 1,
        );
        header.extend(blob.length.to_le_bytes());
        header.extend(
            blob.uncompressed_length
                .iter()
                .flat_map(|length| length.to_le_bytes()),
        );
        header.extend(blob.id.as_bytes());
    }
    header
}
