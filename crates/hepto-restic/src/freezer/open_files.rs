//! Finds the files that a process holds, and so may write to without a fanotify event.

use std::collections::HashSet;
use std::fs;
use std::path::Path;

use rustix::fs::{AtFlags, CWD, FileType, StatxFlags, statx};
use rustix::io::Errno;

use super::{mappings, procfs};
use crate::error::{Error, Result};

/// Adds the regular files that a process has open or mapped shared, on any file system.
/// Returns false if it may hold more as the registered files of an io_uring.
pub fn add_open_inodes(pid: u32, inodes: &mut HashSet<u64>) -> Result<bool> {
    let (pid, mut is_complete) = (procfs::live_thread(pid)?, true);
    for descriptor in procfs::numbers(&format!("/proc/{pid}/fd"))? {
        let path = format!("/proc/{pid}/fd/{descriptor}");
        // DONT_SYNC never waits for an NFS server, or for a FUSE daemon that may be frozen.
        let stat = match statx(CWD, &path, AtFlags::STATX_DONT_SYNC, StatxFlags::INO) {
            Ok(stat) => stat,
            // It was closed, or is on a network or FUSE file system.
            Err(Errno::NOENT | Errno::SRCH | Errno::STALE | Errno::ACCESS) => continue,
            Err(error) => return Err(Error::io("inspect", Path::new(&path))(error)),
        };
        let is_ring = |target| target == Path::new("anon_inode:[io_uring]");
        if stat.stx_size == 0 && fs::read_link(&path).is_ok_and(is_ring) {
            // The kernel omits this line while the ring is locked.
            let info = procfs::read(pid, &format!("fdinfo/{descriptor}"))?;
            is_complete &= info.is_empty() || info.contains("UserFiles:\t0\n");
        } else if FileType::from_raw_mode(stat.stx_mode.into()) == FileType::RegularFile {
            inodes.insert(stat.stx_ino);
        }
    }
    // These come second, because a mapping outlives its descriptor. One that is read-only may have been writable.
    let maps = procfs::read(pid, "maps")?;
    inodes.extend(maps.lines().filter_map(mappings::shared_inode));
    Ok(is_complete)
}

/// Returns all processes of this PID namespace.
pub fn all_pids() -> Result<Vec<u32>> {
    procfs::numbers("/proc")
}
