//! Lists the directories in [`VOLUMES`], whether or not the node runs.

use std::collections::BTreeSet;
use std::io;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use rustix::fs::FileType;

use super::private_mount::in_private_namespace;
use super::{
    BULK_DIR, BULK_VOLUMES, VOLUMES, WORK_DIR, has_volume_image, image, last_bulk_directory,
    path_via_init, transfer, volume_image, volumes_dir,
};
use crate::{Error, host_path};

/// Returns the paths of the directories, relative to [`VOLUMES`].
///
/// # Errors
/// Fails if a directory or an image cannot be read.
pub fn volume_directories(
    run_directory: &Path,
    directory: &Path,
) -> Result<BTreeSet<String>, Error> {
    if let Some(mounted) = path_via_init(run_directory, Path::new(VOLUMES)) {
        return list(&mounted);
    }
    // After an interrupted move, several locations may have data.
    let mut names = list_disk(&volumes_dir(directory))?;
    if let Some(bulk) = last_bulk_directory(directory) {
        names.extend(list_disk(&bulk)?.into_iter().map(in_bulk_dir));
    }
    let image = image(directory);
    if image.exists() {
        let list =
            |dir| list_image(&image, dir).map_err(|error| Error::file("list", &image, error));
        names.extend(list("")?);
        if names.remove(BULK_DIR) {
            names.extend(list(BULK_DIR)?.into_iter().map(in_bulk_dir));
        }
    }
    Ok(names)
}

/// Returns the paths, in a running sandbox, of the volumes that a move has set aside.
pub fn conflicting_volumes(run_directory: &Path) -> Vec<PathBuf> {
    let mounted = path_via_init(run_directory, Path::new(VOLUMES));
    let names = mounted.and_then(|dir| list(&dir).ok()).unwrap_or_default();
    names
        .iter()
        .filter(|name| name.contains(transfer::CONFLICT_MARK))
        .map(|name| Path::new(VOLUMES).join(name))
        .collect()
}

/// Like [`host_path`], but for a volume on the bulk disk or in the volume image, returns that
/// directory or file.
pub fn host_location(directory: &Path, inside: &Path) -> Option<PathBuf> {
    if inside.starts_with(BULK_VOLUMES)
        && let Some(bulk) = last_bulk_directory(directory)
    {
        return Some(bulk);
    }
    if inside.starts_with(VOLUMES) && has_volume_image(directory) {
        return Some(volume_image::path(&volumes_dir(directory)));
    }
    host_path(directory, inside)
}

fn in_bulk_dir(name: String) -> String {
    format!("{BULK_DIR}/{name}")
}

/// Lists a host directory, and the volume image in it.
fn list_disk(dir: &Path) -> Result<BTreeSet<String>, Error> {
    let mut names = list(dir)?;
    if volume_image::is_in_use(dir) {
        let listed = in_private_namespace(|| {
            let image = volume_image::mount_privately(dir)?;
            list(&image.root().join(volume_image::CONTENT_DIR))
        });
        names.extend(listed.map_err(|error| Error::file("list", dir, error))??);
    }
    Ok(names)
}

fn list(path: &Path) -> Result<BTreeSet<String>, Error> {
    let mut names = BTreeSet::new();
    for subdirectory in ["", BULK_DIR].map(Path::new) {
        let dir = path.join(subdirectory);
        for name in transfer::entries(&dir).map_err(|error| Error::file("list", &dir, error))? {
            if name != WORK_DIR && dir.join(&name).is_dir() {
                names.insert(subdirectory.join(name).display().to_string());
            }
        }
    }
    Ok(names)
}

/// Lists a directory below the volumes in `disk.img`.
fn list_image(image: &Path, dir: &str) -> io::Result<BTreeSet<String>> {
    // -c skips the allocation bitmaps, which a listing does not need.
    let output = Command::new("debugfs")
        .args(["-c", "-R", &format!("ls -p /volumes/{dir}")])
        .arg(image)
        .env("LC_ALL", "C")
        .stdin(Stdio::null())
        .output()
        .map_err(|error| io::Error::other(format!("cannot run debugfs (e2fsprogs): {error}")))?;
    let listing = String::from_utf8_lossy(&output.stdout);
    let errors = String::from_utf8_lossy(&output.stderr);
    // debugfs exits with 0 on errors too. An image that was never mounted has no such directory
    // yet.
    if listing.trim().is_empty() && !errors.contains("File not found") {
        return Err(io::Error::other(errors.trim().replace('\n', "; ")));
    }
    Ok(listing.lines().filter_map(directory_name).collect())
}

/// Parses `/INODE/MODE/UID/GID/NAME/SIZE/`.
fn directory_name(line: &str) -> Option<String> {
    let [_, _, mode, _, _, name, ..] = line.split('/').collect::<Vec<_>>()[..] else {
        return None;
    };
    let kind = FileType::from_raw_mode(u32::from_str_radix(mode, 8).ok()?);
    (kind == FileType::Directory && ![".", "..", WORK_DIR].contains(&name)).then(|| name.to_owned())
}
