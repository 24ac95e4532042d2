//! etcd snapshots in an HA cluster. Only k3s can read its etcd, so this sends the same request as
//! `k3s etcd-snapshot save` (`snapshotHandler` in its pkg/etcd) and moves the result out of k3s's
//! directory.

use std::fs::{self, File};
use std::io::{self, ErrorKind, Read};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use hepto_kube::Target;
use serde::Deserialize;
use serde_json::{Value, json};

use super::acquire::Digest;
use super::api_request::{self, Request, Response};
use super::bolt::Database;
use super::datastore::{Error, REVISION_BUMP, min_revision};
use super::paths::{DATA_DIR, host_path};
use super::{Role, api_target, config_files, defragmentation, ha};

/// k3s's default snapshot directory, relative to its data directory. It is passed explicitly,
/// because the owner may have configured another one.
const SNAPSHOT_DIR: &str = "server/db/snapshots";
/// Name prefix of our snapshots. k3s's retention does not remove them.
const NAME_PREFIX: &str = "hepto-node";
/// Equal to the timeout of `k3s etcd-snapshot save`.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(120);
/// An etcd snapshot ends with the SHA-256 digest of the preceding bytes.
const DIGEST_BYTES: u64 = 32;

/// The snapshot that a cluster reset restores, relative to k3s's data directory.
pub(crate) const RESTORE_PATH: &str = "server/db/restored-etcd";

/// Returns the host path of the snapshot that a cluster reset restores on the node in
/// `<storage>/<node>`.
pub fn restore_path(directory: &Path) -> PathBuf {
    host_path(directory, DATA_DIR).join(RESTORE_PATH)
}

/// k3s's response to a `save` request.
#[derive(Debug, Deserialize)]
struct SaveResponse {
    #[serde(default)]
    created: Vec<String>,
}

/// Saves a snapshot of k3s's etcd to `to`, with mode 0600, and returns its length in bytes. On
/// success the snapshot is verified and synced. `token` is the cluster key. The calling thread must
/// be in the node's network namespace.
///
/// # Errors
/// Fails if k3s has no etcd, the request fails, the snapshot is corrupt, or on a disk error.
pub fn save(directory: &Path, node: &str, token: &str, to: &Path) -> Result<u64, Error> {
    if !ha::has_etcd(directory) {
        return Err(Error::Absent(host_path(directory, DATA_DIR)));
    }
    let dir = host_path(directory, DATA_DIR).join(SNAPSHOT_DIR);
    // Remove leftovers from a supervisor that was killed during a snapshot.
    remove_ours(&dir);
    if let Err(error) = defragmentation::run(directory) {
        tracing::debug!(%error, "the snapshot may contain etcd's free pages");
    }
    let bind_address = config_files::last_bind_address(directory);
    let target = api_target::new(Role::Server, node.to_owned(), directory, bind_address);
    let operation_body = |operation: &str, name: &str| {
        json!({
            "operation": operation, "name": [name], "dir": format!("{}/{SNAPSHOT_DIR}", DATA_DIR),
            "compress": false, "retention": 0,
        })
    };
    let response = send(&target, token, &operation_body("save", NAME_PREFIX))?;
    let saved: SaveResponse =
        serde_json::from_str(&response).map_err(|error| Error::Refused(error.to_string()))?;
    let name = saved.created.first().filter(|name| is_ours(name));
    let name = name.ok_or_else(|| Error::Refused(format!("it returned {response}")))?;
    let outcome = move_verified(&dir.join(name), to);
    // Remove it from k3s's snapshot list too. A stale entry is removed with the next snapshot.
    if let Err(error) = send(&target, token, &operation_body("delete", name)) {
        tracing::debug!(%error, "k3s still lists the etcd snapshot that was taken");
    }
    remove_ours(&dir);
    outcome
}

/// Returns whether `name` is one of our snapshots and stays inside the directory.
fn is_ours(name: &str) -> bool {
    name.starts_with(NAME_PREFIX) && !name.contains('/')
}

/// Removes our snapshots from `dir`.
fn remove_ours(dir: &Path) {
    let entries = fs::read_dir(dir).into_iter().flatten().flatten();
    for entry in entries.filter(|entry| is_ours(&entry.file_name().to_string_lossy())) {
        // A failure is retried with the next snapshot.
        let _ = fs::remove_file(entry.path());
    }
}

fn send(target: &Target, token: &str, operation_body: &Value) -> Result<String, Error> {
    let request = Request {
        path: "/db/snapshot",
        body: Some(operation_body.to_string()),
        timeout: REQUEST_TIMEOUT,
        io_timeout: REQUEST_TIMEOUT,
        token: Some(token),
    };
    let result = api_request::send(target.local_api, &request, Some(&target.credentials));
    match result.map_err(|error| Error::Unavailable(error.to_string()))? {
        Response { status: 200, body } => Ok(body),
        Response { status: 404, .. } => Err(Error::Unsupported),
        // Also returned while the API server starts.
        Response { status: 503, body } => Err(Error::Unavailable(error_message(body))),
        Response { status, body } => {
            Err(Error::Refused(format!("{status}, {}", error_message(body))))
        }
    }
}

/// Extracts the message from an error response, which is a Kubernetes `Status`.
fn error_message(body: String) -> String {
    let status = serde_json::from_str::<Value>(&body).ok();
    let message = status.and_then(|status| Some(status["message"].as_str()?.to_owned()));
    message.unwrap_or(body)
}

/// Verifies a snapshot and moves it out of k3s's directory.
fn move_verified(from: &Path, to: &Path) -> Result<u64, Error> {
    let length = verify(from)?;
    match fs::rename(from, to) {
        // k3s's data may be on another file system.
        Err(error) if error.kind() == ErrorKind::CrossesDevices => {
            fs::copy(from, to).map_err(Error::file("write", to))?;
        }
        moved => moved.map_err(Error::file("move", from))?,
    }
    let synced = File::open(to).and_then(|file| file.sync_all());
    synced.map_err(Error::file("write", to))?;
    Ok(length)
}

/// Verifies the digest at the end of a snapshot, and returns the file's length.
///
/// # Errors
/// Fails if the digest does not match or the file cannot be read.
pub fn verify(path: &Path) -> Result<u64, Error> {
    let mut file = File::open(path).map_err(Error::file("read", path))?;
    let length = file.metadata().map_err(Error::file("read", path))?.len();
    verify_stream(&mut file, length, path)
}

/// Like [`verify`], for a stream of `length` bytes. `path` names it in errors.
pub fn verify_stream(file: &mut dyn Read, length: u64, path: &Path) -> Result<u64, Error> {
    let mut verified_length = || -> io::Result<Option<u64>> {
        let digest = Digest::of((&mut *file).take(length.saturating_sub(DIGEST_BYTES)))?;
        let mut end = Vec::new();
        file.read_to_end(&mut end)?;
        let is_intact = length > DIGEST_BYTES && digest.to_string() == hex::encode(end);
        Ok(is_intact.then_some(length))
    };
    let length = verified_length().map_err(Error::file("read", path))?;
    length.ok_or_else(|| Error::Corrupt {
        path: path.to_owned(),
        reason: "its checksum does not match its content".into(),
    })
}

/// Verifies a snapshot, and makes clients relist after its restore, like
/// [`bump_revision_for`](crate::datastore::bump_revision_for). k3s has no option for that, but etcd
/// continues after its last compacted revision (`restore` in its server/storage/mvcc/kvstore.go). A
/// snapshot from before the first compaction has none, and is left unchanged.
///
/// # Errors
/// Fails if the snapshot is corrupt, or on a disk error.
pub fn bump_revision_for(path: &Path, generation: u64) -> Result<(), Error> {
    let content_length = verify(path)? - DIGEST_BYTES;
    let database = Database::open(path);
    let offset = database.and_then(|database| database.offset_of("meta", "finishedCompactRev"));
    let Some(offset) = offset else {
        return Ok(());
    };
    let bump = || -> io::Result<()> {
        let file = File::options().read(true).write(true).open(path)?;
        let mut compacted = [0; 8];
        file.read_exact_at(&mut compacted, offset)?;
        let revision = i64::from_be_bytes(compacted).saturating_add(REVISION_BUMP);
        let revision = revision.max(min_revision(generation));
        file.write_all_at(&revision.to_be_bytes(), offset)?;
        let digest = Digest::of((&file).take(content_length))?;
        let digest = hex::decode(digest.to_string()).map_err(io::Error::other)?;
        file.write_all_at(&digest, content_length)
    };
    bump().map_err(Error::file("write", path))
}

#[cfg(test)]
mod tests {
    use hepto_tests::{BoltValue, write_bolt_database, write_etcd_database};
    use sha2::{Digest as _, Sha256};

    use super::*;

    #[test]
    fn only_intact_snapshot_is_moved() {
        let dir = tempfile::tempdir().expect("create directory");
        let from = dir.path().join("from");
        let to = dir.path().join("to");
        let mut bytes = b"all that there is".to_vec();
        bytes.extend(Sha256::digest(b"all that there is"));
        for (content, is_intact) in [(&bytes[..], true), (&bytes[1..], false), (b"", false)] {
            fs::write(&from, content).expect("a copy");
            let outcome = move_verified(&from, &to);
            assert_eq!(outcome.is_ok(), is_intact, "{outcome:?}");
            assert_eq!(from.exists(), !is_intact);
        }
        assert_eq!(fs::read(&to).expect("the copy"), bytes);
    }

    #[test]
    fn bump_changes_only_the_compacted_revision_and_the_digest() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("snapshot");
        let snapshot = |revision: i64| {
            let value = [&revision.to_be_bytes()[..], b"_", &[0; 8]].concat();
            let meta = vec![
                ("consistent_index", BoltValue::Bytes(vec![7; 8])),
                ("finishedCompactRev", BoltValue::Bytes(value)),
            ];
            write_bolt_database(&path, &[("meta", BoltValue::Bucket(meta))]);
            let content = fs::read(&path).unwrap();
            [&content[..], &Sha256::digest(&content)[..]].concat()
        };
        for (generation, expected) in [(0, 1_000_000_900), (1 << 30, 1 << 46)] {
            fs::write(&path, snapshot(900)).unwrap();
            bump_revision_for(&path, generation).unwrap();
            assert!(fs::read(&path).unwrap() == snapshot(expected));
        }
        fs::write(&path, &snapshot(900)[1..]).unwrap();
        assert!(bump_revision_for(&path, 0).is_err());
    }

    #[test]
    fn value_is_located_in_a_bucket_with_its_own_page() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("snapshot");
        write_etcd_database(&path, "3.6.0");
        let database = Database::open(&path).unwrap();
        let offset = database.offset_of("cluster", "clusterVersion").unwrap();
        assert!(fs::read(&path).unwrap()[offset as usize..].starts_with(b"3.6.0"));
    }

    #[test]
    fn only_our_snapshots_are_removed() {
        let dir = tempfile::tempdir().expect("create directory");
        let names = [
            "etcd-snapshot-mars-1",
            "hepto-node-mars-2",
            "on-demand-mars-3",
        ];
        for name in names {
            fs::write(dir.path().join(name), "").expect("a file");
        }
        remove_ours(dir.path());
        let is_kept = names.map(|name| dir.path().join(name).exists());
        assert_eq!(is_kept, [true, false, true]);
        assert!(!is_ours("hepto-node-/../../token"));
    }
}
