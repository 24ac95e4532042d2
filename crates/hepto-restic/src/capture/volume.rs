//! The state of one volume during a capture.

use std::ffi::{CString, OsStr};
use std::fs::{self, DirBuilder};
use std::io::ErrorKind;
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};

use rustix::fs::{Mode, OFlags};
use rustix::io::Errno;
use serde::Serialize;

use super::chunker::Chunker;
use super::entry::{BlobId, Content, Entry, Stat};
use super::file_cache;
use super::progress::Progress;
use super::request::{Snapshot, Source};
use super::scan::{ChangeDetection, Listing, Visitor, scan};
use super::staging::Staging;
use super::tree::{self, Totals};
use super::visitors::Store;
use super::writer::Writer;
use crate::error::{Error, Result};
use crate::repository::SNAPSHOT_ROOT;

/// What opening and inspecting an entry costs, in bytes read.
const ENTRY_COST_BYTES: u64 = 4096;

pub(super) struct Volume {
    path: PathBuf,
    directory: OwnedFd,
    listing: Listing,
    chunker: Chunker,
    cache_file: PathBuf,
    /// The [`trusted_cost`] of the saved file cache.
    saved_cost: u64,
    totals: Totals,
}

impl Volume {
    pub fn open(source: &Source) -> Result<Self> {
        let directory = open_directory(&source.directory)?;
        let index_cache = source.cache.join("index");
        if let Err(error) = DirBuilder::new()
            .recursive(true)
            .mode(0o700)
            .create(&index_cache)
        {
            tracing::info!(%error, path = %index_cache.display(), "cannot create the backup cache");
        }
        let writer = Writer::open(source.storage.clone(), &source.password, index_cache)?;
        let cache_file = source.cache.join("files");
        let mut root = file_cache::load(&cache_file).unwrap_or_else(|error| {
            if error.kind() != ErrorKind::NotFound {
                tracing::info!(%error, path = %cache_file.display(), "ignoring the file cache");
            }
            Entry::default()
        });
        root.name = CString::new(SNAPSHOT_ROOT).expect("the constant has no NUL");
        // The repository may have lost or pruned chunks, or never received them.
        root.invalidate_missing(&|id| writer.has_chunk(id));
        Ok(Self {
            path: source.directory.clone(),
            directory,
            listing: Listing {
                root,
                has_newly_mapped: false,
            },
            chunker: Chunker::new(writer),
            cache_file,
            saved_cost: 0,
            totals: Totals::default(),
        })
    }

    pub fn scan<V: Visitor>(
        &mut self,
        detection: &ChangeDetection,
        visitor: &mut V,
    ) -> Result<(), V::Error> {
        scan(
            self.directory.as_fd(),
            &self.path,
            &mut self.listing,
            detection,
            visitor,
        )?;
        Ok(self.check_directory()?)
    }

    /// Takes the entries that are trusted now as those that the file cache already has.
    pub fn mark_cache_current(&mut self) {
        self.saved_cost = trusted_cost(&self.listing.root);
    }

    /// Reads and stores the changed files: all of them, or those that have stopped changing.
    pub fn store_files(
        &mut self,
        detection: &ChangeDetection,
        only_settled: bool,
        progress: &mut Progress<'_>,
    ) -> Result<()> {
        let mut visitor = Store {
            chunker: &mut self.chunker,
            progress,
            only_settled: only_settled.then_some(detection),
        };
        scan(
            self.directory.as_fd(),
            &self.path,
            &mut self.listing,
            detection,
            &mut visitor,
        )?;
        self.check_directory()
    }

    pub fn store_staged(&mut self, staging: &Staging, progress: &mut Progress<'_>) -> Result<()> {
        store_staged(
            &mut self.listing.root,
            &self.path,
            &mut self.chunker,
            staging,
            progress,
        )
    }

    /// Uploads everything but the snapshot file, and returns the root tree.
    pub fn store_trees(&mut self) -> Result<BlobId> {
        let writer = &mut self.chunker.writer;
        let id = tree::store(
            std::slice::from_ref(&self.listing.root),
            &|_| self.path.clone(),
            writer,
            &mut self.totals,
        )?;
        writer.flush()?;
        Ok(id)
    }

    pub fn upload_snapshot(&mut self, snapshot: &impl Serialize) -> Result<Snapshot> {
        let writer = &mut self.chunker.writer;
        let id = writer.upload_snapshot(snapshot)?;
        Ok(Snapshot {
            id,
            files: self.totals.files,
            bytes: self.totals.bytes,
            data_bytes: self.totals.data_bytes,
            uploaded_bytes: writer.uploaded_bytes,
        })
    }

    /// Saves the file cache once that is cheaper than reading the files again that it lacks, which spares flash storage.
    pub fn save_cache(&self) {
        let cache_bytes = fs::metadata(&self.cache_file).map_or(0, |metadata| metadata.len());
        let is_due = trusted_cost(&self.listing.root).saturating_sub(self.saved_cost) > cache_bytes
            || self.chunker.has_new_chunk_size
            || self.listing.has_newly_mapped;
        if is_due && let Err(error) = file_cache::save(&self.cache_file, &self.listing.root) {
            tracing::info!(%error, path = %self.cache_file.display(), "cannot save the file cache");
        }
    }

    /// A deleted directory looks empty through a descriptor that is still open, and must not be backed up as such.
    fn check_directory(&self) -> Result<()> {
        let identity = |directory: &OwnedFd| {
            Stat::of(directory)
                .map(|stat| (stat.device, stat.inode))
                .map_err(Error::io("inspect", &self.path))
        };
        if identity(&open_directory(&self.path)?)? != identity(&self.directory)? {
            return Err(Error::DirectoryMissing(self.path.clone()));
        }
        Ok(())
    }
}

fn open_directory(path: &Path) -> Result<OwnedFd> {
    rustix::fs::open(
        path,
        OFlags::PATH | OFlags::DIRECTORY | OFlags::CLOEXEC,
        Mode::empty(),
    )
    .map_err(|error| match error {
        Errno::NOENT | Errno::NOTDIR => Error::DirectoryMissing(path.to_owned()),
        _ => Error::io("open", path)(error),
    })
}

fn store_staged(
    entry: &mut Entry,
    path: &Path,
    chunker: &mut Chunker,
    staging: &Staging,
    progress: &mut Progress<'_>,
) -> Result<()> {
    match &mut entry.content {
        Content::Directory(children) => {
            for child in children {
                if matches!(child.content, Content::Directory(_)) || !child.is_current() {
                    let path = path.join(OsStr::from_bytes(child.name.as_bytes()));
                    store_staged(child, &path, chunker, staging, progress)?;
                }
            }
        }
        Content::File(data) => {
            if let Some(start) = data.staged_at
                && chunker.store(&staging.file, start, path, &entry.stat, data, progress)?
                    != entry.stat.size
            {
                entry.trusted = false;
                return Err(Error::io("read the staged copy of", path)(
                    ErrorKind::UnexpectedEof,
                ));
            }
        }
        Content::Symlink(_) | Content::None => {}
    }
    Ok(())
}

/// Returns the reading, in bytes, that the trusted entries save the next capture.
fn trusted_cost(entry: &Entry) -> u64 {
    let own = if entry.is_current() {
        ENTRY_COST_BYTES.saturating_add(entry.stat.size)
    } else {
        0
    };
    match &entry.content {
        Content::Directory(children) => children
            .iter()
            .map(trusted_cost)
            .fold(own, u64::saturating_add),
        _ => own,
    }
}
