//! Copies the contents of files, and compares what it has written with what the disk returns.

use std::fs::{File, Metadata};
use std::io::{self, ErrorKind};
use std::ops::Range;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::{Path, PathBuf};

use rustix::fs::{
    Advice, FallocateFlags, Mode, OFlags, SeekFrom, fadvise, fallocate, open, seek, syncfs,
};
use rustix::io::Errno;

const CHUNK_BYTES: u64 = 1 << 20;
/// Writes stay in memory until they are verified. One sync for a batch keeps small files fast.
const MAX_PENDING_BYTES: usize = 32 << 20;
/// What a small write counts for in a batch.
const MIN_WRITE_BYTES: usize = 4096;

/// A write that has not been read back yet.
struct Pending {
    path: PathBuf,
    offset: u64,
    data: Vec<u8>,
}

/// Writes files on one file system.
pub struct Writer {
    /// syncfs reports only the errors that occur after this was opened.
    file_system: File,
    image: Option<File>,
    pending: Vec<Pending>,
    pending_bytes: usize,
}

impl Writer {
    /// `image` is the file that holds the file system of `directory`, if there is one.
    pub fn open(directory: &Path, image: Option<&Path>) -> io::Result<Writer> {
        let writer = Writer {
            file_system: File::open(directory)?,
            image: image.map(File::open).transpose()?,
            pending: Vec::new(),
            pending_bytes: 0,
        };
        // Dirty pages from a killed run could not be evicted.
        writer.sync()?;
        Ok(writer)
    }

    /// Writes the chunks in which `to` differs from `from`, and keeps the holes.
    pub fn copy(
        &mut self,
        from: &Path,
        to: &Path,
        metadata: &Metadata,
        mut on_read: impl FnMut(u64) -> io::Result<()>,
    ) -> io::Result<()> {
        // A running pod may have replaced the file, or one of its parents.
        let source = open_file(from, OFlags::RDONLY | OFlags::NONBLOCK)?;
        let opened = source.metadata()?;
        if !opened.is_file() || opened.dev() != metadata.dev() || opened.ino() != metadata.ino() {
            return Err(Errno::NOENT.into());
        }
        let target = open_file(to, OFlags::RDWR | OFlags::CREATE)?;
        let old_length = target.metadata()?.len();
        evict(&target)?;
        let mut offset = 0;
        while offset < metadata.len() {
            let extent = next_extent(&source, offset, metadata.len())?;
            if offset < extent.start.min(old_length) {
                let flags = FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE;
                fallocate(&target, flags, offset, extent.start - offset)?;
            }
            offset = extent.start;
            while offset < extent.end {
                let length = CHUNK_BYTES.min(extent.end - offset);
                let data = read(&source, offset, length)?.ok_or(Errno::NODATA)?;
                if offset >= old_length || read(&target, offset, length)?.as_ref() != Some(&data) {
                    target.write_all_at(&data, offset)?;
                    self.push(Pending {
                        path: to.to_owned(),
                        offset,
                        data,
                    })?;
                }
                on_read(length)?;
                offset += length;
            }
        }
        target.set_len(metadata.len())
    }

    fn push(&mut self, write: Pending) -> io::Result<()> {
        self.pending_bytes += write.data.len().max(MIN_WRITE_BYTES);
        self.pending.push(write);
        if self.pending_bytes >= MAX_PENDING_BYTES {
            self.verify()?;
        }
        Ok(())
    }

    fn sync(&self) -> io::Result<()> {
        syncfs(&self.file_system)?;
        if let Some(image) = &self.image {
            image.sync_all()?;
            evict(image)?;
        }
        Ok(())
    }

    /// Makes all writes durable, and reads them back from the disk.
    pub fn verify(&mut self) -> io::Result<()> {
        self.sync()?;
        for writes in self.pending.chunk_by(|one, other| one.path == other.path) {
            let path = &writes[0].path;
            verify_file(path, writes).map_err(|error| {
                io::Error::other(format!("cannot verify {}: {error}", path.display()))
            })?;
        }
        self.pending.clear();
        self.pending_bytes = 0;
        Ok(())
    }
}

fn verify_file(path: &Path, writes: &[Pending]) -> io::Result<()> {
    let file = open_file(path, OFlags::RDONLY)?;
    evict(&file)?;
    for write in writes {
        if read(&file, write.offset, write.data.len() as u64)?.as_ref() != Some(&write.data) {
            return Err(io::Error::other(
                "the disk returns other data than was written",
            ));
        }
    }
    Ok(())
}

fn open_file(path: &Path, flags: OFlags) -> io::Result<File> {
    let flags = flags | OFlags::NOFOLLOW | OFlags::NOATIME | OFlags::CLOEXEC;
    Ok(open(path, flags, Mode::RUSR | Mode::WUSR)?.into())
}

/// Drops a file's clean pages from the page cache.
fn evict(file: &File) -> io::Result<()> {
    Ok(fadvise(file, 0, None, Advice::DontNeed)?)
}

/// Returns the next range with data, or an empty one at `length`.
fn next_extent(file: &File, offset: u64, length: u64) -> io::Result<Range<u64>> {
    let extent = seek(file, SeekFrom::Data(offset))
        .and_then(|start| seek(file, SeekFrom::Hole(start)).map(|end| start..end));
    match extent {
        Ok(extent) => Ok(extent.start.min(length)..extent.end.min(length)),
        Err(Errno::NXIO) => Ok(length..length),
        Err(error) => Err(error.into()),
    }
}

/// Returns `None` if the file is too short.
fn read(file: &File, offset: u64, length: u64) -> io::Result<Option<Vec<u8>>> {
    let mut data = vec![0; length as usize];
    match file.read_exact_at(&mut data, offset) {
        Err(error) if error.kind() == ErrorKind::UnexpectedEof => Ok(None),
        result => result.map(|()| Some(data)),
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;
    use crate::disk::image;

    #[test]
    fn as_root_corruption_below_the_page_cache_is_detected() {
        let temp = tempfile::tempdir().unwrap();
        let source = temp.path().join("source");
        let disk = temp.path().join("disk");
        fs::write(&source, "precious").unwrap();
        image::create(&disk, 8 << 20).unwrap();
        let verified = image::with_mounted(&disk, &temp.path().join("mounted"), |root| {
            let target = root.join("target");
            let mut writer = Writer::open(root, None).unwrap();
            writer
                .copy(&source, &target, &source.metadata().unwrap(), |_| Ok(()))
                .unwrap();
            writer.sync().unwrap();
            let bytes = fs::read(&disk).unwrap();
            let sector = bytes
                .chunks(512)
                .position(|sector| sector.starts_with(b"precious"));
            let device = File::options().write(true).open(&disk).unwrap();
            device
                .write_all_at(b"X", sector.unwrap() as u64 * 512)
                .unwrap();
            assert_eq!(fs::read(&target).unwrap(), b"precious");
            Ok(writer.verify())
        });
        assert!(
            verified
                .unwrap()
                .unwrap_err()
                .to_string()
                .contains("other data")
        );
    }
}
