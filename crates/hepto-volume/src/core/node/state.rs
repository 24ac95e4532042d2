//! What a node stores durably about its volumes.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

use hepto_base::Timestamp;
use hepto_restic::{Exclusions, Password};
use serde::{Deserialize, Serialize};

use crate::model::{
    Assignment, Destination, Epoch, ForkPoint, Phase, Standby, TaskId, TaskState, VolumeId,
};
use crate::requests::Rank;

/// A node's durable state. It contains passwords, so store it with mode 0600.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Saved {
    /// An entry outlives the node's role, as evidence for a master restored from an old snapshot.
    pub(super) volumes: BTreeMap<VolumeId, Entry>,
    /// The last [`CopyId`] that was used.
    pub(super) last_copy: u64,
}

impl Saved {
    /// Replaces a state that was lost. Its copies are still on the disk, so new ones are numbered
    /// from the current time.
    pub fn after_loss(now: Timestamp) -> Saved {
        Saved {
            last_copy: now.0,
            ..Saved::default()
        }
    }

    /// Converts a replaced master's state for the node that gets its directories. Like a former
    /// primary, that node sets them aside, and uploads them as diverged.
    pub fn into_inherited(mut self) -> Saved {
        self.volumes.retain(|_, entry| {
            if entry.directory.is_live() || entry.directory == Directory::Installing {
                self.last_copy += 1;
                entry.directory = Directory::Retiring {
                    copy: self.last_copy,
                    epoch: entry.assignment.version.epoch,
                    final_backup: None,
                };
            }
            entry.has_directories() && entry.assignment.volume.claim().is_some()
        });
        self
    }
}

/// Names a directory that was set aside. Unique on its node.
pub type CopyId = u64;

#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) struct Entry {
    pub assignment: Assignment,
    /// Only while the node has a directory to back up.
    pub password: Option<Password>,
    pub recovery_key: Option<String>,
    pub directory: Directory,
    pub staging: Staging,
    #[serde(default)]
    pub standby: Standby,
    pub copies: BTreeMap<CopyId, OldCopy>,
    pub tasks: Vec<(TaskId, TaskState)>,
    /// By `CLOCK_BOOTTIME`, so it is valid only until the next boot.
    pub lease_end: Duration,
    /// The backups after this point, up to this epoch, are of a lineage that was abandoned.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub abandoned: Option<(ForkPoint, Epoch)>,
    #[serde(default, skip_serializing_if = "Exclusions::is_empty")]
    pub exclusions: Exclusions,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rank: Option<Rank>,
    /// A replaced cluster key may open the repository.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_former_keys: bool,
}

/// What is at the volume's path.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Directory {
    /// Nothing that this node knows of.
    None,
    /// The path is free, or the staging directory has just been renamed to it.
    Installing,
    Live {
        /// No process can use it until the next epoch.
        is_closed: bool,
        /// The backup that was committed after it was closed.
        final_backup: Option<TaskId>,
    },
    /// Whatever is there must be set aside.
    Retiring {
        copy: CopyId,
        epoch: Epoch,
        final_backup: Option<TaskId>,
    },
}

impl Directory {
    pub const OPEN: Directory = Directory::Live {
        is_closed: false,
        final_backup: None,
    };

    pub const CLOSED: Directory = Directory::Live {
        is_closed: true,
        final_backup: None,
    };

    pub fn is_live(self) -> bool {
        matches!(self, Directory::Live { .. })
    }

    pub fn is_closed(self) -> bool {
        matches!(self, Directory::Live { is_closed, .. } if is_closed)
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Staging {
    None,
    Partial,
    Complete(TaskId),
}

/// A former live directory.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct OldCopy {
    pub epoch: Epoch,
    /// The new primary started from exactly this data. Earlier releases keep any other copy as diverged.
    pub is_superseded: bool,
    /// The new primary started from this data, apart from the excluded paths.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_handed_over: bool,
    /// What its last backup has left out. Earlier releases do not record it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub exclusions: Option<Exclusions>,
    /// It has excluded files, and nothing else.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_trimmed: bool,
    /// The backup nodes that have it as a diverged snapshot.
    pub uploaded_to: Vec<String>,
    /// The volume's path when the copy was made, if that has changed since.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub former_path: Option<PathBuf>,
}

impl OldCopy {
    pub fn is_diverged(&self) -> bool {
        !self.is_superseded && !self.is_handed_over
    }
}

impl Entry {
    pub fn new(assignment: Assignment) -> Entry {
        Entry {
            assignment,
            password: None,
            recovery_key: None,
            directory: Directory::None,
            staging: Staging::None,
            standby: Standby::Off,
            copies: BTreeMap::new(),
            tasks: Vec::new(),
            lease_end: Duration::ZERO,
            abandoned: None,
            exclusions: Exclusions::default(),
            rank: None,
            has_former_keys: false,
        }
    }

    pub fn task(&self, id: TaskId) -> Option<&TaskState> {
        let task = self.tasks.iter().find(|(other, _)| *other == id);
        task.map(|(_, state)| state)
    }

    pub fn update_task(&mut self, id: TaskId, update: impl FnOnce(&mut TaskState)) {
        let mut state = self.task(id).cloned().unwrap_or_default();
        update(&mut state);
        self.tasks.retain(|(other, _)| *other != id);
        self.tasks.push((id, state));
    }

    /// Returns whether the staging directory is what the assignment makes the live one.
    pub fn can_install(&self, node: &str) -> bool {
        let mut tasks = self
            .assignment
            .origin
            .into_iter()
            .chain(self.in_place_task());
        self.assignment.primary == node && tasks.any(|task| self.staging == Staging::Complete(task))
    }

    /// Returns the restore in place that the assignment requires.
    pub fn in_place_task(&self) -> Option<TaskId> {
        let task = self.assignment.restore.as_ref()?;
        (task.destination == Destination::InPlace).then_some(task.id)
    }

    /// Returns the lease time, if `node` is the primary and needs a lease to write.
    pub fn lease(&self, node: &str) -> Option<Duration> {
        let assignment = &self.assignment;
        let is_active = assignment.primary == node && assignment.version.phase != Phase::Revoked;
        if is_active { assignment.lease() } else { None }
    }

    /// Returns whether `node` may keep the password on disk.
    pub fn stores_password(&self, node: &str) -> bool {
        self.assignment.primary == node
            || matches!(self.directory, Directory::Retiring { .. })
            || self.copies.values().any(OldCopy::is_diverged)
    }

    /// Returns whether `node` needs the password for restores.
    pub fn restores(&self, node: &str) -> bool {
        self.assignment.restore_on(node).is_some() || self.standby != Standby::Off
    }

    /// Returns the earlier claim from whose repository `node` must restore.
    pub fn source(&self, node: &str) -> Option<VolumeId> {
        self.assignment.restore_on(node)?.source
    }

    /// Returns what the last backup of a copy has left out.
    pub fn omitted_from<'a>(&'a self, old: &'a OldCopy) -> &'a Exclusions {
        old.exclusions.as_ref().unwrap_or(&self.exclusions)
    }

    /// Has no effect from a directory's final backup until it is reopened or set aside: a restore or
    /// a deletion must spare what that backup has left out. The master repeats the change.
    pub fn set_exclusions(&mut self, exclusions: Exclusions) {
        let is_handing_over = matches!(
            self.directory,
            Directory::Retiring {
                final_backup: Some(_),
                ..
            }
        );
        if self.directory.is_closed() || is_handing_over {
            return;
        }
        for old in self.copies.values_mut() {
            old.exclusions
                .get_or_insert_with(|| self.exclusions.clone());
        }
        self.exclusions = exclusions;
    }

    pub fn has_directories(&self) -> bool {
        self.directory != Directory::None
            || self.staging != Staging::None
            || !self.copies.is_empty()
    }
}
