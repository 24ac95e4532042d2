//! Enforces the pods' disk limit while the node runs, and keeps it within the host's free space.
//!
//! The image is sparse. If the host's disk filled up first, every write in the image would fail,
//! including the file system's own. So space that the host cannot provide is taken up by a ballast
//! file in the image. Pods then run out of space before the host does, and kubelet evicts some of
//! them. A lowered limit is enforced in the same manner and takes effect immediately.

use std::fs::{self, File, OpenOptions};
use std::io;
use std::os::fd::AsRawFd;
use std::path::{Path, PathBuf};

use rustix::fs::{StatVfs, StatVfsMountFlags, statvfs};
use rustix::net::sockopt::socket_peercred;

use super::volume_image::IMAGE_ROOT;
use super::{MOUNT_POINT, ballast, can_grow_online, image, loop_device, volume_image};
use crate::{Error, SOCKET, messages};

/// Space that pods must leave free on the host's disk.
const HOST_RESERVE_BYTES: u64 = 1 << 30;
/// The maximum of the reserved blocks that counts against the limit; the margin covers rounding and
/// ext4's own reserve. ext4 keeps the reserve's percentage when it grows, so an image that was once
/// small reserves far more than k3s needs.
const MAX_RESERVE_BYTES: u64 = image::RESERVE_BYTES + (64 << 20);

/// Disk usage and capacity of the pods.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct DiskUsage {
    /// The effective limit, in bytes.
    pub limit: u64,
    /// Bytes that count against the limit.
    pub used: u64,
    /// Bytes still available to pods.
    pub free: u64,
    /// Whether the limit was raised but this machine cannot grow the file system online.
    pub needs_restart: bool,
    /// Whether the host's disk has less free space than the limit still allows.
    pub host_is_low: bool,
    /// Whether the kernel remounted the file system read-only after an error.
    pub read_only: bool,
}

/// The state of a node's disk limit.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DiskStatus {
    /// The sandbox is not running.
    Off,
    /// The sandbox was started without a limit.
    Unlimited,
    /// The sandbox runs with an image.
    Limited(DiskUsage),
}

/// Translates a path in the sandbox to one under init's `/proc/PID/root`. Returns `None` if the
/// sandbox is not running.
pub fn path_via_init(run_directory: &Path, path: &Path) -> Option<PathBuf> {
    // Only the listener's credentials are needed; no request is sent.
    let init = messages::client(&run_directory.join(SOCKET)).ok()?;
    let pid = socket_peercred(&init).ok()?.pid.as_raw_nonzero();
    let path = path.strip_prefix("/").unwrap_or(path);
    Some(Path::new(&format!("/proc/{pid}/root")).join(path))
}

/// Applies `limit` to a running node and returns its usage. With `None`, the image's size is the
/// limit.
///
/// # Errors
/// Fails if the file system cannot be inspected or changed.
pub fn enforce_limit(
    run_directory: &Path,
    directory: &Path,
    limit: Option<u64>,
) -> Result<DiskStatus, Error> {
    let Some(root) = path_via_init(run_directory, Path::new(MOUNT_POINT)) else {
        return Ok(DiskStatus::Off);
    };
    if !root.is_dir() {
        return Ok(DiskStatus::Unlimited);
    }
    let image = image(directory);
    let volumes = path_via_init(run_directory, Path::new(IMAGE_ROOT));
    let volumes = volumes.and_then(|root| volume_image::used_bytes(&root).ok());
    apply_limit(&root, &image, limit, volumes.unwrap_or(0))
        .map(DiskStatus::Limited)
        .map_err(|error| Error::disk("measure", &image, error))
}

fn apply_limit(
    root: &Path,
    image: &Path,
    limit: Option<u64>,
    volumes: u64,
) -> io::Result<DiskUsage> {
    let size = || Ok::<_, io::Error>(fs::metadata(image)?.len());
    let limit = limit.map_or_else(size, Ok)?;
    if size()? < limit && can_grow_online() {
        grow(root, image, limit)?;
    }
    let host_free = statvfs(image)?;
    let host_free = host_free.f_bavail * host_free.f_frsize;
    let stats = FsStats::read(root, size()?, volumes)?;
    if !stats.read_only {
        ballast::resize(root, stats.required_ballast(limit, host_free))?;
    }
    Ok(FsStats::read(root, size()?, volumes)?.usage(limit, host_free))
}

/// Space accounting of the image's file system, in bytes.
#[derive(Debug, Clone, Copy)]
struct FsStats {
    /// Length of the image.
    size: u64,
    /// Free for k3s, including the reserved blocks.
    free: u64,
    /// Free for pods.
    available: u64,
    /// Allocated to the ballast.
    ballast: u64,
    /// Used in the volume image, which shares the limit.
    volumes: u64,
    /// Taken by the inode tables.
    inode_tables: u64,
    read_only: bool,
}

impl FsStats {
    fn read(root: &Path, size: u64, volumes: u64) -> io::Result<FsStats> {
        let StatVfs {
            f_bfree,
            f_bavail,
            f_frsize,
            f_files,
            f_flag,
            ..
        } = statvfs(root)?;
        Ok(FsStats {
            size,
            free: f_bfree * f_frsize,
            available: f_bavail * f_frsize,
            ballast: ballast::size(root),
            volumes,
            inode_tables: f_files * image::INODE_SIZE,
            read_only: f_flag.contains(StatVfsMountFlags::RDONLY),
        })
    }

    /// Returns what counts against the limit: files and the file system's metadata. The inode
    /// tables for the part beyond the limit are left out. They are holes in the image, and would
    /// take 3 GiB of a limit that was lowered from 200 GiB.
    fn used(&self, limit: u64) -> u64 {
        let excess = u128::from(self.size.saturating_sub(limit));
        let unused_tables = u128::from(self.inode_tables) * excess / u128::from(self.size.max(1));
        let unused_tables = u64::try_from(unused_tables).unwrap_or(self.inode_tables);
        self.size
            .saturating_sub(self.free + self.ballast + unused_tables)
            + self.volumes
    }

    /// Returns the ballast size that keeps pods within both the limit and the host's free space.
    fn required_ballast(&self, limit: u64, host_free: u64) -> u64 {
        let by_limit = limit.saturating_sub(self.used(limit));
        let by_host = host_free.saturating_sub(HOST_RESERVE_BYTES);
        let reserve = self
            .free
            .saturating_sub(self.available)
            .min(MAX_RESERVE_BYTES);
        let available = by_limit.min(by_host).saturating_sub(reserve);
        (self.available + self.ballast).saturating_sub(available)
    }

    fn usage(&self, limit: u64, host_free: u64) -> DiskUsage {
        let used = self.used(limit);
        let needs_restart = self.size < limit;
        let limit = limit.min(self.size);
        DiskUsage {
            limit,
            needs_restart,
            used,
            free: self.available,
            host_is_low: host_free.saturating_sub(HOST_RESERVE_BYTES) < limit.saturating_sub(used),
            read_only: self.read_only,
        }
    }
}

/// Grows the image, the loop device and the file system online.
#[allow(unsafe_code)]
fn grow(root: &Path, image: &Path, size: u64) -> io::Result<()> {
    // linux/ext4.h: _IOW('f', 16, __u64)
    const EXT4_IOC_RESIZE_FS: u32 = 0x4008_6610;
    OpenOptions::new().write(true).open(image)?.set_len(size)?;
    loop_device::refresh_capacity(root)?;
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

    fn stats(size: u64, used: u64, ballast: u64) -> FsStats {
        let free = size - used - ballast;
        FsStats {
            size,
            free,
            available: free.saturating_sub(GIB / 2),
            ballast,
            volumes: 0,
            inode_tables: 0,
            read_only: false,
        }
    }

    #[test]
    fn no_ballast_while_limit_and_host_have_space() {
        assert_eq!(
            stats(50 * GIB, 10 * GIB, 0).required_ballast(50 * GIB, 100 * GIB),
            0
        );
        // Existing ballast is released.
        assert_eq!(
            stats(50 * GIB, 10 * GIB, 20 * GIB).required_ballast(50 * GIB, 100 * GIB),
            0
        );
    }

    #[test]
    fn lowered_limit_adds_ballast() {
        let ballast = stats(50 * GIB, 10 * GIB, 0).required_ballast(20 * GIB, 100 * GIB);
        assert_eq!(ballast, 30 * GIB);
        let after = stats(50 * GIB, 10 * GIB, ballast);
        assert_eq!(
            after.required_ballast(20 * GIB, 100 * GIB),
            ballast,
            "the ballast is stable"
        );
        // Pods already exceed the limit: they get no more space, and k3s keeps its reserve.
        let over = stats(50 * GIB, 30 * GIB, 0);
        assert_eq!(over.required_ballast(20 * GIB, 100 * GIB), over.available);
    }

    #[test]
    fn unused_inode_tables_do_not_count_against_a_lowered_limit() {
        // An empty image of 200 GiB: 1 GiB of journal, and the tables.
        let inode_tables = 200 * GIB / 64;
        let disk = FsStats {
            inode_tables,
            ..stats(200 * GIB, GIB + inode_tables, 0)
        };
        let available = disk.available - disk.required_ballast(5 * GIB, 100 * GIB);
        assert_eq!(available, 5 * GIB - GIB - 5 * GIB / 64 - GIB / 2);
    }

    #[test]
    fn reserve_of_a_grown_image_does_not_starve_pods() {
        // Created with 2 GiB and a reserve of 5 %, then grown to 200 GiB on a host with 10 GiB
        // free.
        let disk = FsStats {
            available: 185 * GIB,
            ..stats(200 * GIB, 5 * GIB, 0)
        };
        let available = disk.available - disk.required_ballast(200 * GIB, 10 * GIB);
        assert_eq!(available, 9 * GIB - MAX_RESERVE_BYTES);
    }

    #[test]
    fn ballast_protects_host_reserve() {
        let disk = stats(50 * GIB, 10 * GIB, 0);
        assert_eq!(disk.required_ballast(50 * GIB, 6 * GIB), 35 * GIB);
        assert_eq!(disk.required_ballast(50 * GIB, 0), disk.available);
        assert!(disk.usage(50 * GIB, 6 * GIB).host_is_low);
        assert!(!disk.usage(50 * GIB, 60 * GIB).host_is_low);
    }
}
