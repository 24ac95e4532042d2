//! What the node's core requires of the service.

use std::time::Duration;

use crate::model::{Branch, Epoch, RestoreTask, Snapshot, SnapshotKind, TaskId, VolumeId};

use super::state::CopyId;

/// Whether pods may use a volume's directory.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Gate {
    /// They may.
    Open,
    /// They may until this `CLOCK_BOOTTIME`. Then the guard fences, even if this process is dead.
    Leased(Duration),
    /// Its pods are frozen, and the directory is hidden. Jobs still read and write it.
    Fenced,
}

/// A capture of several volumes to one backup node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Capture {
    /// The namespace, or `node.NODE`.
    pub application: String,
    /// The backup node.
    pub to: String,
    /// With their epochs.
    pub volumes: Vec<(VolumeId, Epoch)>,
}

/// Work that the service must do. A job may be repeated after a crash, so each is idempotent.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Job {
    /// Records the identity of the directory at the volume's path. Fails if there is none.
    Adopt(VolumeId),
    /// Waits until no process uses the directory.
    AwaitUnused(VolumeId, Epoch),
    /// Takes a backup that starts now. Its outcome is [`Outcome::Snapshots`].
    Backup {
        /// The controller's task.
        task: TaskId,
        /// What to capture.
        capture: Capture,
        /// Regular or safety.
        kind: SnapshotKind,
    },
    /// Restores a snapshot. After a restore in place, records the directory's identity.
    Restore(VolumeId, RestoreTask),
    /// Restores this node's newest backup into the staging directory. It names no snapshot, so that
    /// a newer one does not cancel it. Its outcome is [`Outcome::Updated`].
    UpdateStandby(VolumeId),
    /// Kills the pods that use the directory without thawing them, and renames it to this copy. Its
    /// outcome is [`Outcome::Absent`] if neither exists.
    SetAside(VolumeId, CopyId),
    /// Renames the staging directory, if it still exists, to the volume's, and records its identity.
    /// Moves the [`super::Node::kept_paths`] of the copies into it.
    Install(VolumeId),
    /// Backs up a copy as a diverged snapshot.
    UploadDiverged {
        /// The volume.
        volume: VolumeId,
        /// The directory to read.
        copy: CopyId,
        /// The epoch to label the snapshot with.
        epoch: Epoch,
        /// The backup node.
        to: String,
    },
    /// Deletes a copy, except for its [`super::Node::kept_paths`].
    DeleteCopy(VolumeId, CopyId),
    /// Deletes the staging directory.
    DeleteStaging(VolumeId),
    /// Discards the diverged snapshots of a branch, and updates the facts.
    DiscardSnapshots(VolumeId, Branch),
    /// Deletes the repository, and updates the facts.
    DeleteRepository(VolumeId),
    /// Encrypts the repository, if there is one, with new keys, and updates the facts.
    Rekey(VolumeId),
}

impl Job {
    /// Returns the volumes that the job works on.
    pub fn volumes(&self) -> Vec<VolumeId> {
        match self {
            Job::Backup { capture, .. } => capture.volumes.iter().map(|(id, _)| *id).collect(),
            Job::Adopt(volume)
            | Job::AwaitUnused(volume, _)
            | Job::Restore(volume, _)
            | Job::SetAside(volume, _)
            | Job::Install(volume)
            | Job::UpdateStandby(volume)
            | Job::UploadDiverged { volume, .. }
            | Job::DeleteCopy(volume, _)
            | Job::DeleteStaging(volume)
            | Job::DiscardSnapshots(volume, _)
            | Job::Rekey(volume)
            | Job::DeleteRepository(volume) => vec![*volume],
        }
    }
}

/// The result of a job that has succeeded.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Outcome {
    /// Nothing more to report.
    Done,
    /// There was no directory to set aside.
    Absent,
    /// The copy has excluded files, which were not deleted.
    Kept,
    /// A restore in place found a directory without a safety backup, or none, and filled the staging directory.
    Staged,
    /// The standby copy now equals this snapshot.
    Updated(Snapshot),
    /// The ids of the committed snapshots, in the order of the capture's volumes.
    Snapshots(Vec<String>),
}

/// What a peer wants from a repository.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Access {
    /// To read it.
    Read,
    /// To add a snapshot of this kind and epoch, and to read it.
    Append(SnapshotKind, Epoch),
}

/// Why a backup node denies access to a repository.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum Denied {
    /// The assignment has not arrived yet, or names other backup nodes.
    #[error("this node is not a backup node of the volume")]
    NotAssigned,
    /// The peer has no role that needs this access.
    #[error("the sender is not the volume's primary")]
    NotPrimary,
    /// The peer or this node has an outdated assignment.
    #[error("the volume's epoch is {0} on the backup node")]
    WrongEpoch(Epoch),
    /// A failover is in progress.
    #[error("the epoch is revoked")]
    Revoked,
}
