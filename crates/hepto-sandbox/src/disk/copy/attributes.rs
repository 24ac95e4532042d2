//! Copies the metadata of one directory entry.

use std::ffi::OsString;
use std::fs::{self, Metadata};
use std::io;
use std::os::unix::ffi::OsStringExt;
use std::os::unix::fs::{MetadataExt, PermissionsExt, lchown};
use std::path::Path;

use rustix::fs::{
    AtFlags, CWD, Timespec, Timestamps, XattrFlags, lgetxattr, llistxattr, lremovexattr, lsetxattr,
    utimensat,
};
use rustix::io::Errno;

/// The kernel's limit for the list and for a value (XATTR_LIST_MAX, XATTR_SIZE_MAX).
const MAX_XATTR_BYTES: usize = 64 << 10;

/// Copies owner, mode, extended attributes and times, ordered so that no step undoes an earlier
/// one.
pub fn copy_attributes(from: &Path, to: &Path, metadata: &Metadata) -> io::Result<()> {
    lchown(to, Some(metadata.uid()), Some(metadata.gid()))?;
    if !metadata.is_symlink() {
        fs::set_permissions(to, fs::Permissions::from_mode(metadata.mode() & 0o7777))?;
    }
    copy_xattrs(from, to)?;
    let time = |seconds, nanoseconds| Timespec {
        tv_sec: seconds,
        tv_nsec: nanoseconds as _,
    };
    let times = Timestamps {
        last_access: time(metadata.atime(), metadata.atime_nsec()),
        last_modification: time(metadata.mtime(), metadata.mtime_nsec()),
    };
    Ok(utimensat(CWD, to, &times, AtFlags::SYMLINK_NOFOLLOW)?)
}

fn copy_xattrs(from: &Path, to: &Path) -> io::Result<()> {
    let names = xattr_names(from)?;
    // They come from an earlier pass or a default ACL. Security labels cannot be removed, and the
    // change of owner has cleared any capabilities.
    for name in xattr_names(to)? {
        if !names.contains(&name) && !name.as_encoded_bytes().starts_with(b"security.") {
            lremovexattr(to, &name)?;
        }
    }
    for name in names {
        let mut value = vec![0_u8; MAX_XATTR_BYTES];
        let length = lgetxattr(from, &name, &mut value[..])?;
        lsetxattr(to, &name, &value[..length], XattrFlags::empty())?;
    }
    Ok(())
}

fn xattr_names(path: &Path) -> io::Result<Vec<OsString>> {
    let mut list = vec![0_u8; MAX_XATTR_BYTES];
    let length = match llistxattr(path, &mut list[..]) {
        Err(Errno::OPNOTSUPP) => 0,
        length => length?,
    };
    Ok(list[..length]
        .split(|byte| *byte == 0)
        .filter(|name| !name.is_empty())
        .map(|name| OsString::from_vec(name.to_vec()))
        .collect())
}
