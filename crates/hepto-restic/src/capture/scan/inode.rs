//! Opens an inode and reads its extended attributes, without resolving its path again.

use std::fs::File;
use std::os::fd::{AsRawFd, OwnedFd};

use rustix::fs::{Mode, OFlags, getxattr, listxattr, open};
use rustix::io::Errno;

use crate::capture::entry::Xattr;

/// `XATTR_SIZE_MAX` and `XATTR_LIST_MAX`.
pub(super) const MAX_XATTR_BYTES: usize = 64 << 10;

/// `handle` must refer to a regular file.
pub(super) fn reopen(handle: &OwnedFd) -> rustix::io::Result<File> {
    open_for_reading(|flags| open(proc_path(handle), flags, Mode::empty())).map(File::from)
}

/// Returns them sorted by name. `buffer` must hold [`MAX_XATTR_BYTES`].
pub(super) fn read_xattrs(handle: &OwnedFd, buffer: &mut [u8]) -> rustix::io::Result<Box<[Xattr]>> {
    // The f*xattr calls reject O_PATH descriptors. This path leads to the file itself, even if that is a symbolic link.
    let path = proc_path(handle);
    let names = match listxattr(&path, &mut *buffer) {
        Ok(length) => buffer[..length].to_vec(),
        Err(Errno::NOTSUP) => Vec::new(),
        Err(error) => return Err(error),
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
            Err(error) => return Err(error),
        }
    }
    xattrs.sort_by(|a, b| a.name.cmp(&b.name));
    Ok(xattrs.into())
}

fn proc_path(handle: &OwnedFd) -> String {
    format!("/proc/self/fd/{}", handle.as_raw_fd())
}

/// Leaves the access time alone if the caller is allowed to.
pub(super) fn open_for_reading(
    open: impl Fn(OFlags) -> rustix::io::Result<OwnedFd>,
) -> rustix::io::Result<OwnedFd> {
    let flags = OFlags::RDONLY | OFlags::CLOEXEC;
    match open(flags | OFlags::NOATIME) {
        Err(Errno::PERM) => open(flags),
        result => result,
    }
}
