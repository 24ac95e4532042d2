//! Keeps the children of each directory in an append-only file, so that only the directories in use take memory.
//!
//! A record's checksum is part of every reference to it, so a damaged or wrong file is detected. Several caches may share the file by hard links.

use std::fs::{self, File};
use std::io::{self, ErrorKind, Seek, Write};
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::Path;

use zstd::bulk::{Compressor, Decompressor};

use super::codec::{read_entry, read_list, read_numbers, write_entry, write_numbers};
use super::entry::{Content, Directory, Entry, Location};
use super::staging::space;
use crate::error::{Error, Result};
use crate::storage::content_id;

/// Until the cache is saved, the rest of a nearly full disk is left for staging.
const MIN_FREE_BYTES: u64 = 128 << 20;

#[derive(Default)]
pub(super) struct Records {
    /// Without it, all directories stay in memory.
    file: Option<File>,
    /// The file's size when it was opened.
    initial_bytes: u64,
    /// Appending fails unless this much of the disk is free.
    pub min_free_bytes: u64,
    compressor: Compressor<'static>,
    decompressor: Decompressor<'static>,
}

impl Records {
    pub fn open(path: &Path) -> Self {
        let mut options = File::options();
        let file = options.read(true).append(true).create(true).open(path);
        Self {
            file: file.ok(),
            initial_bytes: fs::metadata(path).map_or(0, |metadata| metadata.len()),
            min_free_bytes: MIN_FREE_BYTES,
            ..Self::default()
        }
    }

    pub fn create(path: &Path) -> Self {
        let _ = fs::remove_file(path);
        Self::open(path)
    }

    pub fn file(&self) -> io::Result<&File> {
        self.file.as_ref().ok_or(ErrorKind::NotFound.into())
    }

    /// Frees the space of the appended records, unless another cache shares the file.
    pub fn roll_back(&self) -> io::Result<()> {
        if self.file()?.metadata()?.nlink() == 1 {
            self.file()?.set_len(self.initial_bytes)?;
        }
        Ok(())
    }

    pub fn append(&mut self, plain: &[u8]) -> io::Result<Location> {
        if space(self.file()?)?.1 < self.min_free_bytes {
            return Err(ErrorKind::StorageFull.into());
        }
        let stored = self.compressor.compress(plain)?;
        let mut file = self.file()?;
        let length = stored.len() as u64;
        file.write_all(&stored)?;
        let offset = file.stream_position()?.saturating_sub(length);
        Ok([offset, length, plain.len() as u64, checksum(&stored)?])
    }

    pub fn read(&mut self, [offset, length, plain_length, sum]: Location) -> io::Result<Vec<u8>> {
        let mut stored = vec![0; length as usize];
        self.file()?.read_exact_at(&mut stored, offset)?;
        if checksum(&stored)? != sum {
            return Err(ErrorKind::InvalidData.into());
        }
        self.decompressor.decompress(&stored, plain_length as usize)
    }

    /// After an error, the directory is loaded but empty, and must be listed again.
    pub fn load(&mut self, directory: &mut Directory) -> io::Result<()> {
        let was_loaded = std::mem::replace(&mut directory.is_loaded, true);
        if !was_loaded && let Some(record) = directory.record {
            let children = self.read(record).and_then(|plain| {
                let input = &mut plain.as_slice();
                let [count] = read_numbers(input)?;
                read_list(count, || read_entry(input))
            });
            directory.children = children.inspect_err(|_| directory.mark_modified())?;
        }
        Ok(())
    }

    /// Frees a loaded directory's children, and forgets their staged copies. It fails if one of them is loaded, or if the disk is full.
    pub fn unload(&mut self, directory: &mut Directory) -> io::Result<()> {
        if directory.children.iter().any(Entry::is_loaded) {
            return Err(ErrorKind::ResourceBusy.into());
        }
        if directory.record.is_none() {
            let mut plain = Vec::new();
            write_numbers(&mut plain, &[directory.children.len() as u64]);
            for child in &directory.children {
                write_entry(&mut plain, child);
            }
            directory.record = Some(self.append(&plain)?);
        }
        directory.children = Vec::new();
        directory.is_loaded = false;
        Ok(())
    }

    /// Loads, visits and unloads the selected directories, children first. A damaged record is an error, and is left for the next scan to replace.
    pub fn walk(
        &mut self,
        entry: &mut Entry,
        path: &Path,
        select: fn(&Directory) -> bool,
        visit: &mut dyn FnMut(&mut Directory, &Path) -> Result<()>,
    ) -> Result<()> {
        let directory = match &mut entry.content {
            Content::Directory(directory) if select(directory) => directory,
            _ => return Ok(()),
        };
        let loaded = self.load(directory);
        entry.trusted &= loaded.is_ok();
        let mut result = loaded.map_err(Error::io("read the cached listing of", path));
        for child in &mut directory.children {
            if result.is_ok() && child.directory().is_some_and(select) {
                let before = child.revision();
                let path = path.join(child.file_name());
                result = self.walk(child, &path, select, visit);
                if child.revision() != before {
                    directory.record = None;
                }
            }
        }
        result = result.and_then(|()| visit(directory, path));
        directory.summarize();
        let _ = self.unload(directory);
        result
    }

    /// Moves the records of `entry` and of all directories below it to `target`. After an error, `entry` is unusable.
    pub fn copy(&mut self, entry: &mut Entry, target: &mut Self) -> io::Result<()> {
        let Content::Directory(directory) = &mut entry.content else {
            return Ok(());
        };
        self.load(directory)?;
        for child in &mut directory.children {
            self.copy(child, target)?;
        }
        directory.record = None;
        target.unload(directory)
    }
}

fn checksum(data: &[u8]) -> io::Result<u64> {
    read_numbers(&mut content_id(data).as_bytes().as_slice()).map(|[prefix]| prefix)
}
