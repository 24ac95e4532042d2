//! Moves volumes between two directories of a stopped node, one volume at a time. On one disk, that
//! needs only as much free space as the largest volume.
//!
//! A volume is copied under a temporary name, verified and renamed. Only then is the original renamed
//! and deleted. So after a crash, every volume is complete under its own name in at least one of the
//! directories, and a move in either direction can follow.

use std::ffi::{OsStr, OsString};
use std::fs::{self, DirBuilder, File};
use std::io::{self, ErrorKind, Read};
use std::os::unix::fs::{DirBuilderExt, MetadataExt};
use std::path::{Path, PathBuf};

use hepto_base::Timestamp;
use rustix::fs::{statvfs, syncfs};

use super::copy::{Copier, Progress, size, sorted_names};
use super::{BULK_DIR, HOST_MARGIN_BYTES, WORK_DIR, remove_tree, rename_durably, volume_image};
use crate::volume_error::{Cause, VolumeError, io_error};

/// An incomplete copy, or an original that is being deleted.
const TEMPORARY: &str = ".hepto-transfer";
/// In the name of a volume that was set aside for another of the same name.
pub const CONFLICT_MARK: &str = ".conflict-";

/// A directory with volumes.
#[derive(Clone, PartialEq)]
pub struct Location {
    pub dir: PathBuf,
    /// A directory on the host's disk that stores them. `dir` may be inside an image.
    pub disk: PathBuf,
}

impl Location {
    /// The bulk volumes of a node without bulk storage.
    pub fn bulk(&self) -> Location {
        Location {
            dir: self.dir.join(BULK_DIR),
            disk: self.disk.clone(),
        }
    }

    /// Returns the disk usage of each entry. Fails if a disk is mounted inside.
    fn sizes(&self) -> Result<Vec<u64>, VolumeError> {
        let measure = |name: &OsString| size(&self.dir.join(name), device(&self.dir)?);
        let sizes = entries(&self.dir).and_then(|names| names.iter().map(measure).collect());
        sizes.map_err(io_error(&self.disk))
    }
}

/// Creates a directory that only root can enter, because the volumes in it have mode 0777.
pub fn create_private_dir(path: &Path) -> io::Result<()> {
    DirBuilder::new().recursive(true).mode(0o700).create(path)
}

/// Lists the volumes in a directory, and the files that accompany them. It may be missing.
pub fn entries(dir: &Path) -> io::Result<Vec<OsString>> {
    let mut names = match sorted_names(dir) {
        Err(error) if error.kind() == ErrorKind::NotFound => Vec::new(),
        names => names?,
    };
    names.retain(|name| name != BULK_DIR && name != TEMPORARY && !volume_image::is_own_file(name));
    Ok(names)
}

fn device(path: &Path) -> io::Result<u64> {
    Ok(fs::metadata(path)?.dev())
}

/// Checks that the volumes of `from` can be moved to `disk` with `extra` bytes to spare, and returns
/// their size.
pub fn check_room(from: &Location, disk: &Path, extra: u64) -> Result<u64, VolumeError> {
    let sizes = from.sizes()?;
    let Some(largest) = sizes.iter().copied().max() else {
        return Ok(0);
    };
    let total = sizes.iter().sum();
    let failed = io_error(disk);
    let is_same_disk = device(&from.disk).map_err(failed)? == device(disk).map_err(failed)?;
    let needed = HOST_MARGIN_BYTES + extra + if is_same_disk { largest } else { total };
    let stat = statvfs(disk).map_err(|error| failed(error.into()))?;
    let free = stat.f_bavail * stat.f_frsize;
    if free < needed {
        return Err(Cause::NoRoom { needed, free }.at(disk));
    }
    Ok(total)
}

/// Moves all [`entries`] of `from` to `to`.
pub fn move_all(from: &Location, to: &Location, progress: &Progress) -> Result<(), VolumeError> {
    let failed = io_error(&to.disk);
    for location in [from, to] {
        remove_tree(&location.dir.join(TEMPORARY)).map_err(io_error(&location.disk))?;
    }
    if is_same_directory(&from.dir, &to.dir) {
        return Ok(());
    }
    progress.begin(check_room(from, &to.disk, 0)?);
    for name in entries(&from.dir).map_err(failed)? {
        move_entry(&from.dir, &to.dir, &name, progress).map_err(failed)?;
    }
    Ok(())
}

/// Whether two paths lead to one directory, possibly through a symlink or a bind mount.
pub fn is_same_directory(one: &Path, other: &Path) -> bool {
    match (fs::metadata(one), fs::metadata(other)) {
        (Ok(one), Ok(other)) => one.dev() == other.dev() && one.ino() == other.ino(),
        _ => false,
    }
}

fn move_entry(from: &Path, to: &Path, name: &OsStr, progress: &Progress) -> io::Result<()> {
    let source = from.join(name);
    let target = to.join(name);
    create_private_dir(to)?;
    // syncfs reports only the errors that occur after the open.
    let file_system = File::open(to)?;
    if target.symlink_metadata().is_ok() && has_same_content(&source, &target)? {
        syncfs(&file_system)?;
    } else {
        let copy = to.join(TEMPORARY);
        Copier::new(progress).copy(&source, &copy)?;
        install(&copy, &target)?;
    }
    let original = from.join(TEMPORARY);
    rename_durably(&source, &original)?;
    remove_tree(&original)?;
    // The next volume may need this space.
    Ok(syncfs(File::open(from)?)?)
}

/// Gives a complete copy its name. It comes from the place that was in use last, so it takes
/// precedence over a volume that is there already, unless it has no files.
fn install(copy: &Path, target: &Path) -> io::Result<()> {
    if target.symlink_metadata().is_err() {
        return rename_durably(copy, target);
    }
    if target.ends_with(WORK_DIR) {
        return merge_work_directory(copy, target);
    }
    let mut aside = target.to_owned();
    while aside.symlink_metadata().is_ok() {
        aside
            .as_mut_os_string()
            .push(format!("{CONFLICT_MARK}{}", Timestamp::now().0));
    }
    if !copy.is_dir() || sorted_names(copy)?.is_empty() {
        return rename_durably(copy, &aside);
    }
    rename_durably(target, &aside)?;
    rename_durably(copy, target)
}

/// Its subdirectories have records and caches for each volume. Those of other volumes must stay.
fn merge_work_directory(copy: &Path, target: &Path) -> io::Result<()> {
    for purpose in sorted_names(copy)? {
        let from = copy.join(&purpose);
        let to = target.join(&purpose);
        if !from.is_dir() || !to.is_dir() {
            rename_durably(&from, &to)?;
            continue;
        }
        for name in sorted_names(&from)? {
            remove_tree(&to.join(&name))?;
            rename_durably(&from.join(&name), &to.join(&name))?;
        }
    }
    remove_tree(copy)
}

fn has_same_content(one: &Path, other: &Path) -> io::Result<bool> {
    let kind = one.symlink_metadata()?.file_type();
    if kind != other.symlink_metadata()?.file_type() {
        return Ok(false);
    }
    if kind.is_symlink() {
        return Ok(one.read_link()? == other.read_link()?);
    }
    if kind.is_file() {
        return has_same_bytes(&File::open(one)?, &File::open(other)?);
    }
    if kind.is_dir() {
        let names = sorted_names(one)?;
        if names != sorted_names(other)? {
            return Ok(false);
        }
        for name in names {
            if !has_same_content(&one.join(&name), &other.join(&name))? {
                return Ok(false);
            }
        }
    }
    Ok(true)
}

fn has_same_bytes(one: &File, other: &File) -> io::Result<bool> {
    let next_chunk = |file: &File| {
        let mut chunk = Vec::new();
        file.take(8 << 20).read_to_end(&mut chunk).map(|_| chunk)
    };
    loop {
        let chunk = next_chunk(one)?;
        if chunk != next_chunk(other)? {
            return Ok(false);
        }
        if chunk.is_empty() {
            return Ok(true);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn location(dir: PathBuf, files: &[(&str, &str)]) -> Location {
        for (name, content) in files {
            let path = dir.join(name);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, content).unwrap();
        }
        let disk = dir.clone();
        Location { dir, disk }
    }

    #[test]
    fn name_conflict_drops_the_source_only_if_it_is_identical() {
        let temp = tempfile::tempdir().unwrap();
        let from = [
            ("a/f", "same"),
            ("b/f", "current"),
            ("c/f", ""),
            ("c/g", "more"),
        ];
        let from = location(temp.path().join("from"), &from);
        let to = [("a/f", "same"), ("b/f", "stale"), ("c/f", "")];
        let to = location(temp.path().join("to"), &to);
        for name in entries(&from.dir).unwrap() {
            move_entry(&from.dir, &to.dir, &name, &Progress::default()).unwrap();
        }
        assert!(sorted_names(&from.dir).unwrap().is_empty());
        let read = |name| fs::read_to_string(to.dir.join(name).join("f")).unwrap();
        let contents: Vec<_> = sorted_names(&to.dir)
            .unwrap()
            .into_iter()
            .map(read)
            .collect();
        assert_eq!(contents, ["same", "current", "stale", "", ""]);
    }

    #[test]
    fn placeholder_displaces_no_volume_and_records_are_merged() {
        let temp = tempfile::tempdir().unwrap();
        let from = [("a", ""), (".hepto/identity/b", "current")];
        let from = location(temp.path().join("from"), &from);
        let to = [
            ("a/f", "data"),
            (".hepto/identity/a", "kept"),
            (".hepto/identity/b", "stale"),
        ];
        let to = location(temp.path().join("to"), &to);
        move_all(&from, &to, &Progress::default()).unwrap();
        let read = |name| fs::read_to_string(to.dir.join(name)).unwrap();
        let contents = ["a/f", ".hepto/identity/a", ".hepto/identity/b"].map(read);
        assert_eq!(contents, ["data", "kept", "current"]);
    }

    #[test]
    fn another_path_to_the_same_directory_deletes_nothing() {
        let temp = tempfile::tempdir().unwrap();
        let from = location(temp.path().join("from"), &[("a/f", "only copy")]);
        let alias = location(temp.path().join("alias"), &[]);
        std::os::unix::fs::symlink(&from.dir, &alias.dir).unwrap();
        move_all(&from, &alias, &Progress::default()).unwrap();
        assert!(from.dir.join("a/f").exists());
    }
}
