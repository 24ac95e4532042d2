//! The protocol of `volume import`.
//!
//! The command uploads its source as a snapshot into a temporary repository on the claim's node. An
//! existing claim is then restored from it in place; a new one gets a new directory.

use std::path::PathBuf;

use hepto_restic::{FileType, Id, Password};
use hepto_rpc::access::{self, Rule};
use serde::{Deserialize, Serialize};

use crate::model::{RestorePoint, TaskId};

/// Marks a snapshot in an upload. Masters of earlier releases pass it on unchanged.
const SNAPSHOT_PREFIX: &str = "import-";
/// Leaves room in a file name for the suffixes of fenced and former directories.
const MAX_DIRECTORY_NAME: usize = 224;

/// What a person requests.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct Import {
    /// The claim's namespace.
    pub namespace: String,
    /// The claim's name.
    pub claim: String,
    /// Replaces only this path.
    #[serde(with = "crate::model::any_path")]
    pub path: Option<PathBuf>,
    /// The node of a new volume.
    pub to: Option<String>,
    /// The storage class of a new claim.
    pub class: Option<String>,
    /// The capacity of a new claim.
    pub size: Option<String>,
    /// The space that the source's files need.
    pub bytes: u64,
    /// Identifies the source and its options.
    pub fingerprint: u64,
}

impl Import {
    /// Returns `NAMESPACE/CLAIM`.
    pub fn volume(&self) -> String {
        format!("{}/{}", self.namespace, self.claim)
    }

    /// Returns the ID by which a second run recognizes what the first has done with this upload.
    pub fn id(&self, token: u64) -> TaskId {
        TaskId(self.fingerprint ^ token)
    }
}

/// From a master: opens a session on a claim's upload. Each [`Action`] in it is followed by a data
/// frame, and gets one as its response.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Upload {
    /// `NAMESPACE/CLAIM`.
    pub volume: String,
    /// It is on the bulk disk.
    pub is_bulk: bool,
}

impl hepto_rpc::Request for Upload {
    const RULE: Rule = access::VOLUME_IMPORT;
    type Response = UploadStatus;
}

impl Upload {
    /// Returns the name of a new volume's directory, in the provisioner's format.
    pub fn directory_name(&self, id: TaskId) -> String {
        let name = format!("{}_{}", volume_name(id), self.volume.replace('/', "_"));
        name.chars().take(MAX_DIRECTORY_NAME).collect()
    }
}

/// What a node has of an upload.
#[derive(Debug, Clone, Copy, Default, Serialize, Deserialize)]
pub struct UploadStatus {
    /// Random for each upload. `None` if there is none.
    pub token: Option<u64>,
    /// The size of its data.
    pub bytes: u64,
    /// It has a snapshot, which may be partly restored.
    pub is_complete: bool,
    /// The bytes that volumes may still use on its disk.
    pub available: u64,
}

/// A request in a session. Each can be repeated.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Action {
    /// Creates the repository if there is none. The response is its token, in JSON.
    Begin,
    /// The response is a listing, as in a repository session.
    List(FileType),
    /// The response is the file.
    Read(FileType, Id),
    /// Stores the data, if the upload still has this token.
    Create(u64, FileType, Id),
    /// Restores a snapshot into the draft of a new volume.
    Extract(TaskId, Id),
    /// Makes that draft the volume's directory.
    Install(TaskId),
    /// Deletes the upload, and any draft.
    Discard,
}

/// Returns the name of the PersistentVolume that an import creates.
pub fn volume_name(id: TaskId) -> String {
    format!("pvc-imported-{id}")
}

/// Returns the password of every upload. It is no secret: the same disk gets the files unencrypted.
pub fn password() -> Password {
    "0".repeat(64).parse().expect("it has 64 hex digits")
}

/// Returns the restore point of a snapshot in the upload on `node`.
pub fn restore_point(node: &str, snapshot: Id) -> RestorePoint {
    RestorePoint::new(node, &format!("{SNAPSHOT_PREFIX}{}", snapshot.to_hex()))
}

/// Returns the ID in [`RestorePoint::snapshot`], if that is in an upload.
pub fn uploaded_snapshot(snapshot: &str) -> Option<&str> {
    snapshot.strip_prefix(SNAPSHOT_PREFIX)
}
