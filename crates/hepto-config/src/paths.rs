//! Paths of a node's files on its host.

use std::path::{Path, PathBuf};

/// File in the node directory that names its cluster. It is written first and removed last.
pub const CLUSTER_FILE: &str = "cluster";

/// The default of `backup.directory`, relative to the node directory.
pub const BACKUP_DIRECTORY: &str = "backups";

/// The volume service's durable state, relative to the node directory. Its files contain passwords.
pub const VOLUME_STATE_DIRECTORY: &str = "volumes";

/// Parent of the run directories of all nodes on this host.
pub const RUN_ROOT: &str = "/run/hepto";

/// A node's run directory, and the names from which its path is built.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RunDirectory {
    /// `/run/hepto/<cluster>.<node>`.
    pub path: PathBuf,
    /// The cluster's name.
    pub cluster: String,
    /// The node's name.
    pub node: String,
}

impl RunDirectory {
    /// The run directory of a node, whether or not it is running.
    pub fn new(cluster: &str, node: &str) -> Self {
        Self::under(Path::new(RUN_ROOT), cluster, node)
    }

    /// Like [`RunDirectory::new`], but under `root` instead of [`RUN_ROOT`].
    pub fn under(root: &Path, cluster: &str, node: &str) -> Self {
        RunDirectory {
            path: root.join(format!("{cluster}.{node}")),
            cluster: cluster.into(),
            node: node.into(),
        }
    }

    /// The bind mount of the node's network namespace.
    pub fn namespace(&self) -> PathBuf {
        Path::new("/run/netns").join(self.namespace_name())
    }

    /// The namespace's name under `/run/netns`.
    pub fn namespace_name(&self) -> String {
        format!("hepto-{}", self.name())
    }

    /// `CLUSTER.NODE`.
    pub fn name(&self) -> String {
        format!("{}.{}", self.cluster, self.node)
    }
}
