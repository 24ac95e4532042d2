//! Keeps a master's k3s from starting on a lost or damaged datastore.
//!
//! k3s creates a new cluster wherever it finds none. That is allowed only on a node that has never
//! been ready. An etcd member with damaged data joins the other masters again.

use std::fs;
use std::path::{Path, PathBuf};

use hepto_base::{Timestamp, atomic_file};
use hepto_diagnostic::{Diagnostic, diagnostic, log};
use serde_json::Value;

use crate::acquire::History;
use crate::bolt::{Database, Entry};
use crate::datastore::{self, Defect};
use crate::{Error, Join, config_files, etcd_snapshot, etcd_version, etcd_wal, ha};

/// Marker file in the node directory, where it survives the loss of k3s's directories.
const READY_MARKER: &str = "k3s-was-ready";
/// Parts of the fatal errors with which etcd rejects its files.
const ETCD_DAMAGE_ERRORS: [&str; 6] = [
    "crc mismatch",
    "wal: file not found",
    "wal: snapshot not found",
    "raft log corrupted",
    "failed to recover v3 backend",
    "failed to unmarshal mvccpb",
];

/// Returns whether the node in `<storage>/<node>` has ever been a ready part of a cluster.
pub fn has_been_ready(directory: &Path) -> bool {
    if directory.join(READY_MARKER).exists() {
        return true;
    }
    // Earlier releases and snapshots have no marker. A start is recorded before k3s's config is
    // written, so a config alone means that the node was restored, or has lost its history.
    let history = History::read(directory);
    history.last_good.is_some()
        || history.last_started.is_none() && config_files::has_run(directory)
}

/// Records that the node has been ready, once its datastore is durable.
pub(crate) fn record_ready(directory: &Path) -> Result<(), Error> {
    let marker = directory.join(READY_MARKER);
    if marker.exists() {
        return Ok(());
    }
    let database = datastore::path(directory);
    datastore::sync(&database).map_err(|error| Error::file("sync", &database, error))?;
    atomic_file::write(&marker, 0o644, b"").map_err(|error| Error::file("write", &marker, error))
}

/// Reads the whole datastore, if there is one. k3s must not be running.
pub(crate) fn find_damage(directory: &Path) -> Option<Diagnostic> {
    if ha::has_etcd(directory) {
        let path = find_damaged_etcd_file(directory)?;
        return Some(damaged(&path, "it is missing, empty or corrupt"));
    }
    let path = datastore::path(directory);
    match datastore::find_defect(&path)? {
        Defect::Empty if !has_been_ready(directory) => None,
        defect => Some(damaged(&path, &defect.to_string())),
    }
}

fn find_damaged_etcd_file(directory: &Path) -> Option<PathBuf> {
    let path = etcd_version::database(directory);
    let Some(database) = Database::open_verified(&path) else {
        return Some(path);
    };
    let applied = database
        .get(&["meta", "consistent_index"])
        .unwrap_or_default();
    let applied = applied.try_into().map_or(0, u64::from_be_bytes);
    etcd_wal::find_damage(&ha::data(directory, ha::WAL_DIR), applied)
}

/// Recognizes damage in the error with which the last k3s exited.
pub(crate) fn logged_damage(directory: &Path, error: &str) -> Option<Diagnostic> {
    let is_damage = ETCD_DAMAGE_ERRORS.iter().any(|part| error.contains(part));
    (is_damage && ha::has_etcd(directory)).then(|| damaged(&member_directory(directory), error))
}

/// Decides whether a server may start with this join method, given the `damage` that was found.
///
/// # Errors
/// `E-DATASTORE-DAMAGED` if it may not.
pub(crate) fn admit(
    directory: &Path,
    join: &Join,
    damage: Option<Diagnostic>,
) -> Result<(), Diagnostic> {
    match (join, damage) {
        (Join::Via(_), damage) => Ok(prepare_join(directory, damage)?),
        (Join::Reset { .. }, _) if etcd_snapshot::restore_path(directory).exists() => Ok(()),
        (_, Some(damage)) => Err(damage),
        _ if ha::has_etcd(directory) || datastore::path(directory).exists() => Ok(()),
        _ if has_been_ready(directory) => Err(missing(directory)),
        _ => Ok(()),
    }
}

/// Moves unusable etcd data aside. Another master serves, so the cluster's data is safe.
fn prepare_join(directory: &Path, damage: Option<Diagnostic>) -> Result<(), Error> {
    if !member_directory(directory).exists() {
        // Under its former name, k3s would take the empty member for one that has joined.
        return config_files::remove(&ha::data(directory, ha::MEMBER_NAME_FILE));
    }
    let damage = match damage {
        Some(damage) => damage,
        None if ha::is_blank(directory) => {
            damaged(&member_directory(directory), "its join was interrupted")
        }
        None if ha::has_etcd(directory) => return Ok(()),
        None => missing(directory),
    };
    let data = ha::data(directory, "server/db");
    let aside = data.with_extension(format!("before-{}", Timestamp::now()));
    fs::rename(&data, &aside).map_err(|error| Error::file("move", &data, error))?;
    let cause = damage.message_text();
    log!(
        WARN,
        diagnostic!(W_K3S_REJOINS, cause, directory = aside.display())
    );
    Ok(())
}

/// Rewrites a lost member name from etcd's list of members. With another name, k3s never becomes
/// ready.
pub(crate) fn repair_member_name(directory: &Path, node: &str) -> Result<(), Error> {
    // k3s appends eight hexadecimal digits to the node's name.
    let is_own = |name: &str| {
        name.rsplit_once('-')
            .is_some_and(|(prefix, id)| prefix == node && id.len() == 8 && !id.contains('\0'))
    };
    if !ha::has_etcd(directory) || is_own(&ha::member_name(directory)) {
        return Ok(());
    }
    let name_of = |entry: Entry| {
        let member: Value = serde_json::from_slice(&entry.value).ok()?;
        Some(member["name"].as_str()?.to_owned())
    };
    let database = Database::open(&etcd_version::database(directory));
    let members = database
        .iter()
        .flat_map(|database| database.list(&["members"]));
    let Some(name) = members.filter_map(name_of).find(|name| is_own(name)) else {
        return Ok(());
    };
    let path = ha::data(directory, ha::MEMBER_NAME_FILE);
    tracing::info!(path = %path.display(), "the etcd member name was lost; rewriting it");
    atomic_file::write(&path, 0o600, name.as_bytes())
        .map_err(|error| Error::file("write", &path, error))
}

fn member_directory(directory: &Path) -> PathBuf {
    ha::data(directory, "server/db/etcd/member")
}

fn missing(directory: &Path) -> Diagnostic {
    let reason = "it has neither state.db nor etcd/member/wal";
    damaged(&ha::data(directory, "server/db"), reason)
}

fn damaged(path: &Path, reason: &str) -> Diagnostic {
    diagnostic!(E_DATASTORE_DAMAGED, path = path.display(), reason)
}

#[cfg(test)]
mod tests;
