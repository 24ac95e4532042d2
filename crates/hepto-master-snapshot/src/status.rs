//! The snapshot types that appear in `status --json` and on the control socket. Their doc comments
//! are the descriptions in the JSON schemas.

use hepto_base::{Seconds, Timestamp};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// A stored snapshot.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename = "Kept")]
pub struct MasterSnapshot {
    /// The file's name.
    pub name: String,
    /// Creation time, by the master's clock.
    pub made: Timestamp,
    /// Size in bytes.
    pub size: u64,
}

/// A snapshot that followed a change.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct InterimSnapshot {
    /// The file's name.
    pub name: String,
    /// Its age in seconds.
    pub age_s: Seconds,
    /// On the master: the agents that confirmed an intact copy at their last check.
    pub on: Vec<String>,
}

/// Snapshots of the master: its own, or the copies that an agent stores for it.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "SnapshotStatus")]
pub struct MasterSnapshotStatus {
    /// File name of the latest snapshot on this node's disk.
    pub last: Option<String>,
    /// Its age in seconds.
    pub age_s: Option<Seconds>,
    /// Its size in bytes.
    pub size: Option<u64>,
    /// Number of snapshots stored on this node.
    pub kept: usize,
    /// Their total size in bytes.
    pub bytes: u64,
    /// On the master: the number of agents that should store the latest snapshot.
    pub wanted: usize,
    /// On the master: the interval in seconds; `null` if snapshots are created only on request.
    #[serde(default)]
    pub every_s: Option<Seconds>,
    /// On the master: the agents that confirmed an intact copy at their last check.
    pub on: Vec<String>,
    /// On the master: seconds until the next snapshot.
    pub next_in_s: Option<Seconds>,
    /// The interim snapshot, which the other fields do not count.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub interim: Option<InterimSnapshot>,
    /// The operation in progress.
    pub doing: Option<String>,
    /// On an agent: the number of rejected connections that did not come from the master.
    #[serde(rename = "strangers")]
    pub rejected_connections: u64,
}
