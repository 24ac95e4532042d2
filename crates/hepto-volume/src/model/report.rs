//! What a node reports to the masters.

use std::collections::{BTreeMap, BTreeSet};

use hepto_base::{Seconds, Timestamp};
use hepto_kube::storage::Resources;
use hepto_restic::{Exclusions, Label, Retention};
use serde::{Deserialize, Serialize};

use super::assignment::Assignment;
use super::disk::{DiskFailures, Space};
use super::image::ImageReport;
use super::standby::Standby;
use super::volume::{Epoch, Snapshot, TaskId, Volume, VolumeId};

/// What the service observes on its node. It should change only when something happens, since an
/// unchanged report is not sent again.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Facts {
    /// Bytes offered for backups.
    pub offered: u64,
    /// Bytes that the repositories use.
    pub used: u64,
    /// Bytes left for backups, if the disk has less than the rest of the offer.
    pub backup_available: Option<u64>,
    /// Of the volumes' directory, if known.
    pub space: Option<Space>,
    /// Set if bulk volumes have a file system of their own.
    pub bulk_space: Option<Space>,
    /// The unusable disks.
    pub disk_failures: DiskFailures,
    /// By volume.
    pub volumes: BTreeMap<VolumeId, VolumeFacts>,
    /// By application.
    pub images: BTreeMap<String, ImageReport>,
    /// What the pods use, by namespace.
    pub usage: BTreeMap<String, Resources>,
}

impl Facts {
    /// Returns whether a volume is on a separate bulk disk.
    pub fn uses_bulk_disk(&self, volume: &Volume) -> bool {
        volume.is_bulk() && self.bulk_space.is_some()
    }

    /// Returns the space on a volume's disk, if that works.
    pub fn space_for(&self, volume: &Volume) -> Option<Space> {
        if self.disk_failures.of(volume).is_some() {
            None
        } else if self.uses_bulk_disk(volume) {
            self.bulk_space
        } else {
            self.space
        }
    }
}

/// What the service observes about one volume.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct VolumeFacts {
    /// On the primary: the directory is gone, or is not the one that was adopted or installed.
    pub is_missing: bool,
    /// On the primary: the directory counts as missing because checking it fails, as on a dead disk.
    pub is_unreadable: bool,
    /// On the primary: the directory matches the record of its identity.
    #[serde(skip)]
    pub is_verified: bool,
    /// On the primary: the path of that record, if it is unusable and the directory has files.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub lost_record: Option<String>,
    /// On the primary: the last snapshot that each backup node has committed.
    pub sent: BTreeMap<String, Snapshot>,
    /// On the primary: why the last backup to a node failed.
    pub errors: BTreeMap<String, String>,
    /// On the primary: the last backup to a node was empty, and the directory no longer is.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub has_unsaved_data: bool,
    /// On the primary: the directory had PostgreSQL's files when its last backup started. `None`
    /// until the first one since the node's start.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub has_postgresql: Option<bool>,
    /// On the primary: how far the first backup to a node is, or the upload of a large import.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub first_backups: BTreeMap<String, FirstBackup>,
    /// On a backup node: it has refused data for lack of space, and has committed no backup since.
    pub is_full: bool,
    /// On a backup node: the disk of `backup.directory` is missing, or accepts no writes.
    pub is_store_unavailable: bool,
    /// On a backup node: the repository has damage that may affect its newest snapshot.
    pub is_damaged: bool,
    /// On a backup node: all snapshots disappeared from the repository within the last day.
    pub has_lost_history: bool,
    /// The repository on this node.
    pub repository: Option<Repository>,
    /// Of the current task, over all backup nodes.
    pub progress: Option<Progress>,
    /// The core sets it. `None` from a release that keeps no standby copies.
    pub standby: Option<Standby>,
    /// Why the updates of that copy keep failing.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub standby_error: Option<String>,
    /// Set until the node has replaced the keys that derive from a former cluster key.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub keys: Option<KeyState>,
}

/// How far a node is in replacing a volume's keys.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum KeyState {
    /// It needs the passwords.
    Expired,
    /// It is encrypting the repository.
    Changing,
    /// That keeps failing.
    Failing,
}

/// A summary of one repository.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Repository {
    /// Bytes on disk.
    pub size: u64,
    /// The last four regular snapshots that are not damaged, newest first.
    pub newest: Vec<Snapshot>,
    /// All diverged snapshots that are not discarded.
    pub diverged: Vec<Snapshot>,
    /// What the node applies. `None` from a release that stores neither a retention nor labels.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub retention: Option<Retention>,
    /// By snapshot ID: those with a name, and the newest one.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub labels: BTreeMap<String, Label>,
    /// The [`Snapshot::data_time`] of the first regular snapshot that is not damaged. Older releases
    /// do not report it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub oldest: Option<Timestamp>,
    /// It has a safety backup. Those go to one node only.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub has_safety_backup: bool,
    /// See [`super::growth::over_days`].
    #[serde(skip_serializing_if = "Option::is_none")]
    pub daily_growth: Option<u64>,
}

impl Repository {
    /// Returns the names of its backups.
    pub fn names(&self) -> impl Iterator<Item = &str> {
        self.labels
            .values()
            .filter_map(|label| label.name.as_deref())
    }

    /// Returns whether it has a backup that never expires.
    pub fn has_named_backup(&self) -> bool {
        self.names().next().is_some()
    }

    /// Returns whether its own retention keeps none of its regular backups any longer.
    pub fn is_expired(&self, now: Timestamp) -> bool {
        let period = self.retention.clone().unwrap_or_default().period();
        let mut newest = self.newest.iter();
        !self.has_named_backup()
            && newest.all(|snapshot| now.duration_since(snapshot.time) >= period)
    }
}

/// How far a first backup is. Unless it is large, it counts all volumes of the capture.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct FirstBackup {
    /// Bytes processed so far.
    pub done: u64,
    /// Zero if unknown.
    pub total: u64,
    /// The estimated remaining time, while a large one makes progress.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub remaining_s: Option<Seconds>,
}

impl From<Progress> for FirstBackup {
    fn from(Progress { done, total }: Progress) -> FirstBackup {
        FirstBackup {
            done,
            total,
            remaining_s: None,
        }
    }
}

/// Bytes of a transfer.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Progress {
    /// Processed so far.
    pub done: u64,
    /// Zero if unknown.
    pub total: u64,
}

/// The state of the volume's directory on one node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum LocalState {
    /// The node has no live directory, and needs none.
    None,
    /// The directory is being adopted, installed or set aside.
    Changing,
    /// Pods may write.
    Open,
    /// The lease has expired, or the epoch is revoked.
    Fenced,
    /// The application is stopped, and cannot start.
    Closed,
    /// The node is the primary, but has lost the directory.
    Missing,
}

/// The state of a task.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct TaskState {
    /// For a backup: the committed snapshot's id, by backup node.
    pub snapshots: BTreeMap<String, String>,
    /// The task is complete.
    pub is_done: bool,
}

/// Why a job has failed, as a worker reports it and the core records it. A message names the file,
/// process, disk or node at fault.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum JobError {
    /// The job needs the volumes while the node is starting or paused.
    #[error("k3s is not running on the node")]
    NoSandbox,
    /// A retry may succeed.
    #[error("{0}")]
    Transient(String),
    /// A retry fails too until a person acts.
    #[error("{0}")]
    Permanent(String),
}

impl JobError {
    /// Creates the error of a failed job.
    pub fn new(message: String, is_permanent: bool) -> JobError {
        if is_permanent {
            JobError::Permanent(message)
        } else {
            JobError::Transient(message)
        }
    }

    /// Returns whether a retry cannot help.
    pub fn is_permanent(&self) -> bool {
        matches!(self, JobError::Permanent(_))
    }
}

/// The excluded paths in a former directory of a volume. No backup has them.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LeftBehind {
    /// The number in the directory's name.
    pub copy: u64,
    /// The last epoch in which the directory was in use.
    pub epoch: Epoch,
    /// What its backups have left out.
    pub paths: Exclusions,
    /// The node has found files in these paths, and has deleted the rest of the directory.
    pub is_trimmed: bool,
}

/// One volume on one node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct VolumeReport {
    /// The highest assignment that the node has stored durably.
    pub assignment: Assignment,
    /// The state of the live directory.
    pub state: LocalState,
    /// The node needs the password, and does not have it.
    pub needs_password: bool,
    /// The primary has requested a lease from this node recently.
    pub is_primary_alive: bool,
    /// The tasks of the assignment on which this node has made progress.
    pub tasks: Vec<(TaskId, TaskState)>,
    /// How often a job has failed in a row, and its last error.
    pub failure: Option<(u32, String)>,
    /// That error persists until a person acts.
    #[serde(default)]
    pub is_failure_permanent: bool,
    /// The epochs of the diverged directories on this node.
    pub diverged: BTreeSet<Epoch>,
    /// `None` from a release that may delete excluded paths.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub left_behind: Option<Vec<LeftBehind>>,
    /// The node has a directory or a repository of the volume.
    pub holds_data: bool,
    /// What the node leaves out of its backups.
    #[serde(default, skip_serializing_if = "Exclusions::is_empty")]
    pub exclusions: Exclusions,
    /// From the service.
    pub facts: VolumeFacts,
}

impl VolumeReport {
    /// Returns the state of a task.
    pub fn task(&self, id: TaskId) -> Option<&TaskState> {
        let task = self.tasks.iter().find(|(other, _)| *other == id);
        task.map(|(_, state)| state)
    }

    /// Returns the newest regular snapshots on this node, newest first.
    pub fn newest(&self) -> &[Snapshot] {
        self.facts
            .repository
            .as_ref()
            .map_or(&[], |repository| &repository.newest)
    }
}

/// Everything that a node knows.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Report {
    /// The [`super::RECORD_FORMAT`] of its release, or zero if that is below 4.
    pub record_format: u32,
    /// Its release supports named backups, retention settings and erasure.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub supports_retention: bool,
    /// Bytes offered for backups.
    pub offered: u64,
    /// Bytes that the repositories use.
    pub used: u64,
    /// [`Facts::backup_available`], rounded down.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub backup_available: Option<u64>,
    /// Bytes available for volumes, rounded down.
    pub available: Option<u64>,
    /// The same on a separate bulk disk. Without one, `available` is for all volumes.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub bulk_available: Option<u64>,
    /// The unusable disks.
    #[serde(skip_serializing_if = "DiskFailures::is_empty")]
    pub disk_failures: DiskFailures,
    /// By volume.
    pub volumes: BTreeMap<VolumeId, VolumeReport>,
    /// By application. `None` from a release that keeps no images.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub images: Option<BTreeMap<String, ImageReport>>,
    /// What the pods use, by namespace, rounded up. Older releases do not report it.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub usage: BTreeMap<String, Resources>,
}
