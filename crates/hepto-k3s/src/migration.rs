//! Migrates a single master's datastore from SQLite to etcd, as a step that can be undone.
//!
//! k3s's own migration starts the revisions at 1, which stalls every watch, and it cannot return to
//! SQLite. So the objects are converted to an etcd snapshot, which a cluster reset restores. Until
//! [`commit`] renames the SQLite file, that is the datastore, and anything of etcd is discarded.

mod conversion;
#[cfg(test)]
mod tests;

use std::fs;
use std::io::ErrorKind;
use std::path::Path;
use std::time::Duration;

use hepto_base::{Timestamp, atomic_file};
use hepto_diagnostic::{Diagnostic, diagnostic};
use hepto_k3s_settings::extra_args::component_setting;

use self::conversion::Source;
use crate::config_files::{ConfigDir, remove};
use crate::paths::{CONFIG_DIR, host_path};
use crate::{Error, cluster_reset, datastore, datastore_size, etcd_snapshot, ha};

/// etcd's `max-request-bytes`. SQLite accepts 2 MiB.
const DEFAULT_MAX_REQUEST_BYTES: u64 = 1536 << 10;
/// What an update needs beside the object.
const REQUEST_OVERHEAD_BYTES: u64 = 4096;
/// The snapshot, etcd's database, and the copy of it that k3s reads, each with partly filled pages.
const DISK_SPACE_FACTOR: u64 = 5;
/// etcd allocates two segments of its log in advance.
const LOG_BYTES: u64 = 2 * 64_000_000;
const MIB: u64 = 1 << 20;

/// Checks that etcd can hold the data of the master in `<storage>/<node>`, whose `k3s.args` are
/// `args`. k3s may be running. Blocks on disk I/O.
///
/// # Errors
/// `E-MASTERS-MIGRATION`, with the cause.
pub fn check(directory: &Path, args: &[String]) -> Result<(), Diagnostic> {
    let path = datastore::path(directory);
    let sizes = Source::open(&path).and_then(|source| source.sizes());
    let sizes = sizes.map_err(failed)?;
    let configured = component_setting(args, "etcd-arg", "max-request-bytes");
    let max_request = configured.and_then(|text| text.parse().ok());
    let max_request: u64 = max_request.unwrap_or(DEFAULT_MAX_REQUEST_BYTES);
    let max_object = max_request.saturating_sub(REQUEST_OVERHEAD_BYTES);
    let oversized = sizes.iter().filter(|(_, bytes)| *bytes > max_object);
    let objects: Vec<_> = oversized
        .map(|(key, _)| key.trim_start_matches("/registry/"))
        .collect();
    if !objects.is_empty() {
        return Err(diagnostic!(
            E_MASTERS_MIGRATION::object,
            objects = objects.join(", "),
            limit = max_object >> 10
        ));
    }
    let live: u64 = sizes.iter().map(|(_, bytes)| bytes).sum();
    // Pages are partly filled, and etcd keeps five minutes of history.
    if let Some(quota) = datastore_size::quota(args).filter(|quota| live > quota / 2) {
        return Err(diagnostic!(
            E_MASTERS_MIGRATION::quota,
            size = live.div_ceil(MIB),
            quota = quota / MIB
        ));
    }
    let disk = rustix::fs::statvfs(&path).map_err(failed)?;
    let needed = DISK_SPACE_FACTOR * live + LOG_BYTES;
    if disk.f_bavail.saturating_mul(disk.f_frsize) < needed {
        return Err(diagnostic!(
            E_MASTERS_MIGRATION::space,
            path = directory.display(),
            size = needed.div_ceil(MIB)
        ));
    }
    Ok(())
}

/// Writes the snapshot that the next start of k3s restores. k3s must not be running.
pub(crate) fn prepare(directory: &Path, args: &[String]) -> Result<(), Diagnostic> {
    check(directory, args)?;
    let etc = ConfigDir::open(host_path(directory, CONFIG_DIR)).map_err(failed)?;
    etc.write(ha::MIGRATION_MARKER, b"").map_err(failed)?;
    let source = Source::open(&datastore::path(directory)).map_err(failed)?;
    let written = source.write_snapshot(&etcd_snapshot::restore_path(directory));
    written.map_err(|error| {
        // The disk may be full, and k3s needs space to serve from SQLite.
        let _ = discard(directory);
        failed(error)
    })
}

/// Makes etcd the datastore, after k3s has restored the snapshot. Returns the time of that cluster
/// reset, which supersedes any earlier etcd.
pub(crate) fn commit(directory: &Path) -> Result<Timestamp, Error> {
    let wal = ha::data(directory, ha::WAL_DIR);
    fs::metadata(&wal).map_err(|error| Error::file("read", &wal, error))?;
    let earliest = cluster_reset::last_reset_at(directory) + Duration::from_secs(1);
    let timestamp = Timestamp::now().max(earliest);
    // This also removes the snapshot, which a later reset would restore again.
    cluster_reset::record(directory, timestamp)?;
    let sqlite = datastore::path(directory);
    let renamed = atomic_file::commit(&sqlite, &sqlite.with_extension("db.migrated"));
    if ha::is_migrating(directory) {
        renamed.map_err(|error| Error::file("rename", &sqlite, error))?;
    }
    Ok(timestamp)
}

/// Removes what an unfinished migration has written. k3s must not be running.
pub(crate) fn discard(directory: &Path) -> Result<(), Error> {
    if ha::is_migrating(directory) {
        remove(&etcd_snapshot::restore_path(directory))?;
        remove(&ha::data(directory, cluster_reset::RESET_FLAG))?;
        let etcd = ha::data(directory, ha::ETCD_DIR);
        match fs::remove_dir_all(&etcd) {
            Err(error) if error.kind() == ErrorKind::NotFound => {}
            removed => removed.map_err(|error| Error::file("remove", &etcd, error))?,
        }
        sync_datastore_directory(directory).map_err(|error| Error::file("sync", &etcd, error))?;
    }
    remove(&host_path(directory, CONFIG_DIR).join(ha::MIGRATION_MARKER))
}

/// Makes the removal of etcd durable. Without the marker, k3s would prefer it to SQLite.
fn sync_datastore_directory(directory: &Path) -> std::io::Result<()> {
    fs::File::open(atomic_file::folder(&datastore::path(directory)))?.sync_all()
}

fn failed(error: impl std::fmt::Display) -> Diagnostic {
    diagnostic!(E_MASTERS_MIGRATION::failed, error)
}
