//! Sets the owner, extended attributes, mode and modification time of an open inode.

use std::os::fd::{AsRawFd, BorrowedFd};
use std::path::Path;

use rustix::fs::{
    self, AtFlags, CWD, FileType, Gid, Mode, Stat, Timespec, Timestamps, UTIME_OMIT, Uid,
    XattrFlags,
};
use rustix::io::Errno;

use super::entry::file_type;
use super::error::{Result, failed};
use crate::format::{Node, Xattr};

/// The label belongs to the host's policy, not to the data.
pub(super) const SELINUX_LABEL: &[u8] = b"security.selinux";

/// The attributes of a [`Node`], without its content.
pub(super) struct Attributes {
    uid: u32,
    gid: u32,
    mode: u32,
    mtime: Option<(i64, u32)>,
    xattrs: Vec<Xattr>,
}

/// The modification time in the form of [`Node::mtime`].
pub(super) fn mtime(stat: &Stat) -> (i64, u32) {
    (stat.st_mtime as _, stat.st_mtime_nsec as _)
}

impl Attributes {
    pub(super) fn of(node: &Node) -> Self {
        Self {
            uid: node.uid,
            gid: node.gid,
            mode: node.mode,
            mtime: node.mtime,
            xattrs: node.xattrs.clone(),
        }
    }

    /// Whether the inode already has these attributes. `fd` may be an `O_PATH` descriptor.
    pub(super) fn matches(&self, fd: BorrowedFd<'_>, path: &Path) -> Result<bool> {
        let stat = fs::fstat(fd).map_err(failed("inspect", path))?;
        if (stat.st_uid, stat.st_gid, stat.st_mode & 0o7777) != (self.uid, self.gid, self.mode)
            || self.mtime.is_some_and(|time| time != mtime(&stat))
        {
            return Ok(false);
        }
        let inode = proc_path(fd);
        let names = xattr_names(&inode).map_err(failed("read the extended attributes of", path))?;
        let is_set = |xattr: &Xattr| {
            let mut value = vec![0; xattr.value.len() + 1];
            fs::getxattr(&inode, &xattr.name, &mut value[..])
                .is_ok_and(|length| value[..length] == xattr.value)
        };
        Ok(names.len() == self.restored_xattrs().count() && self.restored_xattrs().all(is_set))
    }

    fn restored_xattrs(&self) -> impl Iterator<Item = &Xattr> {
        self.xattrs
            .iter()
            .filter(|xattr| xattr.name.as_bytes() != SELINUX_LABEL)
    }

    /// Changes only what differs, so that a catch-up dirties few inodes. `fd` may be an `O_PATH` descriptor.
    ///
    /// Returns the number of extended attributes that the file system does not accept.
    pub(super) fn apply(&self, fd: BorrowedFd<'_>, path: &Path) -> Result<u64> {
        let stat = fs::fstat(fd).map_err(failed("inspect", path))?;
        let new_time = self.mtime.filter(|time| *time != mtime(&stat));
        if new_time.is_none() && self.matches(fd, path)? {
            return Ok(0);
        }
        // The order matters: chown clears setuid and file capabilities, and an ACL changes the mode.
        let new_owner = (stat.st_uid, stat.st_gid) != (self.uid, self.gid);
        if new_owner {
            fs::chownat(
                fd,
                "",
                Some(Uid::from_raw(self.uid)),
                Some(Gid::from_raw(self.gid)),
                AtFlags::EMPTY_PATH,
            )
            .map_err(failed("set the owner of", path))?;
        }
        let skipped = self
            .apply_xattrs(fd)
            .map_err(failed("set the extended attributes of", path))?;
        if file_type(&stat) != FileType::Symlink
            && (new_owner || !self.xattrs.is_empty() || stat.st_mode & 0o7777 != self.mode)
        {
            let mode = Mode::from_raw_mode(self.mode);
            fs::fchmod(fd, mode)
                .or_else(|_| fs::chmod(proc_path(fd), mode))
                .map_err(failed("set the mode of", path))?;
        }
        if let Some(time) = new_time {
            set_mtime(fd, path, time)?;
        }
        Ok(skipped)
    }

    fn apply_xattrs(&self, fd: BorrowedFd<'_>) -> rustix::io::Result<u64> {
        if self.xattrs.is_empty() && fs::flistxattr(fd, &mut [0_u8; 1][..]) == Ok(0) {
            return Ok(0);
        }
        let inode = &proc_path(fd);
        // This also removes the ACL that a new file inherits from its directory.
        for name in xattr_names(inode)? {
            if !self
                .xattrs
                .iter()
                .any(|xattr| xattr.name.as_bytes() == name)
            {
                fs::removexattr(inode, name)?;
            }
        }
        let mut skipped = 0;
        for xattr in self.restored_xattrs() {
            match fs::setxattr(inode, &xattr.name, &xattr.value, XattrFlags::empty()) {
                Ok(()) => {}
                // File systems differ in what they accept, and the data matters more. ext4 reports a large value as ENOSPC.
                Err(
                    Errno::NOTSUP
                    | Errno::PERM
                    | Errno::INVAL
                    | Errno::RANGE
                    | Errno::TOOBIG
                    | Errno::NOSPC,
                ) => skipped += 1,
                Err(error) => return Err(error),
            }
        }
        Ok(skipped)
    }
}

/// Runs `change` on a directory's entries, and then puts its modification time back, also after an error.
pub(super) fn preserving_mtime<T>(
    directory: BorrowedFd<'_>,
    path: &Path,
    change: impl FnOnce() -> Result<T>,
) -> Result<T> {
    let before = fs::fstat(directory).map_err(failed("inspect", path))?;
    let result = change();
    if fs::fstat(directory).is_ok_and(|after| mtime(&after) == mtime(&before)) {
        return result;
    }
    let reset = set_mtime(directory, path, mtime(&before));
    result.and_then(|value| reset.map(|()| value))
}

fn set_mtime(fd: BorrowedFd<'_>, path: &Path, time: (i64, u32)) -> Result<()> {
    let times = Timestamps {
        last_access: Timespec {
            tv_sec: 0,
            tv_nsec: UTIME_OMIT,
        },
        last_modification: Timespec {
            tv_sec: time.0,
            tv_nsec: time.1.into(),
        },
    };
    fs::futimens(fd, &times)
        .or_else(|_| fs::utimensat(CWD, proc_path(fd), &times, AtFlags::empty()))
        .map_err(failed("set the time of", path))
}

/// Only this path reaches the inode of an `O_PATH` descriptor. For a symbolic link it is the link itself.
/// Resolving it is slow, so the descriptor is tried first.
fn proc_path(fd: BorrowedFd<'_>) -> String {
    format!("/proc/self/fd/{}", fd.as_raw_fd())
}

fn xattr_names(inode: &str) -> rustix::io::Result<Vec<Vec<u8>>> {
    let mut list = match fs::listxattr_query(inode) {
        Ok(0) | Err(Errno::NOTSUP) => return Ok(Vec::new()),
        length => vec![0_u8; length?],
    };
    let length = fs::listxattr(inode, &mut list[..])?;
    let names = list[..length].split(|&byte| byte == 0);
    Ok(names
        .filter(|name| !name.is_empty() && *name != SELINUX_LABEL)
        .map(Vec::from)
        .collect())
}
