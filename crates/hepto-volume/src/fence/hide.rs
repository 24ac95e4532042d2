//! Hides a volume's directory, so that no new pod can mount it.
//!
//! The directory is renamed, which survives a reboot. An empty regular file takes its name:
//! otherwise kubelet would create an empty directory for a `hostPath` volume, and the application
//! would start without its data. Every function is idempotent and continues after a crash.

use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

use hepto_base::atomic_file;
use rustix::fs::{CWD, RenameFlags, renameat_with};

/// Returns the path of a directory while it is hidden.
pub fn hidden_path(directory: &Path) -> PathBuf {
    directory.with_added_extension("fenced")
}

/// Whether `path` is a directory and not a symlink.
pub fn is_directory(path: &Path) -> bool {
    fs::symlink_metadata(path).is_ok_and(|metadata| metadata.is_dir())
}

/// Returns where a directory is now.
pub fn locate(directory: &Path) -> PathBuf {
    Some(hidden_path(directory))
        .filter(|hidden| is_directory(hidden))
        .unwrap_or_else(|| directory.to_owned())
}

/// Hides a directory, if it exists.
pub fn hide(directory: &Path) -> io::Result<()> {
    let hidden = hidden_path(directory);
    if is_directory(&hidden) || !is_directory(directory) {
        return Ok(());
    }
    if File::create(&hidden).is_err() || exchange(directory, &hidden).is_err() {
        // The disk is full, or the file system cannot exchange names.
        atomic_file::remove(&hidden)?;
        fs::rename(directory, &hidden)?;
        let _ = File::create_new(directory);
    }
    sync_parent(directory)
}

/// Reverts [`hide`].
pub fn reveal(directory: &Path) -> io::Result<()> {
    let hidden = hidden_path(directory);
    if !is_directory(&hidden) {
        // Checked first, because unlink(2) fails on a read-only file system in any case.
        return match hidden.is_file() {
            true => atomic_file::remove(&hidden),
            false => Ok(()),
        };
    }
    move_into_place(&hidden, directory)
}

/// Renames `source` to `directory`, where there may be a placeholder or an empty directory.
pub fn move_into_place(source: &Path, directory: &Path) -> io::Result<()> {
    match fs::rename(source, directory) {
        Err(error) if error.kind() == ErrorKind::NotADirectory => {
            if exchange(source, directory).is_ok() {
                fs::remove_file(source)?;
            } else {
                fs::remove_file(directory)?;
                fs::rename(source, directory)?;
            }
        }
        result => result?,
    }
    sync_parent(directory)
}

/// Moves a directory, hidden or not, to `target` and leaves the placeholder.
pub fn set_aside(directory: &Path, target: &Path) -> io::Result<()> {
    if is_directory(target) {
        return Ok(());
    }
    hide(directory)?;
    let hidden = hidden_path(directory);
    if is_directory(&hidden) {
        fs::rename(&hidden, target)?;
        sync_parent(directory)?;
    }
    Ok(())
}

fn exchange(a: &Path, b: &Path) -> io::Result<()> {
    Ok(renameat_with(CWD, a, CWD, b, RenameFlags::EXCHANGE)?)
}

fn sync_parent(path: &Path) -> io::Result<()> {
    File::open(atomic_file::folder(path))?.sync_all()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn volume() -> (tempfile::TempDir, PathBuf) {
        let parent = tempfile::tempdir().unwrap();
        let directory = parent.path().join("pvc-1_blog_data.v2");
        fs::create_dir(&directory).unwrap();
        fs::write(directory.join("file"), "data").unwrap();
        (parent, directory)
    }

    #[test]
    fn hidden_directory_cannot_be_recreated() {
        let (parent, directory) = volume();
        for _ in 0..2 {
            hide(&directory).unwrap();
            assert!(fs::create_dir_all(&directory).is_err());
        }
        for _ in 0..2 {
            reveal(&directory).unwrap();
            assert_eq!(fs::read(directory.join("file")).unwrap(), b"data");
            assert_eq!(fs::read_dir(parent.path()).unwrap().count(), 1);
        }
    }

    #[test]
    fn interrupted_steps_are_completed() {
        let (parent, directory) = volume();
        File::create(hidden_path(&directory)).unwrap();
        hide(&directory).unwrap();
        // The placeholder was never written, and kubelet has created an empty directory.
        fs::remove_file(&directory).unwrap();
        fs::create_dir(&directory).unwrap();
        reveal(&directory).unwrap();
        assert!(directory.join("file").exists());

        let target = parent.path().join("kept");
        set_aside(&directory, &target).unwrap();
        set_aside(&directory, &target).unwrap();
        assert!(target.join("file").exists() && directory.is_file());
    }
}
