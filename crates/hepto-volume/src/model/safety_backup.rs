//! Which snapshots undo a restore.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::volume::{TaskId, VolumeId};

/// The state of the volumes just before one restore in place.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SafetyBackup {
    /// The restore.
    pub operation: TaskId,
    /// The IDs of the snapshots. Those of different primaries are from different captures.
    pub snapshots: BTreeMap<VolumeId, String>,
}
