//! Releases a reflinked copy as it is read, and undoes the fragmentation that it has caused.
//!
//! While a copy exists, XFS moves every page that the application overwrites to a new block. That adds two extents to every later freeze,
//! and two seeks to every sequential read. The old block then belongs to the copy alone. Once it has been read, it gets the page's new
//! content, and deduplication returns it to the application's file. That cannot change the file's content or timestamps.

use std::fs::File;
use std::io;
use std::ops::Range;
use std::os::unix::fs::FileExt;

use rustix::fs::{FallocateFlags, fallocate, fstatvfs};

use super::extents;

/// This much is released at once. It also bounds the copy's use of the page cache.
const WINDOW_BYTES: u64 = if cfg!(test) { 4 << 20 } else { 128 << 20 };
/// A larger extent takes about as long to read as to seek to.
const MAX_MOVED_BYTES: u64 = 512 << 10;
/// Each pass returns the pages that moved during the one before. After a small one, hardly any are left.
const MAX_PASSES: u32 = 4;
const SMALL_PASS_EXTENTS: usize = 16;

/// One file's copy in the staging file.
pub(super) struct Reflink<'a> {
    pub staging: &'a File,
    /// The free space that must remain.
    pub min_free_bytes: u64,
    /// The application's file, if it is to be defragmented.
    pub original: Option<&'a File>,
    /// The offset of the copy.
    pub start: u64,
    /// What has not been released yet, in whole blocks of the staging file.
    pub held: Range<u64>,
}

impl Reflink<'_> {
    /// While the copy exists, every overwrite takes a new block. The backup must fail before the application does.
    pub fn check_space(&self) -> io::Result<()> {
        let stat = fstatvfs(self.staging)?;
        if stat.f_bavail.saturating_mul(stat.f_frsize) < self.min_free_bytes {
            return Err(io::ErrorKind::StorageFull.into());
        }
        Ok(())
    }

    /// Records that the first `bytes` of the copy will not be read again. A failure only costs speed.
    pub fn release(&mut self, bytes: u64) {
        let range = self.held.start..self.held.end.min(self.start + bytes);
        let is_due = range.end == self.held.end || range.end >= range.start + WINDOW_BYTES;
        if range.is_empty() || !is_due {
            return;
        }
        self.held.start = range.end;
        if let Some(original) = self.original
            && let Err(error) = self.defragment(original, range.clone())
        {
            tracing::debug!(%error, "cannot defragment a file");
            self.original = None;
        }
        let flags = FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE;
        let _ = fallocate(self.staging, flags, range.start, range.end - range.start);
    }

    fn defragment(&self, original: &File, range: Range<u64>) -> io::Result<()> {
        for _ in 0..MAX_PASSES {
            if self.return_blocks(original, range.clone())? <= SMALL_PASS_EXTENTS {
                break;
            }
        }
        Ok(())
    }

    /// Returns the number of extents that had moved.
    fn return_blocks(&self, original: &File, range: Range<u64>) -> io::Result<usize> {
        // A page moves only when it is written back.
        extents::write_back(original)?;
        let mut moved = extents::unshared(self.staging, range)?;
        moved.retain(|extent| extent.end - extent.start <= MAX_MOVED_BYTES);
        if moved.is_empty() {
            return Ok(0);
        }
        for extent in &moved {
            let mut content = vec![0; (extent.end - extent.start) as usize];
            original.read_exact_at(&mut content, extent.start - self.start)?;
            self.staging.write_all_at(&content, extent.start)?;
        }
        // These blocks replace ones that the application may have synced, so they must be durable first.
        self.staging.sync_data()?;
        for extent in &moved {
            extents::deduplicate(self.staging, extent, original, extent.start - self.start)?;
        }
        Ok(moved.len())
    }
}
