//! The state of one volume during a capture.

use std::collections::HashSet;
use std::ffi::{CString, OsStr};
use std::io::ErrorKind;
use std::mem::take;
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

use rustix::fs::{FileType, Mode, OFlags};
use rustix::io::Errno;

use super::audit::Audit;
use super::chunker::Chunker;
use super::detection::ChangeDetection;
use super::entry::{BlobId, Content, Directory, Entry, Stat, Time};
use super::file_cache::FileCache;
use super::manifest::Part;
use super::progress::Progress;
use super::request::Source;
use super::scan::{Visitor, scan};
use super::spool::Spool;
use super::staging::{Staging, has_reflinks};
use super::tree;
use super::visitors::{Backlog, Measure, PreCopy, Store};
use super::writer::Writer;
use crate::error::{Error, Result};
use crate::format::BlobKind;
use crate::id::Id;
use crate::repository::SNAPSHOT_ROOT;
use crate::watch::Changes;

/// Staged files above this size are stored last, so that the reflinks of busy logs and small tables are released early.
const MAX_EARLY_BYTES: u64 = 64 << 20;

pub(super) struct Volume {
    pub path: PathBuf,
    directory: OwnedFd,
    pub cache: FileCache,
    cache_directory: PathBuf,
    /// For the next scan only.
    pub changes: Changes,
    pub audit: Audit,
    /// The result of the last [`Self::measure`].
    pub backlog: Backlog,
    previous_backup: Time,
    pub staging: PathBuf,
    pub has_reflinks: bool,
    /// See [`PreCopy::defers_databases`].
    pub defers_databases: bool,
    pub chunker: Chunker,
    /// The size without holes of the hard-linked files in the stored trees.
    linked_bytes: u64,
}

impl Volume {
    pub fn open(source: &Source, writer: Writer) -> Result<Self> {
        let directory = open_directory(&source.directory)?;
        let mut cache = FileCache::open(&source.cache);
        if !writer.has_version(Id::new(cache.version))
            && let Err(error) = invalidate_missing(&mut cache, &source.directory, &writer)
        {
            tracing::info!(%error, "ignoring the file cache");
            (cache.root, cache.cursor) = Default::default();
        }
        if cache.excluded.rules != source.exclusions {
            cache.excluded.rules.clone_from(&source.exclusions);
            // Every directory must be listed again.
            cache.cursor = None;
        }
        cache.root.name = CString::new(SNAPSHOT_ROOT).expect("the constant has no NUL");
        let has_reflinks = has_reflinks(&source.staging, directory.as_fd());
        Ok(Self {
            backlog: Backlog::default(),
            previous_backup: source
                .reread_limit
                .map(|limit| limit.modified_before.into())
                .unwrap_or_default(),
            staging: source.staging.clone(),
            has_reflinks,
            defers_databases: has_reflinks,
            path: source.directory.clone(),
            directory,
            cache,
            cache_directory: source.cache.clone(),
            changes: Changes::default(),
            audit: Audit::default(),
            chunker: Chunker::new(writer),
            linked_bytes: 0,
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
            &mut self.cache,
            &take(&mut self.changes),
            &mut self.audit,
            detection,
            visitor,
        )?;
        Ok(self.check_directory()?)
    }

    pub fn measure(&mut self, detection: &ChangeDetection) -> Result<()> {
        let mut visitor = Measure {
            pre_copy: self.pre_copy(detection),
            previous_backup: self.previous_backup,
            backlog: Backlog::default(),
        };
        self.scan(detection, &mut visitor)?;
        self.backlog = visitor.backlog;
        Ok(())
    }

    fn pre_copy<'a>(&self, detection: &'a ChangeDetection) -> PreCopy<'a> {
        PreCopy {
            detection,
            defers_databases: self.defers_databases,
        }
    }

    /// Whether the last scan found everything as the stored trees have it.
    pub fn is_unchanged(&self) -> bool {
        let root = &self.cache.root;
        root.totals().pending == 0 && root.directory().is_some_and(|root| root.tree.is_some())
    }

    /// About the size without holes of the files that the last scan found.
    pub fn data_bytes(&self) -> u64 {
        let totals = self.cache.root.totals();
        totals.data_bytes + totals.linked_bytes
    }

    /// Reads and stores the changed files: all of them, or those that have stopped changing.
    pub fn store_files(
        &mut self,
        detection: &ChangeDetection,
        only_settled: bool,
        progress: &mut Progress<'_>,
    ) -> Result<()> {
        let mut visitor = Store {
            pre_copy: only_settled.then(|| self.pre_copy(detection)),
            chunker: &mut self.chunker,
            progress,
        };
        scan(
            self.directory.as_fd(),
            &self.path,
            &mut self.cache,
            &take(&mut self.changes),
            &mut self.audit,
            detection,
            &mut visitor,
        )?;
        self.check_directory()
    }

    pub fn store_staged(&mut self, staging: &Staging, progress: &mut Progress<'_>) -> Result<()> {
        for max_bytes in [MAX_EARLY_BYTES, u64::MAX] {
            visit_loaded(&mut self.cache.root, &self.path, &mut |entry, parent| {
                if entry.stat.size > max_bytes {
                    return Ok(());
                }
                store_staged(entry, parent, &mut self.chunker, staging, progress)
            })?;
        }
        // This updates the totals, and unloads the directories.
        self.cache
            .walk(&self.path, |listed| listed.is_loaded, &mut |_, _| Ok(()))
    }

    /// Stores everything but the snapshot file.
    pub fn store_trees(&mut self) -> Result<Part> {
        let cache = &mut self.cache;
        let writer = &mut self.chunker.writer;
        // To count each inode once, this also visits unchanged directories with hard links.
        let select = |listed: &Directory| listed.tree.is_none() || listed.totals.linked_bytes > 0;
        let mut linked = HashSet::new();
        cache.walk(&self.path, select, &mut |listed, path| {
            for Entry { stat, .. } in &listed.children {
                let is_linked = stat.links > 1 && stat.kind() == FileType::RegularFile;
                if is_linked && linked.insert((stat.device, stat.inode)) {
                    self.linked_bytes += stat.data_bytes();
                }
            }
            if listed.tree.is_none() {
                let path_of = |child: &Entry| path.join(child.file_name());
                listed.tree = Some(tree::store(&listed.children, &path_of, writer)?);
            }
            Ok(())
        })?;
        let root = std::slice::from_ref(&cache.root);
        let id = tree::store(root, &|_| self.path.clone(), writer)?;
        writer.flush()?;
        let totals = self.cache.root.totals();
        let spool = writer.spool.as_ref();
        Ok(Part {
            tree: Id::new(id),
            version: writer.version(),
            files: totals.files,
            bytes: totals.bytes,
            data_bytes: totals.data_bytes + self.linked_bytes,
            touched_bytes: self.audit.touched_bytes,
            excluded: self.cache.excluded.paths(),
            spool_bytes: spool.map_or(0, |spool| spool.records.end),
            followers: spool.map(Spool::followers).unwrap_or_default(),
        })
    }

    /// Saves the entries and frees them. Returns whether they were saved.
    pub fn save_cache(&mut self) -> bool {
        self.cache.version = *self.chunker.writer.version().as_bytes();
        if let Err(error) = take(&mut self.cache).save(&self.cache_directory) {
            tracing::info!(%error, path = %self.cache_directory.display(), "cannot save the file cache");
            return false;
        }
        true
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

/// Passes each child of the loaded directories to `visit`, with its parent's path.
fn visit_loaded(
    entry: &mut Entry,
    path: &Path,
    visit: &mut dyn FnMut(&mut Entry, &Path) -> Result<()>,
) -> Result<()> {
    let Content::Directory(listed) = &mut entry.content else {
        return Ok(());
    };
    for child in &mut listed.children {
        visit(child, path)?;
        if child.is_loaded() {
            let path = path.join(child.file_name());
            visit_loaded(child, &path, visit)?;
        }
    }
    Ok(())
}

fn store_staged(
    entry: &mut Entry,
    parent: &Path,
    chunker: &mut Chunker,
    staging: &Staging,
    progress: &mut Progress<'_>,
) -> Result<()> {
    if let Content::File(data) = &mut entry.content
        && let Some(start) = data.staged_at
    {
        let path = parent.join(OsStr::from_bytes(entry.name.as_bytes()));
        let input = staging.input(start, &entry.stat);
        let size = chunker.store(input, &path, &entry.stat, data, progress)?;
        if size != entry.stat.size {
            entry.trusted = false;
            let failed = Error::io("read the staged copy of", &path);
            return Err(failed(ErrorKind::UnexpectedEof));
        }
    }
    Ok(())
}

/// Makes the capture store again what the repository has lost or pruned, or never received.
fn invalidate_missing(cache: &mut FileCache, path: &Path, writer: &Writer) -> Result<()> {
    cache.walk(path, |_| true, &mut |listed, _| {
        let is_missing = |id: &mut BlobId| !writer.contains(BlobKind::Tree, id);
        listed.tree.take_if(is_missing);
        for child in &mut listed.children {
            if let Content::File(data) = &child.content
                && (child.trusted || child.is_content_reused)
                && !writer.contains_file(&data.chunks, child.stat.size)
            {
                child.invalidate();
                listed.record = None;
                listed.tree = None;
            }
        }
        Ok(())
    })
}
