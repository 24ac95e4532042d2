//! The directory on the new disk in which the copy is built, and the checks of that disk.

use std::fs::{self, DirBuilder, File};
use std::io;
use std::os::unix::fs::{DirBuilderExt, MetadataExt};
use std::path::{Path, PathBuf};

use anyhow::ensure;
use hepto_base::atomic_file::{self, folder};
use hepto_diagnostic::diagnostic;
use hepto_sandbox::disk;
use hepto_status::format::bytes;
use nix::sys::statfs::{TMPFS_MAGIC, statfs};
use rustix::fs::statvfs;
use rustix::process::geteuid;

/// Its name continues with `CLUSTER.NODE`.
const PREFIX: &str = ".hepto-move.";
/// Contains the path of the node's config.
const CONFIG_FILE: &str = "config-path";
/// Exists while the node is stopped for the move.
const STOPPED_MARKER: &str = "stopped";
/// The node leaves this much of its disk free.
const RESERVE_BYTES: u64 = 1 << 30;
/// For k3s's binaries, the metadata of new images, and writes during the copy.
const MARGIN_PERCENT: u64 = 5;

pub struct Staging(PathBuf);

impl Staging {
    pub fn new(storage: &Path, instance: &str) -> Staging {
        Staging(storage.join(format!("{PREFIX}{instance}")))
    }

    pub fn path(&self) -> &Path {
        &self.0
    }

    /// The copy until its last pass has ended. No node can have this name.
    pub fn incomplete(&self) -> PathBuf {
        self.0.join("copy.incomplete")
    }

    /// The copy after its last pass.
    pub fn verified(&self) -> PathBuf {
        self.0.join("copy.verified")
    }

    /// Prepares the directory for more passes.
    pub fn open(&self, config: &Path) -> io::Result<File> {
        DirBuilder::new()
            .recursive(true)
            .mode(0o700)
            .create(&self.0)?;
        if !is_own(&self.0) {
            return Err(io::Error::other(format!(
                "{} belongs to another user",
                self.0.display()
            )));
        }
        atomic_file::write(
            &self.0.join(CONFIG_FILE),
            0o600,
            config.as_os_str().as_encoded_bytes(),
        )?;
        // The node may have run since.
        if self.verified().exists() {
            disk::rename_durably(&self.verified(), &self.incomplete())?;
        }
        File::open(&self.0)
    }

    pub fn has_stopped_node(&self) -> bool {
        self.0.join(STOPPED_MARKER).exists()
    }

    pub fn set_stopped_node(&self, is_stopped: bool) -> io::Result<()> {
        let path = self.0.join(STOPPED_MARKER);
        if is_stopped {
            atomic_file::write(&path, 0o600, b"")
        } else {
            atomic_file::remove(&path)
        }
    }

    /// Checks that the rest of a copy of `size` bytes fits.
    pub fn check_room(&self, size: u64) -> anyhow::Result<()> {
        let storage = folder(&self.0);
        let total = size + size / 100 * MARGIN_PERCENT + RESERVE_BYTES;
        let needed = total.saturating_sub(disk::disk_usage(&self.0)?);
        let stat = statvfs(storage)?;
        let free = stat.f_bavail * stat.f_frsize;
        ensure!(
            free >= needed,
            diagnostic!(
                E_MOVE_TARGET::full,
                path = storage.display(),
                free = bytes(free),
                needed = bytes(needed)
            )
        );
        Ok(())
    }
}

/// Other users may have write access to the new disk.
fn is_own(path: &Path) -> bool {
    path.symlink_metadata()
        .is_ok_and(|entry| entry.uid() == geteuid().as_raw())
}

/// Returns the config of the only unfinished move to `storage`. `name` is that of `--node`.
pub fn pending_config(storage: &Path, name: Option<&str>) -> Option<PathBuf> {
    let suffix = name.map(|name| format!(".{name}")).unwrap_or_default();
    let mut pending = fs::read_dir(storage).ok()?.flatten().filter(|entry| {
        let found = entry.file_name().to_string_lossy().into_owned();
        found.starts_with(PREFIX) && found.ends_with(&suffix) && is_own(&entry.path())
    });
    let config = fs::read_to_string(pending.next()?.path().join(CONFIG_FILE)).ok()?;
    pending.next().is_none().then(|| config.into())
}

/// Checks where the node directory `source` is to move.
pub fn check_location(source: &Path, destination: &Path, force: bool) -> anyhow::Result<()> {
    let storage = folder(destination);
    let path = storage.display();
    ensure!(
        !storage.starts_with(source),
        diagnostic!(E_MOVE_TARGET::inside, path)
    );
    ensure!(
        destination.symlink_metadata().is_err(),
        diagnostic!(E_MOVE_TARGET::occupied, path = destination.display())
    );
    for other in [source, Path::new("/")] {
        ensure!(
            force || other.metadata()?.dev() != storage.metadata()?.dev(),
            diagnostic!(E_MOVE_TARGET::same_disk, path, other = other.display())
        );
    }
    ensure!(
        statfs(storage)?.filesystem_type() != TMPFS_MAGIC,
        diagnostic!(E_MOVE_TARGET::volatile, path)
    );
    Ok(())
}
