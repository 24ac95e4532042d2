//! Finds mount points in the target before a restore changes anything.

use std::collections::HashSet;
use std::ffi::OsStr;
use std::fs;
use std::os::fd::{AsRawFd, BorrowedFd};
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

use super::error::{Result, failed};

const MOUNTINFO: &str = "/proc/self/mountinfo";

/// Returns the mount points below the open `target`. Before Linux 5.8, statx(2) does not reveal bind mounts.
pub(super) fn below(root: BorrowedFd<'_>, target: &Path) -> Result<HashSet<PathBuf>> {
    let root = fs::read_link(format!("/proc/self/fd/{}", root.as_raw_fd()))
        .map_err(failed("resolve", target))?;
    let table = fs::read(MOUNTINFO).map_err(failed("read", Path::new(MOUNTINFO)))?;
    let mount_points = table
        .split(|&byte| byte == b'\n')
        .filter_map(|line| line.split(|&byte| byte == b' ').nth(4));
    Ok(mount_points
        .map(unescape)
        .filter_map(|point| Some(target.join(point.strip_prefix(&root).ok()?)))
        .collect())
}

/// The kernel writes whitespace and backslashes as a backslash and three octal digits.
fn unescape(field: &[u8]) -> PathBuf {
    let mut parts = field.split(|&byte| byte == b'\\');
    let mut path = parts.next().unwrap_or_default().to_vec();
    for part in parts {
        let (digits, rest) = part.split_at(part.len().min(3));
        path.extend(u8::from_str_radix(&String::from_utf8_lossy(digits), 8));
        path.extend(rest);
    }
    OsStr::from_bytes(&path).into()
}
