//! The messages of a repository session. There is none that deletes or overwrites a file.
//!
//! A client may send requests without waiting. The server responds in order, and after the first
//! failed write it rejects every request.

use hepto_base::Timestamp;
use hepto_restic::{FileType, Id, Password};
use hepto_rpc::Error;
use hepto_rpc::access::{self, Rule};
use serde::{Deserialize, Serialize};

use super::overview::Difference;
use crate::model::{Epoch, SnapshotKind, VolumeId};

/// The length of one entry of a listing: the ID, and the size as a big-endian `u32`.
const ENTRY_BYTES: usize = 36;

/// The first message of a session. The response follows once the repository is available.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Open {
    /// The repository's volume.
    pub volume: VolumeId,
    /// `None` to only read.
    pub append: Option<Append>,
    /// With `append`, the fingerprint of the client's overview. Older releases ignore it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub known: Option<Id>,
}

impl hepto_rpc::Request for Open {
    const RULE: Rule = access::VOLUME_REPOSITORY;
    type Response = Option<Difference>;
}

/// What a session adds.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Append {
    /// Of the snapshot.
    pub kind: SnapshotKind,
    /// Of the snapshot.
    pub epoch: Epoch,
    /// The server verifies the upload with it, and keeps it only in memory.
    pub password: Password,
}

/// A request in an open session.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Request {
    /// The response is a data frame with a listing.
    List(FileType),
    /// Reads a file, or its (offset, length). The response is a data frame, or `Reason::NotFound`.
    Read(FileType, Id, Option<(u32, u32)>),
    /// A data frame with the contents follows. The response is `null`.
    Create(FileType, Id),
    /// The response is the committed [`crate::model::Snapshot`]. It ends the session.
    Commit(Commit),
}

/// Makes an uploaded snapshot a part of the history.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Commit {
    /// The snapshot file.
    pub snapshot: Id,
    /// Equal for the snapshots that were taken at the same instant.
    pub capture: String,
    /// False if the files were copied live.
    pub is_consistent: bool,
    /// When the files were captured, by the primary's clock.
    pub captured: Timestamp,
    /// Bytes in its files.
    pub size: u64,
    /// The same without the holes of sparse files. Older releases do not record it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub data_size: Option<u64>,
    /// Entries other than directories.
    pub files: u64,
    /// The paths that it leaves out.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub excluded: Vec<String>,
}

/// Encodes the response to [`Request::List`].
pub fn encode_listing(files: &[(Id, u32)]) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(files.len() * ENTRY_BYTES);
    for (id, size) in files {
        let mut raw = [0; 32];
        hex::decode_to_slice(id.to_hex().as_str(), &mut raw).expect("an ID has 64 hex digits");
        bytes.extend(raw.into_iter().chain(size.to_be_bytes()));
    }
    bytes
}

/// Decodes the response to [`Request::List`].
///
/// # Errors
/// Fails if the last entry is truncated.
pub fn decode_listing(bytes: &[u8]) -> Result<Vec<(Id, u32)>, Error> {
    let (entries, []) = bytes.as_chunks::<ENTRY_BYTES>() else {
        return Err(Error::Invalid("truncated listing".into()));
    };
    let decode = |&[id @ .., a, b, c, d]: &[u8; ENTRY_BYTES]| {
        (Id::new(id), u32::from_be_bytes([a, b, c, d]))
    };
    Ok(entries.iter().map(decode).collect())
}
