//! Detects a disk that has failed or is not mounted. It writes nothing, so that an idle disk can
//! spin down.

use std::path::{Path, PathBuf};
use std::{fs, io};

use hepto_base::mountinfo::{self, Mount};
use rustix::fs::{StatVfsMountFlags, getxattr, statvfs};
use rustix::io::Errno;

/// The mounts that a process sees.
pub struct Mounts {
    root: PathBuf,
    table: String,
}

impl Mounts {
    pub fn of_host() -> Mounts {
        Mounts::of(Path::new("/proc/self"))
    }

    /// `process` is `/proc/PID`.
    pub fn of(process: &Path) -> Mounts {
        let table = fs::read(process.join("mountinfo")).unwrap_or_default();
        Mounts {
            root: process.join("root"),
            table: String::from_utf8_lossy(&table).into_owned(),
        }
    }

    /// Returns why the file system of a directory accepts no writes.
    pub fn error(&self, directory: &Path) -> Option<io::Error> {
        let path = self.root.join(directory.strip_prefix("/").ok()?);
        // After a shutdown, ext4 still serves stat(2) from its cache, but refuses this call.
        if getxattr(&path, "user.hepto", &mut [0_u8; 1][..]) == Err(Errno::IO) {
            return Some(Errno::IO.into());
        }
        let flags = statvfs(&path).ok()?.f_flag;
        // With `errors=remount-ro`, recent kernels set this option instead of the flag.
        let options = self.find(directory).map_or("", |mount| mount.options);
        let is_read_only = flags.contains(StatVfsMountFlags::RDONLY)
            || options.split(',').any(|option| option == "emergency_ro");
        is_read_only.then(|| Errno::ROFS.into())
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
