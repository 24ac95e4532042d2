//! What the controller has observed about one instance of a database.

use hepto_base::Timestamp;
use serde::{Deserialize, Serialize};

use super::volume::{TaskId, VolumeId};

/// How an instance's data relates to that of the primary instance. It is stored, because a replica
/// that returns backs up its old data at once, and a promotion erases the earlier roles.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Replication {
    /// The volume of the primary instance. After a stale promotion, that of the former one.
    pub source: Option<VolumeId>,
    /// It has not caught up since the primary instance changed, so it may have commits of its own.
    pub may_be_ahead: bool,
    /// On an online node, its pod was not Ready while that of the primary instance was.
    pub is_pod_down: bool,
    /// Its last outage, until it has caught up.
    pub outage: Option<Outage>,
    /// Since when both it and the source have been online, while it has to catch up.
    pub resumed_at: Option<Timestamp>,
    /// Set if it was promoted while stale: the id of the source's last backup before that.
    pub missed_backup: Option<String>,
    /// The [`super::Assignment::origin`] by which its directory was set aside.
    pub retired_origin: Option<TaskId>,
}

/// A time during which a replica's node was offline, or its pod was down.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Outage {
    /// When the controller noticed it, so never before its real start.
    pub start: Timestamp,
    /// `None` while it lasts.
    pub end: Option<Timestamp>,
    /// The primary instance was backed up during it.
    pub has_missed_backup: bool,
}

impl Replication {
    /// Returns whether the source's backup is newer than the instance's data.
    pub fn is_stale(&self) -> bool {
        self.outage.is_some_and(|outage| outage.has_missed_backup)
    }

    /// Returns whether the operator is copying what it lacks.
    pub fn is_catching_up(&self) -> bool {
        self.resumed_at.is_some() && self.missed_backup.is_none()
    }
}
