//! Works out which chunks a file lacks, and queues them for download in bounded batches.

use std::fs::File;
use std::ops::Range;
use std::os::fd::{AsFd, BorrowedFd};
use std::path::Path;
use std::sync::Arc;

use rustix::fs::{FallocateFlags, fallocate};
use serde::{Deserialize, Serialize};

use super::attributes::Attributes;
use super::download::{self, Chunk, Destination, Output};
use super::error::{Result, failed};
use super::extent::{self, Extent, extents, find_nonzero};
use super::local_copies::LocalCopies;
use super::prefetched::Prefetched;
use super::space::{Disk, Space};
use crate::cipher::Cipher;
use crate::format::{BlobKind, Node, Reader};
use crate::id::Id;
use crate::storage::Storage;

/// A batch holds its files open, and the default limit is 1,024 descriptors.
const MAX_BATCH_FILES: usize = 256;
const MAX_BATCH_CHUNKS: usize = 16_384;
/// The free space is checked before each batch.
const MAX_BATCH_BYTES: u64 = 256 << 20;
/// A smaller file is usually complete before its writeback starts.
const MIN_PREALLOCATED_BYTES: u64 = 8 << 20;

/// How much of a restore is done.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RestoreProgress {
    /// The bytes of file content that are in place, whether written or found unchanged.
    pub done: u64,
    /// The bytes of file content in the snapshot or path, without holes.
    pub total: u64,
}

/// What a restore did.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RestoreReport {
    /// The entries other than directories in the snapshot or path.
    pub files: u64,
    /// Their total size, without holes.
    pub bytes: u64,
    /// The bytes of file data that were read from the repository.
    pub downloaded_bytes: u64,
    /// The bytes of existing files that were read to compare them.
    pub compared_bytes: u64,
    /// What was left out: device nodes, sockets, and extended attributes that the file system rejects.
    pub skipped: u64,
}

/// Writes file content and counts the progress.
pub(super) struct Content<'a> {
    pub reader: Reader<'a>,
    pub report: RestoreReport,
    pub prefetched: &'a Prefetched,
    copies: LocalCopies,
    storage: &'a dyn Storage,
    cipher: &'a Cipher,
    disk: Disk<'a>,
    progress: &'a mut dyn FnMut(RestoreProgress),
    done: u64,
    chunks: Vec<Chunk>,
    queued_bytes: u64,
    /// The part of `queued_bytes` that lies beyond the earlier ends of the files.
    growth: Space,
    /// Files that get their attributes once their chunks are written.
    files: Vec<(Arc<Output>, Attributes)>,
    buffer: Vec<u8>,
}

impl<'a> Content<'a> {
    pub(super) fn new(
        reader: Reader<'a>,
        report: RestoreReport,
        disk: Disk<'a>,
        prefetched: &'a Prefetched,
        copies: LocalCopies,
        progress: &'a mut dyn FnMut(RestoreProgress),
    ) -> Self {
        let storage = reader.storage;
        let cipher = reader.cipher;
        Self {
            reader,
            report,
            prefetched,
            copies,
            storage,
            cipher,
            disk,
            progress,
            done: 0,
            chunks: Vec::new(),
            queued_bytes: 0,
            growth: Space::default(),
            files: Vec::new(),
            buffer: Vec::new(),
        }
    }

    /// Gives `output` the content and attributes of `node`, at the latest by the next `flush`.
    ///
    /// `known` is the file's current content, if a baseline vouches for it. Otherwise the file is read and compared.
    pub(super) fn write(
        &mut self,
        output: Output,
        node: &Node,
        known: Option<&[Id]>,
    ) -> Result<()> {
        let extents = extents(&mut self.reader, node)?;
        let size = extent::size(&extents);
        if size != output.old_size {
            output
                .file
                .set_len(size)
                .map_err(failed("resize", &output.path))?;
        }
        let is_dense = extent::data_bytes(&extents) == size;
        let is_preallocated = is_dense && self.preallocate(&output, size);
        let output = Arc::new(output);
        let relative = output.path.strip_prefix(self.disk.path);
        let copies = relative
            .map(|path| self.copies.files(path))
            .unwrap_or_default();
        let mut known_offset = 0;
        let mut known_chunks = known.unwrap_or_default().iter().peekable();
        for extent in extents {
            let Some((id, location)) = extent.blob else {
                self.clear(&output, extent.range)
                    .map_err(failed("write", &output.path))?;
                continue;
            };
            let offset = extent.range.start;
            let length = extent.data_bytes();
            while known_offset < offset
                && let Some(passed) = known_chunks.next()
            {
                // A blob that was pruned since has an unknown length, so nothing after it can be matched.
                known_offset = self
                    .reader
                    .locate(BlobKind::Data, passed)?
                    .map_or(u64::MAX, |passed| {
                        known_offset + u64::from(passed.plaintext_length())
                    });
            }
            let is_present = offset + length <= output.old_size
                && if known.is_some() && known_offset == offset {
                    known_chunks.peek() == Some(&&id)
                } else {
                    self.report.compared_bytes += length;
                    extent
                        .is_in(&output.file, &mut self.buffer)
                        .map_err(failed("read", &output.path))?
                };
            if is_present {
                self.advance(length);
            } else if let Some(data) = self.prefetched.read(&extent) {
                output
                    .write(offset, &data, &download::runs(&data))
                    .map_err(failed("write", &output.path))?;
                self.advance(length);
            } else if self.read_from_copy(&copies, &extent) {
                if offset >= output.old_size && !is_preallocated {
                    let added = Space {
                        bytes: length,
                        inodes: 0,
                    };
                    self.disk.require(added, Space::default())?;
                }
                output
                    .write(offset, &self.buffer, &download::runs(&self.buffer))
                    .map_err(failed("write", &output.path))?;
                self.advance(length);
            } else {
                let pack = self.reader.packs[location.pack as usize].id;
                self.chunks.push(Chunk {
                    destination: Destination::File(output.clone()),
                    offset,
                    id,
                    pack,
                    location,
                });
                self.queued_bytes += length;
                if offset >= output.old_size && !is_preallocated {
                    // The stored length leaves out zeros, which become holes.
                    self.growth.add(length.min(location.length.into()), 0);
                }
                if self.chunks.len() >= MAX_BATCH_CHUNKS || self.queued_bytes >= MAX_BATCH_BYTES {
                    self.flush()?;
                }
            }
        }
        self.files.push((output, Attributes::of(node)));
        if self.files.len() >= MAX_BATCH_FILES {
            self.flush()
        } else {
            Ok(())
        }
    }

    /// Returns whether one of the files has the extent's data, which is then in the buffer.
    fn read_from_copy(&mut self, files: &[File], extent: &Extent) -> bool {
        files
            .iter()
            .any(|file| extent.is_in(file, &mut self.buffer).unwrap_or(false))
    }

    /// Keeps a large new file contiguous, although its chunks arrive in the order of their packs.
    fn preallocate(&self, output: &Output, bytes: u64) -> bool {
        let mut needed = self.growth;
        needed.add(bytes, 0);
        output.old_size == 0
            && bytes >= MIN_PREALLOCATED_BYTES
            && self.disk.require(needed, Space::default()).is_ok()
            && fallocate(&output.file, FallocateFlags::empty(), 0, bytes).is_ok()
    }

    /// Counts a file that needs no writing.
    pub(super) fn count_present(&mut self, node: &Node) -> Result<()> {
        let size = extent::data_bytes(&extents(&mut self.reader, node)?);
        self.advance(size);
        Ok(())
    }

    pub(super) fn set_attributes(
        &mut self,
        fd: BorrowedFd<'_>,
        node: &Node,
        path: &Path,
    ) -> Result<()> {
        self.report.skipped += Attributes::of(node).apply(fd, path)?;
        Ok(())
    }

    /// Completes all queued files.
    pub(super) fn flush(&mut self) -> Result<()> {
        let mut chunks = std::mem::take(&mut self.chunks);
        // Others write to the disk too.
        self.disk
            .require(std::mem::take(&mut self.growth), Space::default())?;
        self.queued_bytes = 0;
        download::run(
            self.storage,
            self.cipher,
            &mut chunks,
            &mut |downloaded, written| {
                self.report.downloaded_bytes += downloaded;
                self.done += written;
                (self.progress)(RestoreProgress {
                    done: self.done,
                    total: self.report.bytes,
                });
            },
        )?;
        download::start_writeback(&chunks);
        for (output, attributes) in self.files.drain(..) {
            self.report.skipped += attributes.apply(output.file.as_fd(), &output.path)?;
        }
        (self.progress)(RestoreProgress {
            done: self.done,
            total: self.report.bytes,
        });
        Ok(())
    }

    /// Zeros that are allocated stay so, since a database may have reserved the space.
    fn clear(&mut self, output: &Output, mut range: Range<u64>) -> std::io::Result<()> {
        range.end = range.end.min(output.old_size);
        while let Some(block) = find_nonzero(&output.file, range.clone(), &mut self.buffer)? {
            range.start = block.end;
            output.clear(block)?;
        }
        Ok(())
    }

    /// Reports about once per 16 MiB.
    fn advance(&mut self, bytes: u64) {
        let before = self.done;
        self.done = before.saturating_add(bytes);
        if before >> 24 != self.done >> 24 {
            (self.progress)(RestoreProgress {
                done: self.done,
                total: self.report.bytes,
            });
        }
    }
}
