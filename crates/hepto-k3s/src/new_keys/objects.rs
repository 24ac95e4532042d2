//! Edits a datastore while k3s is not running.

use std::path::Path;

use rusqlite::Connection;

use crate::bolt::Database;
use crate::datastore::Error;
use crate::protobuf;

/// The keys of what holds or trusts the old credentials. Kubernetes and k3s recreate what they need.
const OBSOLETE_KEYS: [&str; 12] = [
    // The CAs and the service account key.
    "/bootstrap/*",
    "/registry/secrets/kube-system/k3s-serving",
    "/registry/secrets/kube-system/*.node-password.k3s",
    "/registry/secrets/kube-system/bootstrap-token-*",
    "/registry/configmaps/*/kube-root-ca.crt",
    // The API server adds its CAs to this one, and removes only those that have expired.
    "/registry/configmaps/kube-system/extension-apiserver-authentication",
    // The new CA would sign an approved request.
    "/registry/certificatesigningrequests/*",
    "/registry/leases/kube-system/*",
    "/registry/masterleases/*",
    "/registry/peerserverleases/*",
    "/registry/configmaps/kube-system/k3s-etcd-snapshots",
    "/registry/k3s.cattle.io/etcdsnapshotfiles/*",
];

/// kine adds its other indexes when it starts.
const SCHEMA: &str = "
    CREATE TABLE kine (id INTEGER PRIMARY KEY AUTOINCREMENT, name TEXT, created INTEGER, deleted INTEGER,
        create_revision INTEGER, prev_revision INTEGER, lease INTEGER, value BLOB, old_value BLOB);
    CREATE INDEX kine_name_index ON kine (name);";
const INSERT: &str = "INSERT INTO kine VALUES (NULL, ?1, 1, 0, 0, 0, 0, ?2, x'')";

/// Fields of etcd's `mvccpb.KeyValue`. That of a deletion has only the key.
const KEY_FIELD: u64 = 1;
const VALUE_FIELD: u64 = 5;
const LEASE_FIELD: u64 = 6;

/// Copies the current objects of an etcd snapshot into a new SQLite datastore, except those that
/// expire, such as Events.
pub fn import_etcd(snapshot: &Path, datastore: &Path) -> Result<(), Error> {
    let mut revisions = Database::open_verified(snapshot)
        .map(|etcd| etcd.list(&["key"]))
        .unwrap_or_default();
    // The keys of this bucket are big-endian revisions.
    revisions.sort_unstable_by(|one, other| one.key.cmp(&other.key));
    let decoded = revisions.iter().map(|entry| {
        let key = std::str::from_utf8(protobuf::field(&entry.value, KEY_FIELD)?).ok()?;
        Some((key, &entry.value))
    });
    let writes: Vec<_> = decoded.collect::<Option<_>>().unwrap_or_default();
    if writes.is_empty() {
        return Err(Error::Corrupt {
            path: snapshot.to_owned(),
            reason: "its keys cannot be read".into(),
        });
    }
    edit(datastore, |connection| {
        connection.execute_batch(SCHEMA)?;
        connection.execute(INSERT, ("compact_rev_key", &b""[..]))?;
        for (key, message) in writes {
            if !key.starts_with("/registry/") {
                continue;
            }
            connection.execute("DELETE FROM kine WHERE name = ?1", [key])?;
            if let Some(value) = protobuf::field(message, VALUE_FIELD)
                && protobuf::field(message, LEASE_FIELD).is_none()
            {
                connection.execute(INSERT, (key, value))?;
            }
        }
        Ok(())
    })
}

/// Deletes all revisions of the [`OBSOLETE_KEYS`].
pub fn remove_credentials(datastore: &Path) -> Result<(), Error> {
    edit(datastore, |connection| {
        if connection.table_exists(None, "kine")? {
            for pattern in OBSOLETE_KEYS {
                connection.execute("DELETE FROM kine WHERE name GLOB ?1", [pattern])?;
            }
        }
        Ok(())
    })
}

fn edit(
    path: &Path,
    change: impl FnOnce(&Connection) -> rusqlite::Result<()>,
) -> Result<(), Error> {
    let result = Connection::open(path).and_then(|mut connection| {
        let transaction = connection.transaction()?;
        change(&transaction)?;
        transaction.commit()
    });
    result.map_err(|source| Error::Sqlite {
        path: path.to_owned(),
        source,
    })
}
