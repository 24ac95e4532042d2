//! The age v1 file format with X25519 keys (<https://age-encryption.org/v1>).
//!
//! Snapshots are encrypted to a key that only the operator holds, and `age` and `rage` can decrypt
//! them. The `age` crate implements the format. This crate adds limits, errors that name the
//! cause, and keys that are case-insensitive and can derive subkeys, which those of `age` cannot.
//!
//! Start reading at [`encrypt`] and [`Reader`]; [`Recipient`] and [`Identity`] are their keys.

mod kind;
mod stream;

use std::fmt;
use std::io::{self, ErrorKind};
use std::str::FromStr;

use bech32::{Bech32, Hrp};
use blake2::Blake2s256;
use hmac::{KeyInit, Mac, SimpleHmac};
use rand_core::CryptoRng;
use x25519_dalek::{PublicKey, StaticSecret};
use zeroize::Zeroizing;

pub use kind::Kind;
pub use stream::{Reader, Writer, encrypt};

const MAGIC: &str = "age-encryption.org/v1";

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

#[cfg(test)]
mod tests;
