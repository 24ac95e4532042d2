//! The service's settings, and the paths that follow from them.

use std::path::{Component, Path, PathBuf};

use hepto_base::name::NodeName;
use hepto_config::Config;
use hepto_restic::{CaptureLimits, Slice};
use hepto_sandbox::disk::{BULK_DIR, VOLUMES, WORK_DIR};
use hepto_volume::core::node::CopyId;
use hepto_volume::directory_identity::Marked;
use hepto_volume::model::Volume;
use hepto_volume::sandbox::Sandbox;

use super::disk_health::missing_mount;
use super::error::{Error, Result};
use super::state_file::state_directory;
use crate::launcher::Launcher;
use crate::worker::store::StoreSettings;

/// Constant while the service runs.
#[derive(Debug, Clone)]
pub struct Settings {
    pub name: NodeName,
    pub masters: Vec<NodeName>,
    pub node_directory: PathBuf,
    pub run_directory: PathBuf,
    pub store: StoreSettings,
    /// local-path's directory, in the sandbox.
    pub volumes: PathBuf,
    /// `node.bulk_storage`.
    pub bulk_storage: Option<PathBuf>,
    /// `limits.disk`.
    pub disk_limit: Option<u64>,
    /// `node.data`. local-path may be configured to put volumes there.
    pub data: Vec<PathBuf>,
    /// `backup.include`.
    pub include: Vec<PathBuf>,
    /// The value of the kubelet's `--eviction-hard`.
    pub eviction_thresholds: String,
    pub launcher: Launcher,
    pub limits: CaptureLimits,
    /// A first backup that exceeds one slice is uploaded apart from its namespace.
    pub slice: Slice,
    /// Replaces the node's sandbox in tests.
    pub sandbox: Option<Sandbox>,
}

impl Settings {
    pub fn new(config: &Config, eviction_thresholds: String) -> Settings {
        Settings {
            name: config.node.name.clone(),
            masters: config.cluster.masters.iter().cloned().collect(),
            node_directory: config.node_directory(),
            run_directory: config.run_directory(),
            store: StoreSettings {
                directory: config.backup.directory.clone(),
                offered: config.backup.space,
                reserve: None,
            },
            volumes: VOLUMES.into(),
            bulk_storage: config.node.bulk_storage.clone(),
            disk_limit: config.limits.disk,
            data: config.node.data.clone(),
            include: config.backup.include.clone(),
            eviction_thresholds,
            launcher: Launcher(vec!["volume-worker".into()]),
            limits: CaptureLimits::default(),
            slice: Slice::DEFAULT,
            sandbox: None,
        }
    }

    /// Returns the directory of the service's durable state.
    pub fn state_directory(&self) -> PathBuf {
        state_directory(&self.node_directory)
    }

    /// Returns the directory of the bulk volumes, in the sandbox.
    pub fn bulk_volumes(&self) -> PathBuf {
        self.volumes.join(BULK_DIR)
    }

    /// Like [`Settings::work_directory`], on the bulk disk.
    pub fn bulk_work_directory(&self, sandbox: &Sandbox, purpose: &str) -> PathBuf {
        sandbox.host_path(&self.bulk_volumes().join(WORK_DIR).join(purpose))
    }

    /// Fails if a volume is a host directory on a disk that fstab(5) lists and that is not mounted.
    pub fn check_mounted(&self, volume: &Volume) -> Result<()> {
        if volume.claim().is_some() {
            return Ok(());
        }
        missing_mount(&volume.path, &self.node_directory)
            .map_or(Ok(()), |point| Err(Error::NotMounted(point)))
    }

    /// Returns the host path of a directory for temporary data, inside `limits.disk`.
    pub fn work_directory(&self, sandbox: &Sandbox, purpose: &str) -> PathBuf {
        sandbox.host_path(&self.volumes.join(WORK_DIR).join(purpose))
    }

    /// Checks that a claim's directory is in a place that the node gives to pods. The service
    /// renames and deletes such directories.
    pub fn check_claim_path(&self, path: &Path) -> Result<()> {
        let is_plain = |part| matches!(part, Component::Normal(name) if name != WORK_DIR);
        let contains = |root: &PathBuf| {
            let relative = path.strip_prefix(root);
            path != root && relative.is_ok_and(|path| path.components().all(is_plain))
        };
        let is_volume = contains(&self.volumes) && path != self.bulk_volumes();
        if is_volume || self.data.iter().any(contains) {
            return Ok(());
        }
        let path = path.into();
        let volumes = self.volumes.clone();
        Err(Error::ForeignPath { path, volumes })
    }

    /// Returns the host paths of a volume.
    pub fn paths(&self, sandbox: &Sandbox, volume: &Volume) -> Result<Paths> {
        let id = volume.id.to_string();
        if volume.claim().is_some() {
            self.check_claim_path(&volume.path)?;
            let directory = sandbox.host_path(&volume.path);
            let work = directory.with_file_name(WORK_DIR);
            let record = work.join("identity").join(&id);
            let marked = Marked { directory, record };
            return Ok(Paths { marked, work, id });
        }
        if !self.include.contains(&volume.path) {
            return Err(Error::NotIncluded(volume.path.clone()));
        }
        let marked = Marked {
            directory: volume.path.clone(),
            record: self.state_directory().join("identity").join(&id),
        };
        let work = sandbox.host_path(&self.volumes.join(WORK_DIR));
        Ok(Paths { marked, work, id })
    }
}

/// The host paths of one volume.
pub struct Paths {
    pub marked: Marked,
    /// For a claim, this is on the same mount as its directory.
    pub work: PathBuf,
    id: String,
}

impl Paths {
    /// Returns the directory that a move or a failover restores into.
    pub fn staging(&self) -> PathBuf {
        self.work.join("staging").join(&self.id)
    }

    /// Returns the file that makes a second restore into [`Paths::staging`] fast.
    pub fn baseline(&self) -> PathBuf {
        self.staging().with_extension("baseline")
    }
}

/// Returns the path of a directory that was set aside. It is beside the volumes, so that
/// `uninstall` warns about it.
pub fn copy_path(directory: &Path, copy: CopyId) -> PathBuf {
    directory.with_added_extension(format!("old-{copy}"))
}
