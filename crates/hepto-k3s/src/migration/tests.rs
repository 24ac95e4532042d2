use std::collections::BTreeMap;

use hepto_diagnostic::Code;
use rusqlite::Connection;
use tempfile::TempDir;

use super::*;
use crate::Role;
use crate::bolt::Database;
use crate::lifecycle::Membership;
use crate::protobuf::{field, integer};

/// As after a takeover.
const FIRST_REVISION: u64 = 281_486_998_241_483;

/// Returns a master whose datastore has these rows after the first revision. Each is the name,
/// whether it is deleted, the lease and the value.
fn master(rows: &str) -> TempDir {
    let node = tempfile::tempdir().unwrap();
    let path = datastore::path(node.path());
    fs::create_dir_all(path.parent().unwrap()).unwrap();
    let script = format!(
        "CREATE TABLE kine (id INTEGER PRIMARY KEY AUTOINCREMENT, name TEXT, created INTEGER DEFAULT 1,
             deleted INTEGER, create_revision INTEGER DEFAULT 0, lease INTEGER, value BLOB);
         INSERT INTO kine (id, name, deleted) VALUES ({FIRST_REVISION}, 'compact_rev_key', 0);
         INSERT INTO kine (name, deleted, lease, value) {rows}"
    );
    let connection = Connection::open(path).unwrap();
    connection.execute_batch(&script).unwrap();
    node
}

fn snapshot(node: &TempDir) -> Database {
    let path = etcd_snapshot::restore_path(node.path());
    // etcd recognizes the digest by the length.
    assert_eq!(etcd_snapshot::verify(&path).unwrap() % 512, 32);
    Database::open_verified(&path).unwrap()
}

fn number(message: &[u8], index: u64) -> Option<u64> {
    integer(field(message, index)?)
}

/// Creates what k3s leaves after it has restored the snapshot.
fn restore(node: &TempDir) {
    fs::create_dir_all(ha::data(node.path(), ha::WAL_DIR)).unwrap();
    fs::write(ha::data(node.path(), cluster_reset::RESET_FLAG), "").unwrap();
}

#[test]
fn current_objects_keep_their_revisions_and_leases() {
    let node = master(
        "VALUES ('/registry/a', 0, 0, 'old'), ('/registry/gone', 0, 0, 'x'), ('/bootstrap/b', 0, 0, 'keys'),
            ('/registry/events/e', 0, 3660, 'event'), ('/registry/a', 0, 0, 'new'), ('/registry/gone', 1, 0, 'x')",
    );
    prepare(node.path(), &[]).unwrap();
    let etcd = snapshot(&node);
    let objects = etcd.list(&["key"]).into_iter().map(|entry| {
        let text = |index| String::from_utf8_lossy(field(&entry.value, index).unwrap());
        let revision = number(&entry.value, 3).unwrap();
        assert_eq!(entry.key[..8], revision.to_be_bytes());
        let lease = number(&entry.value, 6);
        let offset = revision - FIRST_REVISION;
        format!("{} {} {offset} {lease:?}", text(1), text(5))
    });
    let expected = [
        "/bootstrap/b keys 3 None",
        "/registry/events/e event 4 Some(3660)",
        "/registry/a new 5 None",
    ];
    assert_eq!(objects.collect::<Vec<_>>(), expected);
    assert_eq!(number(&etcd.list(&["lease"])[0].value, 2), Some(3660));
    let compacted = etcd.get(&["meta", "finishedCompactRev"]).unwrap();
    assert_eq!(compacted[..8], (FIRST_REVISION + 6).to_be_bytes());
}

#[test]
fn datastore_with_three_levels_of_pages_is_complete() {
    let node = master(
        "WITH RECURSIVE n(i) AS (SELECT 1 UNION SELECT i + 1 FROM n WHERE i < 301)
         SELECT '/registry/' || i, 0, 0, zeroblob(i * 97) FROM n",
    );
    prepare(node.path(), &[]).unwrap();
    let entries = snapshot(&node).list(&["key"]);
    assert!(entries.is_sorted_by_key(|entry| &entry.key));
    let size = |message| field(message, 5).unwrap().len();
    let sizes: Vec<_> = entries.iter().map(|entry| size(&entry.value)).collect();
    assert_eq!(sizes, (1..=301).map(|i| i * 97).collect::<Vec<_>>());
}

#[test]
fn foreseeable_failures_are_refused_before_anything_is_written() {
    let node = master(
        "VALUES ('/registry/configmaps/a/big', 0, 0, zeroblob(1700000)),
            ('/registry/shrunk', 0, 0, zeroblob(1700000)), ('/registry/shrunk', 0, 0, '')",
    );
    let larger = "--etcd-arg=max-request-bytes=2000000";
    let cases = BTreeMap::from([
        ("configmaps/a/big", vec![]),
        (
            "quota",
            vec![larger, "--etcd-arg=quota-backend-bytes=3000000"],
        ),
    ]);
    for (expected, args) in cases {
        let args: Vec<_> = args.into_iter().map(String::from).collect();
        let error = prepare(node.path(), &args).unwrap_err();
        assert_eq!(error.code(), Code::E_MASTERS_MIGRATION);
        let message = error.message();
        assert!(message.contains(expected), "{message}");
        assert!(!message.contains("shrunk") && !ha::is_migrating(node.path()));
    }
    assert_eq!(check(node.path(), &[larger.into()]), Ok(()));
}

#[test]
fn sqlite_is_the_datastore_until_the_commit() {
    let node = master("VALUES ('/registry/a', 0, 0, 'a')");
    let directory = node.path();
    let membership = || ha::membership(directory, Role::Server);
    prepare(directory, &[]).unwrap();
    assert!(commit(directory).is_err(), "k3s has not restored it");
    restore(&node);
    assert_eq!(membership(), Membership::Standalone);
    discard(directory).unwrap();
    let files = fs::read_dir(ha::data(directory, "server/db")).unwrap();
    let files: Vec<_> = files.map(|file| file.unwrap().file_name()).collect();
    assert_eq!(files, ["state.db"]);

    prepare(directory, &[]).unwrap();
    restore(&node);
    let timestamp = commit(directory).unwrap();
    assert_eq!(cluster_reset::last_reset_at(directory), timestamp);
    assert!(!etcd_snapshot::restore_path(directory).exists());
    discard(directory).unwrap();
    assert_eq!(membership(), Membership::Joined);
    assert!(ha::data(directory, "server/db/state.db.migrated").exists());
}

#[test]
fn unfinished_migration_of_an_earlier_release_is_discarded() {
    let node = master("VALUES ('/registry/a', 0, 0, 'a')");
    let etc = ConfigDir::open(host_path(node.path(), CONFIG_DIR)).unwrap();
    etc.write(ha::BOOTSTRAP_MARKER, b"").unwrap();
    restore(&node);
    let membership = ha::membership(node.path(), Role::Server);
    assert_eq!(membership, Membership::Standalone);
    discard(node.path()).unwrap();
    assert!(!ha::data(node.path(), ha::ETCD_DIR).exists());
}
