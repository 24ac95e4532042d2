//! Cluster reset of an HA cluster: from a snapshot, or from one master's data after the quorum is
//! lost. With `cluster-reset`, k3s removes all other etcd members and exits.
//!
//! The time of the reset is stored next to the datastore and published to all nodes. A master with
//! an older datastore moves it aside and rejoins, because two clusters with the same name would
//! compete for the nodes.

use std::fs;
use std::path::Path;
use std::time::Duration;

use hepto_base::Timestamp;
use hepto_diagnostic::{diagnostic, log};

use super::config_files::{ConfigDir, remove};
use super::paths::{CONFIG_DIR, DATA_DIR, host_path};
use super::{Error, Role, etcd_snapshot, ha};

/// Holds the reset time, in Unix seconds, of the cluster that this node belongs to.
pub(crate) const RESET_TIME_FILE: &str = "refounded";
/// Requests a reset at the next start of k3s. Holds the time of the request.
pub(crate) const REQUEST_FILE: &str = "refounds";
/// k3s creates this when a reset begins, and refuses another while it exists (`ResetFile` in its
/// pkg/etcd).
pub(crate) const RESET_FLAG: &str = "server/db/reset-flag";
/// Relative to k3s's data directory.
const DATASTORE_DIR: &str = "server/db";

/// Returns the time of the last cluster reset of the node in `<storage>/<node>`; the epoch for never.
pub fn last_reset_at(directory: &Path) -> Timestamp {
    read(directory, RESET_TIME_FILE).unwrap_or(Timestamp::EPOCH)
}

/// Requests a cluster reset at the next start of k3s: from the
/// [snapshot](etcd_snapshot::restore_path) if there is one, else from the current data. `timestamp`
/// must be later than the reset time of every datastore that it supersedes.
///
/// # Errors
/// Fails if the request cannot be written.
pub fn request(directory: &Path, timestamp: Timestamp) -> Result<(), Error> {
    write(directory, REQUEST_FILE, timestamp)
}

/// Returns whether a reset has been requested and has not finished.
pub fn is_requested(directory: &Path) -> bool {
    host_path(directory, CONFIG_DIR).join(REQUEST_FILE).exists()
}

/// Clears k3s's reset flag, and returns the sandbox path of the snapshot to restore, if any.
pub(crate) fn begin(directory: &Path) -> Result<Option<String>, Error> {
    remove(&host_path(directory, DATA_DIR).join(RESET_FLAG))?;
    let exists = etcd_snapshot::restore_path(directory).is_file();
    Ok(exists.then(|| format!("{DATA_DIR}/{}", etcd_snapshot::RESTORE_PATH)))
}

/// Records that k3s has completed the reset, and returns the reset time.
pub(crate) fn finish(directory: &Path) -> Result<Timestamp, Error> {
    let timestamp = read(directory, REQUEST_FILE)
        .unwrap_or_else(|| last_reset_at(directory) + Duration::from_secs(1));
    record(directory, timestamp)?;
    ConfigDir::open(host_path(directory, CONFIG_DIR))?.remove(REQUEST_FILE)?;
    Ok(timestamp)
}

/// Stores the time of a completed reset, and removes the snapshot that it has restored.
pub(crate) fn record(directory: &Path, timestamp: Timestamp) -> Result<(), Error> {
    write(directory, RESET_TIME_FILE, timestamp)?;
    remove(&etcd_snapshot::restore_path(directory))
}

/// Records that k3s is about to join a cluster that was reset at `joined`. A master's older
/// datastore is moved aside.
pub(crate) fn adopt(directory: &Path, role: Role, joined: Timestamp) -> Result<(), Error> {
    if joined <= last_reset_at(directory) {
        return Ok(());
    }
    if role == Role::Server && ha::has_etcd(directory) {
        let datastore = host_path(directory, DATA_DIR).join(DATASTORE_DIR);
        let aside = datastore.with_file_name(format!("db.before-{}", joined.0));
        fs::rename(&datastore, &aside).map_err(|error| Error::file("move", &datastore, error))?;
        log!(WARN, diagnostic!(W_K3S_REFOUNDED), aside = %aside.display());
    }
    write(directory, RESET_TIME_FILE, joined)
}

fn read(directory: &Path, name: &str) -> Option<Timestamp> {
    let text = fs::read_to_string(host_path(directory, CONFIG_DIR).join(name)).ok()?;
    text.trim().parse().ok().map(Timestamp)
}

fn write(directory: &Path, name: &str, timestamp: Timestamp) -> Result<(), Error> {
    let etc = ConfigDir::open(host_path(directory, CONFIG_DIR))?;
    etc.write(name, format!("{}\n", timestamp.0).as_bytes())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reset_request_persists_until_finished() {
        let node = tempfile::tempdir().expect("create directory");
        let path = node.path();
        assert!(!is_requested(path));
        request(path, Timestamp(7)).expect("request reset");
        assert!(is_requested(path));
        assert_eq!(
            begin(path).expect("begin reset"),
            None,
            "no snapshot to restore"
        );
        let etcd_snapshot = etcd_snapshot::restore_path(path);
        fs::create_dir_all(etcd_snapshot.parent().expect("create directory"))
            .expect("create directory");
        for file in [&etcd_snapshot, &host_path(path, DATA_DIR).join(RESET_FLAG)] {
            fs::write(file, "").expect("a file");
        }
        let from = begin(path).expect("begin reset");
        let sandbox_path = "/var/lib/rancher/k3s/server/db/restored-etcd";
        assert_eq!(from.as_deref(), Some(sandbox_path));
        assert!(!host_path(path, DATA_DIR).join(RESET_FLAG).exists());
        assert_eq!(
            (last_reset_at(path), finish(path).expect("finish reset")),
            (Timestamp::EPOCH, Timestamp(7))
        );
        let stored = fs::read(host_path(path, CONFIG_DIR).join(RESET_TIME_FILE));
        assert_eq!(stored.expect("read reset time"), b"7\n");
        assert!(
            !is_requested(path) && !etcd_snapshot.exists() && last_reset_at(path) == Timestamp(7)
        );
    }

    #[test]
    fn older_datastore_is_moved_aside_once() {
        let node = tempfile::tempdir().expect("create directory");
        let data = host_path(node.path(), DATA_DIR);
        let wal = data.join("server/db/etcd/member/wal");
        fs::create_dir_all(&wal).expect("a datastore");
        let adopt = |seconds| {
            adopt(node.path(), Role::Server, Timestamp(seconds)).expect("adopt reset time")
        };
        adopt(0);
        assert!(wal.exists());
        adopt(9);
        assert!(!wal.exists());
        assert!(data.join("server/db.before-9/etcd/member/wal").exists());
        fs::create_dir_all(&wal).expect("a datastore");
        adopt(9);
        assert!(wal.exists(), "the new datastore is kept");
    }
}
