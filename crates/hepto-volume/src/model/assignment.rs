//! What the controller has decided for one volume. Every node involved gets the same assignment.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::time::Duration;

use hepto_base::Timestamp;
use serde::{Deserialize, Serialize};

use super::fencing_timeouts::lease_time;
use super::volume::{Branch, Epoch, SnapshotKind, TaskId, Volume, VolumeId};

/// The state of an epoch. It only advances: a primary writes again only in a new epoch.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Phase {
    /// The primary's pods may write.
    Active,
    /// The primary closes the directory as soon as no process uses it.
    Stopped,
    /// The backup nodes grant no lease and accept no regular backup. The primary fences itself.
    Revoked,
}

/// Orders the assignments of a volume. A node never accepts a lower one.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Version {
    /// Counts the changes of the live directory. It is most significant, so that such a change
    /// wins against an equal epoch of which a restored master knows nothing. See also `lineage.rs`.
    pub generation: u64,
    /// The epoch.
    pub epoch: Epoch,
    /// Precedes the revision, so that a record from an old snapshot cannot reopen an epoch.
    pub phase: Phase,
    /// Rises with every change.
    pub revision: u64,
}

impl Version {
    /// Returns whether a node that has `old` accepts this version.
    pub fn supersedes(self, old: Version) -> bool {
        self > old
            && (self.epoch > old.epoch
                || (self.generation, self.epoch) == (old.generation, old.epoch))
    }

    /// Returns whether the two differ at most in their revisions.
    pub fn is_same_phase(self, other: Version) -> bool {
        let revision = other.revision;
        Version { revision, ..self } == other
    }
}

/// Whether the volume's claim exists.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Lifecycle {
    /// It exists.
    Bound,
    /// The nodes know the volume, but the datastore does not. Its history never expires.
    Orphaned,
    /// It was deleted at this time.
    Deleted(Timestamp),
    /// The history has expired. Each backup node verifies that by its own clock, and deletes it.
    Expired,
    /// A person has discarded the history.
    Discarded,
}

/// A backup that the primary must take. In [`Phase::Stopped`], it closes the directory first.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupTask {
    /// Shared by the volumes of one capture.
    pub id: TaskId,
    /// The backup nodes to send it to.
    pub nodes: Vec<String>,
    /// Regular or safety.
    pub kind: SnapshotKind,
}

/// Where a restore writes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Destination {
    /// The volume's staging directory, incrementally. Pods cannot see it.
    Staging,
    /// The volume's own directory, incrementally. It is created if it is missing.
    InPlace,
    /// The directory of a new claim, as k3s sees it.
    NewDirectory(PathBuf),
}

/// A restore that a node must run.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RestoreTask {
    /// Changes whenever another field does.
    pub id: TaskId,
    /// The node that runs it.
    pub node: String,
    /// The backup node to read from, which may be `node`.
    pub from: String,
    /// The snapshot's id.
    pub snapshot: String,
    /// See [`super::RestorePoint::source`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub source: Option<VolumeId>,
    /// Restores only this path, relative to the volume's root.
    #[serde(with = "super::any_path")]
    pub path: Option<PathBuf>,
    /// Where it writes.
    pub destination: Destination,
}

/// The desired state of one volume. It contains no secret.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Assignment {
    /// The volume.
    pub volume: Volume,
    /// Orders assignments.
    pub version: Version,
    /// Whether its claim exists.
    pub lifecycle: Lifecycle,
    /// The node that holds the live directory.
    pub primary: String,
    /// The restore that produced the live directory. `None` for the original one.
    pub origin: Option<TaskId>,
    /// The primary may take whatever directory is at the path as the volume.
    pub may_adopt: bool,
    /// The nodes that accept backups and grant leases. While the primary is one, there is no lease.
    pub backup_nodes: Vec<String>,
    /// Between backups. `None` if the volume is excluded.
    pub interval: Option<Duration>,
    /// Set if failover is automatic.
    pub failover_delay: Option<Duration>,
    /// The primary has confirmed that it enforces this lease, with these backup nodes.
    pub is_lease_confirmed: bool,
    /// For the primary.
    pub backup: Option<BackupTask>,
    /// For any node.
    pub restore: Option<RestoreTask>,
    /// The previous primary's final backup, from which the live directory was restored.
    pub handover: Option<TaskId>,
    /// The live directory has a backup, so the previous primary's copy is no longer needed.
    pub has_backup: bool,
    /// Every backup node has a backup, so former backup nodes are no longer needed.
    pub is_replicated: bool,
    /// Diverged data that is kept until a person discards it.
    pub diverged: BTreeSet<Branch>,
    /// Diverged data that a person has discarded.
    pub discarded: BTreeSet<Branch>,
    /// The age recipient to which the password is encrypted for disaster recovery.
    pub recipient: Option<String>,
    /// Authenticates the other fields, so that a master can adopt an assignment that a node reports.
    pub signature: String,
}

impl Assignment {
    /// Returns the first assignment of a volume, unsigned.
    pub fn new(volume: Volume, primary: &str) -> Assignment {
        Assignment {
            volume,
            version: Version {
                generation: 1,
                epoch: 1,
                phase: Phase::Active,
                revision: 0,
            },
            lifecycle: Lifecycle::Bound,
            primary: primary.into(),
            origin: None,
            may_adopt: true,
            backup_nodes: Vec::new(),
            interval: None,
            failover_delay: None,
            is_lease_confirmed: false,
            backup: None,
            restore: None,
            handover: None,
            has_backup: false,
            is_replicated: false,
            diverged: BTreeSet::new(),
            discarded: BTreeSet::new(),
            recipient: None,
            signature: String::new(),
        }
    }

    /// Returns the volume's id.
    pub fn id(&self) -> VolumeId {
        self.volume.id
    }

    /// Returns how long one grant lets the primary write, if it needs a lease.
    pub fn lease(&self) -> Option<Duration> {
        self.failover_delay.map(lease_time)
    }

    /// Returns whether `node` is the primary of a volume that exists and is not excluded.
    pub fn is_backed_up_from(&self, node: &str) -> bool {
        self.primary == node && self.lifecycle == Lifecycle::Bound && self.interval.is_some()
    }

    /// Returns whether `node` is one of the backup nodes.
    pub fn is_backup_node(&self, node: &str) -> bool {
        self.backup_nodes.iter().any(|other| other == node)
    }

    /// Returns the backup nodes other than the primary.
    pub fn remote_backup_nodes(&self) -> impl Iterator<Item = &String> + Clone {
        self.backup_nodes
            .iter()
            .filter(|node| **node != self.primary)
    }

    /// Returns whether the primary is the only backup node, so that its loss takes the backups too.
    pub fn has_only_local_backups(&self) -> bool {
        matches!(&self.backup_nodes[..], [node] if *node == self.primary)
    }

    /// Returns the restore that `node` must run.
    pub fn restore_on(&self, node: &str) -> Option<&RestoreTask> {
        self.restore.as_ref().filter(|task| task.node == node)
    }

    /// Returns whether the history is to be deleted.
    pub fn is_purged(&self) -> bool {
        matches!(self.lifecycle, Lifecycle::Expired | Lifecycle::Discarded)
    }

    /// Returns the nodes that the assignment names. It may repeat one.
    pub fn participants(&self) -> impl Iterator<Item = &str> {
        let nodes = std::iter::once(&self.primary).chain(&self.backup_nodes);
        let restore = self
            .restore
            .iter()
            .flat_map(|restore| [&restore.node, &restore.from]);
        let branches = self.diverged.iter().map(|branch| &branch.node);
        nodes.chain(restore).chain(branches).map(String::as_str)
    }
}
