//! What was read and downloaded ahead of a restore in place. All of it is addressed by digests, so
//! stale or damaged files only make the restore slower.

use std::fs::{self, File};
use std::os::unix::fs::FileExt;
use std::path::Path;

use rustix::fs::Stat;

use super::entry::inode_of;
use super::extent::Extent;
use crate::format::Node;
use crate::id::Id;
use crate::storage::content_id;

/// The downloaded chunks, decrypted.
pub(super) const CHUNKS: &str = "chunks";
/// Sorted [`Record`]s. The name has the format's version.
pub(super) const INDEX: &str = "index.1";

/// The first 16 bytes of a chunk's ID, and its offset in [`CHUNKS`]; or those of a [`file_key`].
pub(super) type Record = [u8; 24];

pub(super) fn record(key: &Id, offset: u64) -> Record {
    let mut record = [0; 24];
    record[..16].copy_from_slice(&key.as_bytes()[..16]);
    record[16..].copy_from_slice(&offset.to_le_bytes());
    record
}

/// Stands for the fact that this version of an inode has the content of `node`.
pub(super) fn file_key(stat: &Stat, node: &Node) -> Id {
    let (device, inode) = inode_of(stat);
    let version = [
        device,
        inode,
        stat.st_size as _,
        stat.st_ctime as _,
        stat.st_ctime_nsec as _,
    ];
    let mut bytes = version.map(u64::to_le_bytes).concat();
    bytes.extend(node.content().iter().flat_map(Id::as_bytes));
    // Inverted, so that nobody can write a chunk that has this ID.
    Id::new(content_id(&bytes).as_bytes().map(|byte| !byte))
}

/// The default is empty.
#[derive(Default)]
pub(super) struct Prefetched {
    index: Vec<u8>,
    chunks: Option<File>,
}

impl Prefetched {
    /// Opens and deletes the files, so that their space is free for a retry or a rollback.
    pub(super) fn take(directory: &Path) -> Self {
        let index = fs::read(directory.join(INDEX)).unwrap_or_default();
        let chunks = if index.is_empty() {
            None
        } else {
            File::open(directory.join(CHUNKS)).ok()
        };
        let _ = fs::remove_dir_all(directory);
        Self { index, chunks }
    }

    fn find(&self, key: &Id) -> Option<u64> {
        let records: &[Record] = self.index.as_chunks().0;
        let position = records.binary_search_by(|record| record[..16].cmp(&key.as_bytes()[..16]));
        Some(u64::from_le_bytes(*records[position.ok()?].last_chunk()?))
    }

    /// Whether the file had the content of `node`, and has not changed since.
    pub(super) fn has_verified(&self, stat: &Stat, node: &Node) -> bool {
        !self.index.is_empty() && self.find(&file_key(stat, node)).is_some()
    }

    /// Returns the extent's data, if it was downloaded and is intact.
    pub(super) fn read(&self, extent: &Extent) -> Option<Vec<u8>> {
        self.read_chunk(extent.blob?.0, extent.data_bytes() as usize)
    }

    fn read_chunk(&self, id: Id, length: usize) -> Option<Vec<u8>> {
        let offset = self.find(&id)?;
        let mut data = vec![0; length];
        self.chunks
            .as_ref()?
            .read_exact_at(&mut data, offset)
            .ok()?;
        (content_id(&data) == id).then_some(data)
    }
}

/// Reads a chunk through this index. It is public for the fuzz targets.
pub fn read_prefetched(index: Vec<u8>, chunks: File, id: Id, length: usize) -> Option<Vec<u8>> {
    let chunks = Some(chunks);
    Prefetched { index, chunks }.read_chunk(id, length)
}
