//! High availability (HA): a cluster with several masters, whose datastore is etcd.
//!
//! This module handles the state on disk. `hepto-masters` changes etcd's members.

use std::fs;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use hepto_diagnostic::{Diagnostic, diagnostic};

use super::argument::Join;
use super::bolt::Database;
use super::config_files::{CREATED_BY_HEPTO_MARKER, ConfigDir};
use super::lifecycle::Membership;
use super::paths::{CONFIG_DIR, DATA_DIR, host_path};
use super::{Error, config_files, datastore, etcd_version};
use crate::Role;

/// etcd's directory, relative to k3s's data directory.
pub(crate) const ETCD_DIR: &str = "server/db/etcd";
/// k3s treats etcd as initialized if this exists (`IsInitialized` in its pkg/etcd).
pub(crate) const WAL_DIR: &str = "server/db/etcd/member/wal";
/// An agent receives this certificate when it joins.
const AGENT_CERTIFICATE: &str = "agent/client-kubelet.crt";
/// Marker file: k3s was started to bootstrap the cluster. Removed once there is a datastore.
pub(crate) const BOOTSTRAP_MARKER: &str = "founds-cluster";
/// Marker file: etcd's files are from an unfinished migration, as long as there is a SQLite file.
pub(crate) const MIGRATION_MARKER: &str = "migrates-to-etcd";
/// Holds the etcd member name, from the first start on.
pub(crate) const MEMBER_NAME_FILE: &str = "server/db/etcd/name";
/// k3s creates this when the member has been removed from etcd.
const TOMBSTONE: &str = "server/db/etcd/tombstone";
/// Server-only data: the datastore, keys and manifests.
const SERVER_DIR: &str = "server";
/// The kubeconfig that a server writes.
pub(crate) const KUBECONFIG: &str = "k3s.yaml";
/// Marker file: this master has left etcd. Removed once its data is moved aside.
pub(crate) const LEFT_MARKER: &str = "left-masters";
/// Long enough for a removed master to receive a new list of masters, and to reload.
const REJOIN_DELAY: Duration = Duration::from_secs(20);

/// Returns the effective role. A master that is configured as an agent stays a server until it has
/// left etcd.
pub fn role(directory: &Path, wanted: Role) -> Role {
    match wanted {
        Role::Agent if has_etcd(directory) && !etc(directory).join(LEFT_MARKER).exists() => {
            Role::Server
        }
        wanted => wanted,
    }
}

/// Returns whether the local etcd knows that this member was removed.
pub fn is_removed(directory: &Path) -> bool {
    data(directory, TOMBSTONE).exists()
}

/// Records that a cluster reset has removed this member. Its own etcd may never learn that.
pub(crate) fn record_removed(directory: &Path) -> Result<(), Error> {
    if is_removed(directory) {
        return Ok(());
    }
    let path = data(directory, TOMBSTONE);
    fs::write(&path, "").map_err(|error| Error::file("write", &path, error))
}

/// Returns this master's etcd member name.
pub(crate) fn member_name(directory: &Path) -> String {
    let name = fs::read_to_string(data(directory, MEMBER_NAME_FILE)).unwrap_or_default();
    name.trim().to_owned()
}

/// Records that this master has left etcd, so that it becomes an agent.
///
/// # Errors
/// Fails if the marker cannot be written.
pub fn record_left(directory: &Path) -> Result<(), Error> {
    ConfigDir::open(etc(directory))?.write(LEFT_MARKER, b"")
}

/// Moves a former master's server data aside, so that k3s starts as an agent, and joins from
/// scratch if it becomes a master again. Returns the new path, or `None` if there is none.
/// A SQLite datastore stays, because no other master is known to have its data.
pub(crate) fn set_aside(directory: &Path) -> Result<Option<PathBuf>, Error> {
    let server = data(directory, SERVER_DIR);
    if !has_server_data(directory) {
        return Ok(None);
    }
    let now = SystemTime::now().duration_since(UNIX_EPOCH);
    let aside = data(
        directory,
        &format!("{SERVER_DIR}-until-{}", now.unwrap_or_default().as_secs()),
    );
    let moved = fs::rename(&server, &aside);
    moved.map_err(|error| Error::file("move aside", &server, error))?;
    let etc = ConfigDir::open(etc(directory))?;
    etc.remove(KUBECONFIG)?;
    etc.remove(BOOTSTRAP_MARKER)?;
    etc.remove(LEFT_MARKER)?;
    Ok(Some(aside))
}

/// Returns whether the node has the files of an etcd member, if only its keys.
pub(crate) fn has_server_data(directory: &Path) -> bool {
    let has_keys = data(directory, SERVER_DIR).join("tls").exists();
    has_etcd(directory) || has_keys && !has_sqlite(directory)
}

/// Refuses to start a leaving master that was already removed from etcd. k3s would rejoin, or
/// create its own cluster.
pub(crate) fn refuse_removed(directory: &Path) -> Result<(), Error> {
    if !is_removed(directory) {
        return Ok(());
    }
    let reason = "it was removed, and waits for another master to confirm that";
    let reason = io::Error::new(ErrorKind::InvalidData, reason);
    Err(Error::file(
        "start with",
        &data(directory, ETCD_DIR),
        reason,
    ))
}

/// Refuses to rejoin just after a removal from etcd. A master that was demoted while it was offline
/// would get the current Secrets, and count towards the quorum again.
pub(crate) fn delay_rejoin(directory: &Path) -> Result<(), Error> {
    let removed_at = fs::metadata(data(directory, TOMBSTONE)).and_then(|file| file.modified());
    match removed_at.map(|time| time.elapsed()) {
        Ok(Ok(age)) if age < REJOIN_DELAY => refuse_removed(directory),
        _ => Ok(()),
    }
}

/// Derives the membership from the node directory, `<storage>/<node>`.
pub fn membership(directory: &Path, role: Role) -> Membership {
    match role {
        Role::Agent if data(directory, AGENT_CERTIFICATE).exists() => Membership::Joined,
        Role::Agent => Membership::None,
        Role::Server if has_etcd(directory) && !is_blank(directory) => Membership::Joined,
        Role::Server if has_sqlite(directory) => Membership::Standalone,
        Role::Server if is_bootstrapping(directory) => Membership::Bootstrapping,
        Role::Server => Membership::None,
    }
}

/// Returns the join method with which this master's k3s was last started.
pub fn last_join(directory: &Path, role: Role) -> Join {
    if config_files::was_reset(directory) {
        return Join::Reset { from: None };
    }
    let as_master = role == Role::Server && config_files::was_server(directory);
    if !as_master {
        return Join::Implicit;
    }
    config_files::last_join_target(directory).map_or(Join::Implicit, Join::Via)
}

/// Records whether k3s is about to bootstrap the cluster. The marker is removed once a datastore
/// exists, so that it cannot cause a second bootstrap.
pub(crate) fn record_bootstrap(directory: &Path, join: &Join) -> Result<(), Error> {
    if etc(directory).join(LEFT_MARKER).exists() {
        // The node became a master again before its k3s ran as an agent.
        set_aside(directory)?;
    }
    let etc = ConfigDir::open(etc(directory))?;
    match (join, has_etcd(directory)) {
        (Join::Bootstrap, false) => etc.write(BOOTSTRAP_MARKER, b""),
        _ => etc.remove(BOOTSTRAP_MARKER),
    }?;
    etc.remove(LEFT_MARKER)
}

/// Checks that the data on disk allows a config with this many masters. Otherwise k3s would leave
/// its cluster or create another one. `is_first`: this node is the only or the first master.
pub fn check_datastore(
    directory: &Path,
    role: Role,
    masters: usize,
    is_first: bool,
) -> Option<Diagnostic> {
    if role == Role::Agent || has_etcd(directory) || is_bootstrapping(directory) {
        return None;
    }
    if masters == 1 {
        let is_agent = data(directory, AGENT_CERTIFICATE).exists()
            && !data(directory, SERVER_DIR).exists()
            && !config_files::was_server(directory);
        return is_agent.then(|| diagnostic!(E_K3S_DATASTORE::agent));
    }
    if !has_sqlite(directory) {
        return None;
    }
    if !is_first {
        return Some(diagnostic!(E_K3S_DATASTORE::not_first));
    }
    let is_ours = etc(directory).join(CREATED_BY_HEPTO_MARKER).exists();
    (!is_ours).then(|| diagnostic!(E_K3S_DATASTORE::foreign))
}

/// Returns whether k3s has complete etcd data.
pub fn has_etcd(directory: &Path) -> bool {
    data(directory, WAL_DIR).is_dir() && !is_migrating(directory)
}

/// Returns whether a migration has begun and is not committed. Earlier releases mark it as a
/// bootstrap.
pub(crate) fn is_migrating(directory: &Path) -> bool {
    let is_marked =
        || etc(directory).join(MIGRATION_MARKER).exists() || is_bootstrapping(directory);
    has_sqlite(directory) && is_marked()
}

/// Returns whether a joining member has received nothing yet. After a restart, it would know no
/// peer, and wait for ever.
pub(crate) fn is_blank(directory: &Path) -> bool {
    let database = Database::open(&etcd_version::database(directory));
    database.is_some_and(|database| database.is_empty(&["members"]))
}

/// Returns whether there is a SQLite datastore.
pub fn has_sqlite(directory: &Path) -> bool {
    datastore::path(directory).exists()
}

fn is_bootstrapping(directory: &Path) -> bool {
    etc(directory).join(BOOTSTRAP_MARKER).exists()
}

fn etc(directory: &Path) -> PathBuf {
    host_path(directory, CONFIG_DIR)
}

pub(crate) fn data(directory: &Path, name: &str) -> PathBuf {
    host_path(directory, DATA_DIR).join(name)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn node_with_dir(name: &str) -> tempfile::TempDir {
        let directory = tempfile::tempdir().expect("create directory");
        fs::create_dir_all(data(directory.path(), name)).expect("create subdirectory");
        directory
    }

    #[test]
    fn bootstrap_marker_lasts_until_datastore_exists() {
        let directory = node_with_dir("server");
        let membership_of = |path| membership(path, Role::Server);
        let path = directory.path();
        assert_eq!(membership_of(path), Membership::None);
        record_bootstrap(path, &Join::Bootstrap).expect("write marker");
        assert_eq!(membership_of(path), Membership::Bootstrapping);
        fs::create_dir_all(data(path, WAL_DIR)).expect("a datastore");
        assert_eq!(membership_of(path), Membership::Joined);
        record_bootstrap(path, &Join::Implicit).expect("remove marker");
        // k3s does this on a master that was removed from etcd.
        fs::remove_dir_all(data(path, "server/db")).expect("remove datastore");
        assert_eq!(membership_of(path), Membership::None);
    }

    #[test]
    fn keys_of_a_master_that_lost_its_data_are_set_aside_but_sqlite_is_not() {
        let node = node_with_dir("server/tls");
        let sqlite = datastore::path(node.path());
        fs::create_dir_all(&sqlite).expect("a datastore");
        assert_eq!(set_aside(node.path()).expect("nothing to do"), None);
        fs::remove_dir(sqlite).expect("lose it");
        let aside = set_aside(node.path()).expect("moved").expect("a new path");
        assert!(aside.join("tls").exists());
    }

    #[test]
    fn member_that_has_received_nothing_joins_again() {
        let node = node_with_dir(WAL_DIR);
        let path = node.path();
        let members = [("members", hepto_tests::BoltValue::Bucket(Vec::new()))];
        hepto_tests::write_bolt_database(&etcd_version::database(path), &members);
        assert_eq!(membership(path, Role::Server), Membership::None);
        let join = Join::Via("mars".parse().expect("a name"));
        crate::datastore_guard::admit(path, &join, None).expect("it may join");
        assert!(!has_etcd(path));
    }

    #[test]
    fn incompatible_datastore_is_rejected() {
        let etcd = node_with_dir(WAL_DIR);
        assert!(check_datastore(etcd.path(), Role::Server, 3, true).is_none());
        assert!(check_datastore(etcd.path(), Role::Server, 1, true).is_none());
        assert!(check_datastore(etcd.path(), Role::Agent, 3, false).is_none());
        let sqlite = node_with_dir("server/db/state.db");
        assert!(check_datastore(sqlite.path(), Role::Server, 1, true).is_none());
        assert!(check_datastore(sqlite.path(), Role::Server, 3, true).is_some());
        let etc = ConfigDir::open(etc(sqlite.path())).expect("create directory");
        etc.write(CREATED_BY_HEPTO_MARKER, b"").expect("a file");
        assert!(check_datastore(sqlite.path(), Role::Server, 3, true).is_none());
        assert!(check_datastore(sqlite.path(), Role::Server, 3, false).is_some());
        // Leftovers of a master that was moved to another machine or became an agent.
        assert!(check_datastore(sqlite.path(), Role::Agent, 3, false).is_none());
        assert!(check_datastore(node_with_dir("server").path(), Role::Server, 3, false).is_none());
        let agent = node_with_dir(AGENT_CERTIFICATE);
        assert!(check_datastore(agent.path(), Role::Server, 3, false).is_none());
        assert!(check_datastore(agent.path(), Role::Server, 1, true).is_some());
        assert!(check_datastore(node_with_dir("agent").path(), Role::Server, 1, true).is_none());
    }

    #[test]
    fn master_stays_server_until_removal_is_confirmed() {
        let node = node_with_dir(WAL_DIR);
        let path = node.path();
        assert_eq!(role(path, Role::Agent), Role::Server);
        fs::write(data(path, MEMBER_NAME_FILE), "mars-1a2b3c4d").expect("a name");
        assert_eq!(member_name(path), "mars-1a2b3c4d");
        assert!(refuse_removed(path).is_ok());
        fs::write(data(path, TOMBSTONE), "").expect("a tombstone");
        assert_eq!(role(path, Role::Agent), Role::Server);
        assert!(refuse_removed(path).is_err());
        record_left(path).expect("write marker");
        assert_eq!(role(path, Role::Agent), Role::Agent);
        let aside = set_aside(path).expect("moved").expect("a new path");
        assert!(aside.join("db/etcd/tombstone").exists());
        assert_eq!(membership(path, Role::Server), Membership::None);
        assert_eq!(set_aside(path).expect("set aside without data"), None);
        // The node becomes a master again, and has to leave again.
        fs::create_dir_all(data(path, WAL_DIR)).expect("a datastore");
        assert_eq!(role(path, Role::Agent), Role::Server);
    }
}
