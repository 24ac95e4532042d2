//! Pack files: encrypted blobs, then an encrypted header that lists them, then the header's length.

use super::encoding::{Blob, BlobDecoder, BlobKind, CIPHER_OVERHEAD};
use super::index::IndexPack;
use crate::cipher::Cipher;
use crate::error::{Error, Result};
use crate::id::Id;
use crate::repository::PACK_BYTES;
use crate::storage::content_id;

/// More than a pack of `PACK_BYTES` can hold, and few enough for one index file.
const MAX_BLOBS: usize = 200_000;
/// The bits of a header entry's first byte.
const TREE: u8 = 1;
const COMPRESSED: u8 = 2;

/// Decodes the plaintext of a pack header.
pub fn decode_pack_header(mut header: &[u8]) -> Result<Vec<Blob>> {
    let mut blobs = Vec::new();
    let mut offset = 0;
    while !header.is_empty() {
        let blob = match take_entry(&mut header, offset) {
            Some(blob) if blobs.len() < MAX_BLOBS => blob,
            _ => return Err(Error::Damaged("invalid pack header".to_owned())),
        };
        blob.validate()?;
        offset += blob.length;
        blobs.push(blob);
    }
    Ok(blobs)
}

fn take_entry(input: &mut &[u8], offset: u32) -> Option<Blob> {
    let [flags] = take(input).filter(|&[flags]| flags <= (TREE | COMPRESSED))?;
    let length = u32::from_le_bytes(take(input)?);
    let uncompressed_length = if flags & COMPRESSED == 0 {
        None
    } else {
        Some(u32::from_le_bytes(take(input)?))
    };
    let kind = if flags & TREE == 0 {
        BlobKind::Data
    } else {
        BlobKind::Tree
    };
    Some(Blob {
        id: Id::new(take(input)?),
        kind,
        offset,
        length,
        uncompressed_length,
    })
}

fn take<const N: usize>(input: &mut &[u8]) -> Option<[u8; N]> {
    let (bytes, rest) = input.split_first_chunk()?;
    *input = rest;
    Some(*bytes)
}

/// The size of a pack that holds exactly these blobs.
pub(super) fn pack_size(blobs: &[Blob]) -> u64 {
    let entry_bytes = |blob: &Blob| {
        if blob.uncompressed_length.is_some() {
            41
        } else {
            37
        }
    };
    blobs
        .iter()
        .map(|blob| u64::from(blob.length) + entry_bytes(blob))
        .sum::<u64>()
        + u64::from(CIPHER_OVERHEAD)
        + 4
}

/// Verifies a pack's name, its header and every blob, and returns its index entry.
pub(crate) fn verify_pack(cipher: &Cipher, id: &Id, pack: &[u8]) -> Result<IndexPack> {
    let damaged = |reason: &str| Error::Damaged(format!("pack {id} {reason}"));
    if content_id(pack) != *id {
        return Err(damaged("does not match its name"));
    }
    let header = (pack.split_last_chunk())
        .and_then(|(rest, length)| {
            rest.get(
                rest.len()
                    .checked_sub(u32::from_le_bytes(*length) as usize)?..,
            )
        })
        .and_then(|header| cipher.decrypt(header))
        .ok_or_else(|| damaged("has no valid header"))?;
    let blobs = decode_pack_header(&header)?;
    if blobs.is_empty() || pack_size(&blobs) != pack.len() as u64 {
        return Err(damaged("does not match its header"));
    }
    if blobs.iter().any(|blob| blob.kind != blobs[0].kind) {
        return Err(damaged("mixes trees and data"));
    }
    let mut decoder = BlobDecoder::new(cipher);
    for blob in &blobs {
        decoder.decode(
            &blob.id,
            blob.uncompressed_length,
            &pack[blob.offset as usize..][..blob.length as usize],
        )?;
    }
    Ok(IndexPack { id: *id, blobs })
}

/// Assembles a pack from blobs that are already encrypted.
#[derive(Default)]
pub(crate) struct PackBuilder {
    data: Vec<u8>,
    header: Vec<u8>,
}

impl PackBuilder {
    pub(crate) fn add(&mut self, blob: &Blob, stored: &[u8]) {
        let tree = if blob.kind == BlobKind::Tree { TREE } else { 0 };
        self.header
            .push(tree | blob.uncompressed_length.map_or(0, |_| COMPRESSED));
        self.header.extend(blob.length.to_le_bytes());
        self.header.extend(
            blob.uncompressed_length
                .iter()
                .flat_map(|length| length.to_le_bytes()),
        );
        self.header.extend(blob.id.as_bytes());
        self.data.extend_from_slice(stored);
    }

    pub(crate) fn is_full(&self) -> bool {
        self.data.len() >= PACK_BYTES as usize
    }

    /// Returns the pack, unless it is empty, and starts a new one.
    pub(crate) fn finish(&mut self, cipher: &Cipher) -> Option<Vec<u8>> {
        let Self { mut data, header } = std::mem::take(self);
        if header.is_empty() {
            return None;
        }
        cipher.encrypt_into(&header, &mut data);
        data.extend((header.len() as u32 + CIPHER_OVERHEAD).to_le_bytes());
        Some(data)
    }
}
