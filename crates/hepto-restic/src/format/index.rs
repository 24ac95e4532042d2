//! Index files, which list the blobs of each pack.

use serde::{Deserialize, Serialize};

use super::encoding::{Blob, BlobKind};
use crate::error::{Error, Result};
use crate::id::Id;

/// The content of an index file.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct IndexFile {
    /// The packs that it describes.
    pub packs: Vec<IndexPack>,
}

/// The content of one pack.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct IndexPack {
    /// The pack's name.
    pub id: Id,
    /// Its blobs.
    pub blobs: Vec<Blob>,
}

impl IndexPack {
    pub(crate) fn has_trees(&self) -> bool {
        self.blobs.iter().any(|blob| blob.kind == BlobKind::Tree)
    }
}

/// Decodes the JSON text of an index file.
pub fn decode_index(json: &[u8]) -> Result<IndexFile> {
    let index: IndexFile = serde_json::from_slice(json)
        .map_err(|error| Error::Damaged(format!("invalid index: {error}")))?;
    index
        .packs
        .iter()
        .flat_map(|pack| &pack.blobs)
        .try_for_each(Blob::validate)?;
    Ok(index)
}
