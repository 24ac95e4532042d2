//! The state of each volume, for `status`, `volume list`, the page and the metrics.

mod backup;
mod helm_charts;
pub mod recovery;
mod sizes;
mod summary;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;
use std::time::Duration;

use hepto_base::Timestamp;
use hepto_diagnostic::Diagnostic;
use serde::{Deserialize, Serialize};

pub use self::summary::cluster;
pub use self::summary::local;
pub use crate::core::recovery::{Part, Recovery};
use crate::core::uncovered::Uncovered;
use crate::model::{Epoch, FirstBackup, Snapshot, Standby, VolumeId};

/// On a master, the whole cluster. On an agent, the volumes in which it has a role.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Status {
    /// Sorted by name. A deleted volume follows a bound one of the same name.
    pub volumes: Vec<VolumeStatus>,
    /// The operations in progress.
    pub operations: Vec<OperationStatus>,
    /// The bound claims that are not excluded but cannot be backed up, as `NAMESPACE/CLAIM`.
    pub uncovered: Vec<String>,
    /// The data outside of `volumes` that only one node has. Empty on an agent.
    #[serde(default)]
    pub node_local: Vec<Uncovered>,
    /// Empty on an agent.
    pub applications: Vec<Recovery>,
    /// When the last complete `volume pull` ended.
    pub last_pull: Option<Timestamp>,
    /// For `status`.
    pub problems: Vec<Diagnostic>,
}

/// How well a volume is protected.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Protection {
    /// Every backup node has a recent, intact and crash-consistent backup of the live directory,
    /// and one of them is not the primary.
    Protected,
    /// It has a backup, but is not protected.
    Degraded,
    /// It has no backup.
    Unprotected,
    /// An annotation disables its backups.
    Excluded,
    /// Its claim is gone, and only the history remains.
    Deleted,
}

/// One volume.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct VolumeStatus {
    /// `NAMESPACE/CLAIM` or `NODE:/PATH`.
    pub name: String,
    /// The namespace, or `node.NODE`.
    pub application: String,
    /// Names its repositories.
    pub id: VolumeId,
    /// The node that holds the live directory.
    pub primary: String,
    /// Zero if the volume has never been assigned.
    pub epoch: Epoch,
    /// Bytes in the newest backup.
    pub size: Option<u64>,
    /// Summarizes `backups`.
    pub protection: Protection,
    /// Between backups. `None` if the volume is excluded.
    pub interval: Option<Duration>,
    /// Set if failover is automatic.
    pub failover_delay: Option<Duration>,
    /// The newest regular backup on any node, including former backup nodes.
    pub newest: Option<Snapshot>,
    /// One for each backup node.
    pub backups: Vec<BackupStatus>,
    /// The nodes whose diverged data awaits `volume discard`.
    pub diverged: BTreeSet<String>,
    /// When the history of a deleted claim expires.
    pub expires: Option<Timestamp>,
    /// It has backups, but none is known on another node.
    #[serde(default)]
    pub is_only_on_primary: bool,
    /// The reporting node has no backup, and does not know those of other nodes.
    #[serde(default)]
    pub are_backups_unknown: bool,
}

/// A volume on one backup node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupStatus {
    /// The backup node.
    pub node: String,
    /// Its newest regular snapshot.
    pub newest: Option<Snapshot>,
    /// Of the first backup, or of the upload of a large import.
    pub progress: Option<FirstBackup>,
    /// Its standby copy.
    #[serde(default)]
    pub standby: Standby,
}

/// An operation in progress.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct OperationStatus {
    /// The namespace, or `node.NODE`.
    pub application: String,
    /// The command's name.
    pub kind: String,
    /// A description of the current step.
    pub step: String,
}
