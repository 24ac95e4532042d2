//! The records that `node move-storage` leaves in the old and the new node directory.

use std::collections::BTreeSet;
use std::fs::File;
use std::io;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};

use hepto_base::{StateFile, atomic_file};
use hepto_config::Config;
use hepto_config::secret_file::quote;
use hepto_diagnostic::{Diagnostic, Exit, diagnostic};

/// A symlink to the new storage. Unlike a file, a short one needs no block on a full disk.
const MARKER: &str = "moved-to";

/// Returns the new storage, if the node directory is an old copy.
pub fn moved_to(directory: &Path) -> Option<PathBuf> {
    directory.join(MARKER).read_link().ok()
}

/// Keeps the node from starting in `directory`.
pub fn mark(directory: &Path, storage: &Path) -> io::Result<()> {
    if moved_to(directory).is_none() {
        symlink(storage, directory.join(MARKER))?;
    }
    File::open(directory)?.sync_all()
}

/// Reverses [`mark`].
pub fn unmark(directory: &Path) -> io::Result<()> {
    atomic_file::remove(&directory.join(MARKER))?;
    File::open(directory)?.sync_all()
}

/// Fails with `E-STORAGE-MOVED` if the config names an old copy.
pub fn check(config: &Config) -> Result<(), Diagnostic> {
    let directory = config.node_directory();
    let Some(storage) = moved_to(&directory) else {
        return Ok(());
    };
    let error = diagnostic!(
        E_STORAGE_MOVED,
        directory = quote(&directory),
        storage = quote(&storage),
        config = quote(&config.path)
    );
    Err(error.with_exit(Exit::BadConfig))
}

fn copies_file(directory: &Path) -> StateFile<BTreeSet<PathBuf>> {
    StateFile::new(directory.join("copies.json"))
}

/// Records an old or incomplete copy of a node directory, so that `node uninstall` can name it.
pub fn record_copy(directory: &Path, copy: &Path) {
    let file = copies_file(directory);
    let mut copies = file.load_or_default();
    copies.insert(copy.to_owned());
    // The disk that is being replaced may be full or read-only.
    let _ = file.save(&copies);
}

/// Returns the recorded copies that still exist.
pub fn copies(directory: &Path) -> BTreeSet<PathBuf> {
    let mut copies = copies_file(directory)
        .read()
        .ok()
        .flatten()
        .unwrap_or_default();
    copies.retain(|copy| copy.exists() && !hepto_config::is_same_file(copy, directory));
    copies
}
