//! Turns a command into an operation. No I/O.

pub mod batch;
mod databases;
mod omissions;
mod planning;
mod selection;
mod submission;
pub mod takeover;

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;

use hepto_base::Timestamp;
use hepto_diagnostic::Diagnostic;

pub use self::omissions::Omissions;
pub use self::planning::{check_format_4, check_masters, plan};
pub use self::selection::{find_application, find_volume, select};
pub use self::submission::{cancel_in, check_idle, submit_to};
use crate::model::{ExpectedPods, ObjectRestore, OperationKind, RestorePoints, VolumeId};

/// What a person requests. A `volume` is a volume's name or id. A `name` may also be a namespace.
#[derive(Debug, Clone, PartialEq, Eq)]
#[allow(missing_docs, reason = "the fields are the command's options")]
pub enum Command {
    /// Backs up to every backup node. `force` accepts a directory that was replaced.
    Backup { name: String, force: bool },
    /// Restores in place, or into a new claim. `points` selects the volumes.
    Restore {
        name: String,
        points: RestorePoints,
        path: Option<PathBuf>,
        into: Option<String>,
    },
    /// Brings back deleted claims, each on its node, and then restores the other volumes in place.
    Undelete {
        name: String,
        points: RestorePoints,
        nodes: BTreeMap<VolumeId, String>,
        in_place: RestorePoints,
    },
    /// Restores volumes into claims of another namespace, which are not backed up.
    Copy {
        name: String,
        points: RestorePoints,
        namespace: String,
        node: String,
    },
    /// Moves the volumes with nothing lost.
    Move { name: String, to: String },
    /// Starts the application from its newest backup.
    Failover {
        name: String,
        to: Option<String>,
        force: bool,
    },
    /// Deletes a volume's diverged data, or else the history of a deleted claim.
    Discard { volume: String },
}

/// What a command would do.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Plan {
    /// The namespace, or `node.NODE`.
    pub application: String,
    /// The names of the volumes.
    pub volumes: Vec<String>,
    /// The current primary of the first.
    pub primary: String,
    /// The node that gets the data.
    pub target: Option<String>,
    /// The same, if the namespace restricts its backup nodes to others.
    pub unlisted_target: Option<String>,
    /// For a move after which fewer homes have backups.
    pub fewer_backups: Option<Diagnostic>,
    /// One for each volume with PostgreSQL's files that goes to another CPU architecture.
    pub architecture_warnings: Vec<Diagnostic>,
    /// For a failover: the oldest capture and the newest arrival of the snapshots that it would restore.
    pub backup_times: Option<(Timestamp, Timestamp)>,
    /// The operation.
    pub kind: OperationKind,
    /// The application's volumes that the operation leaves as they are.
    pub others: Vec<OtherVolume>,
    /// What else the operation leaves out.
    pub omissions: Omissions,
    /// The names of the volumes whose directories are missing.
    pub missing: Vec<String>,
    /// The paths in the volumes that backups leave out, as text. For a discard, those that it deletes.
    pub excluded: Option<String>,
    /// For a restore in place: the data already equals the backup.
    pub is_unchanged: bool,
    /// The pods that use the volumes and are not Ready. The operation does not wait for them.
    pub unready: ExpectedPods,
    /// The claims of the replicas that are deleted, and copied again by their operator.
    pub replaced: Vec<String>,
    /// Those of them whose directories are kept.
    pub kept_replicas: BTreeSet<String>,
    /// The claims of the replicas on the same node that a failover leaves alone.
    pub remaining_replicas: Vec<String>,
    /// See [`Operation::instances`].
    pub instances: ExpectedPods,
    /// The Kubernetes objects to restore, if any.
    pub objects: Option<ObjectRestore>,
    /// See [`Operation::backup_name`].
    pub backup_name: Option<String>,
    is_temporary: bool,
    primaries: BTreeMap<VolumeId, String>,
}

impl Plan {
    /// Returns the part of the operation that restores volumes in place, if any.
    pub fn restore_in_place(&self) -> Option<Command> {
        let (points, path) = match self.kind.clone() {
            OperationKind::Restore { points, path, .. } => (points, path),
            OperationKind::RestoreClaims { in_place, .. } if !in_place.is_empty() => {
                (in_place, None)
            }
            _ => return None,
        };
        Some(Command::Restore {
            name: self.application.clone(),
            points,
            path,
            into: None,
        })
    }
}

/// A volume that an operation does not affect.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct OtherVolume {
    /// `NAMESPACE/CLAIM`.
    pub name: String,
    /// Its primary.
    pub node: String,
    /// It is not excluded from backups.
    pub is_included: bool,
}

impl Command {
    /// Returns the namespace or the volume that it names.
    pub fn subject(&self) -> &str {
        match self {
            Command::Backup { name, .. }
            | Command::Restore { name, .. }
            | Command::Undelete { name, .. }
            | Command::Copy { name, .. }
            | Command::Move { name, .. }
            | Command::Failover { name, .. } => name,
            Command::Discard { volume } => volume,
        }
    }

    /// Returns whether its operation stops the application.
    pub fn stops_pods(&self) -> bool {
        matches!(
            self,
            Command::Move { .. } | Command::Failover { .. } | Command::Restore { into: None, .. }
        )
    }
}
