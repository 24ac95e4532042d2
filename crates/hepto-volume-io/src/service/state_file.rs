//! The service's durable state on disk. It contains passwords.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};

use hepto_base::{StateFile, Timestamp};
use hepto_config::paths::VOLUME_STATE_DIRECTORY;
use hepto_volume::core::node::Saved;
use hepto_volume::model::{Snapshot, VolumeId};
use serde::{Deserialize, Serialize};

use super::backup_schedule::Schedule;

/// The contents of the file.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Stored {
    /// Leases are valid only during this boot.
    pub boot_id: String,
    pub node: Saved,
    pub schedule: Schedule,
    /// The last committed snapshot, by volume and backup node.
    pub sent: BTreeMap<VolumeId, BTreeMap<String, Snapshot>>,
    /// The directories that were set aside and that pods may still have mounted.
    pub evicting: BTreeSet<PathBuf>,
    /// For the volumes of which this node is a backup node.
    pub histories: BTreeMap<VolumeId, HistoryState>,
}

/// What a backup node remembers about a repository, in order to notice its loss.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct HistoryState {
    pub has_backups: bool,
    /// When its backups last disappeared.
    pub lost_at: Option<Timestamp>,
}

/// Returns the ID of the current boot, or an empty string.
pub fn boot_id() -> String {
    fs::read_to_string("/proc/sys/kernel/random/boot_id").unwrap_or_default()
}

/// Returns the directory of the volume service's durable state. Its files contain passwords.
pub fn state_directory(node_directory: &Path) -> PathBuf {
    node_directory.join(VOLUME_STATE_DIRECTORY)
}

/// Returns the file. It has a reserve, so that a node with a full disk can still store a new epoch.
pub fn of(node_directory: &Path) -> StateFile<Stored> {
    StateFile::new(state_directory(node_directory).join("state.json")).with_reserve()
}
