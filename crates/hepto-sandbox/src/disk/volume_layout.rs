//! Puts the volumes where the node's settings require them, before a sandbox starts.
//!
//! Each start collects them from every place where they can be, so it also completes or reverses an
//! interrupted move.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use hepto_diagnostic::log;

use super::private_mount::{Mounted, in_private_namespace};
use super::transfer::{self, Location, create_private_dir};
use super::volume_image::{self, CONTENT_DIR};
use super::volume_mounts::{BulkMount, VolumeMounts};
use super::{BULK_DIR, DiskSettings, Progress, TEMP_MOUNT_DIR, ballast, bulk, image, volumes_dir};
use crate::Error;
use crate::volume_error::{Cause, VolumeError, io_error};

/// Whether the node has or wants a volume image or bulk storage.
pub fn is_needed(settings: &DiskSettings) -> bool {
    settings.volume_image
        || settings.bulk.is_some()
        || volume_image::is_in_use(&volumes_dir(&settings.directory))
        || bulk::last_bulk_directory(&settings.directory).is_some()
}

/// Moves the volumes, and returns what the sandbox has to mount.
pub fn prepare(settings: &DiskSettings, progress: &Progress) -> Result<VolumeMounts, Error> {
    if !is_needed(settings) {
        return Ok(VolumeMounts::default());
    }
    let directory = &settings.directory;
    let preparation = Preparation {
        settings,
        progress,
        mounts: VolumeMounts::default(),
    };
    let disk_image = super::image(directory);
    if disk_image.exists() {
        let run = |root: &Path| Ok(preparation.run(Some(root))?);
        return image::with_mounted(&disk_image, &directory.join(TEMP_MOUNT_DIR), run);
    }
    Ok(in_private_namespace(|| preparation.run(None)).map_err(io_error(directory))??)
}

/// The places for volumes on one disk.
struct VolumeDisk {
    /// Where they are without a volume image. Its `disk` is the directory of that image.
    plain: Location,
    image: Option<Mounted>,
}

impl VolumeDisk {
    fn open(dir: &Path) -> Result<VolumeDisk, VolumeError> {
        create_private_dir(dir).map_err(io_error(dir))?;
        let plain = Location {
            dir: dir.into(),
            disk: dir.into(),
        };
        let mut disk = VolumeDisk { plain, image: None };
        if volume_image::is_in_use(dir) {
            disk.mount_image()?;
        }
        Ok(disk)
    }

    fn mount_image(&mut self) -> Result<(), VolumeError> {
        let dir = &self.plain.disk;
        let image = self.image.insert(volume_image::mount_privately(dir)?);
        if let Err(error) = volume_image::maintain(dir, image.root()) {
            log!(WARN, io_error(dir)(error).diagnostic());
        }
        // Moves check the host's free space themselves.
        ballast::resize(image.root(), 0).map_err(io_error(dir))?;
        let content = image.root().join(CONTENT_DIR);
        create_private_dir(&content).map_err(io_error(dir))?;
        // If xfs_repair has salvaged files, they move with the volumes.
        let _ = fs::rename(image.root().join("lost+found"), content.join("lost+found"));
        Ok(())
    }

    fn in_image(&self) -> Option<Location> {
        Some(Location {
            dir: self.image.as_ref()?.root().join(CONTENT_DIR),
            disk: self.plain.disk.clone(),
        })
    }

    fn locations(&self) -> impl Iterator<Item = Location> + use<> {
        self.in_image().into_iter().chain([self.plain.clone()])
    }

    /// Deletes the image, after its volumes were moved out.
    fn remove_image(self) -> Result<(), VolumeError> {
        let Some(image) = self.image else {
            return Ok(());
        };
        // If this is not empty, the next step fails.
        let _ = fs::remove_dir(image.root().join(CONTENT_DIR).join(BULK_DIR));
        volume_image::remove_empty(&self.plain.disk, image).map_err(io_error(&self.plain.disk))
    }
}

struct Preparation<'a> {
    settings: &'a DiskSettings,
    progress: &'a Progress,
    mounts: VolumeMounts,
}

impl Preparation<'_> {
    /// `disk_image` is the root of the mounted `disk.img`, if there is one.
    fn run(mut self, disk_image: Option<&Path>) -> Result<VolumeMounts, VolumeError> {
        let dir = volumes_dir(&self.settings.directory);
        let mut main = VolumeDisk::open(&dir)?;
        if let Some(root) = disk_image {
            main.plain.dir = root.join(CONTENT_DIR);
            // It includes the space of the volumes that are about to move in.
            if main.image.is_some() && !self.settings.volume_image {
                ballast::resize(root, 0).map_err(io_error(&dir))?;
            }
        }
        // This comes first, because it frees space on the main disk.
        if let Some(bulk) = &self.settings.bulk {
            match self.prepare_bulk_disk(bulk, &main) {
                Ok(mount) => self.mounts.bulk = Some(mount),
                Err(error) => self.disable_bulk(error),
            }
        }
        let target = self.select_target(&mut main, self.settings.limit.is_some())?;
        for source in main.locations() {
            transfer::move_all(&source, &target, self.progress)?;
            transfer::move_all(&source.bulk(), &target.bulk(), self.progress)?;
        }
        if self.settings.bulk.is_none()
            && let Err(error) = self.leave_previous_bulk_disk(&target.bulk())
        {
            self.disable_bulk(error);
        }
        if self.mounts.bulk.is_some() {
            // The sandbox could not create this mount point in a full image.
            create_private_dir(&target.bulk().dir).map_err(io_error(&dir))?;
        }
        if self.finish(main, self.settings.limit)? {
            self.mounts.image = Some(volume_image::path(&dir));
        }
        Ok(self.mounts)
    }

    fn disable_bulk(&mut self, error: VolumeError) {
        self.mounts.bulk = Some(BulkMount::Unavailable);
        self.mounts.problems.push(error);
    }

    fn prepare_bulk_disk(
        &mut self,
        dir: &Path,
        main: &VolumeDisk,
    ) -> Result<BulkMount, VolumeError> {
        bulk::check_bulk_disk(&self.settings.directory, dir)?;
        let mut disk = VolumeDisk::open(dir)?;
        // The owner may have created it.
        fs::set_permissions(dir, Permissions::from_mode(0o700)).map_err(io_error(dir))?;
        let target = self.select_target(&mut disk, false)?;
        self.leave_previous_bulk_disk(&target)?;
        let on_main_disk = main.locations().map(|location| location.bulk());
        for source in disk.locations().chain(on_main_disk) {
            transfer::move_all(&source, &target, self.progress)?;
        }
        if self.finish(disk, None)? {
            return Ok(BulkMount::Image(volume_image::path(dir)));
        }
        Ok(BulkMount::Directory(dir.into()))
    }

    /// Fetches the volumes from the last bulk directory, if the setting has changed.
    fn leave_previous_bulk_disk(&self, target: &Location) -> Result<(), VolumeError> {
        let directory = &self.settings.directory;
        match bulk::last_bulk_directory(directory) {
            Some(last) if !last.is_dir() => {
                // With volumes in the new directory, the disk only has another mount point.
                let volumes = transfer::entries(&target.dir).map_err(io_error(&target.disk))?;
                if self.settings.bulk.is_none() || volumes.is_empty() {
                    let record = directory.join(bulk::BULK_RECORD);
                    return Err(Cause::PreviousBulkAbsent { record }.at(&last));
                }
            }
            Some(last) if !transfer::is_same_directory(&last, &target.disk) => {
                let disk = VolumeDisk::open(&last)?;
                for source in disk.locations() {
                    transfer::move_all(&source, target, self.progress)?;
                }
                disk.remove_image()?;
            }
            _ => {}
        }
        bulk::record(directory, self.settings.bulk.as_deref())
    }

    /// Returns where the volumes of a disk belong, and creates the image if they need one. If that
    /// fails, they stay where they are. `is_limited`: they would otherwise be in `disk.img`.
    fn select_target(
        &mut self,
        disk: &mut VolumeDisk,
        is_limited: bool,
    ) -> Result<Location, VolumeError> {
        if !self.settings.volume_image {
            return Ok(disk.plain.clone());
        }
        if disk.image.is_none() {
            match create_image_if_needed(&disk.plain, is_limited) {
                Ok(true) => disk.mount_image()?,
                Ok(false) => {}
                Err(error) => self.mounts.problems.push(error),
            }
        }
        Ok(disk.in_image().unwrap_or_else(|| disk.plain.clone()))
    }

    /// Unmounts or deletes the disk's image. Returns whether it remains.
    fn finish(&self, disk: VolumeDisk, limit: Option<u64>) -> Result<bool, VolumeError> {
        let (Some(image), true) = (&disk.image, self.settings.volume_image) else {
            disk.remove_image()?;
            return Ok(false);
        };
        let path = volume_image::path(&disk.plain.disk);
        let used = volume_image::used_bytes(image.root()).map_err(io_error(&path))?;
        let max_free = limit.unwrap_or(u64::MAX).saturating_sub(used);
        volume_image::limit_free_space(&path, image.root(), max_free).map_err(io_error(&path))?;
        Ok(true)
    }
}

fn create_image_if_needed(plain: &Location, is_limited: bool) -> Result<bool, VolumeError> {
    let dir = &plain.disk;
    if !is_limited && volume_image::has_reflinks(dir).map_err(io_error(dir))? {
        return Ok(false);
    }
    for source in [plain, &plain.bulk()] {
        transfer::check_room(source, dir, volume_image::EMPTY_BYTES)
            .map_err(|error| Cause::NotMoved(error.to_string()).at(dir))?;
    }
    volume_image::create(dir)?;
    Ok(true)
}
