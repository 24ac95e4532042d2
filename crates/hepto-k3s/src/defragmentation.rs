//! Returns the free pages of a running datastore to the file system.
//!
//! Compaction frees pages inside the file, and they keep their old content. So they fill the disk,
//! and an etcd snapshot, which is a copy of that file.

use std::path::Path;
use std::time::Duration;
use std::{fs, io};

use rusqlite::{Connection, OpenFlags};
use serde::Deserialize;
use serde::de::{DeserializeOwned, IgnoredAny};

use crate::api_request::{self, Request};
use crate::api_target::{ETCD_GATEWAY, etcd_credentials};
use crate::datastore::usage::{MIN_FREE_BYTES, Usage};
use crate::{datastore, datastore_size, ha};

/// The datastore accepts no writes while its live data is rewritten. On a slow disk, this much
/// takes seconds; leases must be renewed within ten.
const MAX_LIVE_BYTES: u64 = 64 << 20;
/// SQLite writes the live data twice. The rest is a margin, so that k3s never finds the disk full.
const DISK_SPACE_FACTOR: u64 = 4;
const TIMEOUT: Duration = Duration::from_secs(30);

fn is_allowed(usage: Usage, available_bytes: u64) -> bool {
    usage.is_fragmented()
        && usage.live_bytes <= MAX_LIVE_BYTES
        && available_bytes >= DISK_SPACE_FACTOR * usage.live_bytes
}

/// Defragments the datastore of the master in `<storage>/<node>` if that is worthwhile and safe, and
/// then returns its earlier usage. k3s must be running, and the thread in the node's network namespace.
///
/// # Errors
/// Fails if the datastore is busy or unavailable. Its content is unchanged.
pub fn run(directory: &Path) -> io::Result<Option<Usage>> {
    let has_etcd = ha::has_etcd(directory);
    let file = datastore_size::file(directory, has_etcd);
    if !fs::metadata(&file).is_ok_and(|file| file.len() >= MIN_FREE_BYTES) {
        return Ok(None);
    }
    let disk = rustix::fs::statvfs(&file)?;
    let available_bytes = disk.f_bavail.saturating_mul(disk.f_frsize);
    if has_etcd {
        return defragment_etcd(directory, available_bytes);
    }
    datastore::check_in_use(&file)?;
    vacuum(&file, available_bytes).map_err(io::Error::other)
}

fn vacuum(file: &Path, available_bytes: u64) -> rusqlite::Result<Option<Usage>> {
    let connection = Connection::open_with_flags(file, OpenFlags::SQLITE_OPEN_READ_WRITE)?;
    connection.busy_timeout(TIMEOUT)?;
    let usage = Usage::of_sqlite(&connection)?;
    if !is_allowed(usage, available_bytes) {
        return Ok(None);
    }
    // A temporary file would put Secrets on another disk than the node's storage.
    connection.execute_batch("PRAGMA temp_store = MEMORY; VACUUM")?;
    // The file shrinks at the next complete checkpoint. This one does not wait for k3s's readers.
    connection.query_row("PRAGMA wal_checkpoint(PASSIVE)", [], |_| Ok(()))?;
    Ok(Some(usage))
}

/// A part of etcd's `StatusResponse`. Its gateway encodes 64-bit integers as strings.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct EtcdStatus {
    db_size: String,
    db_size_in_use: String,
}

/// Affects only the local member.
fn defragment_etcd(directory: &Path, available_bytes: u64) -> io::Result<Option<Usage>> {
    let status: EtcdStatus = call_etcd(directory, "/v3/maintenance/status")?;
    let usage = Usage {
        total_bytes: status.db_size.parse().map_err(io::Error::other)?,
        live_bytes: status.db_size_in_use.parse().map_err(io::Error::other)?,
    };
    if !is_allowed(usage, available_bytes) {
        return Ok(None);
    }
    call_etcd::<IgnoredAny>(directory, "/v3/maintenance/defragment")?;
    Ok(Some(usage))
}

fn call_etcd<T: DeserializeOwned>(directory: &Path, path: &str) -> io::Result<T> {
    let request = Request {
        path,
        body: Some("{}".to_owned()),
        timeout: TIMEOUT,
        io_timeout: TIMEOUT,
        token: None,
    };
    let response = api_request::send(ETCD_GATEWAY, &request, Some(&etcd_credentials(directory)));
    let response = response.map_err(|error| io::Error::other(error.to_string()))?;
    if response.status != 200 {
        let error = format!("{path}: HTTP {}: {}", response.status, response.body);
        return Err(io::Error::other(error));
    }
    Ok(serde_json::from_str(&response.body)?)
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;

    #[test]
    fn only_small_half_empty_datastores_with_disk_space_are_defragmented() {
        let allows = |total: u64, live: u64, available: u64| {
            let usage = Usage {
                total_bytes: total * MIB,
                live_bytes: live * MIB,
            };
            is_allowed(usage, available * MIB)
        };
        assert!(allows(226, 8, 32));
        assert!(allows(40, 20, 1000));
        assert!(!allows(39, 20, 1000), "less than half is free");
        assert!(!allows(9, 2, 1000), "too little is free");
        assert!(
            !allows(1000, 65, 1000),
            "it would block writes for too long"
        );
        assert!(!allows(226, 8, 31), "the disk is nearly full");
    }

    /// Returns a running datastore with one live row, 20 MiB of free pages, and the last ID 21.
    fn fragmented_datastore(directory: &Path) -> Connection {
        let file = datastore::path(directory);
        fs::create_dir_all(file.parent().unwrap()).unwrap();
        let k3s = Connection::open(file).unwrap();
        let script = "PRAGMA journal_mode = WAL;
            CREATE TABLE kine (id INTEGER PRIMARY KEY AUTOINCREMENT, value BLOB);
            INSERT INTO kine (value) WITH RECURSIVE n(i) AS (SELECT 0 UNION SELECT i + 1 FROM n WHERE i < 20)
                SELECT randomblob(1 << 20) FROM n;
            DELETE FROM kine WHERE id != 7;
            PRAGMA wal_checkpoint(TRUNCATE);";
        k3s.execute_batch(script).unwrap();
        k3s
    }

    /// Returns the IDs, which are kine's revisions, after another write.
    fn revisions_after_a_write(connection: &Connection) -> String {
        connection
            .execute("INSERT INTO kine DEFAULT VALUES", [])
            .unwrap();
        let query = "SELECT group_concat(id) FROM kine";
        connection.query_row(query, [], |row| row.get(0)).unwrap()
    }

    #[test]
    fn running_sqlite_shrinks_and_keeps_its_revisions() {
        let directory = tempfile::tempdir().unwrap();
        let directory = directory.path();
        assert_eq!(run(directory).unwrap(), None, "there is no datastore yet");
        let k3s = fragmented_datastore(directory);
        let usage = run(directory).unwrap().unwrap();
        assert!(usage.total_bytes > 20 * MIB, "{usage:?}");
        let length = fs::metadata(datastore::path(directory)).unwrap().len();
        assert!(length <= usage.live_bytes, "{length}");
        assert_eq!(revisions_after_a_write(&k3s), "7,22");
        assert_eq!(run(directory).unwrap(), None);
    }

    #[test]
    fn stopped_sqlite_is_not_opened() {
        let directory = tempfile::tempdir().unwrap();
        drop(fragmented_datastore(directory.path()));
        assert!(run(directory.path()).is_err());
        let file = datastore::path(directory.path());
        assert!(fs::metadata(file).unwrap().len() > 20 * MIB);
    }

    #[test]
    fn copy_of_sqlite_omits_its_free_pages() {
        let directory = tempfile::tempdir().unwrap();
        let _k3s = fragmented_datastore(directory.path());
        let copy = directory.path().join("copy");
        let length = datastore::copy(&datastore::path(directory.path()), &copy).unwrap();
        assert!(length < 2 * MIB, "{length}");
        let copy = Connection::open(copy).unwrap();
        assert_eq!(revisions_after_a_write(&copy), "7,22");
    }
}
