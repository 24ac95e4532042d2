//! Finds blobs and reads trees.

use std::cmp::Reverse;
use std::collections::{BTreeMap, HashMap, VecDeque};
use std::io::ErrorKind;

use rustix::io::Errno;

use super::encoding::{BlobDecoder, BlobKind, CIPHER_OVERHEAD, read_file};
use super::index::decode_index;
use super::pack::pack_size;
use super::tree::{Node, decode_tree};
use crate::cipher::Cipher;
use crate::error::{Error, Result};
use crate::id::{FileType, Id};
use crate::storage::Storage;

/// Trees are read in aligned windows of this size, because a round trip for each directory would take minutes.
const WINDOW_BYTES: u32 = 512 << 10;
const MAX_WINDOWS: usize = 32;
/// The largest single request to a storage.
const MAX_REQUEST_BYTES: u32 = 2 << 20;

/// Where a blob is stored.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Location {
    /// A position in [`Reader::packs`].
    pub pack: u32,
    pub offset: u32,
    pub length: u32,
    /// Zero if the blob is not compressed.
    uncompressed_length: u32,
}

impl Location {
    pub(crate) fn uncompressed_length(&self) -> Option<u32> {
        (self.uncompressed_length != 0).then_some(self.uncompressed_length)
    }

    pub(crate) fn plaintext_length(&self) -> u32 {
        self.uncompressed_length()
            .unwrap_or(self.length - CIPHER_OVERHEAD)
    }

    pub(crate) fn end(&self) -> u32 {
        self.offset + self.length
    }
}

/// A pack, according to the index.
pub(crate) struct PackSummary {
    pub id: Id,
    /// The size of the file.
    pub size: u64,
    /// The size of its blobs, without the header.
    pub blob_bytes: u64,
    pub blobs: usize,
    pub has_trees: bool,
    /// How often the index files list it.
    pub listings: usize,
}

/// An index file that was loaded.
pub(crate) struct IndexSummary {
    pub id: Id,
    pub size: u32,
    /// Positions in [`Reader::packs`].
    pub packs: Vec<u32>,
}

/// Loads index files only until a lookup succeeds, smallest first.
///
/// The store lists trees and recent data in small files. So checking an increment does not read the large files that
/// list the bulk of a volume. A loaded blob takes about 50 bytes.
pub(crate) struct Reader<'a> {
    pub storage: &'a dyn Storage,
    pub cipher: &'a Cipher,
    decoder: BlobDecoder<'a>,
    /// The next one to load is last.
    unloaded: Vec<(Id, u32)>,
    blobs: BTreeMap<[u64; 2], Location>,
    pack_positions: HashMap<Id, u32>,
    /// Pack position, offset and data. The most recently used is last.
    windows: VecDeque<(u32, u32, Vec<u8>)>,
    pub packs: Vec<PackSummary>,
    pub indexes: Vec<IndexSummary>,
    /// Index files that were skipped because they are damaged.
    pub damaged_indexes: Vec<Id>,
}

/// 127 bits of the ID, and the kind. A deliberate collision gains nothing, since every read verifies the whole ID.
fn key(kind: BlobKind, id: &Id) -> [u64; 2] {
    let bytes = id.as_bytes();
    let word = |start: usize| u64::from_be_bytes(std::array::from_fn(|i| bytes[start + i]));
    [word(0), (word(8) & !1) | u64::from(kind == BlobKind::Tree)]
}

impl<'a> Reader<'a> {
    pub(crate) fn new(storage: &'a dyn Storage, cipher: &'a Cipher) -> Result<Self> {
        let mut unloaded = storage
            .list(FileType::Index)
            .map_err(Error::storage("list", FileType::Index))?;
        unloaded.sort_unstable_by_key(|&(id, size)| Reverse((size, id)));
        Ok(Self {
            storage,
            cipher,
            decoder: BlobDecoder::new(cipher),
            unloaded,
            blobs: BTreeMap::new(),
            pack_positions: HashMap::new(),
            windows: VecDeque::new(),
            packs: Vec::new(),
            indexes: Vec::new(),
            damaged_indexes: Vec::new(),
        })
    }

    /// Searches these index files before all others.
    pub(crate) fn prefer(&mut self, indexes: &[Id]) {
        self.unloaded.sort_by_key(|(id, _)| indexes.contains(id));
    }

    pub(crate) fn load_all(&mut self) -> Result<()> {
        while self.load_next()? {}
        Ok(())
    }

    pub(crate) fn has_pack(&self, id: &Id) -> bool {
        self.pack_positions.contains_key(id)
    }

    /// Returns `None` if no index lists the blob. Of several copies it always returns the same one.
    pub(crate) fn locate(&mut self, kind: BlobKind, id: &Id) -> Result<Option<Location>> {
        let key = key(kind, id);
        loop {
            let location = self.blobs.get(&key).copied();
            if location.is_some() || !self.load_next()? {
                return Ok(location);
            }
        }
    }

    /// Like `locate`, but a missing blob is an error.
    pub(crate) fn require(&mut self, kind: BlobKind, id: &Id) -> Result<Location> {
        self.locate(kind, id)?
            .ok_or_else(|| Error::Damaged(format!("blob {id} is missing")))
    }

    pub(crate) fn tree(&mut self, id: &Id) -> Result<Vec<Node>> {
        let location = self.require(BlobKind::Tree, id)?;
        let json = {
            let stored = self.read_through_window(location)?;
            self.decoder
                .decode(id, location.uncompressed_length(), &stored)?
        };
        let nodes = decode_tree(json);
        if location.length > WINDOW_BYTES {
            // Frees the buffers of an unusually large tree.
            self.decoder = BlobDecoder::new(self.cipher);
        }
        nodes
    }

    fn read_through_window(&mut self, location: Location) -> Result<Vec<u8>> {
        let pack = &self.packs[location.pack as usize];
        let start = location.offset - location.offset % WINDOW_BYTES;
        let end = u64::from(start.saturating_add(WINDOW_BYTES)).min(pack.size) as u32;
        if location.end() > end {
            return read_range(self.storage, &pack.id, location.offset, location.length);
        }
        let cached = self
            .windows
            .iter()
            .position(|window| (window.0, window.1) == (location.pack, start));
        let data = match cached.and_then(|position| self.windows.remove(position)) {
            Some((_, _, data)) => data,
            None => read_range(self.storage, &pack.id, start, end - start)?,
        };
        let stored =
            data[(location.offset - start) as usize..][..location.length as usize].to_vec();
        if self.windows.len() == MAX_WINDOWS {
            self.windows.pop_front();
        }
        self.windows.push_back((location.pack, start, data));
        Ok(stored)
    }

    fn load_next(&mut self) -> Result<bool> {
        let Some((id, size)) = self.unloaded.pop() else {
            return Ok(false);
        };
        let index = match read_file(self.storage, self.cipher, FileType::Index, &id)
            .and_then(|json| decode_index(&json))
        {
            Ok(index) => index,
            Err(error) if error.is_damage() => {
                tracing::info!(%error, "skipping a damaged index file");
                self.damaged_indexes.push(id);
                return Ok(true);
            }
            Err(error) => {
                // Otherwise a caller that continues would take its blobs for lost.
                self.unloaded.push((id, size));
                return Err(error);
            }
        };
        let mut packs = Vec::new();
        for pack in index.packs {
            let position = *self.pack_positions.entry(pack.id).or_insert_with(|| {
                self.packs.push(PackSummary {
                    id: pack.id,
                    size: pack_size(&pack.blobs),
                    blob_bytes: pack.blobs.iter().map(|blob| u64::from(blob.length)).sum(),
                    blobs: pack.blobs.len(),
                    has_trees: pack.has_trees(),
                    listings: 0,
                });
                self.packs.len() as u32 - 1
            });
            self.packs[position as usize].listings += 1;
            packs.push(position);
            for blob in &pack.blobs {
                let uncompressed_length = blob.uncompressed_length.unwrap_or(0);
                let location = Location {
                    pack: position,
                    offset: blob.offset,
                    length: blob.length,
                    uncompressed_length,
                };
                self.blobs
                    .entry(key(blob.kind, &blob.id))
                    .or_insert(location);
            }
        }
        self.indexes.push(IndexSummary { id, size, packs });
        Ok(true)
    }
}

/// Reads exactly `length` bytes of a pack. The range must come from validated blobs.
pub(crate) fn read_range(
    storage: &dyn Storage,
    pack: &Id,
    offset: u32,
    length: u32,
) -> Result<Vec<u8>> {
    let mut data = Vec::new();
    for done in (0..length).step_by(MAX_REQUEST_BYTES as usize) {
        let wanted = MAX_REQUEST_BYTES.min(length - done);
        let part = storage
            .read_range(FileType::Pack, pack, offset + done, wanted)
            .map_err(Error::storage("read", FileType::Pack))?;
        if part.len() != wanted as usize {
            return Err(Error::Damaged(format!("pack {pack} is truncated")));
        }
        if data.is_empty() {
            data = part;
        } else {
            data.extend_from_slice(&part);
        }
    }
    Ok(data)
}

impl Error {
    /// Whether stored data is invalid or lost, as opposed to a failure that a retry may avoid.
    pub(crate) fn is_damage(&self) -> bool {
        match self {
            Self::Damaged(_) => true,
            // A bad sector gives EIO, and a file system's failed checksum gives EBADMSG or EUCLEAN.
            Self::Storage { source, .. } => {
                source.kind() == ErrorKind::NotFound
                    || matches!(
                        Errno::from_io_error(source),
                        Some(Errno::IO | Errno::BADMSG | Errno::UCLEAN)
                    )
            }
            _ => false,
        }
    }
}
