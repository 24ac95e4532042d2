//! Finds the files that processes can modify through memory, which does not always update a file's timestamps.

use std::collections::HashSet;

use super::cgroup::Cgroup;
use super::procfs;
use crate::error::Result;

/// Shared memory has inode numbers too, which could equal those of unrelated files in a volume.
const SHARED_MEMORY: [&str; 7] = [
    "/dev/zero",
    "/dev/shm/",
    "/SYSV",
    "/memfd:",
    "/[aio]",
    "[anon_shmem",
    "anon_inode:",
];

/// Returns the inode numbers of the files that the cgroups' processes have mapped shared and writable.
///
/// Devices are not compared, because on btrfs and overlayfs the device of a mapping differs from the one that stat(2) reports.
pub fn mapped_inodes(cgroups: &[Cgroup]) -> Result<HashSet<u64>> {
    let mut inodes = HashSet::new();
    for cgroup in cgroups {
        for pid in cgroup.pids()? {
            let Some(thread) = procfs::live_thread(pid)? else {
                continue;
            };
            inodes.extend(
                procfs::read(thread, "maps")?
                    .lines()
                    .filter_map(shared_writable_inode),
            );
        }
    }
    Ok(inodes)
}

fn shared_writable_inode(line: &str) -> Option<u64> {
    let permissions = line.split(' ').nth(1)?;
    if !permissions.contains('w') {
        return None;
    }
    shared_inode(line)
}

/// Parses a line of proc_pid_maps(5): address, permissions, offset, device, inode, path.
pub(super) fn shared_inode(line: &str) -> Option<u64> {
    let mut fields = line.split_ascii_whitespace();
    if !matches!(fields.nth(1)?.as_bytes(), [_, _, _, b's']) {
        return None;
    }
    let inode = fields.nth(2)?.parse().ok()?;
    let path = fields.next()?;
    (!SHARED_MEMORY.iter().any(|prefix| path.starts_with(prefix))).then_some(inode)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_shared_writable_file_mappings_count() {
        let maps = "\
            7f00-7f01 rw-s 00000000 fe:00 11   /data/app.db-shm\n\
            7f01-7f02 r--s 00000000 fe:00 12   /data/read-only\n\
            7f02-7f03 rw-p 00000000 fe:00 13   /usr/lib/libc.so\n\
            7f03-7f04 rw-s 00000000 00:01 14   /dev/zero (deleted)\n\
            7f04-7f05 rwxs 00001000 00:2b 15   /data/a name (deleted)\n\
            7f05-7f06 rw-p 00000000 00:00 0\n";
        assert_eq!(
            maps.lines()
                .filter_map(shared_writable_inode)
                .collect::<Vec<_>>(),
            [11, 15]
        );
    }
}
