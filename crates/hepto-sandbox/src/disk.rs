//! The disk limit for pods: a dedicated file system in an image file in the node directory.
//!
//! It holds what pods can fill: images, containers, volumes and logs. So pods run out of space in
//! this file system and not on the host's disk, and kubelet, which monitors it, frees space in time
//! by removing images and evicting pods. What the node itself needs stays outside: its identity,
//! k3s with its datastore, and snapshots. For the rationale, see docs/development/decisions/024-disk.md.
//!
//! [`prepare`] creates the image before a sandbox starts, and moves existing data into or out of
//! it. The node's init mounts it. [`enforce_limit`] maintains it while the node runs.
//!
//! Volumes may instead be in an image of their own, or on a second disk: see `disk/volume_layout.rs`.

mod ballast;
mod bulk;
mod copy;
mod features;
mod image;
mod loop_device;
mod mirror;
mod private_mount;
mod quota;
mod transfer;
mod volume_image;
mod volume_layout;
mod volume_mounts;
mod volumes;

use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::os::fd::OwnedFd;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use hepto_base::Timestamp;
use rustix::fs::{FlockOperation, flock, statvfs};

pub use crate::volume_error::VolumeError;
pub use bulk::{
    BULK_RECORD, check_bulk_disk, last_bulk_directory, record as record_bulk_directory,
};
pub use copy::Progress;
use copy::{Copier, size};
pub(super) use image::{mount_error, open_locked};
pub use mirror::{Mirror, copy_missing, disk_usage};
pub use private_mount::in_private_namespace;
pub use quota::{DiskStatus, DiskUsage, enforce_limit, path_via_init};
pub use transfer::is_same_directory;
pub use volume_image::check_reflink_support;
pub(super) use volume_mounts::ImageMount;
pub use volume_mounts::{BulkMount, VolumeMounts, is_placeholder};
pub use volumes::{conflicting_volumes, host_location, volume_directories};

use super::volume_error::Cause;
use super::{Error, has_cap_sys_resource, host_path};

/// The volume directory of k3s's local-path provisioner, in the sandbox.
pub const VOLUMES: &str = "/var/lib/rancher/k3s/storage";
/// The directory in [`VOLUMES`] for the storage class `bulk`.
pub const BULK_DIR: &str = "bulk";
/// The path of [`BULK_DIR`] in the sandbox. `node.bulk_storage` is mounted there.
pub const BULK_VOLUMES: &str = "/var/lib/rancher/k3s/storage/bulk";
/// The directory in [`VOLUMES`] that holds the caches and staging files of backups and restores.
pub const WORK_DIR: &str = ".hepto";

/// The contents of the image: (directory in the image, path in the sandbox).
pub(super) const POD_DIRS: [(&str, &str); 4] = [
    ("kubelet", "/var/lib/kubelet"),
    ("containerd", "/var/lib/rancher/k3s/agent/containerd"),
    ("volumes", VOLUMES),
    ("logs", "/var/log/pods"),
];
/// Mount point of the whole image in the sandbox.
pub(super) const MOUNT_POINT: &str = "/run/hepto/disk";

/// Name of the image in the node directory.
const IMAGE: &str = "disk.img";
/// Beside the image. Without the image, it shows that one was lost.
const NOTE: &str = "disk.img.txt";
/// The image while it is being created and filled.
const NEW_IMAGE: &str = "disk.img.new";
/// The image after its contents were copied to [`EXPORT_DIR`].
const OLD_IMAGE: &str = "disk.img.old";
/// Staging directory for data that is moved out of the image.
const EXPORT_DIR: &str = "disk.out";
/// Originals that were copied into the image and await removal.
const TRASH_DIR: &str = "disk.copied";
/// Mount point of the image during a move, in a private mount namespace.
const TEMP_MOUNT_DIR: &str = "disk.mounted";
/// Space that a copy must leave free on the host's disk.
const HOST_MARGIN_BYTES: u64 = 256 << 20;

/// Where the owner wants the pods' data.
#[derive(Debug, Clone, Default)]
pub struct DiskSettings {
    /// The node directory, `<storage>/<node>`.
    pub directory: PathBuf,
    /// `limits.disk`, in bytes.
    pub limit: Option<u64>,
    /// `node.volume_image`.
    pub volume_image: bool,
    /// The node's own directory in `node.bulk_storage`.
    pub bulk: Option<PathBuf>,
}

impl DiskSettings {
    /// Whether [`prepare`] has anything to do.
    pub fn needs_preparation(&self) -> bool {
        self.limit.is_some()
            || !is_prepared(&self.directory, None)
            || volume_layout::is_needed(self)
    }
}

/// Returns the host directory of the volumes, or of their image.
fn volumes_dir(directory: &Path) -> PathBuf {
    Disk(directory).unmounted_path(VOLUMES)
}

/// Whether the node's volumes are in an image of their own.
pub fn has_volume_image(directory: &Path) -> bool {
    volume_image::is_in_use(&volumes_dir(directory))
}

/// Returns the path of the image.
pub(super) fn image(directory: &Path) -> PathBuf {
    directory.join(IMAGE)
}

/// Whether a sandbox can start with this limit without calling [`prepare`] first.
pub fn is_prepared(directory: &Path, limit: Option<u64>) -> bool {
    let has_entry = |name: &str| directory.join(name).exists();
    has_entry(IMAGE) == limit.is_some() && !has_entry(OLD_IMAGE) && !has_entry(TRASH_DIR)
}

/// Prepares the node directory for a sandbox with these settings. No sandbox may be running.
///
/// Moving much data takes long. It is safe to interrupt at any point: the pods' data is always
/// complete in one location or the other, and the next call resumes.
///
/// # Errors
/// Fails without losing anything if there is too little space, or if this machine cannot create
/// or mount the image.
pub fn prepare(settings: &DiskSettings, progress: &Progress) -> Result<VolumeMounts, Error> {
    let disk = Disk(&settings.directory);
    disk.recover()?;
    let image = image(&settings.directory);
    if image.metadata().is_ok_and(|file| file.len() == 0) {
        disk.write_note();
        disk.remove(&image)?;
    }
    if !image.exists() && disk.path(NOTE).exists() {
        if !has_volume_image(&settings.directory) {
            return Err(Cause::ImageMissing.at(&image).into());
        }
        // It held only what k3s can rebuild.
        disk.remove(&disk.path(NOTE))?;
    }
    if image.exists() {
        image::check(&image, settings.limit.unwrap_or(0))?;
    }
    let mounts = volume_layout::prepare(settings, progress)?;
    match (settings.limit, image.exists()) {
        (Some(limit), false) => disk.move_in(limit, progress)?,
        (None, true) => disk.move_out(progress)?,
        _ => {}
    }
    if image.exists() {
        disk.write_note();
    }
    Ok(mounts)
}

/// Returns the image if it holds data that belongs at or below `path` in the node directory. The
/// host only sees an empty directory there.
pub fn image_containing(directory: &Path, path: &Path) -> Option<PathBuf> {
    let overlaps = |(_, dir): (_, PathBuf)| dir.starts_with(path) || path.starts_with(dir);
    let image = image(directory);
    (image.exists() && Disk(directory).dirs().any(overlaps)).then_some(image)
}

/// Returns the space that the images under the limit occupy on the host's disk.
pub fn allocated_bytes(directory: &Path) -> u64 {
    let images = [
        image(directory),
        volume_image::path(&volumes_dir(directory)),
    ];
    images
        .iter()
        .flat_map(fs::metadata)
        .map(|file| file.blocks() * 512)
        .sum()
}

/// Returns the size of the image's file system in bytes, or `None` if there is no image.
pub fn image_size(directory: &Path) -> Option<u64> {
    fs::metadata(image(directory)).ok().map(|file| file.len())
}

/// Whether a higher limit applies without a restart of the node. The kernel requires
/// CAP_SYS_RESOURCE (`ext4_resize_begin`).
pub fn can_grow_online() -> bool {
    has_cap_sys_resource()
}

/// The supplementary group that lets the node's programs use the reserved blocks, if they need one.
///
/// CAP_SYS_RESOURCE grants the same, and is preferred: overlayfs writes for containers with the
/// credentials of the process that mounted it, and drops that capability from them, but not the
/// groups.
pub(super) fn reserve_group() -> Option<u32> {
    (!has_cap_sys_resource()).then_some(image::GROUP)
}

/// Whether this node has reserved blocks that its programs use through a group. Whatever mounts a
/// container's root file system has to leave that group first.
pub fn reserves_by_group(directory: &Path) -> bool {
    reserve_group().is_some() && image(directory).exists()
}

/// Checks that this machine can create and mount an image, using the empty directory `dir`.
///
/// # Errors
/// Returns the error of the step that failed.
pub fn check_support(dir: &Path) -> Result<(), Error> {
    let path = dir.join(IMAGE);
    image::create(&path, 64 << 20)?;
    image::with_mounted(&path, &dir.join(TEMP_MOUNT_DIR), |_| Ok(()))
}

/// Whether an image is missing or not attached to any loop device.
pub(super) fn is_released(image: &Path) -> bool {
    let is_free = |file| flock(file, FlockOperation::NonBlockingLockShared).is_ok();
    File::open(image).map_or(true, is_free)
}

/// Mounts the opened image in the sandbox and bind-mounts its [`POD_DIRS`].
pub(super) fn mount_inside(
    file: &OwnedFd,
    bind: impl Fn(&Path, &Path) -> io::Result<()>,
) -> io::Result<()> {
    let mount_point = Path::new(MOUNT_POINT);
    fs::create_dir_all(mount_point)?;
    image::mount_at(file, mount_point)?;
    for (name, target) in POD_DIRS {
        let dir = mount_point.join(name);
        fs::create_dir_all(&dir)?;
        bind(&dir, Path::new(target))?;
    }
    Ok(())
}

/// Mounts an opened volume image in the sandbox, and returns the directory with its volumes.
pub(super) fn mount_volume_image(file: &OwnedFd, root: &Path) -> io::Result<PathBuf> {
    volume_image::mount_at(file, root)?;
    Ok(root.join(volume_image::CONTENT_DIR))
}

/// Operations on the pod data in a node directory.
struct Disk<'a>(&'a Path);

impl Disk<'_> {
    fn path(&self, name: &str) -> PathBuf {
        self.0.join(name)
    }

    fn write_note(&self) {
        let text = b"disk.img holds the data of this node's pods. Do not delete it.\n";
        // A full disk must not prevent the start. The next one tries again.
        let _ = hepto_base::atomic_file::write(&self.path(NOTE), 0o644, text);
    }

    /// Returns the host path of a pod directory when no image is used.
    fn unmounted_path(&self, inside: &str) -> PathBuf {
        host_path(self.0, Path::new(inside)).expect("every pod directory is under BINDS")
    }

    /// Returns each pod directory's name in the image and its [`Self::unmounted_path`]. A volume
    /// image stays outside.
    fn dirs(&self) -> impl Iterator<Item = (&'static str, PathBuf)> {
        POD_DIRS
            .iter()
            .filter(|(_, inside)| *inside != VOLUMES || !has_volume_image(self.0))
            .map(|(name, inside)| (*name, self.unmounted_path(inside)))
    }

    /// Completes a move that was interrupted after its commit point, and rolls back one that was
    /// interrupted before.
    fn recover(&self) -> Result<(), Error> {
        if self.path(OLD_IMAGE).exists() {
            self.install_exported()?;
        }
        if self.path(TRASH_DIR).exists() && self.path(IMAGE).exists() {
            self.remove_originals()?;
        }
        let new_image = self.path(NEW_IMAGE);
        if new_image.exists() {
            // A killed process may have left a mkfs running that still writes to it.
            open_locked(&new_image)?;
        }
        // Not recursive, in case the image is still mounted there.
        let _ = fs::remove_dir(self.path(TEMP_MOUNT_DIR));
        for name in [NEW_IMAGE, EXPORT_DIR, TRASH_DIR] {
            self.remove(&self.path(name))?;
        }
        Ok(())
    }

    fn move_in(&self, limit: u64, progress: &Progress) -> Result<(), Error> {
        let new_image = self.path(NEW_IMAGE);
        let bytes = total_size(self.0, self.dirs().map(|(_, dir)| dir))?;
        self.ensure_free_space(bytes)?;
        image::create(&new_image, limit)?;
        image::with_mounted(&new_image, &self.path(TEMP_MOUNT_DIR), |root| {
            let room = available_bytes(root)?;
            if bytes > room {
                return Err(Error::DiskSmall { used: bytes, room });
            }
            progress.begin(bytes);
            let mut copier = Copier::new(progress);
            for (name, dir) in self.dirs().filter(|(_, dir)| dir.exists()) {
                copier
                    .copy(&dir, &root.join(name))
                    .map_err(|error| Error::disk("move", &dir, error))?;
            }
            Ok(())
        })?;
        // The rename is the commit point: from then on the image is authoritative.
        let trash = self.path(TRASH_DIR);
        fs::create_dir_all(&trash).map_err(|error| Error::disk("make", &trash, error))?;
        self.rename(&new_image, &self.path(IMAGE))?;
        self.remove_originals()
    }

    /// Removes the originals of the data that is now in the image.
    fn remove_originals(&self) -> Result<(), Error> {
        let trash = self.path(TRASH_DIR);
        for (name, dir) in self.dirs().filter(|(_, dir)| dir.exists()) {
            let target = trash.join(name);
            if !target.exists() {
                self.rename(&dir, &target)?;
            }
        }
        self.remove(&trash)
    }

    fn move_out(&self, progress: &Progress) -> Result<(), Error> {
        let image = self.path(IMAGE);
        let export_dir = self.path(EXPORT_DIR);
        image::with_mounted(&image, &self.path(TEMP_MOUNT_DIR), |root| {
            let bytes = total_size(root, POD_DIRS.iter().map(|(name, _)| root.join(name)))?;
            self.ensure_free_space(bytes)?;
            progress.begin(bytes);
            fs::create_dir_all(&export_dir)
                .map_err(|error| Error::disk("make", &export_dir, error))?;
            let mut copier = Copier::new(progress);
            for (name, _) in POD_DIRS.iter().filter(|(name, _)| root.join(name).exists()) {
                copier
                    .copy(&root.join(name), &export_dir.join(name))
                    .map_err(|error| Error::disk("move", &image, error))?;
            }
            Ok(())
        })?;
        // Commit point: from here on the copies are authoritative.
        self.rename(&image, &self.path(OLD_IMAGE))?;
        self.install_exported()
    }

    /// Moves the data that was copied out of the image to its final location.
    fn install_exported(&self) -> Result<(), Error> {
        let export_dir = self.path(EXPORT_DIR);
        for (name, dir) in self
            .dirs()
            .filter(|(name, _)| export_dir.join(name).exists())
        {
            // Empty, unless an older hepto-node without image support ran in the meantime.
            if dir.exists() && fs::remove_dir(&dir).is_err() {
                let backup = dir.with_extension(format!("before-{}", Timestamp::now().0));
                self.rename(&dir, &backup)?;
            }
            let parent = dir.parent().unwrap_or(self.0);
            fs::create_dir_all(parent).map_err(|error| Error::disk("make", parent, error))?;
            self.rename(&export_dir.join(name), &dir)?;
        }
        self.remove(&export_dir)?;
        self.remove(&self.path(NOTE))?;
        self.remove(&self.path(OLD_IMAGE))
    }

    /// Checks that the host's disk has space for a copy of this size.
    fn ensure_free_space(&self, bytes: u64) -> Result<(), Error> {
        let free = available_bytes(self.0)?;
        if bytes == 0 || bytes + HOST_MARGIN_BYTES <= free {
            Ok(())
        } else {
            Err(Error::DiskRoom {
                storage: self.0.into(),
                needed: bytes + HOST_MARGIN_BYTES,
                free,
            })
        }
    }

    fn rename(&self, from: &Path, to: &Path) -> Result<(), Error> {
        rename_durably(from, to).map_err(|error| Error::disk("move", from, error))
    }

    fn remove(&self, path: &Path) -> Result<(), Error> {
        remove_tree(path).map_err(|error| Error::disk("remove", path, error))
    }
}

/// Renames and syncs both parent directories.
pub fn rename_durably(from: &Path, to: &Path) -> io::Result<()> {
    fs::rename(from, to)?;
    let mut dirs = [from.parent(), to.parent()].into_iter().flatten();
    dirs.try_for_each(|dir| File::open(dir)?.sync_all())
}

/// Removes a file or a directory tree, if it exists.
fn remove_tree(path: &Path) -> io::Result<()> {
    match path.symlink_metadata() {
        Ok(entry) if entry.is_dir() => fs::remove_dir_all(path),
        Ok(_) => fs::remove_file(path),
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
        Err(error) => Err(error),
    }
}

/// Returns the disk usage of `dirs` in bytes. All must be on the same file system as `base`.
fn total_size(base: &Path, mut dirs: impl Iterator<Item = PathBuf>) -> Result<u64, Error> {
    let disk = fs::metadata(base).map_err(|error| Error::disk("inspect", base, error))?;
    dirs.try_fold(0, |sum, dir| {
        let size = size(&dir, disk.dev()).map_err(|error| Error::disk("move", &dir, error))?;
        Ok(sum + size)
    })
}

fn available_bytes(path: &Path) -> Result<u64, Error> {
    let stat = statvfs(path).map_err(|error| Error::disk("inspect", path, error))?;
    Ok(stat.f_bavail * stat.f_frsize)
}
