//! What a node's disk has of a cluster of several masters, whose datastore is etcd. What they agree on while they run is in the
//! modules below: whose turn it is to end its k3s ([`turn`]), when one of them may leave ([`leaving`]), and when one that joins
//! may vote ([`learner`]). And an agent whose k3s is replaced waits for theirs ([`version_skew`]).

pub(crate) mod api;
pub(crate) mod learner;
mod lease;
pub(crate) mod leaving;
mod member;
pub(crate) mod turn;
pub(crate) mod version_skew;

use std::fs;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::time::{SystemTime, UNIX_EPOCH};

use super::argument::Join;
use super::config_files::{FOUNDED, Folder};
use super::finding::Finding;
use super::lifecycle::Membership;
use super::paths::{DATA, ETC, outside};
use super::role::Role;
use super::{Error, config_files, datastore};

/// k3s's etcd.
const ETCD: &str = "server/db/etcd";
/// Where etcd begins to write: k3s takes a datastore for its own when this is there (`IsInitialized` in its pkg/etcd).
const LOG: &str = "server/db/etcd/member/wal";
/// What an agent has been given when it joined.
const CERTIFICATE: &str = "agent/client-kubelet.crt";
/// What says that k3s was told to found the cluster, until there is a datastore.
const FOUNDS: &str = "founds-cluster";
/// Where etcd's member has its name, from its first start on.
const MEMBER: &str = "server/db/etcd/name";
/// What k3s leaves there when the others have taken the member out.
const TOMBSTONE: &str = "server/db/etcd/tombstone";
/// What a server has, and an agent has not: datastore, keys, what is to be deployed.
const SERVER: &str = "server";
/// The kubeconfig that a server writes.
const KUBECONFIG: &str = "k3s.yaml";
/// What says that the others count on this master no more, until its data is aside.
const LEFT: &str = "left-masters";

/// What k3s runs as. A master that is to be one no longer stays one until the others do not count on it any more.
pub fn role(directory: &Path, wanted: Role) -> Role {
    match wanted {
        Role::Agent if has_etcd(directory) && !etc(directory).join(LEFT).exists() => Role::Server,
        wanted => wanted,
    }
}

/// Whether the others have taken this master out, as far as its own etcd knows.
fn is_removed(directory: &Path) -> bool {
    data(directory, TOMBSTONE).exists()
}

/// By what name etcd knows this master.
fn member_name(directory: &Path) -> String {
    let name = fs::read_to_string(data(directory, MEMBER)).unwrap_or_default();
    name.trim().to_owned()
}

/// Notes that the others count on this master no more.
fn note_left(directory: &Path) -> Result<(), Error> {
    Folder::open(etc(directory))?.write(LEFT, b"")
}

/// Moves aside what a master has that is none any more, so that its k3s starts as an agent, and joins anew if it is ever to be a
/// master again. Gives where it is now; none where there is nothing.
pub(crate) fn set_aside(directory: &Path) -> Result<Option<PathBuf>, Error> {
    let server = data(directory, SERVER);
    if !has_etcd(directory) {
        return Ok(None);
    }
    let now = SystemTime::now().duration_since(UNIX_EPOCH);
    let aside = data(
        directory,
        &format!("{SERVER}-until-{}", now.unwrap_or_default().as_secs()),
    );
    let moved = fs::rename(&server, &aside);
    moved.map_err(|error| Error::file("move aside", &server, error))?;
    let etc = Folder::open(etc(directory))?;
    etc.remove(KUBECONFIG)?;
    etc.remove(LEFT)?;
    Ok(Some(aside))
}

/// Refuses the start of a master that leaves, and was taken out: k3s would join again, or found a cluster of its own.
pub(crate) fn refuse_removed(directory: &Path) -> Result<(), Error> {
    if !is_removed(directory) {
        return Ok(());
    }
    let why = "it was taken out, and waits for another master to say so";
    let why = io::Error::new(ErrorKind::InvalidData, why);
    Err(Error::file("start with", &data(directory, ETCD), why))
}

/// What lies in the node's own folder, `<storage>/<node>`.
pub fn membership(directory: &Path, role: Role) -> Membership {
    match role {
        Role::Agent if data(directory, CERTIFICATE).exists() => Membership::Joined,
        Role::Agent => Membership::None,
        Role::Server if has_etcd(directory) => Membership::Joined,
        Role::Server if founds(directory) => Membership::Founds,
        Role::Server if has_sqlite(directory) => Membership::Alone,
        Role::Server => Membership::None,
    }
}

/// How this master's k3s was last told to join.
pub fn last_join(directory: &Path, role: Role) -> Join {
    if config_files::was_reset(directory) {
        return Join::Anew { from: None };
    }
    let as_master = role == Role::Server && config_files::was_server(directory);
    let by = config_files::joined_by(directory).filter(|_| as_master);
    by.map_or(Join::Known, Join::By)
}

/// Notes that k3s is about to found the cluster. Once there is a datastore this is no reason to found another one.
pub(crate) fn record_founding(directory: &Path, join: &Join) -> Result<(), Error> {
    if etc(directory).join(LEFT).exists() {
        // It is to be a master again, before its k3s was an agent.
        set_aside(directory)?;
    }
    if is_half(directory) {
        // k3s would take it for whole.
        let half = data(directory, ETCD);
        fs::remove_dir_all(&half).map_err(|error| Error::file("remove", &half, error))?;
    }
    let etc = Folder::open(etc(directory))?;
    match (join, has_etcd(directory)) {
        (Join::Found, false) => etc.write(FOUNDS, b""),
        _ => etc.remove(FOUNDS),
    }?;
    etc.remove(LEFT)
}

/// Why the disk does not allow a config with so many masters: k3s would leave its cluster, or found another one. `is_first`: this
/// node is the only master, or the first.
pub fn misfit(directory: &Path, role: Role, masters: usize, is_first: bool) -> Option<Finding> {
    let refuse = |what: &str| Finding::new("E-K3S-DATASTORE", what);
    if role == Role::Agent || has_etcd(directory) || founds(directory) {
        return None;
    }
    if masters == 1 {
        let is_agent = data(directory, CERTIFICATE).exists() && !data(directory, SERVER).exists();
        let what = "this node is an agent, and as the only master it would found another cluster";
        return is_agent.then(|| {
            refuse(what).fix(
                "have it join the masters first: name three in cluster.masters on all nodes, this one and the present master among \
                 them; when all three are ready, name this one alone",
            )
        });
    }
    if !has_sqlite(directory) {
        return None;
    }
    if !is_first {
        let what = "this node has the datastore of the only master, and another one stands first in cluster.masters";
        return Some(refuse(what).fix("name this node first, on all nodes"));
    }
    let is_ours = etc(directory).join(FOUNDED).exists();
    let what = "this cluster was not founded by hepto-node, and its master cannot become one of several yet";
    (!is_ours).then(|| {
        refuse(what).fix(
            "set cluster.master as before on all nodes; several masters are for a new cluster, with another cluster.name",
        )
    })
}

/// Whether k3s has an etcd, whole.
pub fn has_etcd(directory: &Path) -> bool {
    data(directory, LOG).is_dir() && !is_half(directory)
}

/// Whether k3s was ended while it copied the only master's datastore into an etcd: it moves that away when it is done.
fn is_half(directory: &Path) -> bool {
    founds(directory) && has_sqlite(directory) && data(directory, LOG).is_dir()
}

fn has_sqlite(directory: &Path) -> bool {
    datastore::path(directory).exists()
}

fn founds(directory: &Path) -> bool {
    etc(directory).join(FOUNDS).exists()
}

fn etc(directory: &Path) -> PathBuf {
    outside(directory, ETC)
}

fn data(directory: &Path, name: &str) -> PathBuf {
    outside(directory, DATA).join(name)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn made(name: &str) -> tempfile::TempDir {
        let directory = tempfile::tempdir().expect("a folder");
        fs::create_dir_all(data(directory.path(), name)).expect("a folder in it");
        directory
    }

    #[test]
    fn who_began_to_found_a_cluster_goes_on_until_there_is_one() {
        let directory = made("server");
        let (path, of) = (directory.path(), |path| membership(path, Role::Server));
        assert_eq!(of(path), Membership::None);
        record_founding(path, &Join::Found).expect("a note");
        assert_eq!(of(path), Membership::Founds);
        fs::create_dir_all(data(path, LOG)).expect("a datastore");
        assert_eq!(of(path), Membership::Joined);
        record_founding(path, &Join::Known).expect("no note");
        // As k3s does with that of a master that was taken out.
        fs::remove_dir_all(data(path, "server/db")).expect("no datastore");
        assert_eq!(of(path), Membership::None);
    }

    #[test]
    fn a_datastore_that_was_half_copied_is_copied_anew() {
        let directory = made("server/db/state.db");
        let path = directory.path();
        let of = || membership(path, Role::Server);
        assert_eq!(of(), Membership::Alone);
        record_founding(path, &Join::Found).expect("a note");
        fs::create_dir_all(data(path, LOG)).expect("a half of a datastore");
        assert_eq!(of(), Membership::Founds);
        record_founding(path, &Join::Found).expect("a note");
        assert!(!data(path, ETCD).exists());
        // k3s is through with it.
        fs::create_dir_all(data(path, LOG)).expect("a datastore");
        fs::remove_dir_all(data(path, "server/db/state.db")).expect("moved away");
        assert_eq!(of(), Membership::Joined);
    }

    #[test]
    fn a_datastore_that_does_not_fit_is_refused() {
        let etcd = made(LOG);
        assert!(misfit(etcd.path(), Role::Server, 3, true).is_none());
        assert!(misfit(etcd.path(), Role::Server, 1, true).is_none());
        assert!(misfit(etcd.path(), Role::Agent, 3, false).is_none());
        let sqlite = made("server/db/state.db");
        assert!(misfit(sqlite.path(), Role::Server, 1, true).is_none());
        assert!(misfit(sqlite.path(), Role::Server, 3, true).is_some());
        let etc = Folder::open(etc(sqlite.path())).expect("a folder");
        etc.write(FOUNDED, b"").expect("a file");
        assert!(misfit(sqlite.path(), Role::Server, 3, true).is_none());
        assert!(misfit(sqlite.path(), Role::Server, 3, false).is_some());
        // What a master has left that was moved to another machine, or was made an agent.
        assert!(misfit(sqlite.path(), Role::Agent, 3, false).is_none());
        assert!(misfit(made("server").path(), Role::Server, 3, false).is_none());
        let agent = made(CERTIFICATE);
        assert!(misfit(agent.path(), Role::Server, 3, false).is_none());
        assert!(misfit(agent.path(), Role::Server, 1, true).is_some());
        assert!(misfit(made("agent").path(), Role::Server, 1, true).is_none());
    }

    #[test]
    fn a_master_is_one_until_the_others_say_otherwise() {
        let made = made(LOG);
        let path = made.path();
        assert_eq!(role(path, Role::Agent), Role::Server);
        fs::write(data(path, MEMBER), "mars-1a2b3c4d").expect("a name");
        assert_eq!(member_name(path), "mars-1a2b3c4d");
        assert!(refuse_removed(path).is_ok());
        fs::write(data(path, TOMBSTONE), "").expect("a tombstone");
        assert_eq!(role(path, Role::Agent), Role::Server);
        assert!(refuse_removed(path).is_err());
        note_left(path).expect("a note");
        assert_eq!(role(path, Role::Agent), Role::Agent);
        let aside = set_aside(path).expect("moved").expect("something");
        assert!(aside.join("db/etcd/tombstone").exists());
        assert_eq!(membership(path, Role::Server), Membership::None);
        assert_eq!(set_aside(path).expect("nothing"), None);
        // A master again, and to leave again.
        fs::create_dir_all(data(path, LOG)).expect("a datastore");
        assert_eq!(role(path, Role::Agent), Role::Server);
    }
}
