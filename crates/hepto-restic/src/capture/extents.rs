//! Inspects and shares the blocks of files (`Documentation/filesystems/fiemap.rst`, ioctl_fideduperange(2)).
#![allow(unsafe_code)]

use std::fs::File;
use std::io;
use std::ops::Range;
use std::os::fd::AsRawFd;

use rustix::ioctl::{Opcode, Updater, ioctl, opcode};

// Their sizes are those of the structs without the trailing arrays.
const FS_IOC_FIEMAP: Opcode = opcode::read_write::<[u64; 4]>(b'f', 11);
const FIDEDUPERANGE: Opcode = opcode::read_write::<[u64; 3]>(0x94, 54);
const FIEMAP_FLAG_SYNC: u32 = 0x1;
const FIEMAP_EXTENT_SHARED: u32 = 0x2000;
const BATCH_EXTENTS: usize = 32;

/// `struct fiemap`.
#[repr(C)]
#[derive(Default)]
struct ExtentMap {
    start: u64,
    length: u64,
    flags: u32,
    mapped_extents: u32,
    extent_count: u32,
    reserved: u32,
    extents: [Extent; BATCH_EXTENTS],
}

/// `struct fiemap_extent`.
#[repr(C)]
#[derive(Default)]
struct Extent {
    logical: u64,
    physical: u64,
    length: u64,
    reserved64: [u64; 2],
    flags: u32,
    reserved: [u32; 3],
}

/// `struct file_dedupe_range` with one `struct file_dedupe_range_info`.
#[repr(C)]
#[derive(Default)]
struct DedupeRange {
    source_offset: u64,
    length: u64,
    target_count: u16,
    reserved: [u16; 3],
    target: i64,
    target_offset: u64,
    bytes_deduped: u64,
    status: i32,
    target_reserved: u32,
}

impl ExtentMap {
    fn query(mut self, file: &File) -> io::Result<Self> {
        assert!(self.extent_count as usize <= BATCH_EXTENTS);
        // SAFETY: the struct has the kernel's layout, and room for `extent_count` extents.
        unsafe { ioctl(file, Updater::<FS_IOC_FIEMAP, _>::new(&mut self)) }?;
        Ok(self)
    }
}

/// Writes a file's dirty pages, and waits for them.
///
/// fsync(2) and sync_file_range(2) would mark a writeback error as seen, and so hide it from a database that opens the file later.
pub(super) fn write_back(file: &File) -> io::Result<()> {
    let request = ExtentMap {
        length: 1,
        flags: FIEMAP_FLAG_SYNC,
        ..ExtentMap::default()
    };
    request.query(file).map(drop)
}

/// Returns the number of a file's extents.
pub(super) fn count(file: &File) -> io::Result<u64> {
    let request = ExtentMap {
        length: u64::MAX,
        ..ExtentMap::default()
    };
    Ok(request.query(file)?.mapped_extents.into())
}

/// Returns the parts of `range` whose blocks belong to this file alone.
pub(super) fn unshared(file: &File, mut range: Range<u64>) -> io::Result<Vec<Range<u64>>> {
    let mut found = Vec::new();
    while !range.is_empty() {
        let request = ExtentMap {
            start: range.start,
            length: range.end - range.start,
            extent_count: BATCH_EXTENTS as u32,
            ..ExtentMap::default()
        };
        let map = request.query(file)?;
        for extent in map.extents.iter().take(map.mapped_extents as usize) {
            let end = range.end.min(extent.logical + extent.length);
            if extent.flags & FIEMAP_EXTENT_SHARED == 0 {
                found.push(extent.logical.max(range.start)..end);
            }
            range.start = end;
        }
        if map.mapped_extents < map.extent_count {
            break;
        }
    }
    Ok(found)
}

/// Makes `target` use the blocks of a range of `source` if their contents are equal. The kernel compares them with both files locked.
pub(super) fn deduplicate(
    source: &File,
    range: &Range<u64>,
    target: &File,
    target_offset: u64,
) -> io::Result<()> {
    let mut request = DedupeRange {
        source_offset: range.start,
        length: range.end - range.start,
        target_count: 1,
        target: target.as_raw_fd().into(),
        target_offset,
        ..DedupeRange::default()
    };
    // SAFETY: the struct has the kernel's layout for one target, whose descriptor is open.
    unsafe { ioctl(source, Updater::<FIDEDUPERANGE, _>::new(&mut request)) }?;
    if request.status < 0 {
        return Err(io::Error::from_raw_os_error(-request.status));
    }
    Ok(())
}
