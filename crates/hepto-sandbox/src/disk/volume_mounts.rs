//! The mounts that provide the volumes in a sandbox.

use std::io;
use std::path::{Path, PathBuf};

use rustix::fs::{StatVfsMountFlags, statfs, statvfs};
use serde::{Deserialize, Serialize};

use super::volume_image::IMAGE_ROOT;
use super::{BULK_VOLUMES, VOLUMES, path_via_init, volume_image};
use crate::cleanup_record::CleanupRecord;
use crate::volume_error::VolumeError;

/// Like [`IMAGE_ROOT`], for the image on the bulk disk.
const BULK_IMAGE_ROOT: &str = "/run/hepto/bulk";

/// The result of [`prepare`](super::prepare). By default, volumes need no mount of their own.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct VolumeMounts {
    /// The image that holds the volumes.
    pub image: Option<PathBuf>,
    /// `None` if the bulk volumes are in a subdirectory of the others.
    pub bulk: Option<BulkMount>,
    /// Why the mounts differ from the settings.
    pub problems: Vec<VolumeError>,
}

/// What is mounted at [`BULK_VOLUMES`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum BulkMount {
    /// A directory on the bulk disk.
    Directory(PathBuf),
    /// An image on the bulk disk.
    Image(PathBuf),
    /// An empty, read-only placeholder, so that nothing is written to another disk.
    Unavailable,
}

/// One volume image in the sandbox.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ImageMount {
    pub image: PathBuf,
    /// Where the whole image is mounted.
    pub root: &'static str,
    /// Where its volumes are mounted.
    pub target: &'static str,
}

impl VolumeMounts {
    /// Returns the mounts of the node's sandbox, or the default if it has none.
    pub fn of(run_directory: &Path) -> VolumeMounts {
        let settings = CleanupRecord::read(run_directory).and_then(|record| record.settings);
        settings
            .map(|settings| settings.volumes)
            .unwrap_or_default()
    }

    /// Returns the images in mount order.
    pub(crate) fn images(&self) -> Vec<ImageMount> {
        let mut images = Vec::new();
        if let Some(image) = &self.image {
            images.push(ImageMount {
                image: image.clone(),
                root: IMAGE_ROOT,
                target: VOLUMES,
            });
        }
        if let Some(BulkMount::Image(image)) = &self.bulk {
            images.push(ImageMount {
                image: image.clone(),
                root: BULK_IMAGE_ROOT,
                target: BULK_VOLUMES,
            });
        }
        images
    }

    /// Keeps the images of a running node within the free space of their disks. `max_free` is what
    /// remains of `limits.disk`, which does not apply to the bulk disk.
    ///
    /// # Errors
    /// Fails if an image cannot be inspected or changed. The other one is still handled.
    pub fn limit_free_space(&self, run_directory: &Path, max_free: Option<u64>) -> io::Result<()> {
        let mut result = Ok(());
        for mount in self.images() {
            let max_free = match max_free {
                Some(bytes) if mount.target == VOLUMES => bytes,
                _ => u64::MAX,
            };
            if let Some(root) = path_via_init(run_directory, Path::new(mount.root)) {
                result = result.and(volume_image::limit_free_space(
                    &mount.image,
                    &root,
                    max_free,
                ));
            }
        }
        result
    }
}

/// Whether a directory is the placeholder of an unavailable bulk disk.
pub fn is_placeholder(dir: &Path) -> bool {
    // linux/magic.h
    const TMPFS_MAGIC: rustix::fs::FsWord = 0x0102_1994;
    statfs(dir).is_ok_and(|stat| stat.f_type == TMPFS_MAGIC)
        && statvfs(dir).is_ok_and(|stat| stat.f_flag.contains(StatVfsMountFlags::RDONLY))
}
