//! Operations on one name in an open directory. None of them follows a symbolic link.

use std::ffi::{OsStr, OsString};
use std::fs::File;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::os::unix::ffi::OsStrExt;
use std::path::Path;

use rustix::fs::{self, AtFlags, Dir, FileType, Mode, OFlags, Stat};
use rustix::io::Errno;

use super::error::{Lock, RestoreError, Result, failed};
use crate::id::Id;

/// How many directories a deletion holds open. Deeper ones are first moved up.
const MAX_REMOVAL_DEPTH: usize = 64;

pub(super) fn file_type(stat: &Stat) -> FileType {
    FileType::from_raw_mode(stat.st_mode)
}

pub(super) fn allocated_bytes(stat: &Stat) -> u64 {
    (stat.st_blocks as u64).saturating_mul(512)
}

/// The device and inode numbers. Each btrfs subvolume numbers its inodes separately.
pub(super) type Inode = (u64, u64);

pub(super) fn inode_of(stat: &Stat) -> Inode {
    (stat.st_dev as _, stat.st_ino as _)
}

/// Whether it is a device node other than a whiteout.
pub(super) fn is_device(stat: &Stat) -> bool {
    matches!(
        file_type(stat),
        FileType::BlockDevice | FileType::CharacterDevice
    ) && stat.st_rdev != 0
}

/// Lists a directory, without `.` and `..`.
pub(super) fn names(
    directory: BorrowedFd<'_>,
    path: &Path,
) -> Result<impl Iterator<Item = Result<OsString>>> {
    let entries = Dir::read_from(directory).map_err(failed("list", path))?;
    let names = entries.map(move |entry| {
        Ok(
            OsStr::from_bytes(entry.map_err(failed("list", path))?.file_name().to_bytes())
                .to_owned(),
        )
    });
    Ok(names.filter(|name| !name.as_ref().is_ok_and(|name| name == "." || name == "..")))
}

/// A name in a directory of the target.
#[derive(Clone, Copy)]
pub(super) struct Entry<'a> {
    pub directory: BorrowedFd<'a>,
    /// One path component.
    pub name: &'a OsStr,
    /// The whole path. It is for messages only, and never passed to the kernel.
    pub path: &'a Path,
}

impl Entry<'_> {
    pub(super) fn stat(self) -> Result<Option<Stat>> {
        match fs::statat(self.directory, self.name, AtFlags::SYMLINK_NOFOLLOW) {
            Err(Errno::NOENT) => Ok(None),
            stat => stat.map(Some).map_err(failed("inspect", self.path)),
        }
    }

    pub(super) fn open(self, flags: OFlags) -> Result<OwnedFd> {
        fs::openat(
            self.directory,
            self.name,
            flags | OFlags::NOFOLLOW | OFlags::CLOEXEC,
            Mode::RUSR | Mode::WUSR,
        )
        .map_err(failed("open", self.path))
    }

    pub(super) fn open_directory(self) -> Result<OwnedFd> {
        self.open(OFlags::RDONLY | OFlags::DIRECTORY)
    }

    /// Visits the entries of this directory until one matches, and returns whether one did.
    pub(super) fn any_child(
        self,
        is_match: &mut dyn FnMut(Entry<'_>) -> Result<bool>,
    ) -> Result<bool> {
        let directory = self.open_directory()?;
        for name in names(directory.as_fd(), self.path)? {
            let name = &name?;
            let child = Entry {
                directory: directory.as_fd(),
                name,
                path: &self.path.join(name),
            };
            if is_match(child)? {
                return Ok(true);
            }
        }
        Ok(false)
    }

    pub(super) fn for_each_child(
        self,
        visit: &mut dyn FnMut(Entry<'_>) -> Result<()>,
    ) -> Result<()> {
        self.any_child(&mut |child| visit(child).map(|()| false))?;
        Ok(())
    }

    /// Opens the inode that `expected` describes, and no other.
    pub(super) fn reopen(self, flags: OFlags, expected: &Stat) -> Result<OwnedFd> {
        let fd = self.open(flags)?;
        let stat = fs::fstat(&fd).map_err(failed("inspect", self.path))?;
        let identity = |stat: &Stat| (stat.st_dev, stat.st_ino, file_type(stat));
        if identity(&stat) == identity(expected) {
            Ok(fd)
        } else {
            Err(RestoreError::Conflict(self.path.to_owned()))
        }
    }

    pub(super) fn create_file(self) -> Result<File> {
        Ok(self
            .open(OFlags::RDWR | OFlags::CREATE | OFlags::EXCL)?
            .into())
    }

    pub(super) fn create_directory(self) -> Result<OwnedFd> {
        fs::mkdirat(self.directory, self.name, Mode::RWXU).map_err(failed("create", self.path))?;
        self.open_directory()
    }

    pub(super) fn links_to(self, target: &OsStr) -> bool {
        fs::readlinkat(self.directory, self.name, Vec::new())
            .is_ok_and(|old| old.as_bytes() == target.as_bytes())
    }

    /// Returns the inode flag that forbids changes, if one is set.
    pub(super) fn flag(self) -> Option<Lock> {
        let flags = self.statx().ok()?.stx_attributes;
        if flags.contains(fs::StatxAttributes::IMMUTABLE) {
            return Some(Lock::Immutable);
        }
        flags
            .contains(fs::StatxAttributes::APPEND)
            .then_some(Lock::AppendOnly)
    }

    fn statx(self) -> rustix::io::Result<fs::Statx> {
        fs::statx(
            self.directory,
            self.name,
            AtFlags::SYMLINK_NOFOLLOW,
            fs::StatxFlags::empty(),
        )
    }

    /// Whether another file system, or a bind mount, is mounted on this name.
    pub(super) fn is_mount_point(self, stat: &Stat) -> Result<bool> {
        if let Ok(statx) = self.statx()
            && (statx.stx_attributes_mask).contains(fs::StatxAttributes::MOUNT_ROOT)
        {
            return Ok((statx.stx_attributes).contains(fs::StatxAttributes::MOUNT_ROOT));
        }
        // Before Linux 5.8, only a different device reveals a mount. A btrfs subvolume has one too.
        Ok(file_type(stat).is_dir()
            && fs::fstat(self.directory)
                .map_err(failed("inspect", self.path))?
                .st_dev
                != stat.st_dev)
    }

    /// Deletes the entry and everything below it, if it exists. It never enters a mount point.
    pub(super) fn remove(self) -> Result<()> {
        let mut deferred = Vec::new();
        self.remove_below(self.directory, 0, &mut deferred)?;
        while let Some(name) = deferred.pop() {
            Entry {
                name: &name,
                ..self
            }
            .remove_below(self.directory, 0, &mut deferred)?;
        }
        Ok(())
    }

    fn remove_below(
        self,
        top: BorrowedFd<'_>,
        depth: usize,
        deferred: &mut Vec<OsString>,
    ) -> Result<()> {
        match fs::unlinkat(self.directory, self.name, AtFlags::empty()) {
            Ok(()) | Err(Errno::NOENT) => return Ok(()),
            Err(Errno::ISDIR) => {}
            Err(error) => return Err(failed("delete", self.path)(error)),
        }
        let Some(stat) = self.stat()? else {
            return Ok(());
        };
        if self.is_mount_point(&stat)? {
            return Err(RestoreError::Conflict(self.path.to_owned()));
        }
        if depth == MAX_REMOVAL_DEPTH {
            let name = OsString::from(format!(".removing-{}", Id::random().to_hex().as_str()));
            fs::renameat(self.directory, self.name, top, &name)
                .map_err(failed("delete", self.path))?;
            deferred.push(name);
            return Ok(());
        }
        self.for_each_child(&mut |child| child.remove_below(top, depth + 1, deferred))?;
        fs::unlinkat(self.directory, self.name, AtFlags::REMOVEDIR)
            .map_err(failed("delete", self.path))
    }
}
