//! Empty files and directories that are created on the host as mount points for nodes.
//!
//! All nodes of a host share them, and only the last one may remove them: removing a mount point
//! detaches every mount on it, in any mount namespace. So each carries an extended attribute that
//! marks it as ours, and each node's init holds a shared lock on those that it uses, which the
//! kernel drops when init dies. Marker and lock are on the inode itself, so even nodes that do not
//! share /run see them.

use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use rustix::fs::{
    CWD, FlockOperation, RenameFlags, XattrFlags, fgetxattr, flock, fsetxattr, renameat_with,
};

use super::Error;

/// Only a process with CAP_SYS_ADMIN sees a `trusted.` attribute, xattr(7).
const MARKER_XATTR: &str = "trusted.hepto.mountpoint";
/// An attempt only fails if another node starts or stops at the same moment.
const MAX_ATTEMPTS: u32 = 100;

/// Locks a node's mount points until dropped.
pub struct Claim {
    _locks: Vec<File>,
}

/// Creates the missing `mount_points` (path, and whether it is a directory), and locks those that
/// carry the marker.
pub fn claim(mount_points: &[(PathBuf, bool)]) -> Result<Claim, Error> {
    let mut locks = Vec::new();
    for (path, is_dir) in mount_points {
        let claimed = claim_one(path, *is_dir)
            .map_err(|error| Error::file(Error::MOUNT_POINT, path, error))?;
        locks.extend(claimed);
    }
    Ok(Claim { _locks: locks })
}

fn claim_one(path: &Path, is_dir: bool) -> io::Result<Option<File>> {
    for _ in 0..MAX_ATTEMPTS {
        match File::open(path) {
            Ok(file) if !is_marked(&file) => return Ok(None),
            Ok(file) => {
                flock(&file, FlockOperation::LockShared)?;
                // It may have been removed between the two calls.
                if is_still_at(&file, path) {
                    return Ok(Some(file));
                }
            }
            Err(error) if error.kind() == ErrorKind::NotFound => create(path, is_dir)?,
            Err(error) => return Err(error),
        }
    }
    Err(io::Error::other("other nodes keep removing it"))
}

/// Creates and marks a path and its missing parents. A lost race is not an error: the caller
/// retries.
fn create(path: &Path, is_dir: bool) -> io::Result<()> {
    if let Some(parent) = path.parent().filter(|parent| !parent.exists()) {
        create(parent, true)?;
    }
    // Use a temporary name, so that the final path never exists without the marker.
    let Some(name) = path.file_name() else {
        return Ok(());
    };
    let uuid = fs::read_to_string("/proc/sys/kernel/random/uuid")?;
    let temp = path.with_file_name(format!(".hepto-{}-{}", uuid.trim(), name.display()));
    let created = if is_dir {
        fs::create_dir(&temp)
    } else {
        File::create_new(&temp).map(drop)
    };
    let renamed = created.and_then(|()| {
        match fsetxattr(File::open(&temp)?, MARKER_XATTR, b"1", XattrFlags::empty()) {
            // On a file system without extended attributes, the mount point is never removed.
            Err(error) if error != rustix::io::Errno::OPNOTSUPP => return Err(error.into()),
            _ => {}
        }
        Ok(renameat_with(
            CWD,
            &temp,
            CWD,
            path,
            RenameFlags::NOREPLACE,
        )?)
    });
    if renamed.is_err() {
        let _ = if is_dir {
            fs::remove_dir(&temp)
        } else {
            fs::remove_file(&temp)
        };
    }
    match renamed {
        // Another node created the path first or removed the parent; the caller retries.
        Err(error) if matches!(error.kind(), ErrorKind::AlreadyExists | ErrorKind::NotFound) => {
            Ok(())
        }
        renamed => renamed,
    }
}

/// Whether the opened file is still at `path`. This stays true while the caller holds a lock,
/// because removal requires the exclusive lock.
fn is_still_at(file: &File, path: &Path) -> bool {
    let inode = |metadata: io::Result<fs::Metadata>| {
        metadata
            .ok()
            .map(|metadata| (metadata.dev(), metadata.ino()))
    };
    let opened = inode(file.metadata());
    opened.is_some() && opened == inode(fs::metadata(path))
}

fn is_marked(file: &File) -> bool {
    fgetxattr(file, MARKER_XATTR, &mut [0_u8; 8][..]).is_ok()
}

/// Removes the `mount_points` and their parents that carry the marker and that no node uses any
/// more. Returns every error.
pub fn release(mount_points: &[(PathBuf, bool)]) -> Vec<Error> {
    let mut errors = Vec::new();
    for (mount_point, _) in mount_points {
        for path in mount_point.ancestors() {
            match release_one(path) {
                Ok(true) => {}
                Ok(false) => break,
                Err(error) => {
                    errors.push(Error::file("remove the mount point", path, error));
                    break;
                }
            }
        }
    }
    errors
}

/// Returns whether the path is gone.
fn release_one(path: &Path) -> io::Result<bool> {
    let file = match File::open(path) {
        Ok(file) => file,
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(true),
        // We did not create a path that cannot be opened.
        Err(_) => return Ok(false),
    };
    remove(path, &file)
}

/// Like [`release_one`], for a file that was opened at `path`.
fn remove(path: &Path, file: &File) -> io::Result<bool> {
    if !is_marked(file) || flock(file, FlockOperation::NonBlockingLockExclusive).is_err() {
        return Ok(false);
    }
    // Between the open and the lock, another node may have removed it, and a third may have
    // recreated it and be using it.
    if !is_still_at(file, path) {
        return Ok(!path.exists());
    }
    let entry = file.metadata()?;
    let removed = match (entry.is_dir(), entry.len()) {
        (true, _) => fs::remove_dir(path),
        (false, 0) => fs::remove_file(path),
        // Something else has written to it, so it is no longer ours.
        (false, _) => return Ok(false),
    };
    match removed {
        Ok(()) => Ok(true),
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(true),
        Err(error) if error.kind() == ErrorKind::DirectoryNotEmpty => Ok(false),
        Err(error) => Err(error),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn mount_points(host: &Path) -> Vec<(PathBuf, bool)> {
        vec![
            (host.join("opt/cni"), true),
            (host.join("etc/machine-id"), false),
        ]
    }

    #[test]
    fn as_root_last_node_removes_mount_points() {
        let host = tempfile::tempdir().unwrap();
        let mount_points = mount_points(host.path());
        let first = claim(&mount_points).unwrap();
        let second = claim(&mount_points).unwrap();
        drop(first);
        assert_eq!(release(&mount_points), []);
        assert!(
            host.path().join("opt/cni").is_dir() && host.path().join("etc/machine-id").is_file()
        );
        drop(second);
        assert_eq!(release(&mount_points), []);
        assert_eq!(fs::read_dir(host.path()).unwrap().count(), 0);
    }

    #[test]
    fn as_root_preexisting_and_filled_paths_are_kept() {
        let host = tempfile::tempdir().unwrap();
        let mount_points = mount_points(host.path());
        fs::create_dir(host.path().join("etc")).unwrap();
        drop(claim(&mount_points).unwrap());
        fs::write(host.path().join("opt/other"), "").unwrap();
        fs::write(host.path().join("etc/machine-id"), "0123").unwrap();
        assert_eq!(release(&mount_points), []);
        assert!(
            host.path().join("etc/machine-id").is_file() && host.path().join("opt/other").is_file()
        );
        assert!(!host.path().join("opt/cni").exists());
        fs::remove_file(host.path().join("etc/machine-id")).unwrap();
        drop(claim(&mount_points).unwrap());
        assert_eq!(release(&mount_points), []);
        assert!(
            host.path().join("etc").is_dir(),
            "it was there before the first node"
        );
    }

    #[test]
    fn as_root_recreated_mount_point_is_not_removed() {
        let host = tempfile::tempdir().unwrap();
        let mount_points = mount_points(host.path());
        drop(claim(&mount_points).unwrap());
        let opened = mount_points
            .iter()
            .map(|(path, _)| File::open(path).unwrap());
        let opened: Vec<File> = opened.collect();
        assert_eq!(release(&mount_points), []);
        let new_claim = claim(&mount_points).unwrap();
        for ((path, _), file) in mount_points.iter().zip(&opened) {
            assert!(!remove(path, file).unwrap() && path.exists(), "{path:?}");
        }
        drop(new_claim);
        assert_eq!(release(&mount_points), []);
        assert_eq!(fs::read_dir(host.path()).unwrap().count(), 0);
    }

    #[test]
    fn as_root_concurrent_nodes_keep_their_mount_points() {
        let host = tempfile::tempdir().unwrap();
        let mount_points = mount_points(host.path());
        std::thread::scope(|scope| {
            for _ in 0..4 {
                scope.spawn(|| {
                    for _ in 0..50 {
                        let claimed = claim(&mount_points).unwrap();
                        assert!(mount_points.iter().all(|(path, _)| path.exists()));
                        drop(claimed);
                        assert_eq!(release(&mount_points), []);
                    }
                });
            }
        });
        assert_eq!(fs::read_dir(host.path()).unwrap().count(), 0);
    }
}
