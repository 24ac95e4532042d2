//! Copies a node directory to another disk in passes, of which only the last needs a stopped node.
//!
//! Nothing records which blocks of an image have changed. So the copy gets new images, and the
//! passes compare the files in them.

use std::collections::HashMap;
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use hepto_base::atomic_file;

use super::copy::{Copied, Copier, Progress, size, sorted_names};
use super::private_mount::{Mounted, in_private_namespace};
use super::{
    IMAGE, NEW_IMAGE, TEMP_MOUNT_DIR, ballast, image, loop_device, rename_durably, volume_image,
    volumes_dir,
};

/// The images that a node directory can have.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
enum Image {
    Pods,
    Volumes,
}

impl Image {
    fn path(self, directory: &Path) -> PathBuf {
        match self {
            Image::Pods => directory.join(IMAGE),
            Image::Volumes => volume_image::path(&volumes_dir(directory)),
        }
    }

    /// An image behind a symlink stays where it is.
    fn is_in(self, directory: &Path) -> bool {
        let path = self.path(directory);
        path.canonicalize().is_ok_and(|real| real == path)
            && path.metadata().is_ok_and(|file| file.len() > 0)
    }

    /// Gives `to` an image that has room for the one in `from`.
    fn provide(self, from: &Path, to: &Path) -> io::Result<()> {
        let length = self.path(from).metadata()?.len();
        match self {
            Image::Pods if self.is_in(to) => {
                image::check(&self.path(to), length).map_err(io::Error::other)
            }
            Image::Pods => {
                let new = to.join(NEW_IMAGE);
                atomic_file::remove(&new)?;
                image::create(&new, length).map_err(io::Error::other)?;
                atomic_file::commit(&new, &self.path(to))
            }
            Image::Volumes if self.is_in(to) => Ok(()),
            Image::Volumes => volume_image::create_for_copy(&volumes_dir(to), &self.path(from))
                .map_err(io::Error::other),
        }
    }

    /// With `may_share`, uses the loop device of a running node: two mounts of one device are one
    /// file system.
    fn mount(self, directory: &Path, point: PathBuf, may_share: bool) -> io::Result<Mounted> {
        let path = self.path(directory);
        let (device, _device_guard) = if may_share {
            loop_device::find_or_attach(&path)?
        } else {
            loop_device::attach(&loop_device::open_locked(&path)?)?
        };
        fs::create_dir_all(&point)?;
        match self {
            Image::Pods => image::mount_device(&device, &point)?,
            Image::Volumes => volume_image::mount_device(&device, &point)?,
        }
        Ok(Mounted(point))
    }
}

/// A copy of a node directory. A new value trusts nothing that an earlier process has left: its
/// first pass compares every byte.
pub struct Mirror {
    from: PathBuf,
    to: PathBuf,
    /// The size of the source, for the progress.
    bytes: u64,
    /// `None` is the key for the files outside the images.
    copied: HashMap<Option<Image>, Copied>,
}

impl Mirror {
    /// Both paths must be canonical. Mount points are created beside `to`.
    pub fn new(from: PathBuf, to: PathBuf, bytes: u64) -> Mirror {
        Mirror {
            from,
            to,
            bytes,
            copied: HashMap::new(),
        }
    }

    /// Updates and verifies the copy, which is exact unless the node `is_running`. Returns the size
    /// of the files that it had to read.
    pub fn update(&mut self, is_running: bool, progress: &Progress) -> io::Result<u64> {
        progress.begin(self.bytes);
        let mut earlier = std::mem::take(&mut self.copied);
        let mut images = vec![Image::Pods, Image::Volumes];
        images.retain(|image| image.is_in(&self.from));
        let mut copier = Copier::new(progress);
        copier.is_live = is_running;
        copier.excluded = images.iter().map(|image| image.path(&self.from)).collect();
        let mut copied = earlier.remove(&None).unwrap_or_default();
        copier.update(&self.from, &self.to, &mut copied)?;
        self.copied.insert(None, copied);
        let mut read_bytes = copier.read_bytes();
        for image in images {
            let mut copied = earlier.remove(&Some(image)).unwrap_or_default();
            let updated = in_private_namespace(|| {
                self.update_image(image, is_running, progress, &mut copied)
            })?;
            read_bytes += updated.map_err(|error| {
                // A failed write may have damaged the file system of the copy.
                let _ = fs::remove_file(image.path(&self.to));
                io::Error::other(format!("{}: {error}", image.path(&self.from).display()))
            })?;
            self.copied.insert(Some(image), copied);
        }
        Ok(read_bytes)
    }

    fn update_image(
        &self,
        image: Image,
        is_running: bool,
        progress: &Progress,
        copied: &mut Copied,
    ) -> io::Result<u64> {
        image.provide(&self.from, &self.to)?;
        let points = self.to.with_file_name(TEMP_MOUNT_DIR);
        let source = image.mount(&self.from, points.join("old"), is_running)?;
        let target = image.mount(&self.to, points.join("new"), false)?;
        let mut copier = Copier::new(progress);
        copier.is_live = is_running;
        copier.target_image = Some(image.path(&self.to));
        for name in [ballast::FILE, volume_image::OVERHEAD_FILE] {
            copier.excluded.push(source.root().join(name));
        }
        copier.update(source.root(), target.root(), copied)?;
        drop(target);
        // The lock is free once the unmount has ended.
        File::from(loop_device::open_locked(&image.path(&self.to))?).sync_all()?;
        Ok(copier.read_bytes())
    }
}

/// Returns the space that a tree occupies, or 0 if it is missing. Fails if a disk is mounted in it.
pub fn disk_usage(path: &Path) -> io::Result<u64> {
    size(path, path.symlink_metadata().map_or(0, |root| root.dev()))
}

/// Copies the entries of a tree that `to` lacks. Each is completed at `temporary` first.
pub fn copy_missing(from: &Path, to: &Path, temporary: &Path) -> io::Result<()> {
    if from.exists() && !to.exists() {
        Copier::new(&Progress::default()).copy(from, temporary)?;
        return rename_durably(temporary, to);
    }
    if from.is_dir() {
        for name in sorted_names(from)? {
            copy_missing(&from.join(&name), &to.join(&name), temporary)?;
        }
    }
    Ok(())
}
