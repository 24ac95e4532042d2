//! The age v1 file format with X25519 keys (<https://age-encryption.org/v1>).
//!
//! Snapshots are encrypted to a key that only the operator holds, and `age` and `rage` can decrypt
//! them. Keys use the same encoding as those tools. The primitives come from crates that the mesh
//! already uses; `docs/development/decisions` explains why the `age` crate is not used. The payload is split
//! into 64 KiB chunks, each authenticated with its index and a last-chunk flag, so no modified data
//! is returned and truncation is detected.
//!
//! Start reading at [`Writer`] and [`Reader`]; [`Recipient`] and [`Identity`] are their keys.

mod kind;

use std::fmt;
use std::io::{self, BufRead, ErrorKind, Read, Write};
use std::str::FromStr;

use base64::Engine;
use base64::engine::general_purpose::STANDARD_NO_PAD;
use bech32::{Bech32, Hrp};
use blake2::Blake2s256;
use chacha20poly1305::aead::Aead;
use chacha20poly1305::{ChaCha20Poly1305, KeyInit, Nonce};
use hmac::{Hmac, Mac, SimpleHmac};
use rand_core::CryptoRng;
use sha2::Sha256;
use x25519_dalek::{PublicKey, StaticSecret};
use zeroize::Zeroizing;

pub use kind::Kind;

const MAGIC: &str = "age-encryption.org/v1";
const X25519_INFO: &str = "age-encryption.org/v1/X25519";
/// Plaintext bytes in every chunk except the last.
const CHUNK_LEN: usize = 64 * 1024;
/// Bytes that the authentication tag adds to a chunk.
const TAG_LEN: usize = 16;
/// Line length of a stanza's body; a shorter line ends it.
const COLUMNS: usize = 64;
/// The maximum header size in bytes, enough for hundreds of recipients.
const MAX_HEADER_LEN: u64 = 64 * 1024;

type FileKey = Zeroizing<[u8; 16]>;

/// An error decrypting a file or parsing a key.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// A different format or version, or a header that cannot be parsed.
    #[error("it is not a file in the age format, version 1")]
    Format,
    /// None of the identities matches a recipient.
    #[error("it is encrypted to another key")]
    NoMatchingKey,
    /// The header or a chunk was modified, or the file is truncated.
    #[error("it was modified or truncated")]
    Corrupted,
    /// The text is not a public key.
    #[error(
        "this is not a public key of the age format, which begins with \"age1\"; print yours with `hepto-node keys generate operator --out FILE`"
    )]
    Recipient,
    /// The text is not a secret key.
    #[error("this is not a secret key of the age format, which begins with \"AGE-SECRET-KEY-1\"")]
    Identity,
    /// A valid age key of an unsupported kind.
    #[error("this is {0}, and snapshots can only be encrypted to X25519 keys")]
    Kind(Kind),
    /// An I/O error.
    #[error(transparent)]
    Read(io::Error),
}

impl From<io::Error> for Error {
    /// Recovers this crate's errors, which a [`Reader`] wraps in `io::Error`.
    fn from(error: io::Error) -> Self {
        match error.kind() {
            ErrorKind::UnexpectedEof => Error::Corrupted,
            _ => error.downcast::<Error>().unwrap_or_else(Error::Read),
        }
    }
}

/// A public key, to which files are encrypted: `age1…`.
#[derive(Clone, PartialEq, Eq)]
pub struct Recipient([u8; 32]);

impl FromStr for Recipient {
    type Err = Error;

    fn from_str(text: &str) -> Result<Self, Error> {
        let error = || Kind::of(text).map_or(Error::Recipient, Error::Kind);
        decode_key(text, "age").map(Recipient).ok_or_else(error)
    }
}

impl fmt::Display for Recipient {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&encode_key("age", &self.0))
    }
}

impl fmt::Debug for Recipient {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Recipient({self})")
    }
}

/// A secret key, which decrypts files encrypted to its [`Recipient`]: `AGE-SECRET-KEY-1…`.
pub struct Identity(StaticSecret);

impl Identity {
    /// Generates a random key.
    pub fn generate(rng: &mut impl CryptoRng) -> Self {
        let mut bytes = Zeroizing::new([0; 32]);
        rng.fill_bytes(&mut bytes[..]);
        Identity(StaticSecret::from(*bytes))
    }

    /// Returns the public key.
    pub fn recipient(&self) -> Recipient {
        Recipient(PublicKey::from(&self.0).to_bytes())
    }

    /// Derives a subkey as HMAC-BLAKE2s(key: the 32 secret bytes, message: `purpose`).
    pub fn derive(&self, purpose: &[u8]) -> Zeroizing<[u8; 32]> {
        let secret = Zeroizing::new(self.0.to_bytes());
        let mac = SimpleHmac::<Blake2s256>::new_from_slice(&secret[..]);
        let mut mac = mac.expect("HMAC takes a key of any length");
        mac.update(purpose);
        Zeroizing::new(mac.finalize().into_bytes().into())
    }

    /// Encodes the secret as it appears in a key file.
    pub fn expose(&self) -> Zeroizing<String> {
        let bytes = Zeroizing::new(self.0.to_bytes());
        let lower = Zeroizing::new(encode_key("age-secret-key-", &bytes[..]));
        Zeroizing::new(lower.to_uppercase())
    }

    /// Parses a key file: one key per line, with `#` comments. Keys of other kinds cannot decrypt a
    /// snapshot, and are skipped if the file has a usable one.
    ///
    /// # Errors
    /// The file has no usable key, or has a line that is not a key.
    pub fn in_file(text: &str) -> Result<Vec<Self>, Error> {
        let lines = text
            .lines()
            .map(str::trim)
            .filter(|line| !line.is_empty() && !line.starts_with('#'));
        let mut keys = Vec::new();
        let mut other = None;
        for line in lines {
            match (decode_key(line, "age-secret-key-"), Kind::of(line)) {
                (Some(bytes), _) => keys.push(Identity(StaticSecret::from(bytes))),
                // These formats are not line-based, so the rest cannot be parsed.
                (None, Some(kind @ (Kind::Ssh | Kind::Encrypted))) => {
                    return Err(Error::Kind(kind));
                }
                (None, Some(kind)) => other = other.or(Some(kind)),
                (None, None) => return Err(Error::Identity),
            }
        }
        if keys.is_empty() {
            Err(other.map_or(Error::Identity, Error::Kind))
        } else {
            Ok(keys)
        }
    }

    fn unwrap(&self, share: [u8; 32], wrapped: &[u8]) -> Option<FileKey> {
        let shared = self.0.diffie_hellman(&PublicKey::from(share));
        // A low-order share yields a publicly known secret (RFC 7748 §6.1).
        if !shared.was_contributory() {
            return None;
        }
        let key = wrap_key(&share, &self.recipient().0, shared.as_bytes());
        let decrypted = Zeroizing::new(cipher(&key).decrypt(&Nonce::default(), wrapped).ok()?);
        Some(Zeroizing::new(decrypted.as_slice().try_into().ok()?))
    }
}

impl fmt::Debug for Identity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Identity(hidden)")
    }
}

fn decode_key(text: &str, human_readable: &str) -> Option<[u8; 32]> {
    // Bech32 only: also accepting Bech32m would allow keys that age rejects.
    let parsed = bech32::primitives::decode::CheckedHrpstring::new::<Bech32>(text).ok()?;
    if parsed.hrp() != Hrp::parse(human_readable).ok()? {
        return None;
    }
    let bytes = Zeroizing::new(parsed.byte_iter().collect::<Vec<u8>>());
    bytes.as_slice().try_into().ok()
}

fn encode_key(human_readable: &str, bytes: &[u8]) -> String {
    let prefix = Hrp::parse(human_readable).expect("the prefixes are well-formed");
    bech32::encode::<Bech32>(prefix, bytes).expect("32 bytes fit in Bech32")
}

fn wrap_key(share: &[u8; 32], recipient: &[u8; 32], shared: &[u8; 32]) -> Zeroizing<[u8; 32]> {
    let salt = [share.as_slice(), recipient].concat();
    derive(shared, &salt, X25519_INFO)
}

/// HKDF-SHA-256 with one output block (RFC 5869).
fn derive(secret: &[u8], salt: &[u8], info: &str) -> Zeroizing<[u8; 32]> {
    let extracted = Zeroizing::new(mac(salt, &[secret]));
    Zeroizing::new(mac(&extracted[..], &[info.as_bytes(), &[1]]))
}

fn mac(key: &[u8], parts: &[&[u8]]) -> [u8; 32] {
    start_mac(key, parts).finalize().into_bytes().into()
}

fn start_mac(key: &[u8], parts: &[&[u8]]) -> Hmac<Sha256> {
    let mut mac = Hmac::<Sha256>::new_from_slice(key).expect("HMAC takes a key of any length");
    parts.iter().for_each(|part| mac.update(part));
    mac
}

fn cipher(key: &[u8; 32]) -> ChaCha20Poly1305 {
    ChaCha20Poly1305::new(&(*key).into())
}

/// Builds a chunk's nonce: an 11-byte counter and a last-chunk flag.
fn nonce(counter: u64, last: bool) -> Nonce {
    let mut nonce = [0; 12];
    nonce[3..11].copy_from_slice(&counter.to_be_bytes());
    nonce[11] = last.into();
    nonce.into()
}

/// An encrypting writer. The file cannot be decrypted unless [`Writer::finish`] is called.
pub struct Writer<W: Write> {
    inner: W,
    cipher: ChaCha20Poly1305,
    counter: u64,
    plaintext: Zeroizing<Vec<u8>>,
}

impl<W: Write> Writer<W> {
    /// Writes the header.
    ///
    /// # Errors
    /// Any error from `inner`.
    pub fn new(recipient: &Recipient, rng: &mut impl CryptoRng, mut inner: W) -> io::Result<Self> {
        let mut file_key: FileKey = Zeroizing::new([0; 16]);
        let mut salt = [0; 16];
        rng.fill_bytes(&mut file_key[..]);
        rng.fill_bytes(&mut salt);
        // The ephemeral key is discarded, so the master cannot decrypt its own snapshots.
        let ephemeral = Identity::generate(rng);
        let share = ephemeral.recipient().0;
        let shared = ephemeral.0.diffie_hellman(&PublicKey::from(recipient.0));
        let key = wrap_key(&share, &recipient.0, shared.as_bytes());
        let wrapped = cipher(&key)
            .encrypt(&Nonce::default(), &file_key[..])
            .map_err(io::Error::other)?;
        let header = format!(
            "{MAGIC}\n-> X25519 {}\n{}\n---",
            STANDARD_NO_PAD.encode(share),
            STANDARD_NO_PAD.encode(wrapped)
        );
        let tag = mac(
            &derive(&file_key[..], &[], "header")[..],
            &[header.as_bytes()],
        );
        writeln!(inner, "{header} {}", STANDARD_NO_PAD.encode(tag))?;
        inner.write_all(&salt)?;
        Ok(Writer {
            inner,
            cipher: cipher(&derive(&file_key[..], &salt, "payload")),
            counter: 0,
            plaintext: Zeroizing::new(Vec::with_capacity(CHUNK_LEN)),
        })
    }

    fn seal(&mut self, last: bool) -> io::Result<()> {
        let ciphertext = self
            .cipher
            .encrypt(&nonce(self.counter, last), self.plaintext.as_slice())
            .map_err(io::Error::other)?;
        self.counter += 1;
        self.plaintext.clear();
        self.inner.write_all(&ciphertext)
    }

    /// Encrypts the last chunk and returns the inner writer.
    ///
    /// # Errors
    /// Any error from the inner writer.
    pub fn finish(mut self) -> io::Result<W> {
        self.seal(true)?;
        Ok(self.inner)
    }
}

impl<W: Write> Write for Writer<W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        // Hold a full chunk until more data shows that it is not the last.
        if self.plaintext.len() == CHUNK_LEN && !bytes.is_empty() {
            self.seal(false)?;
        }
        let count = bytes.len().min(CHUNK_LEN - self.plaintext.len());
        self.plaintext.extend_from_slice(&bytes[..count]);
        Ok(count)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.inner.flush()
    }
}

/// A decrypting reader. Chunks are authenticated in order, and EOF means that the file is complete.
/// Anyone who knows the recipient could have written the file.
pub struct Reader<R: BufRead> {
    inner: R,
    cipher: ChaCha20Poly1305,
    counter: u64,
    plaintext: Zeroizing<Vec<u8>>,
    position: usize,
    eof: bool,
}

impl<R: BufRead> Reader<R> {
    /// Reads the header and unwraps the file key with one of `identities`.
    ///
    /// # Errors
    /// The file has another format, is encrypted to another key, or was modified.
    pub fn new(identities: &[Identity], mut inner: R) -> Result<Self, Error> {
        let file_key = read_header(identities, &mut inner)?;
        let mut salt = [0; 16];
        inner.read_exact(&mut salt)?;
        Ok(Reader {
            inner,
            cipher: cipher(&derive(&file_key[..], &salt, "payload")),
            counter: 0,
            plaintext: Zeroizing::new(Vec::new()),
            position: 0,
            eof: false,
        })
    }

    fn next_chunk(&mut self) -> io::Result<()> {
        let mut ciphertext = Vec::with_capacity(CHUNK_LEN + TAG_LEN);
        (&mut self.inner)
            .take((CHUNK_LEN + TAG_LEN) as u64)
            .read_to_end(&mut ciphertext)?;
        let last = self.inner.fill_buf()?.is_empty();
        let decrypted = self
            .cipher
            .decrypt(&nonce(self.counter, last), ciphertext.as_slice());
        let decrypted =
            decrypted.map_err(|_| io::Error::new(ErrorKind::InvalidData, Error::Corrupted))?;
        // An empty last chunk after other chunks would be a second encoding of the same file.
        if decrypted.is_empty() && self.counter > 0 {
            return Err(io::Error::new(ErrorKind::InvalidData, Error::Corrupted));
        }
        self.plaintext = Zeroizing::new(decrypted);
        self.position = 0;
        self.eof = last;
        self.counter += 1;
        Ok(())
    }
}

impl<R: BufRead> Read for Reader<R> {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        if self.position == self.plaintext.len() && !self.eof {
            self.next_chunk()?;
        }
        let rest = &self.plaintext[self.position..];
        let count = rest.len().min(into.len());
        into[..count].copy_from_slice(&rest[..count]);
        self.position += count;
        Ok(count)
    }
}

/// Reads a header with any number of recipients, unwraps the file key and verifies the header's
/// MAC.
fn read_header(identities: &[Identity], inner: &mut impl BufRead) -> Result<FileKey, Error> {
    let mut header = inner.by_ref().take(MAX_HEADER_LEN);
    let mut raw = Vec::new();
    if read_line(&mut header, &mut raw)? != MAGIC {
        return Err(Error::Format);
    }
    let mut file_key = None;
    loop {
        let begin = raw.len();
        let first = read_line(&mut header, &mut raw)?;
        if let Some(tag) = first.strip_prefix("--- ") {
            let tag = STANDARD_NO_PAD.decode(tag).map_err(|_| Error::Format)?;
            let file_key: FileKey = file_key.ok_or(Error::NoMatchingKey)?;
            let key = derive(&file_key[..], &[], "header");
            return start_mac(&key[..], &[&raw[..begin + 3]])
                .verify_slice(&tag)
                .map(|()| file_key)
                .map_err(|_| Error::Corrupted);
        }
        let arguments = first.strip_prefix("-> ").ok_or(Error::Format)?;
        let mut body = Vec::new();
        loop {
            let text = read_line(&mut header, &mut raw)?;
            body.extend(STANDARD_NO_PAD.decode(&text).map_err(|_| Error::Format)?);
            if text.len() < COLUMNS {
                break;
            }
        }
        if let Some(share) = arguments.strip_prefix("X25519 ") {
            let share = STANDARD_NO_PAD.decode(share).map_err(|_| Error::Format)?;
            let share = share.try_into().map_err(|_| Error::Format)?;
            let mut keys = identities.iter();
            file_key = file_key.or_else(|| keys.find_map(|key| key.unwrap(share, &body)));
        }
    }
}

/// Reads a line, appends it to `raw`, and returns it without the newline.
fn read_line(header: &mut impl BufRead, raw: &mut Vec<u8>) -> Result<String, Error> {
    let begin = raw.len();
    header.read_until(b'\n', raw)?;
    let read = raw[begin..].strip_suffix(b"\n").ok_or(Error::Format)?;
    String::from_utf8(read.to_vec()).map_err(|_| Error::Format)
}

#[cfg(test)]
mod tests;
