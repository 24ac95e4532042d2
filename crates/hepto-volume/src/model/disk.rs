//! The disks that hold a node's claims.

use hepto_sandbox::disk::BULK_VOLUMES;
use serde::{Deserialize, Serialize};

use super::volume::Volume;

impl Volume {
    /// Returns whether it is on the bulk disk, on a node that has one. The path decides, because an
    /// administrator may have a storage class of the same name.
    pub fn is_bulk(&self) -> bool {
        self.path.starts_with(BULK_VOLUMES)
    }
}

/// The space on one file system, in bytes.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Space {
    /// What volumes may still use.
    pub available: u64,
    /// Its size.
    pub capacity: u64,
}

/// Why a disk cannot hold volumes. Their data may well be intact.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct DiskFailure {
    /// Its mount point on the host, and its device if that is known.
    pub disk: String,
    /// Only a volume image has failed, and `disk` is its path.
    pub is_image: bool,
    /// `None` if it is not mounted.
    pub error: Option<String>,
    /// The node cannot store its assignments.
    pub holds_state: bool,
    /// It has the datastore of the only master.
    pub holds_only_datastore: bool,
}

/// The unusable disks of a node.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct DiskFailures {
    /// The disk of `node.storage`, or the image on it.
    pub main: Option<DiskFailure>,
    /// The disk of `node.bulk_storage`, or the image on it.
    pub bulk: Option<DiskFailure>,
}

impl DiskFailures {
    /// Returns whether all disks work.
    pub fn is_empty(&self) -> bool {
        self.main.is_none() && self.bulk.is_none()
    }

    /// Returns whether the node cannot store its assignments.
    pub fn affects_state(&self) -> bool {
        self.main.as_ref().is_some_and(|main| main.holds_state)
    }

    /// Returns the failure that affects a claim. The bulk disk is mounted below the main one.
    pub fn of(&self, volume: &Volume) -> Option<&DiskFailure> {
        volume.claim()?;
        match &self.main {
            None if volume.is_bulk() => self.bulk.as_ref(),
            main => main.as_ref(),
        }
    }
}
