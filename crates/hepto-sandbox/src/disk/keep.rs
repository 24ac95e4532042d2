//! The room for pods while the node runs: measured, made larger and smaller, and never more than the host's disk still has.
//!
//! The file takes room on the host's disk only as it fills. Were that disk full first, every write inside would fail, the file system's
//! own too. So what cannot be had is taken away inside: by a file that holds room and nothing else. Pods then meet a full file system
//! before the host does, and kubelet ends some of them. A lower limit is held to in the same way, at once.

use std::fs::{self, File, OpenOptions};
use std::io;
use std::os::fd::AsRawFd;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use rustix::fs::{FallocateFlags, StatVfs, StatVfsMountFlags, fallocate, statvfs};
use rustix::net::sockopt::socket_peercred;

use super::{PLACE, can_grow_online, image, loop_device};
use crate::{Error, SOCKET, messages};

/// What pods leave of the host's disk, bytes.
const OF_HOST: u64 = 1 << 30;
/// A change that is not worth a write.
const STEP: u64 = 16 << 20;
/// In the file system: the file that holds room.
const HELD: &str = "held";
/// The most of the reserved blocks that counts against the limit, in bytes; the margin covers rounding and ext4's own reserve. ext4
/// keeps the reserve's percentage when it grows, so an image that was once small reserves far more than k3s needs.
const MAX_RESERVE: u64 = image::KEPT + (64 << 20);
/// The size of an inode on the disk, in bytes (the default of mke2fs).
const INODE_SIZE: u64 = 256;

/// What there is for pods.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Room {
    /// The limit in force, in bytes.
    pub limit: u64,
    /// In use, bytes.
    pub used: u64,
    /// What they may still take, bytes.
    pub free: u64,
    /// Whether the limit is higher than what this machine lets a running node have.
    pub is_old: bool,
    /// Whether the host's disk has less than the limit grants.
    pub host_is_short: bool,
    /// Whether the kernel refuses every write, since one failed.
    pub read_only: bool,
}

/// How it stands with the room of a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Standing {
    /// Nothing runs in the node.
    Off,
    /// It was started without a limit.
    Unlimited,
    /// It has a file system of its own.
    Limited(Room),
}

/// Where something of a running node is seen from here, by its path in the node; `None` where nothing runs.
pub fn inside(run_directory: &Path, path: &Path) -> Option<PathBuf> {
    // The credentials are those of whom listens; nothing is asked of it.
    let init = messages::client(&run_directory.join(SOCKET)).ok()?;
    let pid = socket_peercred(&init).ok()?.pid.as_raw_nonzero();
    let path = path.strip_prefix("/").unwrap_or(path);
    Some(Path::new(&format!("/proc/{pid}/root")).join(path))
}

/// Holds a running node to this limit, or to the earlier one where there is none now, and says what its pods have.
///
/// # Errors
/// When the file system cannot be looked at or changed.
pub fn keep(run_directory: &Path, directory: &Path, limit: Option<u64>) -> Result<Standing, Error> {
    let Some(root) = inside(run_directory, Path::new(PLACE)) else {
        return Ok(Standing::Off);
    };
    if !root.is_dir() {
        return Ok(Standing::Unlimited);
    }
    let image = image(directory);
    hold_to(&root, &image, limit)
        .map(Standing::Limited)
        .map_err(|error| Error::disk("measure", &image, error))
}

fn hold_to(root: &Path, image: &Path, limit: Option<u64>) -> io::Result<Room> {
    let size = || Ok::<_, io::Error>(fs::metadata(image)?.len());
    let limit = limit.map_or_else(size, Ok)?;
    if size()? < limit && can_grow_online() {
        grow(root, image, limit)?;
    }
    let host = statvfs(image)?;
    let host = host.f_bavail * host.f_frsize;
    let inside = Inside::look(root, size()?)?;
    let held = inside.hold_back(limit, host);
    if !inside.read_only && held.abs_diff(inside.held) >= STEP {
        hold(root, inside.held, held)?;
    }
    Ok(Inside::look(root, size()?)?.room(limit, host))
}

/// What is inside, bytes.
#[derive(Debug, Clone, Copy)]
struct Inside {
    /// The file's length.
    size: u64,
    /// Free for k3s.
    free: u64,
    /// Free for pods.
    for_pods: u64,
    /// Held by [`HELD`].
    held: u64,
    /// Taken by the inode tables.
    inode_tables: u64,
    read_only: bool,
}

impl Inside {
    fn look(root: &Path, size: u64) -> io::Result<Inside> {
        let StatVfs {
            f_bfree,
            f_bavail,
            f_frsize,
            f_files,
            f_flag,
            ..
        } = statvfs(root)?;
        let held = fs::metadata(root.join(HELD)).map_or(0, |held| held.blocks() * 512);
        Ok(Inside {
            size,
            free: f_bfree * f_frsize,
            for_pods: f_bavail * f_frsize,
            held,
            inode_tables: f_files * INODE_SIZE,
            read_only: f_flag.contains(StatVfsMountFlags::RDONLY),
        })
    }

    /// What counts against the limit: files and the file system's metadata. The inode tables for the part beyond the limit are left
    /// out. They are holes in the image, and would take 3 GiB of a limit that was lowered from 200 GiB.
    fn used(&self, limit: u64) -> u64 {
        let beyond = u128::from(self.size.saturating_sub(limit));
        let unused_tables = u128::from(self.inode_tables) * beyond / u128::from(self.size.max(1));
        let unused_tables = u64::try_from(unused_tables).unwrap_or(self.inode_tables);
        self.size
            .saturating_sub(self.free + self.held + unused_tables)
    }

    /// How much room is to be held, so that neither the limit nor the host's disk is exceeded.
    fn hold_back(&self, limit: u64, host: u64) -> u64 {
        let by_limit = limit.saturating_sub(self.used(limit));
        let by_host = host.saturating_sub(OF_HOST);
        let reserve = self.free.saturating_sub(self.for_pods).min(MAX_RESERVE);
        let for_pods = by_limit.min(by_host).saturating_sub(reserve);
        (self.for_pods + self.held).saturating_sub(for_pods)
    }

    fn room(&self, limit: u64, host: u64) -> Room {
        let used = self.used(limit);
        let is_old = self.size < limit;
        let limit = limit.min(self.size);
        Room {
            limit,
            is_old,
            used,
            free: self.for_pods,
            host_is_short: host.saturating_sub(OF_HOST) < limit.saturating_sub(used),
            read_only: self.read_only,
        }
    }
}

fn hold(root: &Path, before: u64, now: u64) -> io::Result<()> {
    let mut options = OpenOptions::new();
    let held = options
        .write(true)
        .create(true)
        .truncate(false)
        .open(root.join(HELD))?;
    if now < before {
        return held.set_len(now);
    }
    // It is not written to, and so takes nothing of the host's disk.
    Ok(fallocate(&held, FallocateFlags::empty(), 0, now)?)
}

/// Makes file, device and file system larger, while pods use it.
#[allow(unsafe_code)]
fn grow(root: &Path, image: &Path, size: u64) -> io::Result<()> {
    // linux/ext4.h: _IOW('f', 16, __u64)
    const EXT4_IOC_RESIZE_FS: u32 = 0x4008_6610;
    OpenOptions::new().write(true).open(image)?.set_len(size)?;
    loop_device::follow_size(root)?;
    let blocks = size / statvfs(root)?.f_frsize;
    let root = File::open(root)?;
    // SAFETY: the kernel reads one u64, which outlives the call.
    match unsafe { libc::ioctl(root.as_raw_fd(), EXT4_IOC_RESIZE_FS as _, &raw const blocks) } {
        0 => Ok(()),
        _ => Err(io::Error::last_os_error()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const GIB: u64 = 1 << 30;

    fn inside(size: u64, used: u64, held: u64) -> Inside {
        let free = size - used - held;
        Inside {
            size,
            free,
            for_pods: free.saturating_sub(GIB / 2),
            held,
            inode_tables: 0,
            read_only: false,
        }
    }

    #[test]
    fn nothing_is_held_while_limit_and_disk_have_room() {
        assert_eq!(
            inside(50 * GIB, 10 * GIB, 0).hold_back(50 * GIB, 100 * GIB),
            0
        );
        // What was held is given back.
        assert_eq!(
            inside(50 * GIB, 10 * GIB, 20 * GIB).hold_back(50 * GIB, 100 * GIB),
            0
        );
    }

    #[test]
    fn a_lower_limit_holds_what_is_beyond() {
        let held = inside(50 * GIB, 10 * GIB, 0).hold_back(20 * GIB, 100 * GIB);
        assert_eq!(held, 30 * GIB);
        let after = inside(50 * GIB, 10 * GIB, held);
        assert_eq!(after.hold_back(20 * GIB, 100 * GIB), held, "it stays so");
        // Pods have more than that: they get nothing new, and k3s its own part.
        let over = inside(50 * GIB, 30 * GIB, 0);
        assert_eq!(over.hold_back(20 * GIB, 100 * GIB), over.for_pods);
    }

    #[test]
    fn unused_inode_tables_do_not_count_against_a_lowered_limit() {
        // An empty image of 200 GiB: 1 GiB of journal, and the tables.
        let inode_tables = 200 * GIB / 64;
        let disk = Inside {
            inode_tables,
            ..inside(200 * GIB, GIB + inode_tables, 0)
        };
        let for_pods = disk.for_pods - disk.hold_back(5 * GIB, 100 * GIB);
        assert_eq!(for_pods, 5 * GIB - GIB - 5 * GIB / 64 - GIB / 2);
    }

    #[test]
    fn reserve_of_a_grown_image_does_not_starve_pods() {
        // Created with 2 GiB and a reserve of 5 %, then grown to 200 GiB on a host with 10 GiB free.
        let disk = Inside {
            for_pods: 185 * GIB,
            ..inside(200 * GIB, 5 * GIB, 0)
        };
        let for_pods = disk.for_pods - disk.hold_back(200 * GIB, 10 * GIB);
        assert_eq!(for_pods, 9 * GIB - MAX_RESERVE);
    }

    #[test]
    fn pods_leave_the_host_its_last_room() {
        let disk = inside(50 * GIB, 10 * GIB, 0);
        assert_eq!(disk.hold_back(50 * GIB, 6 * GIB), 35 * GIB);
        assert_eq!(disk.hold_back(50 * GIB, 0), disk.for_pods);
        assert!(disk.room(50 * GIB, 6 * GIB).host_is_short);
        assert!(!disk.room(50 * GIB, 60 * GIB).host_is_short);
    }
}
