//! Format of the embedded k3s: DEFLATE (RFC 1951), plus length and digest. The build script
//! includes this file too, so tests decompress exactly what builds compress.

use std::io::{self, Write};

use flate2::Compression;
use flate2::write::DeflateEncoder;
use sha2::{Digest as _, Sha256};

/// A compressed binary with the metadata needed to verify it.
pub struct Compressed {
    /// DEFLATE stream.
    pub bytes: Vec<u8>,
    /// SHA-256 digest of the uncompressed binary, in hex.
    pub sha256: String,
    /// Uncompressed length in bytes.
    pub length: usize,
}

/// Compresses a binary at the highest level.
///
/// # Errors
/// Never fails in practice, because the output is in memory.
pub fn compress(program: &[u8]) -> io::Result<Compressed> {
    let mut encoder = DeflateEncoder::new(Vec::new(), Compression::best());
    encoder.write_all(program)?;
    let digest = Sha256::digest(program);
    Ok(Compressed {
        bytes: encoder.finish()?,
        sha256: hex::encode(digest),
        length: program.len(),
    })
}
