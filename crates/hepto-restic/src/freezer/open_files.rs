//! Finds the files that a process holds, and so may write to without a fanotify event.

use std::collections::HashSet;
use std::fs;
use std::path::Path;
use std::thread::sleep;
use std::time::Duration;

use rustix::fs::{AtFlags, CWD, FileType, StatxFlags, statx};
use rustix::io::Errno;

use super::{mappings, procfs};
use crate::error::{Error, Result};

const MAX_RING_READS: u32 = 50;
const RING_RETRY_INTERVAL: Duration = Duration::from_millis(1);

/// Adds the regular files that a process has open for writing or mapped shared, on any file system.
/// Clears `is_complete` if it may hold more as the registered files of an io_uring. Once that is false, no ring is inspected.
pub fn add_open_inodes(pid: u32, inodes: &mut HashSet<u64>, is_complete: &mut bool) -> Result<()> {
    let Some(pid) = procfs::live_thread(pid)? else {
        return Ok(());
    };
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
        if *is_complete && stat.stx_size == 0 && fs::read_link(&path).is_ok_and(is_ring) {
            let read_info = || procfs::read(pid, &format!("fdinfo/{descriptor}"));
            *is_complete = has_no_registered_files(read_info)?;
        } else if FileType::from_raw_mode(stat.stx_mode.into()) == FileType::RegularFile
            && !is_read_only(&path)
        {
            inodes.insert(stat.stx_ino);
        }
    }
    // These come second, because a mapping outlives its descriptor. One that is read-only may have been writable.
    let maps = procfs::read(pid, "maps")?;
    inodes.extend(maps.lines().filter_map(mappings::shared_inode));
    Ok(())
}

/// The mode of a link in `/proc/PID/fd` shows how the file was opened.
fn is_read_only(link: &str) -> bool {
    fs::symlink_metadata(link).is_ok_and(|status| status.permissions().readonly())
}

/// The kernel omits the count while the ring is locked: by a submission, a completion or another reader.
fn has_no_registered_files(mut read_info: impl FnMut() -> Result<String>) -> Result<bool> {
    for _ in 0..MAX_RING_READS {
        let info = read_info()?;
        if info.is_empty() || info.contains("UserFiles:") {
            return Ok(info.is_empty() || info.contains("UserFiles:\t0\n"));
        }
        sleep(RING_RETRY_INTERVAL);
    }
    Ok(false)
}

/// Returns all processes of this PID namespace.
pub fn all_pids() -> Result<Vec<u32>> {
    procfs::numbers("/proc")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_files_that_are_open_for_writing_are_found() {
        let directory = tempfile::tempdir().unwrap();
        fs::write(directory.path().join("read"), "data").unwrap();
        let read = fs::File::open(directory.path().join("read")).unwrap();
        let written = fs::File::create(directory.path().join("written")).unwrap();
        let mut inodes = HashSet::new();
        add_open_inodes(std::process::id(), &mut inodes, &mut true).unwrap();
        let is_found = |file| inodes.contains(&rustix::fs::fstat(file).unwrap().st_ino);
        assert!(is_found(&written));
        assert!(!is_found(&read));
    }

    #[test]
    fn locked_ring_is_read_again() {
        const LOCKED: &str = "pos:\t0\n";
        for (later, expected) in [
            ("UserFiles:\t0\n", true),
            ("UserFiles:\t1\n", false),
            ("", true),
            (LOCKED, false),
        ] {
            let mut info = LOCKED;
            let read_info = || Ok(std::mem::replace(&mut info, later).to_owned());
            assert_eq!(has_no_registered_files(read_info).unwrap(), expected);
        }
    }
}
