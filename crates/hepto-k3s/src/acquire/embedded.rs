//! Unpacks the k3s that `make static EMBED_K3S=PATH` embeds in the hepto-node binary.

use std::fs::OpenOptions;
use std::io::{self, Read, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

use flate2::read::DeflateDecoder;

use super::{Cancel, Embedded, Error};

/// Decompresses the binary to `to`. Writes at most `length` bytes, so that a corrupt stream
/// cannot fill the disk.
///
/// # Errors
/// Fails on a disk error or on [`Cancel`].
pub(super) fn unpack(embedded: &Embedded, to: &Path, cancel: &Cancel) -> Result<(), Error> {
    let mut options = OpenOptions::new();
    let opened = options.write(true).create(true).truncate(true).mode(0o600);
    let mut file = opened
        .open(to)
        .map_err(|source| Error::disk("make", to, source))?;
    let mut program = DeflateDecoder::new(embedded.compressed).take(embedded.length);
    let mut chunk = vec![0; 256 * 1024];
    loop {
        let written = match program.read(&mut chunk) {
            Ok(0) => return Ok(()),
            Ok(length) => file.write_all(&chunk[..length]),
            Err(error) if error.kind() == io::ErrorKind::Interrupted => Ok(()),
            // The partial output fails the digest check, which gives a clearer error.
            Err(_) => return Ok(()),
        };
        written.map_err(|source| Error::disk("write", to, source))?;
        if cancel.is_cancelled() {
            return Err(Error::Cancelled);
        }
    }
}
