//! A volume's identity, and its snapshots.

use std::fmt;
use std::path::PathBuf;
use std::str::FromStr;
use std::time::Duration;

use hepto_base::Timestamp;
use hepto_restic::Label;
pub use hepto_restic::SnapshotKind;
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

/// Rises whenever a volume's primary changes, or is restarted after a stop or a revocation.
pub type Epoch = u64;

/// The current time on one machine.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Now {
    /// `CLOCK_BOOTTIME`. Leases and timeouts use only this.
    pub boot: Duration,
    /// For the ages of backups.
    pub wall: Timestamp,
}

/// Identifies a volume across moves. It is written as 32 hex digits, so it is a safe file name.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct VolumeId([u8; 16]);

/// The order of the bytes. The derived one would call `memcmp` at each step of a map lookup.
impl Ord for VolumeId {
    fn cmp(&self, other: &VolumeId) -> std::cmp::Ordering {
        u128::from_be_bytes(self.0).cmp(&u128::from_be_bytes(other.0))
    }
}

impl PartialOrd for VolumeId {
    fn partial_cmp(&self, other: &VolumeId) -> Option<std::cmp::Ordering> {
        Some(self.cmp(other))
    }
}

impl VolumeId {
    /// Derives the id from the claim's random UID, so that a master restored from an old snapshot
    /// cannot give a volume a second id.
    pub fn of_claim(uid: &str) -> VolumeId {
        VolumeId::digest(&format!("claim\0{uid}"))
    }

    /// Returns the id of a directory of `node.data`.
    pub fn of_directory(node: &str, path: &str) -> VolumeId {
        VolumeId::digest(&format!("directory\0{node}\0{path}"))
    }

    fn digest(text: &str) -> VolumeId {
        let mut id = [0; 16];
        id.copy_from_slice(&Sha256::digest(text)[..16]);
        VolumeId(id)
    }
}

impl fmt::Display for VolumeId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&hex::encode(self.0))
    }
}

impl fmt::Debug for VolumeId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl FromStr for VolumeId {
    type Err = hex::FromHexError;

    fn from_str(text: &str) -> Result<VolumeId, Self::Err> {
        let mut id = [0; 16];
        hex::decode_to_slice(text, &mut id)?;
        Ok(VolumeId(id))
    }
}

impl TryFrom<String> for VolumeId {
    type Error = hex::FromHexError;

    fn try_from(text: String) -> Result<VolumeId, Self::Error> {
        text.parse()
    }
}

impl From<VolumeId> for String {
    fn from(id: VolumeId) -> String {
        id.to_string()
    }
}

/// Identifies an operation, or a task that the controller gives to a node. Random.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct TaskId(pub u64);

impl fmt::Display for TaskId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", self.0)
    }
}

/// What never changes about a volume.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Volume {
    /// Names its repositories.
    pub id: VolumeId,
    /// Its directory as k3s sees it, which is the same on every node.
    pub path: PathBuf,
    /// What it belongs to.
    pub source: Source,
}

/// The owner of a volume.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Source {
    /// A PersistentVolumeClaim.
    Claim {
        /// The claim's namespace.
        namespace: String,
        /// The claim's name.
        name: String,
        /// A Kubernetes quantity.
        capacity: String,
        /// The storage class.
        class: String,
    },
    /// A directory of `node.data`. It is never moved, hidden or fenced.
    Directory {
        /// The node whose config includes it.
        node: String,
    },
}

impl Volume {
    /// Returns `NAMESPACE/CLAIM` or `NODE:/PATH`.
    pub fn name(&self) -> String {
        match &self.source {
            Source::Claim {
                namespace, name, ..
            } => format!("{namespace}/{name}"),
            Source::Directory { node } => format!("{node}:{}", self.path.display()),
        }
    }

    /// Returns the name of its record: the namespace, or `node.NODE`. No namespace contains a dot.
    pub fn application(&self) -> String {
        match &self.source {
            Source::Claim { namespace, .. } => namespace.clone(),
            Source::Directory { node } => format!("node.{node}"),
        }
    }

    /// Returns the claim's name, or `None` for a directory of `node.data`.
    pub fn claim(&self) -> Option<&str> {
        match &self.source {
            Source::Claim { name, .. } => Some(name),
            Source::Directory { .. } => None,
        }
    }
}

/// The data that a former primary may have written after its last backup.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Branch {
    /// The former primary.
    pub node: String,
    /// The last epoch in which it knew itself to be the primary.
    pub epoch: Epoch,
}

/// A committed snapshot in one repository.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Snapshot {
    /// restic's id, 64 hex digits.
    pub id: String,
    /// Equal for the snapshots that were taken at the same instant.
    pub capture: String,
    /// Arrival, in cluster time. In one node's list it never contradicts the order of arrival.
    pub time: Timestamp,
    /// When the data was captured, according to the primary. Older releases do not report it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub captured: Option<Timestamp>,
    /// The epoch in which the data was written.
    pub epoch: Epoch,
    /// The node that sent it.
    pub primary: String,
    /// Why it was taken.
    pub kind: SnapshotKind,
    /// False if it was copied live.
    pub is_consistent: bool,
    /// Bytes in its files.
    pub size: u64,
    /// The same without the holes of sparse files. Older releases do not record it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub data_size: Option<u64>,
    /// Entries other than directories.
    pub files: u64,
    /// The paths that it leaves out. Older releases do not record them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub excluded: Vec<String>,
    /// Set if a person has requested it. Only a history has it, not a report.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub label: Option<Label>,
}

impl Snapshot {
    /// Returns whether `volume backup` has taken it.
    pub fn is_requested(&self) -> bool {
        self.label.is_some()
    }

    /// Returns the name from `volume backup --name`.
    pub fn name(&self) -> Option<&str> {
        self.label.as_ref()?.name.as_deref()
    }

    /// Returns whether a person's `text` is its name.
    pub fn has_name(&self, text: &str) -> bool {
        self.name()
            .is_some_and(|name| name.eq_ignore_ascii_case(text.trim()))
    }

    /// Returns whether a person's `text` is its name, or the start of its ID.
    pub fn matches(&self, text: &str) -> bool {
        self.has_name(text) || self.id.starts_with(&text.trim().to_lowercase())
    }

    /// Returns whether it is a regular backup that was neither scheduled nor requested, such as the
    /// one after a restore.
    pub fn is_triggered(&self) -> bool {
        self.capture.ends_with(hepto_restic::TRIGGERED_SUFFIX)
    }

    /// Returns the time after which writes are missing from it. The upload may have taken hours.
    /// A capture after the arrival, or over a day before it, means that a clock was wrong.
    pub fn data_time(&self) -> Timestamp {
        let is_credible = |time: &Timestamp| {
            *time <= self.time && self.time.duration_since(*time) < Duration::from_hours(24)
        };
        self.captured.filter(is_credible).unwrap_or(self.time)
    }

    /// Returns about the space that a restore needs.
    pub fn data_bytes(&self) -> u64 {
        self.data_size.unwrap_or(self.size)
    }

    /// Sort key: oldest first. The epoch comes first, because clocks differ.
    pub fn age_key(&self) -> (Epoch, Timestamp) {
        (self.epoch, self.time)
    }
}
