//! Walks a volume and updates the entries that describe it.
//!
//! If the watch knows what changed, the walk visits only the reported inodes, the entries that are not current, and the directories above them.
//!
//! The walk runs as root in a directory that pods control. It therefore resolves one name at a time relative to an open directory, never
//! follows a symbolic link, and opens a file for reading only after checking that it is a regular file.

mod inode;
mod listing;

use std::collections::HashSet;
use std::ffi::CStr;
use std::fs::File;
use std::mem::{MaybeUninit, take};
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::path::{Path, PathBuf};

use hepto_base::Timestamp;
use rustix::fs::{FileType, Mode, OFlags, openat, readlinkat};
use rustix::io::Errno;

use self::inode::{MAX_XATTR_BYTES, open_for_reading, read_xattrs, reopen};
use self::listing::{merge, sorted_names};
use super::audit::Audit;
use super::detection::ChangeDetection;
use super::entry::{Content, Directory, Entry, FileData, Stat, Xattr};
use super::excluded::{Excluded, Names};
use super::file_cache::FileCache;
use super::parents::Parents;
use super::records::Records;
use crate::depth::MAX_DEPTH;
use crate::error::Error;
use crate::exclusions::CACHE_TAG;
use crate::watch::{Changes, Inodes};

/// Loading a smaller directory during the freeze takes about a millisecond.
const MIN_LARGE_DIRECTORY_ENTRIES: usize = 2000;

/// What one kind of walk does with the entries that changed.
pub(super) trait Visitor {
    type Error: From<Error>;

    /// Directories that are large or have pending entries stay loaded for the next walk, until they add up to this many entries.
    const MAX_LOADED_ENTRIES: usize = if cfg!(test) { 8 } else { 50_000 };

    /// Returns whether to read an entry that is new or may have changed.
    fn should_read(&mut self, stat: &Stat) -> bool;

    /// Reads a regular file, and returns the number of bytes that `data` now describes.
    fn read(
        &mut self,
        file: &File,
        path: &Path,
        stat: &Stat,
        data: &mut FileData,
    ) -> Result<u64, Self::Error>;

    /// Returns whether to pass a changed regular file that is not read to [`Self::prefetch`].
    fn should_prefetch(&mut self, _stat: &Stat) -> bool {
        false
    }

    /// Receives a regular file. Its entry stays as it is.
    fn prefetch(&mut self, _file: &File, _path: &Path, _stat: &Stat) -> Result<(), Self::Error> {
        Ok(())
    }

    /// Receives the status of every entry, taken after it was read, or `None` if it vanished. An error ends the walk.
    fn check(&mut self, _stat: Option<&Stat>) -> Result<(), Self::Error> {
        Ok(())
    }
}

/// Brings `cache` up to date with the open directory. If the walk ends early, the remaining entries stay as they were.
pub(super) fn scan<V: Visitor>(
    directory: BorrowedFd<'_>,
    path: &Path,
    cache: &mut FileCache,
    changes: &Changes,
    audit: &mut Audit,
    detection: &ChangeDetection,
    visitor: &mut V,
) -> Result<(), V::Error> {
    let reported = cache.cursor.and(changes.inodes.as_ref());
    let written = cache.cursor.and(changes.written.as_ref());
    audit.confirm(reported);
    let is_full = take(&mut audit.is_due) || reported.is_none();
    if is_full {
        cache.cursor = None;
        cache.parents = Parents::default();
        cache.excluded.caches.clear();
    }
    let root = Stat::of(directory).map_err(Error::io("inspect", path))?;
    let ancestors = reported.map(|inodes| cache.parents.ancestors(inodes));
    let mut scan = Scan {
        reported,
        written,
        ancestors: ancestors.unwrap_or_default(),
        is_full,
        device: root.device,
        parents: changes.cursor.and(Some(&mut cache.parents)),
        records: &mut cache.records,
        excluded: &mut cache.excluded,
        audit,
        loaded_entries: 0,
        reads: 0,
        detection,
        visitor,
        root: path,
        path: path.to_owned(),
        dirents: vec![MaybeUninit::uninit(); 32 << 10],
        xattr_buffer: vec![0; MAX_XATTR_BYTES],
    };
    let result = scan.directory(directory, c".", &mut cache.root, 0);
    let is_watched = scan.parents.is_some();
    if !is_watched {
        cache.cursor = None;
    }
    if !result? {
        return Err(Error::DirectoryMissing(path.to_owned()).into());
    }
    if is_watched {
        cache.cursor = changes.cursor;
    }
    if is_full {
        cache.scanned_at = Timestamp::now();
    }
    Ok(())
}

struct Scan<'a, V> {
    detection: &'a ChangeDetection,
    visitor: &'a mut V,
    reported: Option<&'a Inodes>,
    written: Option<&'a Inodes>,
    /// The directories above the reported inodes.
    ancestors: HashSet<u64>,
    /// Whether to visit every entry.
    is_full: bool,
    /// The root's device. The watch covers no other.
    device: u64,
    /// `None` if the next scan will be a full one.
    parents: Option<&'a mut Parents>,
    records: &'a mut Records,
    excluded: &'a mut Excluded,
    audit: &'a mut Audit,
    /// The size of the directories that this scan has left loaded.
    loaded_entries: usize,
    /// The number of entries that this scan has read.
    reads: u64,
    root: &'a Path,
    /// The current entry. It is never passed to the kernel.
    path: PathBuf,
    dirents: Vec<MaybeUninit<u8>>,
    xattr_buffer: Vec<u8>,
}

impl<V: Visitor> Scan<'_, V> {
    /// Returns whether the entry belongs in the snapshot, as do [`Self::leaf`] and [`Self::directory`].
    fn entry(
        &mut self,
        parent: BorrowedFd<'_>,
        entry: &mut Entry,
        depth: usize,
    ) -> Result<bool, V::Error> {
        let Some(stat) = self.unless_vanished("inspect", Stat::at(parent, &entry.name))? else {
            return Ok(false);
        };
        match stat.kind() {
            FileType::Directory => {
                return self.directory(parent, &entry.name.clone(), entry, depth);
            }
            // A socket is useless without its process.
            FileType::Socket => return Ok(false),
            _ => {}
        }
        self.update(entry, stat);
        if self.detection.is_mapped(&stat) {
            entry.invalidate();
        }
        if !entry.is_current() && self.visitor.should_read(&entry.unread()) {
            return self.leaf(parent, entry);
        }
        if !entry.is_current()
            && stat.kind() == FileType::RegularFile
            && self.visitor.should_prefetch(&entry.unread())
        {
            self.prefetch(parent, &entry.name)?;
        }
        self.visitor.check(Some(&stat))?;
        Ok(true)
    }

    fn update(&mut self, entry: &mut Entry, stat: Stat) {
        if self.is_full
            && let Some(reported) = self.reported
        {
            self.audit.compare(entry, &stat, reported, &self.path);
        }
        if self.written.is_none() {
            self.audit.count_touched(entry, &stat);
        }
        entry.update(stat, self.written);
    }

    fn is_reported(&self, inode: u64) -> bool {
        self.is_full || self.reported.is_some_and(|inodes| inodes.contains(inode))
    }

    fn should_visit(&self, entry: &Entry) -> bool {
        let inode = entry.stat.inode;
        self.is_reported(inode)
            || !entry.is_current()
            || entry.directory().is_some_and(|listed| {
                listed.is_loaded || listed.totals.pending > 0 || self.ancestors.contains(&inode)
            })
    }

    fn prefetch(&mut self, parent: BorrowedFd<'_>, name: &CStr) -> Result<(), V::Error> {
        let Some(handle) = self.handle(parent, name)? else {
            return Ok(());
        };
        let stat = self.stat(&handle)?;
        if stat.kind() != FileType::RegularFile {
            return Ok(());
        }
        let file = self.open_file(&handle)?;
        self.visitor.prefetch(&file, &self.path, &stat)
    }

    /// Returns a descriptor that refers to the entry without opening it.
    fn handle(&mut self, parent: BorrowedFd<'_>, name: &CStr) -> Result<Option<OwnedFd>, V::Error> {
        let flags = OFlags::PATH | OFlags::NOFOLLOW | OFlags::CLOEXEC;
        self.unless_vanished("open", openat(parent, name, flags, Mode::empty()))
    }

    /// `handle` must refer to a regular file.
    fn open_file(&self, handle: &OwnedFd) -> Result<File, Error> {
        reopen(handle).map_err(Error::io("open", &self.path))
    }

    fn leaf(&mut self, parent: BorrowedFd<'_>, entry: &mut Entry) -> Result<bool, V::Error> {
        let Some(handle) = self.handle(parent, &entry.name)? else {
            return Ok(false);
        };
        let stat = self.stat(&handle)?;
        if matches!(stat.kind(), FileType::Directory | FileType::Socket) {
            self.visitor.check(None)?;
            return Ok(false);
        }
        entry.update(stat, self.written);
        entry.trusted = false;
        self.reads += 1;
        entry.xattrs = self.xattrs(&handle)?;
        match &mut entry.content {
            Content::File(_) if entry.is_content_reused => {}
            Content::File(data) => {
                let file = self.open_file(&handle)?;
                entry.stat.size = self.visitor.read(&file, &self.path, &stat, data)?;
            }
            Content::Symlink(target) => {
                *target = readlinkat(&handle, c"", Vec::new())
                    .map_err(Error::io("read", &self.path))?
                    .into_bytes();
            }
            Content::Directory(_) | Content::None => {}
        }
        entry.trusted = self.detection.is_settled(&stat);
        let after = self.stat(&handle)?;
        self.visitor.check(Some(&after))?;
        Ok(true)
    }

    fn directory(
        &mut self,
        parent: BorrowedFd<'_>,
        name: &CStr,
        entry: &mut Entry,
        depth: usize,
    ) -> Result<bool, V::Error> {
        if depth >= MAX_DEPTH {
            return Err(Error::TooDeep(self.path.clone()).into());
        }
        let opened = open_for_reading(|flags| {
            openat(
                parent,
                name,
                flags | OFlags::DIRECTORY | OFlags::NOFOLLOW,
                Mode::empty(),
            )
        });
        let Some(directory) = self.unless_vanished("open", opened)? else {
            return Ok(false);
        };
        let stat = self.stat(&directory)?;
        // A btrfs subvolume is not a mount point, but has inode numbers of its own.
        if stat.device != self.device {
            self.is_full = true;
            self.reported = None;
            self.written = None;
            self.parents = None;
        }
        let is_new_parent = self.is_full || entry.stat.inode != stat.inode;
        self.update(entry, stat);
        let Content::Directory(listed) = &mut entry.content else {
            return Ok(false);
        };
        entry.trusted &= self.records.load(listed).is_ok();
        if is_new_parent && let Some(parents) = &mut self.parents {
            for child in &listed.children {
                parents.insert(child.stat.inode, stat.inode);
            }
        }
        // A change of the tag's content does not show in its directory.
        let tag = (listed.children).binary_search_by(|child| child.name.as_c_str().cmp(CACHE_TAG));
        if !entry.trusted || self.is_reported(stat.inode) || tag.is_ok() {
            let names = self.included_names(&directory);
            let Some(names) = self.unless_vanished("list", names)? else {
                return Ok(false);
            };
            merge(listed, names, !self.is_full);
        }
        let result = self.children(directory.as_fd(), stat.inode, listed, depth + 1);
        self.leave(listed);
        result?;
        if !entry.trusted && self.visitor.should_read(&stat) {
            self.reads += 1;
            entry.xattrs = self.xattrs(&directory)?;
            entry.trusted = self.detection.is_settled(&stat);
        }
        let after = self.stat(&directory)?;
        self.visitor.check(Some(&after))?;
        Ok(true)
    }

    fn children(
        &mut self,
        directory: BorrowedFd<'_>,
        inode: u64,
        listed: &mut Directory,
        depth: usize,
    ) -> Result<(), V::Error> {
        let mut result = Ok(());
        let mut is_modified = false;
        let reads = self.reads;
        listed.children.retain_mut(|child| {
            if result.is_err() || !self.should_visit(child) {
                return true;
            }
            let before = child.revision();
            let old_inode = child.stat.inode;
            self.path.push(child.file_name());
            let keep = self.entry(directory, child, depth).unwrap_or_else(|error| {
                result = Err(error);
                true
            });
            self.path.pop();
            if child.stat.inode != old_inode
                && let Some(parents) = &mut self.parents
            {
                parents.insert(child.stat.inode, inode);
            }
            is_modified |= !keep || child.revision() != before;
            keep
        });
        if is_modified || self.reads != reads {
            listed.mark_modified();
        }
        result
    }

    fn leave(&mut self, listed: &mut Directory) {
        listed.summarize();
        let is_large = !self.is_full && listed.children.len() >= MIN_LARGE_DIRECTORY_ENTRIES;
        if (is_large || listed.totals.pending > 0) && self.loaded_entries < V::MAX_LOADED_ENTRIES {
            self.loaded_entries += listed.children.len();
        } else {
            let _ = self.records.unload(listed);
        }
    }

    fn included_names(&mut self, directory: &OwnedFd) -> rustix::io::Result<Names> {
        let path = self.path.strip_prefix(self.root).unwrap_or(&self.path);
        let path = path.to_owned();
        if let Some(names) = self.excluded.remains(directory.as_fd(), &path) {
            return Ok(names);
        }
        let mut names = sorted_names(directory, &mut self.dirents)?;
        self.excluded.filter(directory.as_fd(), &path, &mut names);
        Ok(names)
    }

    fn xattrs(&mut self, handle: &OwnedFd) -> Result<Box<[Xattr]>, Error> {
        read_xattrs(handle, &mut self.xattr_buffer)
            .map_err(Error::io("read the extended attributes of", &self.path))
    }

    fn stat(&self, handle: &OwnedFd) -> Result<Stat, Error> {
        Stat::of(handle).map_err(Error::io("inspect", &self.path))
    }

    /// Returns `None` if the entry was deleted or replaced since it was listed. Any other error fails the capture.
    fn unless_vanished<T>(
        &mut self,
        action: &'static str,
        result: rustix::io::Result<T>,
    ) -> Result<Option<T>, V::Error> {
        match result {
            Ok(value) => Ok(Some(value)),
            Err(Errno::NOENT | Errno::NOTDIR | Errno::LOOP) => {
                self.visitor.check(None).map(|()| None)
            }
            Err(error) => Err(Error::io(action, &self.path)(error).into()),
        }
    }
}
