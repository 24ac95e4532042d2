//! The state that the node's threads share: the replica with its file, and the problems.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Mutex;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use hepto_base::name::NodeName;
use hepto_base::sync::lock;
use hepto_base::{StateFile, Timestamp};
use hepto_diagnostic::{Diagnostic, diagnostic};
use hepto_rpc::Members;
use rustix::net::sockopt;
use serde::{Deserialize, Serialize};
use tokio::net::TcpStream;
use tokio::runtime::Handle;

use crate::Authority;
use crate::list::{Entry, GrantId, List};
use crate::replica::Replica;

const FILE: &str = "administrators.json";
pub const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// With the kernel's nine probes, a dead connection closes after 200 s.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(20);

/// What the service needs to know about its node.
pub struct Settings {
    /// The node's name.
    pub node: NodeName,
    /// `CLUSTER.NODE`.
    pub instance: String,
    /// `cluster.masters`.
    pub masters: Vec<NodeName>,
    /// `None` on an agent.
    pub authority: Option<Authority>,
    /// `<storage>/<node>`.
    pub directory: PathBuf,
    /// Whether that directory came from a snapshot, which never contains the list.
    pub is_restored: bool,
}

/// The content of [`FILE`].
#[derive(Serialize, Deserialize)]
struct Stored {
    entries: Vec<Entry>,
    recovery: Option<Vec<GrantId>>,
}

pub struct Shared {
    pub settings: Settings,
    pub members: Members,
    /// A runtime in the host's namespaces.
    pub host: Handle,
    pub replica: Mutex<Replica>,
    pub is_k3s_ready: AtomicBool,
    pub store_error: Mutex<Option<Diagnostic>>,
    pub listen_error: Mutex<Option<Diagnostic>>,
    pub namespace_problems: Mutex<Vec<Diagnostic>>,
    /// Locked during a write, so that a slow disk does not block the readers of `replica`.
    file: Mutex<StateFile<Stored>>,
}

impl Shared {
    pub fn load(settings: Settings, members: Members) -> Shared {
        let file = StateFile::<Stored>::new(settings.directory.join(FILE));
        let mut list = List::default();
        // An unusable file stays until it is replaced, so that a restart notices the loss too.
        let recovery = match file.read() {
            Ok(Some(stored)) => {
                list.merge(stored.entries, settings.authority.as_ref());
                stored.recovery
            }
            Ok(None) if settings.is_restored => {
                list.merge(
                    entries_before_restore(&settings),
                    settings.authority.as_ref(),
                );
                Some(Vec::new())
            }
            Ok(None) => None,
            Err(error) => {
                diagnostic!(E_ADMIN_STORE::read, path = file.path().display(), error).log();
                Some(Vec::new())
            }
        };
        let mut replica = Replica::new(
            settings.node.clone(),
            settings.masters.clone(),
            list,
            recovery,
        );
        replica.needs_save = replica.recovery.is_some() && !replica.list.is_empty();
        Shared {
            settings,
            members,
            host: Handle::current(),
            replica: Mutex::new(replica),
            is_k3s_ready: AtomicBool::new(false),
            store_error: Mutex::default(),
            listen_error: Mutex::default(),
            namespace_problems: Mutex::default(),
            file: Mutex::new(file),
        }
    }

    /// Writes the list if it has changed, and returns whether it is on disk. Blocks.
    pub fn save(&self) -> bool {
        let file = lock(&self.file);
        let mut replica = lock(&self.replica);
        if !std::mem::take(&mut replica.needs_save) {
            return true;
        }
        let entries = replica.list.entries();
        let recovery = replica.recovery.clone();
        drop(replica);
        let error = file.save(&Stored { entries, recovery }).err();
        let path = file.path().display();
        let is_stored = error.is_none();
        lock(&self.replica).needs_save |= !is_stored;
        *lock(&self.store_error) =
            error.map(|error| diagnostic!(E_ADMIN_STORE::write, path, error));
        is_stored
    }

    /// Completes once `condition`, which also gets the Unix time, is false.
    pub async fn wait_while(&self, condition: impl Fn(&Replica, Timestamp) -> bool) {
        while condition(&lock(&self.replica), Timestamp::now()) {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }
}

/// Reads the list of the node in `<storage>/<node>`, for display: it is not authenticated, and empty
/// if the file is unusable.
pub fn stored_list(directory: &Path) -> List {
    let mut list = List::default();
    if let Ok(Some(stored)) = StateFile::<Stored>::new(directory.join(FILE)).read() {
        list.merge(stored.entries, None);
    }
    list
}

/// Reads the lists in the storage that `restore --force` has moved aside. They may have a removal
/// that reached no other node.
fn entries_before_restore(settings: &Settings) -> Vec<Entry> {
    let prefix = format!("{}.before-", settings.node);
    let siblings = settings
        .directory
        .with_file_name("")
        .read_dir()
        .into_iter()
        .flatten()
        .flatten();
    siblings
        .filter(|sibling| sibling.file_name().to_string_lossy().starts_with(&prefix))
        .filter_map(|sibling| {
            StateFile::<Stored>::new(sibling.path().join(FILE))
                .read()
                .ok()?
        })
        .flat_map(|stored| stored.entries)
        .collect()
}

/// Prepares a socket for a stream that may be idle for days.
pub fn long_lived(socket: std::net::TcpStream) -> io::Result<TcpStream> {
    socket.set_nonblocking(true)?;
    socket.set_nodelay(true)?;
    sockopt::set_socket_keepalive(&socket, true)?;
    sockopt::set_tcp_keepidle(&socket, KEEPALIVE_INTERVAL)?;
    sockopt::set_tcp_keepintvl(&socket, KEEPALIVE_INTERVAL)?;
    TcpStream::from_std(socket)
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;
    use crate::list::Scope;
    use crate::testing::{NOW, authority, grant_entry, name, removal_entry};

    #[tokio::test]
    async fn removal_survives_a_rollback_and_a_lost_list_admits_nobody() {
        let storage = tempfile::tempdir().unwrap();
        let directory = storage.path().join("mars");
        // Returns whether the grant is listed, and whether it is admitted.
        let start_and_receive = |is_restored, entry| {
            fs::create_dir_all(&directory).unwrap();
            let settings = Settings {
                node: name("mars"),
                instance: String::new(),
                masters: vec![name("mars")],
                authority: Some(authority()),
                directory: directory.clone(),
                is_restored,
            };
            let shared = Shared::load(settings, Members::default());
            lock(&shared.replica).merge(vec![entry], None);
            assert!(shared.save());
            let replica = lock(&shared.replica);
            (
                replica.list.grant(1).is_some(),
                replica.admit(1, NOW).is_some(),
            )
        };
        assert_eq!(start_and_receive(false, grant_entry(1)), (true, true));
        assert_eq!(start_and_receive(false, removal_entry(1)), (false, false));
        fs::rename(&directory, storage.path().join("mars.before-1")).unwrap();
        assert_eq!(start_and_receive(true, grant_entry(1)), (false, false));
        fs::write(directory.join(FILE), "").unwrap();
        for _ in 0..2 {
            assert_eq!(start_and_receive(false, grant_entry(1)), (true, false));
        }
    }

    /// An entry that cannot be authenticated or decoded is dropped, which locks out its owner.
    #[tokio::test]
    async fn list_of_a_release_is_read_without_loss() {
        for release in hepto_tests::releases_with("stored/administrators.json") {
            let directory = release.join("stored");
            let released = hepto_tests::read_json(&directory, FILE);
            let settings = Settings {
                node: name("mars"),
                instance: String::new(),
                masters: vec![name("mars")],
                authority: Some(Authority::new("labo", "ClusterKeyClusterKeyClusterKey02")),
                directory,
                is_restored: false,
            };
            let shared = Shared::load(settings, Members::default());
            let replica = lock(&shared.replica);
            let entries = replica.list.entries();
            assert_eq!(entries.len(), 3, "two grants and a removal");
            hepto_tests::assert_preserved(&released["entries"], &entries);
            assert_eq!(replica.list.grants().count(), 2);
            for (owner, scope, validity) in [
                ("alice", Scope::Cluster, 315_576_000),
                ("vault", Scope::Backups, 2_592_000),
            ] {
                let mut grants = replica.list.grants();
                let grant = grants.find(|grant| grant.name == owner).unwrap();
                assert_eq!(grant.scope, scope);
                assert_eq!(grant.gateways, [name("mars")]);
                assert_eq!(grant.added_by, "root@mars");
                assert_eq!(
                    grant.expires_at.duration_since(grant.added_at).as_secs(),
                    validity
                );
                assert!(replica.admit(grant.id, grant.added_at).is_some());
            }
        }
    }
}
