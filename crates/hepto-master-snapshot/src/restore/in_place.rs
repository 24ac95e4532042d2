//! Restores a master in its own directory. Volumes, images, backups and snapshots stay.

use std::fs::{self, DirBuilder, File};
use std::io;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};

use hepto_base::atomic_file;
use hepto_config::Config;
use hepto_diagnostic::{Diagnostic, diagnostic};

use crate::store::MasterSnapshotStore;

/// The datastore and its certificates.
const SERVER_DIR: &str = "rancher/server";
/// A rollback of k3s would bring back the datastore that is in here.
const UPGRADE_DIR: &str = "upgrade";
/// The other paths that are replaced, if the snapshot has them.
const REPLACED_PATHS: [&str; 6] = [
    "cluster",
    "drained",
    "etc-rancher",
    "identity",
    "mesh/book",
    "mesh/restored",
];

/// Returns the latest snapshot that the config's master stores of itself.
///
/// # Errors
/// `E-RESTORE-IN-PLACE` if there is none.
pub fn latest_own(config: &Config) -> Result<PathBuf, Diagnostic> {
    check_directory(&config.node_directory())?;
    let store = MasterSnapshotStore::for_node(&config.node_directory());
    let directory = store.path("");
    match store.labeled(&config.node.name).last() {
        Some((snapshot, _)) => Ok(store.path(&snapshot.name)),
        None => Err(diagnostic!(
            E_RESTORE_IN_PLACE::no_snapshot,
            path = directory.display()
        )),
    }
}

/// Fails without a node directory: its disk may not be mounted.
pub fn check_directory(directory: &Path) -> Result<(), Diagnostic> {
    if directory.is_dir() {
        return Ok(());
    }
    Err(diagnostic!(
        E_RESTORE_IN_PLACE::no_directory,
        path = directory.display()
    ))
}

/// Moves the staged files into `directory`, and those that they replace to `backup`. The datastore
/// leaves first and arrives last, so k3s does not start until an interrupted restore is repeated.
pub fn replace(staging: &Path, directory: &Path, backup: &Path) -> io::Result<()> {
    move_path(UPGRADE_DIR, directory, backup)?;
    move_path(SERVER_DIR, directory, backup)?;
    for path in REPLACED_PATHS {
        if staging.join(path).exists() {
            move_path(path, directory, backup)?;
            move_path(path, staging, directory)?;
        }
    }
    move_path(SERVER_DIR, staging, directory)?;
    fs::remove_dir_all(staging)
}

/// Moves a relative path, if it exists, durably from one directory to another.
fn move_path(path: &str, from: &Path, to: &Path) -> io::Result<()> {
    let source = from.join(path);
    if !source.try_exists()? {
        return Ok(());
    }
    let target = to.join(path);
    let parent = atomic_file::folder(&target);
    DirBuilder::new()
        .recursive(true)
        .mode(0o700)
        .create(parent)?;
    fs::rename(source, &target)?;
    File::open(parent)?.sync_all()
}
