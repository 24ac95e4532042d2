//! Which snapshots undo a restore.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::volume::{Epoch, TaskId, VolumeId};

/// The state of the volumes just before one restore in place.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SafetyBackup {
    /// The restore.
    pub operation: TaskId,
    /// The IDs of the snapshots. Those of different primaries are from different captures.
    pub snapshots: BTreeMap<VolumeId, String>,
    /// [`super::Entry::restored_epoch`] of those volumes at that time.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub restored_epochs: BTreeMap<VolumeId, Epoch>,
}
