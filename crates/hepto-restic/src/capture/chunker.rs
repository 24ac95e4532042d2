//! Splits files into chunks at fixed offsets, and stores the chunks.
//!
//! Databases overwrite pages in place, so small fixed chunks keep their increments small. Other files are appended to or replaced, and get
//! larger chunks, which take less memory and compress better.

use std::collections::HashMap;
use std::fs::File;
use std::path::Path;
use std::time::Instant;

use super::entry::{BlobId, FileData, Stat};
use super::progress::Progress;
use super::reflink::Reflink;
use super::writer::Writer;
use crate::error::{Error, Result};
use crate::format::{BlobKind, MAX_DATA_BYTES};
use crate::read_ahead::read_ahead;
use crate::repository::MAX_CHUNK_BYTES;
use crate::sparse::{next_data, read_block};

/// The size of one read. Every chunk size divides it.
const BLOCK_BYTES: u64 = MAX_CHUNK_BYTES;
/// Every database's page size, and thus its file size, is a multiple of this.
pub(super) const MIN_PAGE_BYTES: u64 = 512;
const UNPAGED_CHUNK_BYTES: u32 = 256 << 10;
/// A larger file keeps its chunk size, since changing it would upload the file again.
const MIN_STABLE_BYTES: u64 = 1 << 20;
/// The format has no holes, only chunks of zeros. The largest possible ones keep their list short.
const HOLE_CHUNK_BYTES: u64 = MAX_DATA_BYTES as u64;
/// A tree cannot list more chunks.
const MAX_FILE_CHUNKS: usize = 4_000_000;
/// The disk reads up to two such batches ahead of the hashing. A rotating disk needs four times as long for one as for a seek.
const READ_AHEAD_BYTES: u64 = 4 << 20;

/// Where a file's content is read from.
pub(super) struct Input<'a> {
    pub file: &'a File,
    pub start: u64,
    pub reflink: Option<Reflink<'a>>,
}

/// No further file is stored once the time has passed and either number of bytes is reached.
#[derive(Clone, Copy)]
pub(super) struct SliceEnd {
    pub time: Instant,
    pub uploaded_bytes: u64,
    pub read_bytes: u64,
}

pub(super) struct Chunker {
    pub writer: Writer,
    buffer: Vec<u8>,
    /// The IDs of chunks of zeros, by length.
    zero_chunks: HashMap<usize, BlobId>,
    read_bytes: u64,
    pub slice_end: Option<SliceEnd>,
}

impl Chunker {
    pub fn new(writer: Writer) -> Self {
        Self {
            writer,
            buffer: vec![0; BLOCK_BYTES as usize],
            zero_chunks: HashMap::new(),
            read_bytes: 0,
            slice_end: None,
        }
    }

    /// Stores the file that `stat` describes. Returns its length, which is less if it was truncated.
    pub fn store(
        &mut self,
        input: Input<'_>,
        path: &Path,
        stat: &Stat,
        data: &mut FileData,
        progress: &mut Progress<'_>,
    ) -> Result<u64> {
        let Input {
            file,
            start,
            mut reflink,
        } = input;
        if let Some(end) = self.slice_end
            && Instant::now() >= end.time
            && (self.writer.uploaded_bytes >= end.uploaded_bytes
                || self.read_bytes >= end.read_bytes)
        {
            return Err(Error::SliceEnded);
        }
        if data.chunks.len() as u64 * u64::from(data.chunk_bytes) <= MIN_STABLE_BYTES {
            data.chunk_bytes = first_chunk_bytes(stat.size, self.writer.chunk_bytes);
        }
        // This takes the inode's lock, so it also waits for a write(2) that set the ctime long ago and is still copying.
        let mut data_at = next_data(file, start).map_err(Error::io("read", path))?;
        let mut chunks = Vec::new();
        let mut offset = 0;
        let mut requested = 0;
        let mut unreported = stat.data_bytes();
        while offset < stat.size {
            if chunks.len() > MAX_FILE_CHUNKS {
                return Err(Error::TooLarge(path.to_owned()));
            }
            let wanted = (stat.size - offset).min(BLOCK_BYTES) as usize;
            let chunk_bytes = chunk_bytes_at(offset, data.chunk_bytes);
            if stat.is_sparse() && data_at < start + offset {
                data_at = next_data(file, start + offset).map_err(Error::io("read", path))?;
            }
            let mut length = wanted;
            let is_hole = |bytes: u64| {
                stat.is_sparse() && data_at.min(start + stat.size) >= start + offset + bytes
            };
            if offset.is_multiple_of(HOLE_CHUNK_BYTES) && is_hole(HOLE_CHUNK_BYTES) {
                length = HOLE_CHUNK_BYTES as usize;
                chunks.push(self.store_zeros(length)?);
            } else if is_hole(wanted as u64) {
                for chunk_start in (0..wanted).step_by(chunk_bytes) {
                    chunks.push(self.store_zeros(chunk_bytes.min(wanted - chunk_start))?);
                }
            } else {
                if stat.size > BLOCK_BYTES && requested <= offset + READ_AHEAD_BYTES {
                    let from = requested.max(offset);
                    requested = stat.size.min(offset + 2 * READ_AHEAD_BYTES);
                    read_ahead(file, start + from..start + requested);
                }
                length = read_block(file, &mut self.buffer[..wanted], start + offset)
                    .map_err(Error::io("read", path))?;
                for chunk in self.buffer[..length].chunks(chunk_bytes) {
                    chunks.push(self.writer.add(BlobKind::Data, chunk)?);
                }
                self.read_bytes += length as u64;
                progress.advance(unreported.min(length as u64));
                unreported = unreported.saturating_sub(length as u64);
            }
            offset += length as u64;
            if length < wanted {
                break;
            }
            if let Some(reflink) = &mut reflink {
                reflink.release(offset);
                reflink
                    .check_space()
                    .map_err(Error::io("keep the staged copy of", path))?;
            }
        }
        data.chunks = chunks.into();
        data.staged_at = None;
        Ok(offset)
    }

    fn store_zeros(&mut self, length: usize) -> Result<BlobId> {
        if let Some(id) = self.zero_chunks.get(&length) {
            return Ok(*id);
        }
        let id = self.writer.add(BlobKind::Data, &vec![0; length])?;
        self.zero_chunks.insert(length, id);
        Ok(id)
    }
}

fn first_chunk_bytes(file_bytes: u64, min_chunk_bytes: u32) -> u32 {
    if file_bytes.is_multiple_of(MIN_PAGE_BYTES) {
        min_chunk_bytes
    } else {
        min_chunk_bytes.max(UNPAGED_CHUNK_BYTES)
    }
}

/// Chunks double in size at 4 GiB, 8 GiB and so on. That bounds their number, and a growing file keeps its earlier chunks.
fn chunk_bytes_at(offset: u64, first_chunk_bytes: u32) -> usize {
    let by_offset = offset.checked_ilog2().map_or(0, |log| (1 << log) >> 17);
    u64::from(first_chunk_bytes)
        .max(by_offset)
        .min(MAX_CHUNK_BYTES) as usize
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn chunks_grow_with_the_offset() {
        let offsets = [0, (4 << 30) - 1, 4 << 30, 8 << 30, 1 << 50];
        assert_eq!(
            offsets.map(|offset| chunk_bytes_at(offset, 16 << 10) >> 10),
            [16, 16, 32, 64, 1024]
        );
    }
}
