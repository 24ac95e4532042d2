//! The encryption and compression of blobs and of unpacked files (indexes and snapshots).

use std::io::Read;

use serde::{Deserialize, Serialize};

use crate::cipher::Cipher;
use crate::error::{Error, Result};
use crate::id::{FileType, Id};
use crate::storage::{Storage, content_id};

/// The nonce and the authentication tag.
pub(super) const CIPHER_OVERHEAD: u32 = 32;
/// The largest chunk that restic produces.
pub(crate) const MAX_DATA_BYTES: u32 = 8 << 20;
/// Enough for a directory of about 800,000 files.
pub(crate) const MAX_TREE_BYTES: u32 = 256 << 20;
const MAX_INDEX_BYTES: u64 = 64 << 20;
const MAX_SNAPSHOT_BYTES: u64 = 1 << 20;
/// The first byte of an unpacked file whose remainder is compressed.
const COMPRESSED: u8 = 2;

/// What a blob contains.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum BlobKind {
    /// A chunk of a file.
    Data,
    /// A directory listing.
    Tree,
}

/// A blob's entry in a pack header or an index.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Blob {
    /// The SHA-256 digest of the plaintext.
    pub id: Id,
    /// What the blob contains.
    #[serde(rename = "type")]
    pub kind: BlobKind,
    /// Where it starts in the pack.
    pub offset: u32,
    /// Its size in the pack.
    pub length: u32,
    /// The size of the plaintext, if the blob is compressed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub uncompressed_length: Option<u32>,
}

impl Blob {
    /// Checks the limits that make it safe to allocate for this blob and to add its offset and length.
    pub(super) fn validate(&self) -> Result<()> {
        let max = match self.kind {
            BlobKind::Data => MAX_DATA_BYTES,
            BlobKind::Tree => MAX_TREE_BYTES,
        };
        // Compression slightly enlarges random data.
        let valid = (CIPHER_OVERHEAD..=max + max / 64).contains(&self.length)
            && self
                .uncompressed_length
                .is_none_or(|length| (1..=max).contains(&length))
            && self.offset.checked_add(self.length).is_some();
        if valid {
            Ok(())
        } else {
            Err(Error::Damaged(format!(
                "blob {} has an invalid size",
                self.id
            )))
        }
    }
}

/// Decrypts, decompresses and verifies blobs. It reuses its zstd context and buffers, since musl maps fresh pages for each.
pub(crate) struct BlobDecoder<'a> {
    cipher: &'a Cipher,
    zstd: zstd::bulk::Decompressor<'static>,
    decrypted: Vec<u8>,
    decompressed: Vec<u8>,
}

impl<'a> BlobDecoder<'a> {
    pub(crate) fn new(cipher: &'a Cipher) -> Self {
        Self {
            cipher,
            zstd: zstd::bulk::Decompressor::default(),
            decrypted: Vec::new(),
            decompressed: Vec::new(),
        }
    }

    /// Returns the plaintext of `stored`. `uncompressed_length` must come from a validated [`Blob`].
    pub(crate) fn decode(
        &mut self,
        id: &Id,
        uncompressed_length: Option<u32>,
        stored: &[u8],
    ) -> Result<&[u8]> {
        let damaged = |reason: &str| Error::Damaged(format!("blob {id} {reason}"));
        (self.cipher.decrypt_into(stored, &mut self.decrypted))
            .ok_or_else(|| damaged("cannot be decrypted"))?;
        let mut data = &self.decrypted;
        if let Some(length) = uncompressed_length {
            self.decompressed.clear();
            self.decompressed.reserve_exact(length as usize);
            if self
                .zstd
                .decompress_to_buffer(data, &mut self.decompressed)
                .ok()
                != Some(length as usize)
            {
                return Err(damaged("cannot be decompressed"));
            }
            data = &self.decompressed;
        }
        if content_id(data) != *id {
            return Err(damaged("does not match its ID"));
        }
        Ok(data)
    }
}

/// Returns the JSON text in the plaintext of an index or a snapshot, if it has at most `max_bytes`.
pub fn decode_file(plaintext: Vec<u8>, max_bytes: u64) -> Result<Vec<u8>> {
    let json = match plaintext.split_first() {
        Some((b'{' | b'[', _)) => plaintext,
        Some((&COMPRESSED, compressed)) => {
            let mut json = Vec::new();
            zstd::Decoder::with_buffer(compressed)
                .and_then(|decoder| {
                    decoder
                        .take(max_bytes.saturating_add(1))
                        .read_to_end(&mut json)
                })
                .map_err(|error| {
                    Error::Damaged(format!("a file cannot be decompressed: {error}"))
                })?;
            json
        }
        _ => return Err(Error::Damaged("a file has an unknown encoding".to_owned())),
    };
    if json.len() as u64 > max_bytes {
        return Err(Error::Damaged(format!(
            "a file has more than {max_bytes} bytes"
        )));
    }
    Ok(json)
}

/// Reads an index or a snapshot, verifies it against its name, and returns its JSON text.
pub(crate) fn read_file(
    storage: &dyn Storage,
    cipher: &Cipher,
    kind: FileType,
    id: &Id,
) -> Result<Vec<u8>> {
    let stored = storage
        .read(kind, id)
        .map_err(Error::storage("read", kind))?;
    let decrypted = if content_id(&stored) == *id {
        cipher.decrypt(&stored)
    } else {
        None
    };
    let plaintext = decrypted.ok_or_else(|| {
        Error::Damaged(format!(
            "{}/{id} cannot be decrypted or does not match its name",
            kind.dirname()
        ))
    })?;
    decode_file(
        plaintext,
        if kind == FileType::Index {
            MAX_INDEX_BYTES
        } else {
            MAX_SNAPSHOT_BYTES
        },
    )
}

/// Compresses and encrypts the JSON text of an index or a snapshot.
pub(crate) fn encode_file(cipher: &Cipher, json: &[u8]) -> Vec<u8> {
    let mut plaintext = vec![COMPRESSED];
    plaintext.extend(
        zstd::bulk::compress(json, 1).expect("the output buffer has zstd's worst-case size"),
    );
    cipher.encrypt(&plaintext)
}
