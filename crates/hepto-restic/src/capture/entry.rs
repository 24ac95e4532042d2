//! What a capture knows about a volume's files.

use std::ffi::{CStr, CString, OsStr};
use std::os::fd::AsFd;
use std::os::unix::ffi::OsStrExt;
use std::time::{Duration, SystemTime};

use rustix::fs::{AtFlags, FileType, StatxFlags, StatxTimestamp, makedev, statx};

use crate::watch::Inodes;

/// The SHA-256 digest of a blob's plaintext.
pub(super) type BlobId = [u8; 32];

/// Seconds and nanoseconds since the Unix epoch.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Time(pub i64, pub u32);

impl From<SystemTime> for Time {
    fn from(time: SystemTime) -> Self {
        let elapsed = time
            .duration_since(SystemTime::UNIX_EPOCH)
            .unwrap_or(Duration::ZERO);
        Self(elapsed.as_secs().cast_signed(), elapsed.subsec_nanos())
    }
}

impl From<StatxTimestamp> for Time {
    fn from(time: StatxTimestamp) -> Self {
        Self(time.tv_sec, time.tv_nsec)
    }
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct Stat {
    pub inode: u64,
    pub size: u64,
    pub mtime: Time,
    pub ctime: Time,
    pub mode: u32,
    pub uid: u32,
    pub gid: u32,
    pub links: u32,
    /// The device that a device file refers to; for other files, the device that holds them.
    pub device: u64,
    pub allocated_bytes: u64,
}

impl Stat {
    /// Does not follow a symbolic link. An empty name selects `directory` itself.
    pub fn at(directory: impl AsFd, name: &CStr) -> rustix::io::Result<Self> {
        let flags = AtFlags::SYMLINK_NOFOLLOW | AtFlags::EMPTY_PATH | AtFlags::NO_AUTOMOUNT;
        let stat = statx(directory, name, flags, StatxFlags::BASIC_STATS)?;
        let mode = stat.stx_mode.into();
        Ok(Self {
            inode: stat.stx_ino,
            size: stat.stx_size,
            mtime: stat.stx_mtime.into(),
            ctime: stat.stx_ctime.into(),
            mode,
            uid: stat.stx_uid,
            gid: stat.stx_gid,
            links: stat.stx_nlink,
            device: match FileType::from_raw_mode(mode) {
                FileType::BlockDevice | FileType::CharacterDevice => {
                    makedev(stat.stx_rdev_major, stat.stx_rdev_minor)
                }
                _ => makedev(stat.stx_dev_major, stat.stx_dev_minor),
            },
            allocated_bytes: stat.stx_blocks.saturating_mul(512),
        })
    }

    pub fn of(file: impl AsFd) -> rustix::io::Result<Self> {
        Self::at(file, c"")
    }

    pub fn kind(&self) -> FileType {
        FileType::from_raw_mode(self.mode)
    }

    /// The size without holes.
    pub fn data_bytes(&self) -> u64 {
        self.size.min(self.allocated_bytes)
    }

    pub fn is_sparse(&self) -> bool {
        self.allocated_bytes < self.size
    }

    /// Whether both are of one regular file, and show no write. The ctime would, but chown(2) and chmod(2) change it too.
    pub fn shows_no_write(&self, other: &Self) -> bool {
        self.kind() == FileType::RegularFile
            && other.kind() == FileType::RegularFile
            && self.inode == other.inode
            && self.size == other.size
            && self.mtime == other.mtime
    }

    /// Ignores the device number, which may change with a reboot, and the allocation, which changes with writeback.
    pub fn is_same_version(&self, other: &Self) -> bool {
        *self
            == Self {
                device: self.device,
                allocated_bytes: self.allocated_bytes,
                ..*other
            }
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Xattr {
    pub name: Vec<u8>,
    pub value: Vec<u8>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct FileData {
    /// The size of the first chunks. It is zero until the file has been read.
    pub chunk_bytes: u32,
    pub chunks: Box<[BlobId]>,
    /// The offset of a copy in the staging file. While this is set, `chunks` describes an earlier version.
    pub staged_at: Option<u64>,
}

/// A record's offset, stored length, plain length and checksum.
pub(super) type Location = [u64; 4];

/// Sums over everything below a directory.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct Totals {
    /// The entries that are not directories.
    pub files: u64,
    pub bytes: u64,
    /// The size without holes of the files that have one name.
    pub data_bytes: u64,
    /// The same for the other files, each divided by its number of names.
    pub linked_bytes: u64,
    /// The entries that are not current.
    pub pending: u64,
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Directory {
    /// Sorted by name, as restic requires. It is empty unless `is_loaded`.
    pub children: Vec<Entry>,
    pub is_loaded: bool,
    /// The record of the children, unless they have changed since.
    pub record: Option<Location>,
    /// The tree blob, unless anything below has changed since.
    pub tree: Option<BlobId>,
    pub totals: Totals,
}

impl Directory {
    pub fn mark_modified(&mut self) {
        self.record = None;
        self.tree = None;
    }

    /// Updates what follows from the loaded children.
    pub fn summarize(&mut self) {
        let mut sum = Totals::default();
        for child in &self.children {
            let totals = child.totals();
            sum.files += totals.files;
            sum.bytes = sum.bytes.saturating_add(totals.bytes);
            sum.data_bytes += totals.data_bytes;
            sum.linked_bytes += totals.linked_bytes;
            sum.pending += totals.pending;
            if child.directory().is_some_and(|child| child.tree.is_none()) {
                self.tree = None;
            }
        }
        self.totals = sum;
    }
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) enum Content {
    Directory(Box<Directory>),
    File(FileData),
    Symlink(Vec<u8>),
    /// A FIFO or a device file.
    #[default]
    None,
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Entry {
    pub name: CString,
    pub stat: Stat,
    pub xattrs: Box<[Xattr]>,
    pub content: Content,
    /// Whether `xattrs` and `content` were read at `stat`, and any later change will show in the file's status.
    /// Of a directory's children, it covers only the names.
    pub trusted: bool,
    /// Whether `content` was kept across a change of the ctime, because the watch has reported no write.
    pub is_content_reused: bool,
}

impl Entry {
    /// Whether the entry need not be read again while its status stays the same.
    pub fn is_current(&self) -> bool {
        self.trusted && !matches!(&self.content, Content::File(data) if data.staged_at.is_some())
    }

    /// Makes the capture read the entry again, with its content.
    pub fn invalidate(&mut self) {
        self.trusted = false;
        self.is_content_reused = false;
    }

    /// Returns the status with the size that a read of the entry has to cover.
    pub fn unread(&self) -> Stat {
        let size = if self.is_content_reused {
            0
        } else {
            self.stat.size
        };
        Stat { size, ..self.stat }
    }

    /// Records the file's present status. `written` is [`Changes::written`](crate::Changes::written).
    pub fn update(&mut self, stat: Stat, written: Option<&Inodes>) {
        let is_written = written.map(|inodes| inodes.contains(stat.inode));
        if self.is_content_reused && is_written == Some(true) {
            // The write may have preceded the recorded status, with the mtime set back.
            self.invalidate();
        } else if !self.trusted || !self.stat.is_same_version(&stat) {
            self.is_content_reused = (self.is_current() || self.is_content_reused)
                && is_written == Some(false)
                && self.stat.shows_no_write(&stat);
            self.trusted = false;
        }
        if self.stat.kind() != stat.kind() {
            self.content = match stat.kind() {
                FileType::Directory => Content::Directory(Box::default()),
                FileType::RegularFile => Content::File(FileData::default()),
                FileType::Symlink => Content::Symlink(Vec::new()),
                _ => Content::None,
            };
        }
        self.stat = stat;
    }

    pub fn directory(&self) -> Option<&Directory> {
        match &self.content {
            Content::Directory(directory) => Some(directory),
            _ => None,
        }
    }

    pub fn is_loaded(&self) -> bool {
        self.directory().is_some_and(|listed| listed.is_loaded)
    }

    /// Includes the entry itself.
    pub fn totals(&self) -> Totals {
        let mut totals = Totals::default();
        match &self.content {
            Content::Directory(directory) => totals = directory.totals,
            Content::File(_) => {
                totals.files = 1;
                totals.bytes = self.stat.size;
                if self.stat.links > 1 {
                    totals.linked_bytes = self.stat.data_bytes().div_ceil(self.stat.links.into());
                } else {
                    totals.data_bytes = self.stat.data_bytes();
                }
            }
            Content::Symlink(_) | Content::None => totals.files = 1,
        }
        totals.pending += u64::from(!self.is_current());
        totals
    }

    /// Unless the entry is read again, its parent's record is valid while this stays equal.
    pub fn revision(&self) -> impl PartialEq + use<> {
        let below = self.directory().map(|listed| (listed.record, listed.tree));
        (self.stat, self.is_current(), self.is_content_reused, below)
    }

    pub fn file_name(&self) -> &OsStr {
        OsStr::from_bytes(self.name.as_bytes())
    }
}
