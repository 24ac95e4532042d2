//! Walks a volume and updates the entries that describe it.
//!
//! The walk runs as root in a directory that pods control. It therefore resolves one name at a time relative to an open directory, never
//! follows a symbolic link, and opens a file for reading only after checking that it is a regular file.

use std::collections::HashSet;
use std::ffi::{CStr, CString, OsStr};
use std::fs::File;
use std::mem::{MaybeUninit, take};
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, OwnedFd};
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use rustix::fs::{FileType, Mode, OFlags, RawDir, getxattr, listxattr, open, openat, readlinkat};
use rustix::io::Errno;

use super::entry::{Content, Entry, FileData, Stat, Time, Xattr};
use crate::depth::MAX_DEPTH;
use crate::error::Error;

/// `XATTR_SIZE_MAX` and `XATTR_LIST_MAX`.
const MAX_XATTR_BYTES: usize = 64 << 10;

/// Decides whether a file's next change is certain to show in its status.
pub(super) struct ChangeDetection {
    mapped: HashSet<u64>,
    cutoff: Time,
    settle_time: Duration,
}

impl ChangeDetection {
    /// `mapped` must have been collected after `start`. A mapping that is created later updates the ctime with its first page fault.
    pub fn new(start: SystemTime, settle_time: Duration, mapped: HashSet<u64>) -> Self {
        Self {
            mapped,
            cutoff: (start - settle_time).into(),
            settle_time,
        }
    }

    fn is_mapped(&self, stat: &Stat) -> bool {
        stat.kind() == FileType::RegularFile && self.mapped.contains(&stat.inode)
    }

    pub fn is_settled(&self, stat: &Stat) -> bool {
        // A ctime is in the future if the clock was set back. The next change replaces it with a different one.
        !self.is_mapped(stat)
            && (stat.ctime < self.cutoff
                || stat.ctime > (SystemTime::now() + self.settle_time).into())
    }
}

/// All entries of a volume.
pub(super) struct Listing {
    pub root: Entry,
    /// Whether a trusted file was found mapped. Its status may never show the writes, so the file cache must record this.
    pub has_newly_mapped: bool,
}

/// What one kind of walk does with the entries that changed.
pub(super) trait Visitor {
    type Error: From<Error>;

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

/// Brings `listing` up to date with the open directory. If the walk ends early, the remaining entries stay as they were.
pub(super) fn scan<V: Visitor>(
    directory: BorrowedFd<'_>,
    path: &Path,
    listing: &mut Listing,
    detection: &ChangeDetection,
    visitor: &mut V,
) -> Result<(), V::Error> {
    let mut scan = Scan {
        has_newly_mapped: &mut listing.has_newly_mapped,
        detection,
        visitor,
        path: path.to_owned(),
        dirents: vec![MaybeUninit::uninit(); 32 << 10],
        xattr_buffer: vec![0; MAX_XATTR_BYTES],
    };
    if scan.directory(directory, c".", &mut listing.root, 0)? {
        Ok(())
    } else {
        Err(Error::DirectoryMissing(path.to_owned()).into())
    }
}

struct Scan<'a, V> {
    detection: &'a ChangeDetection,
    visitor: &'a mut V,
    has_newly_mapped: &'a mut bool,
    /// The current entry, for error messages only.
    path: PathBuf,
    dirents: Vec<MaybeUninit<u8>>,
    xattr_buffer: Vec<u8>,
}

impl<V: Visitor> Scan<'_, V> {
    /// Returns whether the entry belongs in the snapshot, as do the next two functions.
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
        entry.update(stat);
        if entry.trusted && self.detection.is_mapped(&stat) {
            entry.trusted = false;
            *self.has_newly_mapped = true;
        }
        if !entry.is_current() && self.visitor.should_read(&stat) {
            return self.leaf(parent, entry);
        }
        if !entry.is_current()
            && stat.kind() == FileType::RegularFile
            && self.visitor.should_prefetch(&stat)
        {
            self.prefetch(parent, &entry.name)?;
        }
        self.visitor.check(Some(&stat))?;
        Ok(true)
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
        open_for_reading(|flags| open(proc_path(handle), flags, Mode::empty()))
            .map(File::from)
            .map_err(Error::io("open", &self.path))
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
        entry.update(stat);
        entry.trusted = false;
        entry.xattrs = self.xattrs(&handle)?;
        match &mut entry.content {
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
        entry.update(stat);
        if !entry.trusted && self.visitor.should_read(&stat) {
            entry.xattrs = self.xattrs(&directory)?;
            entry.trusted = self.detection.is_settled(&stat);
        }
        let names = self.names(&directory);
        let (Some(names), Content::Directory(children)) =
            (self.unless_vanished("list", names)?, &mut entry.content)
        else {
            return Ok(false);
        };
        merge(children, names);
        let mut result = Ok(());
        children.retain_mut(|child| {
            if result.is_err() {
                return true;
            }
            self.path.push(OsStr::from_bytes(child.name.as_bytes()));
            let keep = self.entry(directory.as_fd(), child, depth + 1);
            self.path.pop();
            keep.unwrap_or_else(|error| {
                result = Err(error);
                true
            })
        });
        result?;
        let after = self.stat(&directory)?;
        self.visitor.check(Some(&after))?;
        Ok(true)
    }

    fn names(&mut self, directory: &OwnedFd) -> rustix::io::Result<Vec<CString>> {
        let mut names = Vec::new();
        let mut dirents = RawDir::new(directory, &mut self.dirents);
        while let Some(dirent) = dirents.next() {
            let dirent = dirent?;
            if !matches!(dirent.file_name().to_bytes(), b"." | b"..") {
                names.push(dirent.file_name().to_owned());
            }
        }
        names.sort_unstable();
        // A name that is deleted and created again during the listing may appear twice.
        names.dedup();
        Ok(names)
    }

    fn xattrs(&mut self, handle: &OwnedFd) -> Result<Box<[Xattr]>, Error> {
        // The f*xattr calls reject O_PATH descriptors. This path leads to the file itself, even if that is a symbolic link.
        let path = proc_path(handle);
        let buffer = self.xattr_buffer.as_mut_slice();
        let failed = |error| Error::io("read the extended attributes of", &self.path)(error);
        let names = match listxattr(&path, &mut *buffer) {
            Ok(length) => buffer[..length].to_vec(),
            Err(Errno::NOTSUP) => Vec::new(),
            Err(error) => return Err(failed(error)),
        };
        let mut xattrs = Vec::new();
        for name in names
            .split(|byte| *byte == 0)
            .filter(|name| !name.is_empty())
        {
            match getxattr(&path, name, &mut *buffer) {
                Ok(length) => xattrs.push(Xattr {
                    name: name.to_vec(),
                    value: buffer[..length].to_vec(),
                }),
                Err(Errno::NODATA) => {}
                Err(error) => return Err(failed(error)),
            }
        }
        xattrs.sort_by(|a, b| a.name.cmp(&b.name));
        Ok(xattrs.into())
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

/// Makes `children` match the sorted `names`, keeping what is known about the names that remain.
fn merge(children: &mut Vec<Entry>, names: Vec<CString>) {
    if children.iter().map(|child| &child.name).eq(&names) {
        return;
    }
    let mut old = take(children).into_iter().peekable();
    children.reserve_exact(names.len());
    for name in names {
        while old.next_if(|entry| entry.name < name).is_some() {}
        children.push(
            old.next_if(|entry| entry.name == name)
                .unwrap_or_else(|| Entry {
                    name,
                    ..Entry::default()
                }),
        );
    }
}

fn proc_path(handle: &OwnedFd) -> String {
    format!("/proc/self/fd/{}", handle.as_raw_fd())
}

/// Leaves the access time alone if the caller is allowed to.
fn open_for_reading(
    open: impl Fn(OFlags) -> rustix::io::Result<OwnedFd>,
) -> rustix::io::Result<OwnedFd> {
    let flags = OFlags::RDONLY | OFlags::CLOEXEC;
    match open(flags | OFlags::NOATIME) {
        Err(Errno::PERM) => open(flags),
        result => result,
    }
}
