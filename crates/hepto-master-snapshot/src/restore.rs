//! Restores a node's storage from a snapshot: verify, extract into a staging directory, then
//! rename.
//!
//! Nothing is written until the whole snapshot is decrypted, authenticated and checked against the
//! config. The storage directory is replaced only once all data is on disk, and existing storage is
//! moved aside, never deleted.

mod adoption;
mod in_place;
mod new_keys;

use std::fs::{self, DirBuilder, File};
use std::io::{self, ErrorKind};
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use hepto_base::Timestamp;
use hepto_base::atomic_file;
use hepto_config::master_state::{self, MasterState};
use hepto_config::secret_file::{SystemRandom, quote};
use hepto_config::{ClusterSecret, Config};
use hepto_diagnostic::{Diagnostic, Exit, diagnostic};
use hepto_k3s::{cluster_reset, datastore, etcd_snapshot};
use hepto_mesh::core::{KnownMaster, Saved, Succession};
use hepto_mesh::identity::Identity;
use rand_core::Rng;
use zeroize::Zeroizing;

pub use self::adoption::raise_generation;
pub use self::in_place::latest_own;
pub use self::new_keys::NewKeys;
use super::archive::{self, Contents, Datastore};
use super::store::{MasterSnapshotStore, parse_name};
use crate::status::MasterSnapshot;

/// The file in a node's directory that records the generation of its last restore.
const RESTORED: &str = "mesh/restored";
/// The peer store in a node's directory.
pub const PEER_STORE: &str = "mesh/book";

/// 2025-01-01. An earlier time means that the clock is not set.
const MIN_PLAUSIBLE_TIME: Timestamp = Timestamp(1_735_689_600);

/// What the surviving nodes know, which may be newer than the snapshot.
#[derive(Default)]
pub struct Survivors {
    /// The peer store of an agent on this machine.
    pub peer_store: Option<Zeroizing<Vec<u8>>>,
    /// The number of nodes that responded.
    pub reachable: usize,
}

/// What a restore does with a node directory that has content.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Existing {
    /// The restore fails.
    Refuse,
    /// All of it is moved aside.
    MoveAside,
    /// Only the cluster's data and the master's credentials are moved aside.
    Keep,
}

/// The result of a restore.
#[derive(Debug)]
pub struct Restored {
    /// The snapshot's metadata.
    pub metadata: archive::Metadata,
    /// The new path of the previous storage, if there was any.
    pub backup: Option<PathBuf>,
    /// Whether the snapshot's overlay key differs from the config's.
    pub overlay_key_differs: bool,
    /// Whether a cluster reset follows, after which the other masters must rejoin this one.
    pub needs_cluster_reset: bool,
}

/// Reads the snapshot keys from a file. It may contain old keys for older snapshots.
///
/// # Errors
/// `E-KEY-…` if the file is readable by others or contains no age key.
pub fn operator_keys(path: &Path) -> Result<Vec<hepto_age::Identity>, Diagnostic> {
    operator_keys_in(&hepto_config::secret_file::read(path)?, path)
}

/// Like [`operator_keys`], for text that was read from `path`.
///
/// # Errors
/// `E-KEY-OPERATOR` if it contains no age key.
pub fn operator_keys_in(text: &str, path: &Path) -> Result<Vec<hepto_age::Identity>, Diagnostic> {
    hepto_age::Identity::in_file(text).map_err(|error| {
        let diagnostic = match &error {
            hepto_age::Error::Kind(hepto_age::Kind::Encrypted) => diagnostic!(
                E_KEY_OPERATOR::encrypted,
                path = path.display(),
                error,
                file = quote(path)
            ),
            _ => diagnostic!(E_KEY_OPERATOR::invalid, path = path.display(), error),
        };
        diagnostic.with_exit(Exit::Usage)
    })
}

/// Reads and verifies a whole snapshot without writing anything. With `cluster_key`, also verifies
/// the MAC.
///
/// # Errors
/// The snapshot is invalid; each cause has its own code.
pub fn verify(
    file: &Path,
    keys: &[hepto_age::Identity],
    cluster_key: Option<&str>,
) -> Result<Contents, Diagnostic> {
    read(file, keys, cluster_key, None)
}

fn read(
    path: &Path,
    keys: &[hepto_age::Identity],
    cluster_key: Option<&str>,
    into: Option<&Path>,
) -> Result<Contents, Diagnostic> {
    let file = File::open(path)
        .map_err(|error| diagnostic!(E_RESTORE_READ::open, file = path.display(), error))?;
    archive::read(file, keys, cluster_key, into).map_err(|error| error.diagnostic(path))
}

/// Restores the storage of the config's node from a snapshot. Existing storage is changed only
/// after `lock` has locked that directory against a running node.
///
/// # Errors
/// The snapshot is invalid or belongs to another node, or storage already exists. Nothing is
/// changed in that case.
pub fn restore<L>(
    config: &Config,
    file: &Path,
    keys: &[hepto_age::Identity],
    survivors: &Survivors,
    existing: Existing,
    lock: impl FnOnce(&Path) -> Result<L, Diagnostic>,
) -> Result<Restored, Diagnostic> {
    let Some(ClusterSecret::Master(cluster_key)) = config.k3s.as_ref().map(|k3s| &k3s.secret)
    else {
        let error = diagnostic!(E_RESTORE_ROLE, path = config.path.display());
        return Err(error.with_exit(Exit::BadConfig));
    };
    let contents = verify(file, keys, Some(cluster_key.expose()))?;
    restore_verified(config, file, contents, keys, survivors, existing, lock)
}

/// Like [`restore`], for a snapshot that the caller has verified with the config's cluster key.
pub fn restore_verified<L>(
    config: &Config,
    file: &Path,
    mut contents: Contents,
    keys: &[hepto_age::Identity],
    survivors: &Survivors,
    existing: Existing,
    lock: impl FnOnce(&Path) -> Result<L, Diagnostic>,
) -> Result<Restored, Diagnostic> {
    check_matches_config(config, &contents)?;
    let directory = config.node_directory();
    // Held until the end, so that the old node cannot start while it is moved aside.
    let _lock = lock_existing(&directory, existing != Existing::Refuse, lock)?;
    if existing == Existing::Keep {
        in_place::check_directory(&directory)?;
        // The node's own peer store has the later invitations and revocations.
        let current = Zeroizing::new(fs::read(directory.join(PEER_STORE)).unwrap_or_default());
        if Saved::decode(&current, &config.cluster.name).is_ok() {
            contents.peer_store = current;
        }
    }
    let staging = staging_path(config)?;
    let restored =
        stage(config, file, keys, &staging, &contents, survivors).and_then(|()| match existing {
            Existing::Keep => {
                let backup = backup_path(&directory);
                in_place::replace(&staging, &directory, &backup)
                    .map_err(|error| write_error(&directory, &error))?;
                Ok(Some(backup))
            }
            Existing::Refuse | Existing::MoveAside => swap_into_place(&staging, &directory),
        });
    let backup = match restored {
        Ok(backup) => backup,
        Err(error) => {
            // The first error is the one to report.
            let _ = fs::remove_dir_all(&staging);
            return Err(error);
        }
    };
    let overlay = contents.overlay_key.parse().ok();
    Ok(Restored {
        needs_cluster_reset: contents.kind == Datastore::Etcd,
        metadata: contents.metadata,
        backup,
        overlay_key_differs: overlay.as_ref() != Some(&config.cluster.overlay_key),
    })
}

/// Returns the generation of the node's last restore, or 0 if there was none. Earlier releases
/// stored a Unix time.
///
/// If a power loss emptied the file, its modification time is used, because it is written only
/// once.
///
/// # Errors
/// `E-STORAGE` if the time cannot be read. Without it, the node would be mistaken for the machine
/// that it was moved from.
pub fn restored_at(config: &Config) -> Result<u64, Diagnostic> {
    let path = config.node_directory().join(RESTORED);
    let file = quote(&path);
    let read_error = |error: io::Error| {
        diagnostic!(
            E_STORAGE::restore_time_unreadable,
            path = path.display(),
            error,
            file
        )
    };
    let text = match fs::read(&path) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(0),
        read => read.map_err(read_error)?,
    };
    let parsed = std::str::from_utf8(&text)
        .ok()
        .and_then(|text| text.strip_suffix('\n')?.parse().ok());
    if let Some(restored_at) = parsed {
        return Ok(restored_at);
    }
    let modified = fs::metadata(&path).and_then(|file| file.modified());
    let modified = modified.map_or(Timestamp::EPOCH, Timestamp::from);
    if modified >= MIN_PLAUSIBLE_TIME {
        tracing::info!(path = %path.display(), "this file was emptied by a power failure; rewriting it");
        let text = format!("{}\n", modified.0);
        atomic_file::write(&path, 0o600, text.as_bytes()).map_err(read_error)?;
        Ok(modified.0)
    } else {
        Err(diagnostic!(
            E_STORAGE::restore_time_invalid,
            path = path.display(),
            file
        ))
    }
}

/// Returns the highest generation that the node's storage records, or 0 without storage.
pub fn generation(config: &Config) -> u64 {
    let store = fs::read(config.node_directory().join(PEER_STORE)).unwrap_or_default();
    let known = KnownMaster::read(&store, &config.cluster.name, &config.node.name);
    let restored = restored_at(config).unwrap_or(0);
    known.map_or(restored, |known| known.generation.max(restored))
}

fn check_matches_config(config: &Config, contents: &Contents) -> Result<(), Diagnostic> {
    let metadata = &contents.metadata;
    let cluster = config.cluster.name.as_str();
    let node = config.node.name.as_str();
    if metadata.cluster == cluster && metadata.node == node {
        // The first master migrates SQLite again, unless another master has etcd data.
        if contents.kind == Datastore::Etcd || *config.cluster.masters.first() == config.node.name {
            return Ok(());
        }
        return Err(diagnostic!(E_SNAPSHOT_MASTERS).with_exit(Exit::BadConfig));
    }
    let error = diagnostic!(
        E_RESTORE_OTHER,
        other_node = metadata.node,
        other_cluster = metadata.cluster,
        path = config.path.display(),
        node,
        cluster
    );
    Err(error.with_exit(Exit::BadConfig))
}

/// Rejects existing storage unless `force` is set and no node runs there. Returns the lock on it.
fn lock_existing<L>(
    directory: &Path,
    force: bool,
    lock: impl FnOnce(&Path) -> Result<L, Diagnostic>,
) -> Result<Option<L>, Diagnostic> {
    match fs::read_dir(directory) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
        Err(error) => return Err(write_error(directory, &error)),
        Ok(mut entries) => {
            if entries.next().is_none() {
                return Ok(None);
            }
        }
    }
    if !force {
        return Err(diagnostic!(E_RESTORE_OCCUPIED, path = directory.display()));
    }
    lock(directory).map(Some)
}

/// Returns where to extract a snapshot. Fails if the node's k3s is running.
fn staging_path(config: &Config) -> Result<PathBuf, Diagnostic> {
    // k3s outlives its supervisor, and would keep writing to the old storage.
    if hepto_sandbox::is_running(&config.run_directory()) {
        let error = diagnostic!(E_RESTORE_RUNS, node = config.node.name);
        return Err(error.with_exit(Exit::AlreadyRunning));
    }
    Ok(config
        .node
        .storage
        .join(format!(".restore-{}", config.node.name)))
}

/// Extracts into the staging directory and checks the result.
fn extract(
    file: &Path,
    keys: &[hepto_age::Identity],
    staging: &Path,
    contents: &Contents,
) -> Result<(), Diagnostic> {
    let created = match fs::remove_dir_all(staging) {
        Err(error) if error.kind() != ErrorKind::NotFound => Err(error),
        // Any existing directory was left by an interrupted restore.
        _ => DirBuilder::new().mode(0o700).create(staging),
    };
    created.map_err(|error| write_error(staging, &error))?;
    // Verify again: the file may have changed since the first pass.
    read(file, keys, Some(&contents.cluster_key), Some(staging))?;
    let identity = Identity::load(&staging.join("identity"))?;
    let fingerprint = identity.map(|identity| identity.fingerprint());
    let datastore = contents.kind.path(staging);
    if fingerprint.as_ref() != Some(&contents.metadata.identity) || !datastore.is_file() {
        return Err(diagnostic!(
            E_RESTORE_FORM::incomplete,
            file = file.display()
        ));
    }
    // Earlier releases took their first snapshot too early.
    if contents.kind == Datastore::Sqlite
        && datastore::find_defect(&datastore) == Some(datastore::Defect::Empty)
    {
        return Err(diagnostic!(
            E_RESTORE_FORM::no_cluster,
            file = file.display()
        ));
    }
    Ok(())
}

/// Extracts the snapshot, and makes it supersede earlier masters.
fn stage(
    config: &Config,
    file: &Path,
    keys: &[hepto_age::Identity],
    staging: &Path,
    contents: &Contents,
    survivors: &Survivors,
) -> Result<(), Diagnostic> {
    extract(file, keys, staging, contents)?;
    let datastore = contents.kind.path(staging);
    keep_newer_masters(&config.node_directory(), staging)
        .map_err(|error| write_error(staging, &error))?;
    let generation = supersede(config, staging, contents, survivors)
        .map_err(|error| write_error(staging, &error))?;
    match contents.kind {
        // Running agents may have seen later revisions.
        Datastore::Sqlite => datastore::bump_revision_for(&datastore, generation)?,
        // k3s restores etcd from it at the next start, and the other masters rejoin.
        Datastore::Etcd => {
            etcd_snapshot::bump_revision_for(&datastore, generation)?;
            // The lower bound guards against an unset clock.
            let resets = [staging, &config.node_directory()].map(cluster_reset::last_reset_at);
            let latest = resets
                .into_iter()
                .fold(contents.metadata.created_at, Timestamp::max);
            let reset_at = Timestamp::now().max(latest + Duration::from_secs(1));
            cluster_reset::request(staging, reset_at)?;
        }
    }
    let synced =
        File::open(&config.node.storage).and_then(|storage| Ok(rustix::fs::syncfs(&storage)?));
    synced.map_err(|error| write_error(staging, &error))
}

/// A rollback does not change who the masters are.
fn keep_newer_masters(directory: &Path, staging: &Path) -> io::Result<()> {
    let version =
        |directory: &Path| MasterState::read(directory).map_or(0, |state| state.version());
    if version(directory) > version(staging) {
        fs::copy(
            directory.join(master_state::FILE),
            staging.join(master_state::FILE),
        )?;
    }
    Ok(())
}

/// Gives the staged node the survivors' decisions, and a generation above that of every known
/// machine with its identity. Returns that generation.
fn supersede(
    config: &Config,
    staging: &Path,
    contents: &Contents,
    survivors: &Survivors,
) -> io::Result<u64> {
    let succession = Succession {
        cluster: &config.cluster.name,
        master: &config.node.name,
        snapshot: &contents.peer_store,
        agent: survivors.peer_store.as_ref().map(|bytes| bytes.as_slice()),
        known_generation: generation(config).max(contents.metadata.generation.unwrap_or(0)),
        reachable: survivors.reachable,
        random: SystemRandom.next_u32(),
    };
    let (peer_store, generation) = succession.prepare();
    let mut builder = DirBuilder::new();
    builder
        .recursive(true)
        .mode(0o700)
        .create(staging.join("mesh"))?;
    if !peer_store.is_empty() {
        atomic_file::write(&staging.join(PEER_STORE), 0o600, &peer_store)?;
    }
    fs::write(staging.join(RESTORED), format!("{generation}\n"))?;
    Ok(generation)
}

/// Renames the staging directory into place. Returns the new path of the previous storage.
fn swap_into_place(staging: &Path, directory: &Path) -> Result<Option<PathBuf>, Diagnostic> {
    let occupied = fs::read_dir(directory).is_ok_and(|mut entries| entries.next().is_some());
    let backup = occupied.then(|| backup_path(directory));
    let renamed = || -> io::Result<()> {
        if let Some(backup) = &backup {
            fs::rename(directory, backup)?;
        }
        // The rename replaces an empty directory.
        if let Err(error) = fs::rename(staging, directory) {
            if let Some(backup) = &backup {
                fs::rename(backup, directory)?;
            }
            return Err(error);
        }
        match directory.parent() {
            Some(storage) => File::open(storage)?.sync_all(),
            None => Ok(()),
        }
    };
    renamed().map_err(|error| write_error(directory, &error))?;
    Ok(backup)
}

/// Returns an unused path for the previous data.
fn backup_path(directory: &Path) -> PathBuf {
    let mut time = Timestamp::now();
    loop {
        let path = directory.with_added_extension(format!("before-{time}"));
        if !path.exists() {
            return path;
        }
        time.0 += 1;
    }
}

fn write_error(path: &Path, error: &io::Error) -> Diagnostic {
    diagnostic!(E_RESTORE_WRITE::storage, path = path.display(), error)
}

/// Returns the latest snapshot of the config's node that `agent`, a node of the same cluster on
/// this machine, stores in its node directory `directory`.
///
/// # Errors
/// `E-RESTORE-AGENT` if there is none.
pub fn latest_on_agent(
    config: &Config,
    agent: &str,
    directory: &Path,
) -> Result<PathBuf, Diagnostic> {
    let store = MasterSnapshotStore::for_node(directory);
    let is_own = |kept: &MasterSnapshot| {
        parse_name(&kept.name).is_some_and(|(node, _)| node == config.node.name)
    };
    match store.list().into_iter().rfind(is_own) {
        Some(kept) => Ok(store.path(&kept.name)),
        None => Err(diagnostic!(
            E_RESTORE_AGENT,
            agent,
            node = config.node.name,
            path = quote(&store.path(""))
        )),
    }
}
