//! Creates, checks and mounts the ext4 image that holds the pods' data.

use std::fs::{self, File, OpenOptions};
use std::io::{self, ErrorKind};
use std::os::fd::OwnedFd;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::Path;
use std::process::{Command, Output};

use rustix::fs::{IFlags, ioctl_getflags, ioctl_setflags, syncfs};
use rustix::mount::{MountFlags, mount};

use super::features::{self, UnsupportedFeatures};
use super::loop_device;
use super::private_mount::{Mounted, in_private_namespace};
use crate::Error;

/// Space reserved for k3s, so that it can still evict pods that have filled the rest. Capped at
/// [`MAX_RESERVE_PERCENT`] of the image.
pub const RESERVE_BYTES: u64 = 512 << 20;
const MAX_RESERVE_PERCENT: f64 = 5.0;
/// The group that may use the reserved blocks (`resgid`), see [`super::reserve_group`]. Any unused
/// number would do. It is also the user who may (`resuid`), in place of root.
pub const GROUP: u32 = 2_147_483_647;
/// The size of an inode, in bytes. The host's `mke2fs.conf` may select 128, which has no room for
/// nanoseconds or for dates after 2038.
pub const INODE_SIZE: u64 = 256;
/// Linux 4.18 and e2fsprogs 1.43 support these, so the image can move to any supported system.
/// `none` discards the defaults of the host's `mke2fs.conf`.
const FEATURES: &str = "none,has_journal,ext_attr,resize_inode,dir_index,filetype,extent,64bit,\
    flex_bg,sparse_super,large_file,huge_file,dir_nlink,extra_isize,metadata_csum";

/// Creates and locks a sparse file for a loop device.
pub fn create_sparse(path: &Path, size: u64) -> io::Result<OwnedFd> {
    let mut options = OpenOptions::new();
    options.read(true).write(true).create_new(true).mode(0o600);
    let file = options.open(path)?;
    // Disable copy-on-write: btrfs would relocate every write, and report checksum errors for data
    // that the loop device changes in flight.
    if let Ok(flags) = ioctl_getflags(&file) {
        let _ = ioctl_setflags(&file, flags | IFlags::NOCOW);
    }
    file.set_len(size)?;
    let file = OwnedFd::from(file);
    loop_device::lock(&file)?;
    Ok(file)
}

/// Creates a sparse image of `size` bytes with an empty file system.
pub fn create(path: &Path, size: u64) -> Result<(), Error> {
    let file = create_sparse(path, size).map_err(|error| Error::disk("make", path, error))?;
    let reserve_percent = (RESERVE_BYTES as f64 * 100.0 / size as f64).min(MAX_RESERVE_PERCENT);
    let arguments = ["-q", "-F", "-L", "hepto", "-E", "nodiscard", "-m"];
    let mkfs = Command::new("mkfs.ext4")
        .args(arguments)
        .arg(format!("{reserve_percent:.2}"))
        .args(["-I", &INODE_SIZE.to_string(), "-O", FEATURES])
        .arg(path)
        .stdin(file)
        .output();
    let mkfs = mkfs.map_err(|error| missing_program("mkfs.ext4", &error))?;
    if mkfs.status.success() {
        Ok(())
    } else {
        Err(Error::disk("make", path, output_summary(&mkfs)))
    }
}

/// Repairs the file system after a power loss, as at boot, and grows it to at least `size` bytes.
pub fn check(path: &Path, size: u64) -> Result<(), Error> {
    // The lock keeps other writers out.
    let file = File::from(open_locked(path)?);
    let failed = |error: io::Error| Error::disk("grow", path, error);
    let (length, block) = read_geometry(&file).map_err(failed)?;
    if length + block > size {
        return fsck(path, &file, &["-p"]);
    }
    // resize2fs requires a full check.
    fsck(path, &file, &["-p", "-f"])?;
    if file.metadata().map_err(failed)?.len() < size {
        file.set_len(size).map_err(failed)?;
    }
    let lock = file.try_clone().map_err(failed)?;
    let grown = Command::new("resize2fs").arg(path).stdin(lock).output();
    let grown = grown.map_err(|error| missing_program("resize2fs", &error))?;
    if grown.status.success() {
        Ok(())
    } else {
        Err(Error::disk("grow", path, output_summary(&grown)))
    }
}

/// Returns the file system's size and block size in bytes (`struct ext4_super_block`).
fn read_geometry(file: &File) -> io::Result<(u64, u64)> {
    let mut superblock = [0; 1024];
    file.read_exact_at(&mut superblock, 1024)?;
    let read_u32 = |offset: usize| {
        let bytes = [0, 1, 2, 3].map(|byte| superblock[offset + byte]);
        u64::from(u32::from_le_bytes(bytes))
    };
    let block = 1024 << read_u32(0x18).min(6);
    Ok(((read_u32(0x150) << 32 | read_u32(0x4)) * block, block))
}

/// Runs e2fsck. Like the other tools, it inherits the lock as its unused standard input, so if this
/// process is killed, the next one waits for it.
fn fsck(path: &Path, file: &File, options: &[&str]) -> Result<(), Error> {
    let lock = file.try_clone();
    let lock = lock.map_err(|error| Error::disk("check", path, error))?;
    let mut check = Command::new("e2fsck");
    check.env("LC_ALL", "C");
    let checked = check.args(options).arg(path).stdin(lock).output();
    let checked = match checked {
        // The kernel makes the same repairs when it mounts, except for damage from a faulty disk.
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(()),
        Err(error) => return Err(Error::disk("check", path, error)),
        Ok(checked) => checked,
    };
    // Clean or repaired (e2fsck(8)).
    if matches!(checked.status.code(), Some(0 | 1)) {
        return Ok(());
    }
    // The exit code is the same for damage and for an unknown feature.
    if let Some(features) = features::refused_by_e2fsck(&String::from_utf8_lossy(&checked.stderr)) {
        return Err(Error::DiskFeatures {
            path: path.into(),
            component: "e2fsprogs".into(),
            features,
        });
    }
    Err(Error::DiskDamaged {
        path: path.into(),
        why: output_summary(&checked),
    })
}

/// Returns what a failed program printed, on one line.
pub fn output_summary(output: &Output) -> String {
    let text = [&output.stderr, &output.stdout]
        .map(|text| String::from_utf8_lossy(text).trim().replace('\n', "; "));
    let text = text.iter().find(|text| !text.is_empty());
    text.map_or_else(|| output.status.to_string(), ToString::to_string)
}

fn missing_program(program: &str, error: &io::Error) -> Error {
    Error::DiskProgram {
        program: program.into(),
        why: error.to_string(),
    }
}

/// Opens and locks the image for use by a loop device.
pub fn open_locked(path: &Path) -> Result<OwnedFd, Error> {
    loop_device::open_locked(path).map_err(|error| Error::disk("open", path, error))
}

/// Mounts a locked image in the caller's mount namespace. The loop device is released with the last
/// mount.
pub fn mount_at(file: &OwnedFd, target: &Path) -> io::Result<()> {
    let (device, _device_guard) = loop_device::attach(file)?;
    mount_device(&device, target)
}

/// Mounts the loop device of an image.
pub fn mount_device(device: &Path, target: &Path) -> io::Result<()> {
    // `discard` returns the space of deleted files to the host's disk immediately.
    let options = std::ffi::CString::new(format!("discard,resuid={GROUP},resgid={GROUP}"))?;
    let options = Some(options.as_c_str());
    mount(device, target, "ext4", MountFlags::empty(), options)
        .map_err(|error| features::explain_mount_error(device, error))
}

/// Converts an error of [`mount_at`].
pub fn mount_error(path: &Path, error: &io::Error) -> Error {
    match UnsupportedFeatures::of(error) {
        Some(features) => Error::DiskFeatures {
            path: path.into(),
            component: "Linux".into(),
            features: features.into(),
        },
        None => Error::disk("mount", path, error),
    }
}

/// Mounts an image in a private mount namespace, runs `work` on it, then syncs and unmounts it.
///
/// # Errors
/// Returns the error of `work`, or fails if the image cannot be mounted.
pub fn with_mounted<T: Send>(
    path: &Path,
    dir: &Path,
    work: impl FnOnce(&Path) -> Result<T, Error> + Send,
) -> Result<T, Error> {
    let failed = |error: io::Error| mount_error(path, &error);
    let file = open_locked(path)?;
    fs::create_dir_all(dir).map_err(|error| Error::disk("mount", path, error))?;
    let mounted = || {
        mount_at(&file, dir).map_err(failed)?;
        let _mounted = Mounted(dir.into());
        // The loop device now holds the file and its lock until it is cleared.
        drop(file);
        let result = work(dir);
        let synced = File::open(dir).and_then(|root| Ok(syncfs(root)?));
        let result = result?;
        synced.map_err(failed)?;
        Ok(result)
    };
    let result = in_private_namespace(mounted);
    let _ = fs::remove_dir(dir);
    result.map_err(failed)?
}
