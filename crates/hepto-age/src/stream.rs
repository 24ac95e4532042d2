//! Encryption and decryption. Only this module uses the `age` crate.

use std::io::{self, BufRead, Chain, Cursor, ErrorKind, Read, Write};
use std::iter::once;

use age::stream::StreamReader;
pub use age::stream::StreamWriter as Writer;
use age::{DecryptError, Decryptor, Encryptor, x25519};

use crate::{Error, Identity, MAGIC, Recipient};

/// With [`MAX_HEADER_LINES`], enough for hundreds of recipients.
const MAX_HEADER_BYTES: u64 = 64 * 1024;
const MAX_HEADER_LINES: usize = 1400;

/// Writes the header. The file cannot be decrypted unless [`Writer::finish`] is called.
///
/// # Errors
/// Any error from `output`, or a recipient for which no secret key exists.
#[expect(deprecated, reason = "existing operator keys are X25519 keys")]
pub fn encrypt<W: Write>(recipient: &Recipient, output: W) -> io::Result<Writer<W>> {
    // `age` panics on a point of low order, whose product with any scalar is zero.
    if x25519_dalek::x25519([1; 32], recipient.0) == [0; 32] {
        return Err(io::Error::other(Error::Recipient));
    }
    let recipient = recipient.to_string().parse::<x25519::Recipient>();
    let recipient = recipient.map_err(io::Error::other)?;
    Encryptor::with_recipients(once(&recipient as &dyn age::Recipient))
        .map_err(io::Error::other)?
        .wrap_output(output)
}

/// A decrypting reader. Chunks are authenticated in order, and EOF means that the file is complete.
/// Anyone who knows the recipient could have written the file.
pub struct Reader<R>(StreamReader<Chain<Cursor<Vec<u8>>, R>>);

impl<R: BufRead> Reader<R> {
    /// Reads the header and unwraps the file key with one of `identities`.
    ///
    /// # Errors
    /// The file has another format, is encrypted to another key, or was modified.
    pub fn new(identities: &[Identity], mut input: R) -> Result<Self, Error> {
        let keys = identities
            .iter()
            .map(|identity| identity.expose().parse())
            .collect::<Result<Vec<x25519::Identity>, _>>()
            .map_err(|_| Error::Identity)?;
        let header = read_header(&mut input)?;
        Decryptor::new_buffered(Cursor::new(header).chain(input))
            .and_then(|file| file.decrypt(keys.iter().map(|key| key as &dyn age::Identity)))
            .map(Reader)
            .map_err(|error| match error {
                DecryptError::InvalidHeader | DecryptError::UnknownFormat => Error::Format,
                DecryptError::NoMatchingKeys => Error::NoMatchingKey,
                DecryptError::Io(error) => error.into(),
                _ => Error::Corrupted,
            })
    }
}

impl<R: BufRead> Read for Reader<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.0.read(buffer).map_err(|error| match error.kind() {
            ErrorKind::InvalidData | ErrorKind::UnexpectedEof => {
                io::Error::new(ErrorKind::InvalidData, Error::Corrupted)
            }
            _ => error,
        })
    }
}

/// Reads up to the header's last line. Files come from untrusted agents, and `age` has no limit: it
/// buffers the whole header, and parses it again after each line.
fn read_header(input: &mut dyn BufRead) -> Result<Vec<u8>, Error> {
    let mut input = Read::take(input, MAX_HEADER_BYTES);
    let mut header = Vec::new();
    for _ in 0..MAX_HEADER_LINES {
        let start = header.len();
        input.read_until(b'\n', &mut header)?;
        let line = header[start..].strip_suffix(b"\n").ok_or(Error::Format)?;
        if start == 0 && line != MAGIC.as_bytes() {
            return Err(Error::Format);
        }
        if line.starts_with(b"---") {
            return Ok(header);
        }
    }
    Err(Error::Format)
}
