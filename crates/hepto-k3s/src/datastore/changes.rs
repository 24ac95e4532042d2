//! Finds changes to the cluster's desired state in kine's table or etcd's history. Both have
//! every write, with the object before and after it. A value that cannot be decoded, such as an
//! encrypted Secret, counts as a change.

mod etcd;

use std::io;
use std::path::Path;

use rusqlite::{Connection, OpenFlags};
use serde_json::Value;

use crate::protobuf::{Field, field, fields};

/// Resources that Kubernetes writes by itself, as directories below `/registry`. k3s writes the
/// last two for each etcd snapshot, which must not cause the next one.
const TRANSIENT: &str = "events/ leases/ masterleases/ peerserverleases/ jobs/ services/endpoints/ \
    k3s.cattle.io/etcdsnapshotfiles/ configmaps/kube-system/k3s-etcd-snapshots";
/// Resources that their controller recreates, if they have one.
const RECREATED: &str = "pods/ endpointslices/";
/// Prefixes of the labels, annotations and taints that report a status.
const STATUS_KEYS: &str = "round-trip-ms.hepto-node/ mbit-s.hepto-node/ hepto-node/ingress-status \
    hepto-node/paused-since hepto-node/rehearsal-heartbeat node.kubernetes.io/unreachable \
    node.kubernetes.io/not-ready autoscaling.alpha.kubernetes.io/ \
    control-plane.alpha.kubernetes.io/leader etcd.k3s.cattle.io/ hepto-node/last-pull";

// Field numbers, from `generated.proto` in k8s.io/apimachinery and k8s.io/api.
const ENVELOPE_OBJECT: u64 = 2;
const METADATA: u64 = 1;
const SPEC: u64 = 2;
const STATUS: u64 = 3;
const OWNER_REFERENCES: u64 = 13;
const MANAGED_FIELDS: u64 = 17;
const MANAGED_SUBRESOURCE: u64 = 8;

/// Reports the key of each object that changed after the revision `since`, or an empty key if those
/// writes are unknown. Returns the current revision. It never blocks k3s. `directory` is
/// `<storage>/<node>`, and the thread must be in the node's network namespace.
///
/// # Errors
/// k3s is stopped, or its datastore is unavailable.
pub fn poll(
    directory: &Path,
    has_etcd: bool,
    since: Option<i64>,
    report: &mut dyn FnMut(&str),
) -> io::Result<i64> {
    if has_etcd {
        return etcd::watch(directory, since, report);
    }
    let path = super::path(directory);
    super::check_in_use(&path)?;
    scan(&path, since, report).map_err(io::Error::other)
}

fn scan(
    datastore: &Path,
    since: Option<i64>,
    report: &mut dyn FnMut(&str),
) -> rusqlite::Result<i64> {
    let mut connection = Connection::open_with_flags(datastore, OpenFlags::SQLITE_OPEN_READ_ONLY)?;
    let transaction = connection.transaction()?;
    let number = |query| transaction.query_row(query, [], |row| row.get::<_, Option<i64>>(0));
    let current = number("SELECT max(id) FROM kine")?.unwrap_or(0);
    let compacted = number("SELECT max(prev_revision) FROM kine WHERE name = 'compact_rev_key'")?;
    let Some(since) = since.filter(|since| compacted <= Some(*since) && *since <= current) else {
        report("");
        return Ok(current);
    };
    let query = "SELECT name, iif(created, NULL, old_value), iif(deleted, NULL, value)
                 FROM kine WHERE id > ?1";
    let mut statement = transaction.prepare(query)?;
    let mut rows = statement.query([since])?;
    while let Some(row) = rows.next()? {
        let bytes = |column| row.get_ref_unwrap(column).as_bytes().unwrap_or_default();
        let key = String::from_utf8_lossy(bytes(0));
        if is_change(&key, bytes(1), bytes(2)) {
            report(&key);
        }
    }
    Ok(current)
}

/// Whether a write changed the desired state. `old` is empty for a creation, `new` for a deletion.
pub fn is_change(key: &str, old: &[u8], new: &[u8]) -> bool {
    let path = key.strip_prefix("/registry/").map(str::as_bytes);
    let Some(path) = path.filter(|path| !has_prefix(path, TRANSIENT)) else {
        return false;
    };
    let objects = [old, new].map(|value| field(value.strip_prefix(b"k8s\0")?, ENVELOPE_OBJECT));
    let metadata = objects
        .iter()
        .filter_map(|object| fields(field((*object)?, METADATA)?));
    let metadata: Vec<_> = metadata.flatten().collect();
    if has_prefix(path, RECREATED) && metadata.iter().any(|entry| entry.0 == OWNER_REFERENCES) {
        return false;
    }
    // In a kind without a status, such as ConfigMap, that field number holds data.
    let has_status = metadata.iter().any(|&(number, entry)| {
        number == MANAGED_FIELDS && field(entry, MANAGED_SUBRESOURCE) == Some(b"status")
    });
    match objects.map(|object| desired_fields(object?, has_status)) {
        [Some(old), Some(new)] => old != new,
        _ => desired_json(old).is_none_or(|old| Some(old) != desired_json(new)),
    }
}

fn has_prefix(text: &[u8], prefixes: &str) -> bool {
    prefixes
        .split(' ')
        .any(|prefix| text.starts_with(prefix.as_bytes()))
}

/// Returns a custom resource without what status updates change.
fn desired_json(value: &[u8]) -> Option<Value> {
    let mut object: Value = serde_json::from_slice(value).ok()?;
    object.as_object_mut()?.remove("status");
    let metadata = object.get_mut("metadata")?.as_object_mut()?;
    metadata.remove("managedFields");
    metadata.remove("generation");
    Some(object)
}

/// The same for a built-in object: its fields, with those of the metadata and the spec inlined.
fn desired_fields(object: &[u8], has_status: bool) -> Option<Vec<(u64, Field<'_>)>> {
    let mut desired = Vec::new();
    for (outer, value) in fields(object)? {
        match (outer, has_status) {
            (STATUS, true) => {}
            (METADATA, _) | (SPEC, true) => {
                desired.extend(fields(value)?.into_iter().map(|inner| (outer, inner)));
            }
            _ => desired.push((outer, (0, value))),
        }
    }
    desired.retain(|&(outer, (inner, value))| {
        // The key is the first field of a map entry, and of a taint.
        let is_status = field(value, 1).is_some_and(|key| has_prefix(key, STATUS_KEYS));
        !is_status && (outer, inner) != (METADATA, MANAGED_FIELDS)
    });
    Some(desired)
}

#[cfg(test)]
mod tests;
