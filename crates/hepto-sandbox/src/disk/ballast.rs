//! A file that withholds space in an image. Its blocks are allocated but never written, so they take
//! no space on the host's disk.

use std::fs::{self, OpenOptions};
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use rustix::fs::{FallocateFlags, fallocate};
use rustix::io::Errno;

/// Its name in the root of the image.
pub const FILE: &str = "held";
/// Smaller changes are not worth a write.
const MIN_CHANGE_BYTES: u64 = 16 << 20;
/// XFS refuses a whole request unless it also has room for the metadata.
const METADATA_MARGIN_BYTES: u64 = 4 << 20;

/// Returns the withheld bytes.
pub fn size(root: &Path) -> u64 {
    fs::metadata(root.join(FILE)).map_or(0, |file| file.blocks() * 512)
}

/// Withholds about `bytes`.
pub fn resize(root: &Path, bytes: u64) -> io::Result<()> {
    let current = size(root);
    if bytes.abs_diff(current) < MIN_CHANGE_BYTES {
        return Ok(());
    }
    let mut options = OpenOptions::new();
    options.write(true).create(true).truncate(false);
    let file = options.open(root.join(FILE))?;
    if bytes < current {
        return file.set_len(bytes);
    }
    // XFS needs free space for the whole range, even for the part that is already allocated.
    for end in [bytes, bytes - METADATA_MARGIN_BYTES] {
        let start = size(root).min(end - 1);
        match fallocate(&file, FallocateFlags::empty(), start, end - start) {
            // If pods have taken the space meanwhile, the next call requests less.
            Err(Errno::NOSPC) => {}
            allocated => return Ok(allocated?),
        }
    }
    Ok(())
}
