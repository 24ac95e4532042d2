//! The state of a standby copy: a staging directory that a backup node updates after each backup.

use serde::{Deserialize, Serialize};

use super::assignment::{Assignment, Lifecycle};
use super::volume::Snapshot;

/// A volume's standby copy on one node.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Standby {
    /// The leading master has not requested one.
    #[default]
    Off,
    /// The node has no backup yet, or is still deleting an earlier copy.
    Pending,
    /// It does not fit into the offer or on the disk.
    NoSpace,
    /// The first restore is in progress, and will need this many bytes.
    Creating(u64),
    /// The last complete update restored this snapshot.
    Ready(Snapshot),
}

impl Standby {
    /// Returns the bytes that count against the offer, if there is a copy.
    pub fn size(&self) -> Option<u64> {
        match self {
            Standby::Creating(size) => Some(*size),
            _ => self.snapshot().map(Snapshot::restored_size),
        }
    }

    /// Returns what the copy holds, once it is complete.
    pub fn snapshot(&self) -> Option<&Snapshot> {
        match self {
            Standby::Ready(snapshot) => Some(snapshot),
            _ => None,
        }
    }
}

impl Snapshot {
    /// Estimates the disk space after a restore. A file wastes half a block on average.
    pub fn restored_size(&self) -> u64 {
        let data = self.data_bytes();
        data.saturating_add(self.files.saturating_mul(2048))
    }
}

impl Assignment {
    pub(crate) fn allows_standby_on(&self, node: &str) -> bool {
        let is_included = self.lifecycle == Lifecycle::Bound && self.interval.is_some();
        is_included && self.is_backup_node(node) && self.primary != node
    }
}
