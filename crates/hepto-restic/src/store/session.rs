//! What peers can do with a repository: read it, and upload into its quarantine.

use std::fs::File;
use std::io::{self, ErrorKind, Read, Write};
use std::path::Path;
use std::sync::atomic::{AtomicI64, Ordering};

use ring::digest::{Context, SHA256};

use super::disk::{self, Lock};
use super::error::{Limit, Result, StoreError, failed};
use super::layout::{Layout, list};
use super::space::{Purpose, Space};
use crate::id::{FileType, Id};
use crate::storage::{Directory, Storage};

/// A pack exceeds its usual 4 MiB only by the listing of a very large directory.
const MAX_PACK_BYTES: u64 = 160 << 20;
const MAX_INDEX_BYTES: u64 = 32 << 20;
const MAX_SNAPSHOT_BYTES: u64 = 64 << 10;
/// Beyond this many files, the quarantine's files must average 1 MiB. This bounds the memory for listing them.
const FREE_FILES: i64 = 16_384;

/// Read-only access for a restore. Maintenance cannot start while it exists, but backups continue.
#[derive(Debug)]
pub struct ReadSession {
    files: Directory,
    _lock: Lock,
}

impl ReadSession {
    pub(super) fn new(layout: Layout, lock: Lock) -> Self {
        Self {
            files: layout.files,
            _lock: lock,
        }
    }

    /// Opens a file, to send it without holding it in memory.
    pub fn open(&self, kind: FileType, id: &Id) -> io::Result<File> {
        File::open(self.files.path(kind, id))
    }
}

impl Storage for ReadSession {
    fn list(&self, kind: FileType) -> io::Result<Vec<(Id, u32)>> {
        self.files.list(kind)
    }

    fn read(&self, kind: FileType, id: &Id) -> io::Result<Vec<u8>> {
        self.files.read(kind, id)
    }

    fn read_range(&self, kind: FileType, id: &Id, offset: u32, length: u32) -> io::Result<Vec<u8>> {
        self.files.read_range(kind, id, offset, length)
    }

    fn create(&self, _kind: FileType, _id: &Id, _data: &[u8]) -> io::Result<()> {
        Err(io::Error::new(
            ErrorKind::PermissionDenied,
            "the session is read-only",
        ))
    }
}

/// A primary's access during a backup. It sees the repository and the quarantine as one, and adds to the quarantine.
///
/// Uploads stay after it is dropped. Drop it before the commit, which takes the same lock.
#[derive(Debug)]
pub struct WriteSession {
    layout: Layout,
    space: Space,
    /// `None` for a diverged snapshot, which a fenced primary may upload.
    epoch: Option<u64>,
    /// How many more small files the quarantine accepts.
    file_credit: AtomicI64,
    _lock: Lock,
}

fn credit(bytes: u64) -> i64 {
    (bytes >> 20) as i64 - 1
}

impl WriteSession {
    pub(super) fn new(
        layout: Layout,
        space: Space,
        epoch: Option<u64>,
        lock: Lock,
    ) -> Result<Self> {
        let mut file_credit = FREE_FILES;
        for kind in [FileType::Pack, FileType::Index, FileType::Snapshot] {
            file_credit += list(&layout.quarantine, kind)?
                .iter()
                .map(|&(_, size)| credit(size.into()))
                .sum::<i64>();
        }
        Ok(Self {
            layout,
            space,
            epoch,
            file_credit: file_credit.into(),
            _lock: lock,
        })
    }

    /// Opens a file, to send it without holding it in memory.
    pub fn open(&self, kind: FileType, id: &Id) -> io::Result<File> {
        File::open(self.holder(kind, id).path(kind, id))
    }

    /// Stores `length` bytes from `source` as a file, using little memory. Repeating an upload is not an error.
    ///
    /// After an error, an unknown part of `source` is unread.
    pub fn upload(
        &self,
        kind: FileType,
        id: &Id,
        length: u64,
        source: &mut dyn Read,
    ) -> Result<(), StoreError> {
        let max_bytes = match kind {
            FileType::Pack => MAX_PACK_BYTES,
            FileType::Index => MAX_INDEX_BYTES,
            FileType::Snapshot => MAX_SNAPSHOT_BYTES,
            FileType::Config | FileType::Key => {
                return Err(StoreError::InvalidUpload(
                    "the config and key files cannot be changed",
                ));
            }
        };
        if length > max_bytes {
            return Err(StoreError::InvalidUpload("the file is too large"));
        }
        self.epoch
            .map_or(Ok(()), |epoch| self.layout.check_epoch(epoch))?;
        if disk::exists(&self.holder(kind, id).path(kind, id))? {
            return receive(id, length, source, |_| Ok(()));
        }
        if self
            .file_credit
            .fetch_add(credit(length), Ordering::Relaxed)
            <= 0
        {
            return Err(StoreError::Full(Limit::Share));
        }
        self.space.charge(&self.layout, length, Purpose::Upload)?;
        let temporary = self.layout.temporary();
        let result = receive_file(id, length, source, &temporary)
            .and_then(|()| disk::rename(&temporary, &self.layout.quarantine.path(kind, id)));
        if result.is_err() && disk::remove(&temporary).is_ok() {
            // If this fails too, the usage stays too high until the next maintenance.
            let _ = self.space.release(&self.layout, length);
        }
        result
    }

    fn holder(&self, kind: FileType, id: &Id) -> &Directory {
        if self.layout.files.path(kind, id).exists() {
            &self.layout.files
        } else {
            &self.layout.quarantine
        }
    }
}

fn receive_file(id: &Id, length: u64, source: &mut dyn Read, path: &Path) -> Result<()> {
    let mut file = disk::create(path)?;
    receive(id, length, source, |data| {
        file.write_all(data).map_err(failed("write", path))
    })?;
    file.sync_all().map_err(failed("write", path))
}

fn receive(
    id: &Id,
    mut remaining: u64,
    source: &mut dyn Read,
    mut sink: impl FnMut(&[u8]) -> Result<()>,
) -> Result<()> {
    let mut buffer = vec![0; 64 << 10];
    let mut digest = Context::new(&SHA256);
    while remaining > 0 {
        let length = remaining.min(buffer.len() as u64);
        let part = &mut buffer[..length as usize];
        source.read_exact(part).map_err(StoreError::Receive)?;
        digest.update(part);
        sink(part)?;
        remaining -= length;
    }
    if digest.finish().as_ref() == id.as_bytes() {
        Ok(())
    } else {
        Err(StoreError::InvalidUpload(
            "the content does not match its name",
        ))
    }
}

impl Storage for WriteSession {
    fn list(&self, kind: FileType) -> io::Result<Vec<(Id, u32)>> {
        let mut files = self.layout.files.list(kind)?;
        files.extend(self.layout.quarantine.list(kind)?);
        Ok(files)
    }

    fn read(&self, kind: FileType, id: &Id) -> io::Result<Vec<u8>> {
        self.holder(kind, id).read(kind, id)
    }

    fn read_range(&self, kind: FileType, id: &Id, offset: u32, length: u32) -> io::Result<Vec<u8>> {
        self.holder(kind, id).read_range(kind, id, offset, length)
    }

    fn create(&self, kind: FileType, id: &Id, mut data: &[u8]) -> io::Result<()> {
        Ok(self.upload(kind, id, data.len() as u64, &mut data)?)
    }
}
