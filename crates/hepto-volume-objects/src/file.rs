//! The file format `object export 1`:
//!
//! ```text
//! "hepto object export 1\n" | nonce (24) | XChaCha20-Poly1305(zstd(JSON)) | SHA-256 of all that
//! ```
//!
//! The key belongs to the namespace, and the file's name is the associated data. The checksum lets a
//! backup node, which has no key, detect damage.

use std::io::{self, Read};

use chacha20poly1305::aead::{Aead, Payload};
use chacha20poly1305::{KeyInit, XChaCha20Poly1305};
use hepto_volume::keys::Keys;
use hepto_volume::model::{ExportId, MAX_EXPORT_BYTES};
use rustix::rand::{GetRandomFlags, getrandom};
use sha2::{Digest, Sha256};

use crate::export::Export;

const MAGIC: &[u8] = b"hepto object export 1\n";
/// Leaves room for what an export has besides its objects.
pub const MAX_FILE_BYTES: u64 = MAX_EXPORT_BYTES as u64 + (1 << 20);

/// Why the file of an export cannot be opened.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum Invalid {
    /// Its checksum or its content is wrong.
    #[error("the file is damaged")]
    Damaged,
    /// It has an unknown format.
    #[error("the file has the format of a later release")]
    Format,
    /// It fails authentication.
    #[error("no master of this cluster has written the file for this namespace and time")]
    Forged,
}

fn cipher(keys: &Keys, namespace: &str) -> XChaCha20Poly1305 {
    XChaCha20Poly1305::new(&(*keys.export_key(namespace)).into())
}

/// Returns the file of an export: compressed, encrypted, and with a checksum.
pub fn seal(keys: &Keys, namespace: &str, id: ExportId, json: &[u8]) -> io::Result<Vec<u8>> {
    let mut nonce = [0; 24];
    let name = id.to_string();
    getrandom(&mut nonce, GetRandomFlags::empty())?;
    let payload = Payload {
        msg: &zstd::bulk::compress(json, 0)?,
        aad: name.as_bytes(),
    };
    let ciphertext = cipher(keys, namespace).encrypt(&nonce.into(), payload);
    let mut file = [
        MAGIC,
        &nonce,
        &ciphertext.expect("an export is far below the cipher's limit"),
    ]
    .concat();
    file.extend(Sha256::digest(&file));
    Ok(file)
}

/// Returns the file without its checksum, if that matches.
pub fn verify_checksum(file: &[u8]) -> Option<&[u8]> {
    let (body, checksum) = file.split_last_chunk::<32>()?;
    (Sha256::digest(body)[..] == checksum[..]).then_some(body)
}

/// Nothing is decompressed or parsed before it is authenticated.
pub fn open(keys: &Keys, namespace: &str, id: ExportId, file: &[u8]) -> Result<Export, Invalid> {
    let body = verify_checksum(file).ok_or(Invalid::Damaged)?;
    let body = body.strip_prefix(MAGIC).ok_or(Invalid::Format)?;
    let (nonce, msg) = body.split_first_chunk::<24>().ok_or(Invalid::Damaged)?;
    let name = id.to_string();
    let compressed = keys.for_reading().find_map(|keys| {
        let payload = Payload {
            msg,
            aad: name.as_bytes(),
        };
        cipher(keys, namespace)
            .decrypt(&(*nonce).into(), payload)
            .ok()
    });
    let compressed = compressed.ok_or(Invalid::Forged)?;
    let mut json = Vec::new();
    zstd::Decoder::with_buffer(&compressed[..])
        .and_then(|decoder| decoder.take(MAX_FILE_BYTES).read_to_end(&mut json))
        .map_err(|_| Invalid::Format)?;
    serde_json::from_slice(&json).map_err(|_| Invalid::Format)
}
