//! Detects a disk that has failed or is not mounted. It writes nothing, so that an idle disk can
//! spin down.

use std::fs::{self, File};
use std::io::{self, BufRead, BufReader};
use std::path::{Path, PathBuf};

use hepto_base::mountinfo::{self, Mount};
use rustix::fs::{StatVfsMountFlags, getxattr, major, minor, stat, statvfs};
use rustix::io::Errno;

/// The process that sees the host's mounts.
pub const HOST: &str = "/proc/self";
/// The kernel formats only as much of a mount table as is read. Disks precede the pods' many mounts.
const TABLE_BUFFER_BYTES: usize = 1024;

/// Returns why the file system of a directory accepts no writes. `process` is `/proc/PID`.
pub fn write_error(process: &Path, directory: &Path) -> Option<io::Error> {
    let path = process.join("root").join(directory.strip_prefix("/").ok()?);
    // After a shutdown, ext4 still serves stat(2) from its cache, but refuses this call.
    if getxattr(&path, "user.hepto", &mut [0_u8; 1][..]) == Err(Errno::IO) {
        return Some(Errno::IO.into());
    }
    let flags = statvfs(&path).ok()?.f_flag;
    // With `errors=remount-ro`, recent kernels set this option instead of the flag.
    let is_read_only = flags.contains(StatVfsMountFlags::RDONLY)
        || superblock_options(process, &path)?
            .split(',')
            .any(|option| option == "emergency_ro");
    is_read_only.then(|| Errno::ROFS.into())
}

/// All mounts of a device have the same ones. Returns `None` unless it is a block device.
fn superblock_options(process: &Path, path: &Path) -> Option<String> {
    let device = stat(path).ok()?.st_dev;
    if major(device) == 0 {
        return None;
    }
    let table = File::open(process.join("mountinfo")).ok()?;
    let table = BufReader::with_capacity(TABLE_BUFFER_BYTES, table);
    find_options(table, &format!("{}:{}", major(device), minor(device)))
}

fn find_options(table: impl BufRead, device: &str) -> Option<String> {
    let mut lines = table.split(b'\n').map_while(Result::ok);
    let line =
        lines.find(|line| line.split(|byte| *byte == b' ').nth(2) == Some(device.as_bytes()))?;
    let line = String::from_utf8_lossy(&line);
    Some(mountinfo::parse(&line).next()?.options.to_owned())
}

/// The host's mounts.
pub struct Mounts {
    table: String,
}

impl Mounts {
    pub fn of_host() -> Mounts {
        let table = fs::read(Path::new(HOST).join("mountinfo")).unwrap_or_default();
        Mounts {
            table: String::from_utf8_lossy(&table).into_owned(),
        }
    }

    /// Returns the mount point and the device of a directory.
    pub fn describe(&self, directory: &Path) -> String {
        match self.find(directory) {
            Some(mount) => format!("{} ({})", mount.point.display(), mount.source.display()),
            None => directory.display().to_string(),
        }
    }

    fn find(&self, directory: &Path) -> Option<Mount<'_>> {
        // Of equal mount points the last is on top, and `max_by_key` returns the last.
        mountinfo::parse(&self.table)
            .filter(|mount| directory.starts_with(&mount.point))
            .max_by_key(|mount| mount.point.components().count())
    }
}

/// Resolves the symbolic links in a host path, if its disk still allows that.
pub fn resolve(path: &Path) -> PathBuf {
    path.canonicalize().unwrap_or_else(|_| path.into())
}

/// Returns the mount point in fstab(5) that a directory is below, if nothing is mounted on it. The
/// node runs without those above its own directory.
pub fn missing_mount(directory: &Path, node_directory: &Path) -> Option<PathBuf> {
    let directory = resolve(directory);
    let fstab = fs::read("/etc/fstab").ok()?;
    let mounts = Mounts::of_host();
    String::from_utf8_lossy(&fstab)
        .lines()
        .filter(|line| !line.trim_start().starts_with('#'))
        .filter_map(|line| line.split_whitespace().nth(1))
        .filter_map(|point| mountinfo::unescape(point).canonicalize().ok())
        .filter(|point| directory.starts_with(point) && !node_directory.starts_with(point))
        .find(|point| {
            mounts
                .find(point)
                .is_some_and(|mount| mount.point != *point)
        })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn table_is_read_only_up_to_the_device() {
        let mut table = &b"1 0 8:11 / /\xff rw - ext4 /dev/sda11 rw\n\
            2 1 8:1 / /srv rw - ext4 /dev/sda1 rw,emergency_ro\n\
            unread"[..];
        assert_eq!(find_options(&mut table, "8:1").unwrap(), "rw,emergency_ro");
        assert_eq!(table, b"unread");
    }
}
