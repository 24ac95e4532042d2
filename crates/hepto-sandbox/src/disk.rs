//! The room that the host's owner grants pods on his disk: a file system of the node's own, in one file of its folder.
//!
//! In it lie what pods fill: images, containers, volumes and logs. So they meet its end, and not that of the host's disk; and kubelet,
//! which counts the file system, makes room in time by removing images and pods. What the node itself needs lies outside: its identity,
//! k3s with its datastore, snapshots. Why it is done so: docs/decisions/024-disk.md.
//!
//! [`prepare`] makes the file before a sandbox starts, and moves what there is into it or out of it. The node's init mounts it. [`keep`]
//! looks after it while the node runs.

mod copy;
mod image;
mod keep;
mod loop_device;
mod volumes;

use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::os::fd::OwnedFd;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use rustix::fs::{FlockOperation, flock, statvfs};

pub use copy::Progress;
use copy::{Copy, size};
pub(super) use image::locked;
pub use keep::{Room, Standing, inside, keep};
pub use volumes::volume_directories;

use super::{Error, has_cap_sys_resource, outside};

/// Where k3s's local-path provisioner keeps volumes, as the node sees it.
pub const VOLUMES: &str = "/var/lib/rancher/k3s/storage";

/// What lies in the file system: its folder there, and the path in the node.
pub(super) const FOLDERS: [(&str, &str); 4] = [
    ("kubelet", "/var/lib/kubelet"),
    ("containerd", "/var/lib/rancher/k3s/agent/containerd"),
    ("volumes", VOLUMES),
    ("logs", "/var/log/pods"),
];
/// Inside: where the whole file system is mounted.
pub(super) const PLACE: &str = "/run/hepto/disk";

/// The file, in the node's folder.
const IMAGE: &str = "disk.img";
/// It, as long as it is not whole.
const DRAFT: &str = "disk.img.new";
/// It, when its contents lie in [`OUT`].
const EMPTIED: &str = "disk.img.old";
/// Copies of what is in the file, on their way out of it.
const OUT: &str = "disk.out";
/// What was copied into the file, on its way to be removed.
const COPIED: &str = "disk.copied";
/// Where the file is mounted meanwhile, seen by nobody else.
const MOUNTED: &str = "disk.mounted";
/// What stays free of the host's disk beside a copy.
const SPARE: u64 = 256 << 20;

/// Where the file lies.
pub(super) fn image(directory: &Path) -> PathBuf {
    directory.join(IMAGE)
}

/// Whether a sandbox can start with this limit as it is; [`prepare`] is needed first where not.
pub fn is_prepared(directory: &Path, limit: Option<u64>) -> bool {
    let is_there = |name: &str| directory.join(name).exists();
    is_there(IMAGE) == limit.is_some() && !is_there(EMPTIED) && !is_there(COPIED)
}

/// Makes the node's folder ready for a sandbox with this limit. No sandbox may run. It takes long where there is much to move, and can be
/// cut short at any moment: what pods have lies whole in one place or the other, and the next call goes on.
///
/// # Errors
/// When there is too little room, or this machine cannot make or mount such a file. Nothing has changed then.
pub fn prepare(directory: &Path, limit: Option<u64>, progress: &Progress) -> Result<(), Error> {
    let disk = Disk(directory);
    disk.finish()?;
    match (limit, image(directory).exists()) {
        (None, false) => Ok(()),
        (Some(limit), true) => image::check(&image(directory), limit),
        (Some(limit), false) => disk.move_in(limit, progress),
        (None, true) => disk.move_out(progress),
    }
}

/// The file, if it holds something of what seems to lie at `path` in the node's folder: the host sees an empty folder there.
pub fn holding(directory: &Path, path: &Path) -> Option<PathBuf> {
    let overlaps = |(_, folder): (_, PathBuf)| folder.starts_with(path) || path.starts_with(folder);
    Some(image(directory)).filter(|image| image.exists() && Disk(directory).folders().any(overlaps))
}

/// What the file takes of the host's disk, bytes; 0 where there is none.
pub fn taken(directory: &Path) -> u64 {
    fs::metadata(image(directory)).map_or(0, |file| file.blocks() * 512)
}

/// The size of the file system in the file, in bytes; `None` if there is no file.
pub fn image_size(directory: &Path) -> Option<u64> {
    fs::metadata(image(directory)).ok().map(|file| file.len())
}

/// Whether a higher limit applies without a restart of the node. The kernel requires CAP_SYS_RESOURCE (`ext4_resize_begin`).
pub fn can_grow_online() -> bool {
    has_cap_sys_resource()
}

/// The supplementary group that lets the node's programs use the reserved blocks, if they need one.
///
/// CAP_SYS_RESOURCE grants the same, and is preferred: overlayfs writes for containers with the credentials of the process that
/// mounted it, and drops that capability from them, but not the groups.
pub(super) fn reserve_group() -> Option<u32> {
    (!has_cap_sys_resource()).then_some(image::GROUP)
}

/// Whether this node has reserved blocks that its programs use through a group. Whatever mounts a container's root file system has to
/// leave that group first.
pub fn reserves_by_group(directory: &Path) -> bool {
    reserve_group().is_some() && image(directory).exists()
}

/// Tries whether this machine can make and mount such a file, in an empty folder.
///
/// # Errors
/// Why not.
pub fn try_out(folder: &Path) -> Result<(), Error> {
    let path = folder.join(IMAGE);
    image::make(&path, 64 << 20)?;
    image::with_mounted(&path, &folder.join(MOUNTED), |_| Ok(()))
}

/// Whether no loop device has the file, if there is one.
pub(super) fn is_released(directory: &Path) -> bool {
    let is_free = |file| flock(file, FlockOperation::NonBlockingLockShared).is_ok();
    File::open(image(directory)).map_or(true, is_free)
}

/// Mounts the opened file in the node, over the places of [`FOLDERS`].
pub(super) fn mount_inside(
    file: &OwnedFd,
    bind: impl Fn(&Path, &Path) -> io::Result<()>,
) -> io::Result<()> {
    let place = Path::new(PLACE);
    fs::create_dir_all(place)?;
    image::mount_at(file, place)?;
    for (name, target) in FOLDERS {
        let folder = place.join(name);
        fs::create_dir_all(&folder)?;
        bind(&folder, Path::new(target))?;
    }
    Ok(())
}

/// A node's folder.
struct Disk<'a>(&'a Path);

impl Disk<'_> {
    fn path(&self, name: &str) -> PathBuf {
        self.0.join(name)
    }

    /// Where a folder lies without the file.
    fn plain(&self, inside: &str) -> PathBuf {
        outside(self.0, Path::new(inside)).expect("each lies in one of the node's folders")
    }

    /// The same for all, each with its name in the file.
    fn folders(&self) -> impl Iterator<Item = (&'static str, PathBuf)> {
        FOLDERS
            .iter()
            .map(|(name, inside)| (*name, self.plain(inside)))
    }

    /// Goes on with what was cut short after it was decided, and removes what was cut short before.
    fn finish(&self) -> Result<(), Error> {
        if self.path(EMPTIED).exists() {
            self.place()?;
        }
        if self.path(COPIED).exists() && self.path(IMAGE).exists() {
            self.clear()?;
        }
        let draft = self.path(DRAFT);
        if draft.exists() {
            // A killed process may have left a mkfs that still writes to it.
            locked(&draft)?;
        }
        // Never what is in it, should it be mounted.
        let _ = fs::remove_dir(self.path(MOUNTED));
        for name in [DRAFT, OUT, COPIED] {
            self.remove(&self.path(name))?;
        }
        Ok(())
    }

    fn move_in(&self, limit: u64, progress: &Progress) -> Result<(), Error> {
        let draft = self.path(DRAFT);
        let bytes = total(self.0, self.folders().map(|(_, folder)| folder))?;
        self.expect_room(bytes)?;
        image::make(&draft, limit)?;
        image::with_mounted(&draft, &self.path(MOUNTED), |root| {
            let room = free(root)?;
            if bytes > room {
                return Err(Error::DiskSmall { used: bytes, room });
            }
            progress.begin(bytes);
            let mut copy = Copy::new(progress);
            for (name, folder) in self.folders().filter(|(_, folder)| folder.exists()) {
                copy.copy(&folder, &root.join(name))
                    .map_err(|error| Error::disk("move", &folder, error))?;
            }
            Ok(())
        })?;
        // From the second step on the file counts.
        let copied = self.path(COPIED);
        fs::create_dir_all(&copied).map_err(|error| Error::disk("make", &copied, error))?;
        self.rename(&draft, &self.path(IMAGE))?;
        self.clear()
    }

    /// Removes what lies in the file now.
    fn clear(&self) -> Result<(), Error> {
        let copied = self.path(COPIED);
        for (name, folder) in self.folders().filter(|(_, folder)| folder.exists()) {
            let target = copied.join(name);
            if !target.exists() {
                self.rename(&folder, &target)?;
            }
        }
        self.remove(&copied)
    }

    fn move_out(&self, progress: &Progress) -> Result<(), Error> {
        let (image, out) = (self.path(IMAGE), self.path(OUT));
        image::check(&image, 0)?;
        image::with_mounted(&image, &self.path(MOUNTED), |root| {
            let bytes = total(root, FOLDERS.iter().map(|(name, _)| root.join(name)))?;
            self.expect_room(bytes)?;
            progress.begin(bytes);
            fs::create_dir_all(&out).map_err(|error| Error::disk("make", &out, error))?;
            let mut copy = Copy::new(progress);
            for (name, _) in FOLDERS.iter().filter(|(name, _)| root.join(name).exists()) {
                copy.copy(&root.join(name), &out.join(name))
                    .map_err(|error| Error::disk("move", &image, error))?;
            }
            File::open(&out)
                .and_then(|out| Ok(rustix::fs::syncfs(out)?))
                .map_err(|error| Error::disk("write", &out, error))
        })?;
        // From here on the copies count.
        self.rename(&image, &self.path(EMPTIED))?;
        self.place()
    }

    /// Puts what came out of the file where it belongs without one.
    fn place(&self) -> Result<(), Error> {
        let out = self.path(OUT);
        for (name, folder) in self.folders().filter(|(name, _)| out.join(name).exists()) {
            // Empty, but where an earlier hepto-node ran meanwhile, which knows of no such file.
            if folder.exists() && fs::remove_dir(&folder).is_err() {
                let aside = folder.with_extension(format!("before-{}", seconds()));
                self.rename(&folder, &aside)?;
            }
            let parent = folder.parent().unwrap_or(self.0);
            fs::create_dir_all(parent).map_err(|error| Error::disk("make", parent, error))?;
            self.rename(&out.join(name), &folder)?;
        }
        self.remove(&out)?;
        self.remove(&self.path(EMPTIED))
    }

    /// Whether there is room on the host's disk for a copy.
    fn expect_room(&self, bytes: u64) -> Result<(), Error> {
        let free = free(self.0)?;
        match bytes == 0 || bytes + SPARE <= free {
            true => Ok(()),
            false => Err(Error::DiskRoom {
                storage: self.0.into(),
                needed: bytes + SPARE,
                free,
            }),
        }
    }

    /// Renames, and waits until that is on the disk.
    fn rename(&self, from: &Path, to: &Path) -> Result<(), Error> {
        let renamed = fs::rename(from, to).and_then(|()| {
            let folders = [from.parent(), to.parent()];
            let mut folders = folders.into_iter().flatten();
            folders.try_for_each(|folder| File::open(folder)?.sync_all())
        });
        renamed.map_err(|error| Error::disk("move", from, error))
    }

    fn remove(&self, path: &Path) -> Result<(), Error> {
        let removed = match path.is_dir() {
            true => fs::remove_dir_all(path),
            false => fs::remove_file(path),
        };
        match removed {
            Err(error) if error.kind() != ErrorKind::NotFound => {
                Err(Error::disk("remove", path, error))
            }
            _ => Ok(()),
        }
    }
}

/// How many bytes these folders take, which all have to lie on the disk of `home`.
fn total(home: &Path, mut folders: impl Iterator<Item = PathBuf>) -> Result<u64, Error> {
    let disk = fs::metadata(home).map_err(|error| Error::disk("look at", home, error))?;
    folders.try_fold(0, |sum, folder| {
        let size =
            size(&folder, disk.dev()).map_err(|error| Error::disk("move", &folder, error))?;
        Ok(sum + size)
    })
}

fn free(path: &Path) -> Result<u64, Error> {
    let found = statvfs(path).map_err(|error| Error::disk("look at", path, error))?;
    Ok(found.f_bavail * found.f_frsize)
}

fn seconds() -> u64 {
    let now = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH);
    now.unwrap_or_default().as_secs()
}
