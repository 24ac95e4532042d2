//! A sparse XFS image that gives volumes reflinks on a disk without them. It is in the directory
//! that would otherwise hold the volumes. See docs/development/decisions/048-volume-image.md.

use std::ffi::OsStr;
use std::fs::{self, File};
use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::process::Command;

use hepto_base::atomic_file;
use rustix::fs::{Mode, OFlags, ioctl_ficlone, open, statvfs};
use rustix::io::Errno;
use rustix::mount::{MountFlags, mount};

use super::features::{self, UnsupportedFeatures};
use super::private_mount::{Mounted, in_private_namespace};
use super::{ballast, image, loop_device};
use crate::volume_error::{Cause, VolumeError, io_error};

/// The names of its other files start with this too.
const NAME: &str = "volumes.img";
/// Mount point of the whole volume image, in the sandbox.
pub const IMAGE_ROOT: &str = "/run/hepto/volumes";
/// The directory in the image that holds the volumes.
pub const CONTENT_DIR: &str = "volumes";
/// A file in the image with the bytes that XFS reports as used when it is empty.
pub const OVERHEAD_FILE: &str = "overhead";
/// Beside the image. Without the image, it shows that one was lost.
const NOTE: &str = "volumes.img holds this node's volumes in an XFS file system. Do not delete it.\n\
    To read them, stop the node and run:\n\n    \
    mount -o loop volumes.img volumes.img.mnt\n    \
    ls volumes.img.mnt/volumes\n    \
    umount volumes.img.mnt\n";

/// What an empty image occupies on the host, mostly for its log.
pub const EMPTY_BYTES: u64 = 80 << 20;
const GIB: u64 = 1 << 30;
/// Just below the largest file on ext4.
const MAX_SIZE_BYTES: u64 = (16 << 40) - GIB;
/// Volumes leave this share of the host's disk free, up to [`MAX_HOST_RESERVE_BYTES`]. It is below
/// the kubelet's eviction threshold.
const HOST_RESERVE_PERCENT: u64 = 4;
const MAX_HOST_RESERVE_BYTES: u64 = GIB;

/// Options of `mkfs.xfs` for the features that Linux 4.18 lacks, so that the image can move to any
/// supported system. XFS cannot remove a feature later. Each comes before those that it requires.
const DISABLED_FEATURES: [[&str; 2]; 5] = [
    ["-m", "metadir=0"],
    ["-n", "parent=0"],
    ["-i", "exchange=0"],
    ["-i", "nrext64=0"],
    ["-m", "inobtcount=0"],
];

/// Returns the path of the image in a directory for volumes.
pub fn path(dir: &Path) -> PathBuf {
    dir.join(NAME)
}

fn related(dir: &Path, extension: &str) -> PathBuf {
    path(dir).with_added_extension(extension)
}

/// Whether a directory entry is the image or one of the files beside it.
pub fn is_own_file(name: &OsStr) -> bool {
    name.as_encoded_bytes().starts_with(NAME.as_bytes())
}

/// Whether the directory has an image, or should have one.
pub fn is_in_use(dir: &Path) -> bool {
    has_content(dir) || related(dir, "txt").exists()
}

fn has_content(dir: &Path) -> bool {
    match fs::metadata(path(dir)) {
        Ok(file) => file.len() > 0,
        // A file that cannot be inspected must not be replaced.
        Err(error) => error.kind() != io::ErrorKind::NotFound,
    }
}

/// Whether files in this directory can be cloned without an image.
pub fn has_reflinks(dir: &Path) -> io::Result<bool> {
    let flags = OFlags::TMPFILE | OFlags::RDWR | OFlags::CLOEXEC;
    let create = || open(dir, flags, Mode::RUSR);
    match create().and_then(|source| ioctl_ficlone(create()?, source)) {
        Ok(()) => Ok(true),
        Err(error @ (Errno::NOSPC | Errno::ROFS | Errno::IO)) => Err(error.into()),
        Err(_) => Ok(false),
    }
}

/// Checks that volumes can have reflinks in the empty directory `dir`, with or without an image.
///
/// # Errors
/// `W-VOLUME-IMAGE` if an image is needed, and this machine cannot create or mount one.
pub fn check_reflink_support(dir: &Path) -> Result<(), VolumeError> {
    if has_reflinks(dir).map_err(io_error(dir))? {
        return Ok(());
    }
    in_private_namespace(|| create(dir)).map_err(io_error(dir))?
}

/// Creates an empty image. It gets its name only once it has been mounted successfully. The caller
/// must be in a private mount namespace.
pub fn create(dir: &Path) -> Result<(), VolumeError> {
    create_with(dir, false)
}

/// Like [`create`], for a copy of the image `original`, whose timestamps may be after 2038.
pub fn create_for_copy(dir: &Path, original: &Path) -> Result<(), VolumeError> {
    let bigtime = features::has_bigtime(original).map_err(io_error(original))?;
    create_with(dir, bigtime)
}

fn create_with(dir: &Path, bigtime: bool) -> Result<(), VolumeError> {
    let new = related(dir, "new");
    let create = || {
        atomic_file::remove(&new)?;
        let file = image::create_sparse(&new, full_size(dir)?)?;
        format(&new, bigtime)?;
        let mounted = mount_beside(&file, dir)?;
        add_overhead(mounted.root(), occupied_bytes(mounted.root())?)?;
        drop(mounted);
        atomic_file::commit(&new, &path(dir))
    };
    create().map_err(|error| {
        let _ = fs::remove_file(&new);
        Cause::ImageUnsupported(error.to_string()).at(&path(dir))
    })
}

fn format(image: &Path, bigtime: bool) -> io::Result<()> {
    let mkfs = |options: &[&str]| run(Command::new("mkfs.xfs").args(options).arg(image));
    // With sectors of 4 KiB, the image can move to any disk. The default log takes up to 2 GiB.
    let mut options = vec!["-q", "-s", "size=4096", "-l", "size=64m"];
    // A write during a backup reserves only its own blocks, which limits fragmentation.
    options.extend(["-m", "reflink=1,rmapbt=0", "-d", "cowextsize=1"]);
    let timestamps = ["-m", if bigtime { "bigtime=1" } else { "bigtime=0" }];
    for feature in DISABLED_FEATURES.into_iter().chain([timestamps]) {
        // A version that is older than a feature rejects its option. -N writes nothing.
        if mkfs(&[&options[..], &feature, &["-N"]].concat()).is_ok() {
            options.extend(feature);
        }
    }
    mkfs(&options)
}

/// The size with which the image can use all of the host's disk.
fn full_size(dir: &Path) -> io::Result<u64> {
    let host = statvfs(dir)?;
    let size = (host.f_blocks * host.f_frsize).next_multiple_of(GIB);
    Ok(size.clamp(GIB, MAX_SIZE_BYTES))
}

fn run(command: &mut Command) -> io::Result<()> {
    let error = match command.output() {
        Ok(output) if output.status.success() => return Ok(()),
        Ok(output) => image::output_summary(&output),
        Err(error) => error.to_string(),
    };
    let program = command.get_program().display();
    Err(io::Error::other(format!("{program}: {error}")))
}

/// Mounts the image, which replays its log after a power cut. The caller must be in a private mount
/// namespace.
pub fn mount_privately(dir: &Path) -> Result<Mounted, VolumeError> {
    let path = path(dir);
    if !has_content(dir) {
        return Err(Cause::ImageMissing.at(&path));
    }
    let mounted = loop_device::open_locked(&path).and_then(|file| mount_beside(&file, dir));
    mounted.map_err(|error| match Errno::from_io_error(&error) {
        Some(Errno::INVAL | Errno::UCLEAN | Errno::BADMSG) => {
            Cause::ImageDamaged(error.to_string()).at(&path)
        }
        _ => Cause::ImageUnusable(error.to_string())
            .at(&path)
            .with_unsupported_features(UnsupportedFeatures::of(&error)),
    })
}

fn mount_beside(file: &OwnedFd, dir: &Path) -> io::Result<Mounted> {
    let target = related(dir, "mnt");
    mount_at(file, &target)?;
    Ok(Mounted(target))
}

/// Mounts a locked image. The loop device is released with the last mount.
pub fn mount_at(file: &OwnedFd, target: &Path) -> io::Result<()> {
    fs::create_dir_all(target)?;
    let (device, _device_guard) = loop_device::attach(file)?;
    mount_device(&device, target)
}

/// Mounts the loop device of an image.
pub fn mount_device(device: &Path, target: &Path) -> io::Result<()> {
    // `discard` returns freed blocks to the host. `nouuid` allows a copy to be mounted too.
    let options = c"discard,nouuid";
    mount(device, target, "xfs", MountFlags::NOATIME, options)
        .map_err(|error| features::explain_mount_error(device, error))
}

/// Writes the note, and grows the image if the host's disk has grown.
pub fn maintain(dir: &Path, root: &Path) -> io::Result<()> {
    let note = related(dir, "txt");
    if !note.exists() {
        fs::write(note, NOTE)?;
    }
    let size = full_size(dir)?;
    let file = File::options().read(true).write(true).open(path(dir))?;
    if file_system_size(&file)? + GIB > size {
        return Ok(());
    }
    file.set_len(size.max(file.metadata()?.len()))?;
    file.sync_all()?;
    loop_device::refresh_capacity(root)?;
    let before = occupied_bytes(root)?;
    run(Command::new("xfs_growfs").arg(root))?;
    add_overhead(root, occupied_bytes(root)?.saturating_sub(before))
}

/// Returns `sb_blocksize` times `sb_dblocks` (`struct xfs_dsb`).
fn file_system_size(image: &File) -> io::Result<u64> {
    let mut block_size = [0; 4];
    let mut blocks = [0; 8];
    image.read_exact_at(&mut block_size, 4)?;
    image.read_exact_at(&mut blocks, 8)?;
    Ok(u64::from(u32::from_be_bytes(block_size)) * u64::from_be_bytes(blocks))
}

/// Deletes the image. Fails if it holds anything but our own files.
pub fn remove_empty(dir: &Path, mounted: Mounted) -> io::Result<()> {
    fs::remove_dir(mounted.root().join(CONTENT_DIR))?;
    for entry in fs::read_dir(mounted.root())? {
        let name = entry?.file_name();
        if name != OVERHEAD_FILE && name != ballast::FILE {
            let message = format!("{NAME} still contains /{}", name.display());
            return Err(io::Error::other(message));
        }
    }
    drop(mounted);
    atomic_file::remove(&related(dir, "txt"))?;
    File::open(dir)?.sync_all()?;
    fs::remove_dir(related(dir, "mnt"))?;
    fs::remove_file(path(dir))
}

fn occupied_bytes(root: &Path) -> io::Result<u64> {
    let stat = statvfs(root)?;
    Ok(stat.f_blocks.saturating_sub(stat.f_bavail) * stat.f_frsize)
}

/// XFS reserves about 1 % of its size for metadata, which takes no space on the host.
fn overhead(root: &Path) -> u64 {
    let text = fs::read_to_string(root.join(OVERHEAD_FILE)).unwrap_or_default();
    text.parse().unwrap_or_default()
}

fn add_overhead(root: &Path, bytes: u64) -> io::Result<()> {
    let total = overhead(root) + bytes;
    fs::write(root.join(OVERHEAD_FILE), total.to_string())
}

/// Returns the bytes that volumes use in the image that is mounted at `root`.
pub fn used_bytes(root: &Path) -> io::Result<u64> {
    Ok(occupied_bytes(root)?.saturating_sub(ballast::size(root) + overhead(root)))
}

/// Limits the image's free space to what the host can provide, and to `max_free`. Pods then get
/// ENOSPC from an intact file system, instead of I/O errors.
pub fn limit_free_space(image: &Path, root: &Path, max_free: u64) -> io::Result<()> {
    let host = statvfs(image)?;
    let reserve = host.f_blocks * host.f_frsize / 100 * HOST_RESERVE_PERCENT;
    // Dirty pages and preallocated files have no blocks on the host yet.
    let promised = used_bytes(root)?.saturating_sub(fs::metadata(image)?.blocks() * 512);
    let unavailable = reserve.min(MAX_HOST_RESERVE_BYTES) + promised;
    let allowed = (host.f_bavail * host.f_frsize).saturating_sub(unavailable);
    let stat = statvfs(root)?;
    let unused = stat.f_bavail * stat.f_frsize + ballast::size(root);
    ballast::resize(root, unused.saturating_sub(allowed.min(max_free)))
}
