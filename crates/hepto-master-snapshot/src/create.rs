//! Creates a snapshot of a running or stopped master.

use std::fs::{self, File};
use std::io::{self, BufWriter, ErrorKind, Write};
use std::path::{Path, PathBuf};

use hepto_age::Recipient;
use hepto_base::name::{ClusterName, NodeName};
use hepto_base::{StateFile, Timestamp};
use hepto_config::master_state::{self, MasterState};
use hepto_config::{ClusterSecret, Config};
use hepto_diagnostic::{Diagnostic, diagnostic, text};
use hepto_k3s::{datastore, datastore_guard, etcd_snapshot, ha};
use hepto_mesh::identity::Identity;
use zeroize::Zeroizing;

use super::archive::{self, Datastore, Inputs, Metadata};
use super::store::{self, Label, MasterSnapshotStore, Retention};
use crate::status::MasterSnapshot;

/// The temporary copy of the datastore.
const TEMP_DATASTORE: &str = ".datastore";
/// The temporary file of the snapshot.
const TEMP_SNAPSHOT: &str = ".draft";
/// Holds the [`Job::masters_version`] of the latest snapshot of the history.
const MASTERS_VERSION: &str = ".masters-version";

/// The inputs for creating a master's snapshots.
pub struct Job {
    /// The cluster's name.
    pub cluster: ClusterName,
    /// The master's name.
    pub node: NodeName,
    /// `<storage>/<node>`.
    pub directory: PathBuf,
    /// The config that the node runs with. The file may have been edited since.
    pub config: Vec<u8>,
    /// The version of the list of masters when the node started.
    masters_version: u64,
    /// Path of the overlay key file.
    pub overlay_key: PathBuf,
    /// The cluster key, which also authenticates the snapshot.
    pub cluster_key: Zeroizing<String>,
    /// The public key to encrypt to.
    pub recipient: Recipient,
    /// Retention limits for the local store.
    pub retention: Retention,
}

/// Returns a config that describes this master, even if its file is still an agent's.
fn config_text(config: &Config, masters_version: u64) -> Option<Vec<u8>> {
    if masters_version == 0 {
        return fs::read(&config.text_path).ok();
    }
    let mut table = hepto_config::read_table(&config.text_path).ok()?;
    master_state::apply_to_table(&mut table);
    Some(table.to_string().into_bytes())
}

impl Job {
    /// Returns `None` if this node creates no snapshots, because it is an agent or runs no k3s.
    ///
    /// # Errors
    /// `W-SNAPSHOT-RECIPIENT` if no recipient is configured.
    pub fn new(config: &Config) -> Result<Option<Job>, Diagnostic> {
        let Some(ClusterSecret::Master(key)) = config.k3s.as_ref().map(|k3s| &k3s.secret) else {
            return Ok(None);
        };
        let Some(recipient) = &config.snapshot.recipient else {
            return Err(diagnostic!(W_SNAPSHOT_RECIPIENT));
        };
        let masters_version = MasterState::read(&config.node_directory())?.version();
        Ok(Some(Job {
            cluster: config.cluster.name.clone(),
            node: config.node.name.clone(),
            directory: config.node_directory(),
            // A snapshot without it can still be restored.
            config: config_text(config, masters_version).unwrap_or_default(),
            masters_version,
            overlay_key: config.cluster.key_files.overlay.clone(),
            cluster_key: Zeroizing::new(key.expose().to_owned()),
            recipient: recipient.clone(),
            retention: Retention {
                keep: config.snapshot.keep.max(1),
                space: config.snapshot.space,
            },
        }))
    }

    /// Returns the local snapshot store.
    pub fn store(&self) -> MasterSnapshotStore {
        MasterSnapshotStore::for_node(&self.directory)
    }

    /// Whether the masters have changed since the latest snapshot. This node may have been an agent
    /// in between.
    pub(crate) fn have_masters_changed(&self) -> bool {
        let recorded = self.masters_version_file().read().ok().flatten();
        recorded.unwrap_or(0) != self.masters_version
    }

    fn masters_version_file(&self) -> StateFile<u64> {
        StateFile::new(self.store().path(MASTERS_VERSION))
    }

    /// Reads the master's generation. The mesh may raise it at the first contact after a restore.
    pub(crate) fn generation(&self) -> u64 {
        let text = fs::read_to_string(self.directory.join("mesh/restored"));
        text.unwrap_or_default().trim().parse().unwrap_or(0)
    }

    /// Creates a snapshot and adds it to the store. Blocks on disk I/O.
    ///
    /// # Errors
    /// Reading, copying or writing failed. Older snapshots are unaffected.
    pub fn create(&self) -> Result<MasterSnapshot, Diagnostic> {
        self.create_as(false)
    }

    pub(crate) fn create_as(&self, interim: bool) -> Result<MasterSnapshot, Diagnostic> {
        if !datastore_guard::has_been_ready(&self.directory) {
            return Err(diagnostic!(E_DATASTORE_ABSENT::never_ready));
        }
        let store = self.store();
        store
            .create_dir()
            .map_err(|error| self.write_error(&store, error))?;
        let result = self.build(&store, interim);
        self.remove_partial();
        result
    }

    /// Removes the temporary files of an unfinished snapshot.
    pub(crate) fn remove_partial(&self) {
        for name in [TEMP_DATASTORE, TEMP_SNAPSHOT] {
            // The disk may need the space. The file may already be gone.
            let _ = fs::remove_file(self.store().path(name));
        }
    }

    fn build(
        &self,
        store: &MasterSnapshotStore,
        interim: bool,
    ) -> Result<MasterSnapshot, Diagnostic> {
        let identity = Identity::load(&self.directory.join("identity"))?.ok_or_else(|| {
            diagnostic!(
                E_SNAPSHOT_WRITE::no_identity,
                path = self.directory.display()
            )
        })?;
        let copy = store.path(TEMP_DATASTORE);
        let datastore = self.copy_datastore(&copy)?;
        // Keep timestamps strictly increasing, even if the clock was set back: both here and on the
        // agents, the latest snapshot is identified by its name.
        let last = store
            .labeled(&self.node)
            .iter()
            .map(|(snapshot, _)| snapshot.made)
            .max();
        let earliest = last.map_or(Timestamp(0), |last| Timestamp(last.0 + 1));
        let generation = self.generation();
        let metadata = Metadata {
            format: datastore.format(),
            cluster: self.cluster.to_string(),
            node: self.node.to_string(),
            created_at: Timestamp::now().max(earliest),
            version: env!("CARGO_PKG_VERSION").into(),
            identity: identity.fingerprint(),
            generation: Some(generation),
        };
        let label = Label {
            generation,
            interim,
        };
        let name = store::name(&self.node, metadata.created_at);
        let written = || {
            let output = BufWriter::new(store.open_temp(TEMP_SNAPSHOT, true)?);
            self.write(metadata, datastore, &copy, output)?;
            store.set_label(&self.node, &name, &label)?;
            store.commit(TEMP_SNAPSHOT, &name, self.retention)?;
            if !interim && self.have_masters_changed() {
                self.masters_version_file().save(&self.masters_version)?;
            }
            Ok(fs::metadata(store.path(&name))?.len())
        };
        let size = written().map_err(|error| self.write_error(store, error))?;
        let (_, made) = store::parse_name(&name).expect("the name was just generated");
        Ok(MasterSnapshot { name, made, size })
    }

    /// Copies the current datastore: etcd, or SQLite until a single master has migrated to it.
    fn copy_datastore(&self, to: &Path) -> Result<Datastore, Diagnostic> {
        if ha::has_etcd(&self.directory) {
            etcd_snapshot::save(&self.directory, self.node.as_str(), &self.cluster_key, to)?;
            return Ok(Datastore::Etcd);
        }
        let path = datastore::path(&self.directory);
        let defect = match datastore::copy(&path, to) {
            Ok(_) => datastore::find_defect(to),
            Err(error) => Some(datastore::find_defect(&path).ok_or(error)?),
        };
        let Some(reason) = defect else {
            return Ok(Datastore::Sqlite);
        };
        let error = diagnostic!(E_DATASTORE_DAMAGED, path = path.display(), reason);
        Err(error.with_fix(text!(k3s_fix_restore)))
    }

    fn write(
        &self,
        metadata: Metadata,
        kind: Datastore,
        datastore: &Path,
        output: BufWriter<File>,
    ) -> io::Result<()> {
        let inputs = Inputs {
            metadata,
            kind,
            directory: &self.directory,
            datastore,
            config: &self.config,
            overlay_key: &self.overlay_key,
            cluster_key: &self.cluster_key,
        };
        archive::write(&inputs, &self.recipient, output)?.flush()
    }

    fn write_error(&self, store: &MasterSnapshotStore, error: io::Error) -> Diagnostic {
        let directory = store.path("");
        let path = directory.display();
        match error.kind() {
            ErrorKind::StorageFull | ErrorKind::QuotaExceeded => {
                diagnostic!(E_SNAPSHOT_WRITE::store_full, path, error)
            }
            _ => diagnostic!(E_SNAPSHOT_WRITE::store, path, error),
        }
    }
}
