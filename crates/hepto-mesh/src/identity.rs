//! A node's own key pairs: WireGuard's and the ed25519 identity that signs its record.
//!
//! They are generated once, stored in `<directory>/node.key` (mode 0600) and never transmitted.

use std::fmt;
use std::fs::{self, File};
use std::io::{self, Read};
use std::os::unix::fs::{DirBuilderExt, MetadataExt, PermissionsExt};
use std::path::{Path, PathBuf};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use blake2::{Blake2s256, Digest};
use ed25519_dalek::{Signer, SigningKey};
use hepto_base::atomic_file;
use hepto_diagnostic::{Diagnostic, diagnostic, impl_error};
use rand_core::CryptoRng;
use x25519_dalek::{PublicKey, StaticSecret};
use zeroize::Zeroizing;

use crate::base32::{base32, from_base32};
use crate::key_derivation::hmac;

const FILE: &str = "node.key";

fn file_error(action: &'static str, path: &Path) -> impl FnOnce(io::Error) -> IdentityError {
    move |error| IdentityError::File {
        action,
        path: path.to_owned(),
        error,
    }
}

/// Returns the path of the key file in `directory`.
pub fn file(directory: &Path) -> PathBuf {
    directory.join(FILE)
}

/// An error while loading or creating the identity.
#[derive(Debug)]
pub enum IdentityError {
    /// A file operation failed.
    File {
        /// The failed operation, as a verb for the message.
        action: &'static str,
        /// Path of the key file.
        path: PathBuf,
        /// The underlying I/O error.
        error: io::Error,
    },
    /// The file cannot be parsed.
    Malformed {
        /// Path of the key file.
        path: PathBuf,
    },
    /// Other users can read the private keys.
    Exposed {
        /// Path of the key file.
        path: PathBuf,
        /// Permission bits of the file.
        mode: u32,
    },
}

impl IdentityError {
    /// Returns the code, message and fix.
    pub fn diagnostic(&self) -> Diagnostic {
        match self {
            IdentityError::File {
                action,
                path,
                error,
            } => diagnostic!(E_IDENTITY_FILE, action, path = path.display(), error),
            IdentityError::Malformed { path } => {
                diagnostic!(E_IDENTITY_MALFORMED, path = path.display())
            }
            IdentityError::Exposed { path, mode } => diagnostic!(
                E_IDENTITY_MODE::exposed,
                path = path.display(),
                mode = format!("{mode:04o}")
            ),
        }
    }
}

impl_error!(IdentityError);

/// Both key pairs of this node.
#[derive(Clone)]
pub struct Identity {
    wireguard: StaticSecret,
    signing: SigningKey,
}

impl Identity {
    /// Generates new key pairs without storing them.
    pub fn generate(rng: &mut impl CryptoRng) -> Self {
        let mut wireguard = Zeroizing::new([0; 32]);
        let mut signing = Zeroizing::new([0; 32]);
        rng.fill_bytes(&mut wireguard[..]);
        rng.fill_bytes(&mut signing[..]);
        Self {
            wireguard: StaticSecret::from(*wireguard),
            signing: SigningKey::from_bytes(&signing),
        }
    }

    /// Derives both key pairs deterministically from a secret.
    pub fn from_secret(secret: &[u8; 32]) -> Self {
        let wireguard = Zeroizing::new(hmac(secret, &[b"hepto v1 wireguard"]));
        Self {
            wireguard: StaticSecret::from(*wireguard),
            signing: SigningKey::from_bytes(secret),
        }
    }

    /// Reads `<directory>/node.key`. If it is missing, creates it (and the directory, mode 0700)
    /// and syncs it to disk.
    pub fn load_or_create(
        directory: &Path,
        rng: &mut impl CryptoRng,
    ) -> Result<Self, IdentityError> {
        match Self::load(directory)? {
            Some(identity) => Ok(identity),
            None => {
                let identity = Self::generate(rng);
                identity.create(directory)?;
                // Read the file back, so that two concurrent first runs use the same identity.
                Ok(Self::load(directory)?.unwrap_or(identity))
            }
        }
    }

    /// Reads `<directory>/node.key`. Returns `None` if it does not exist.
    pub fn load(directory: &Path) -> Result<Option<Self>, IdentityError> {
        let path = file(directory);
        let opened = match File::open(&path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            opened => opened.map_err(file_error("open", &path))?,
        };
        let metadata = opened.metadata().map_err(file_error("inspect", &path))?;
        let mode = metadata.permissions().mode() & 0o7777;
        if mode & 0o077 != 0 || metadata.uid() != rustix::process::geteuid().as_raw() {
            return Err(IdentityError::Exposed { path, mode });
        }
        let mut bytes = Zeroizing::new(Vec::with_capacity(256));
        opened
            .take(256)
            .read_to_end(&mut bytes)
            .map_err(file_error("read", &path))?;
        std::str::from_utf8(&bytes)
            .ok()
            .and_then(Self::parse)
            .map(Some)
            .ok_or(IdentityError::Malformed { path })
    }

    /// Writes `<directory>/node.key`, in place of any other identity.
    pub fn create(&self, directory: &Path) -> Result<(), IdentityError> {
        let path = file(directory);
        fs::DirBuilder::new()
            .recursive(true)
            .mode(0o700)
            .create(directory)
            .map_err(file_error("create the directory of", &path))?;
        atomic_file::write(&path, 0o600, self.encode().as_bytes())
            .map_err(file_error("create", &path))
    }

    fn encode(&self) -> Zeroizing<String> {
        let wireguard = Zeroizing::new(STANDARD.encode(self.wireguard.as_bytes()));
        let signing = Zeroizing::new(STANDARD.encode(self.signing.as_bytes()));
        Zeroizing::new(format!("wireguard {}\nidentity {}\n", *wireguard, *signing))
    }

    fn parse(text: &str) -> Option<Self> {
        let mut lines = text.lines();
        let wireguard = decode_secret(lines.next()?.strip_prefix("wireguard ")?)?;
        let signing = decode_secret(lines.next()?.strip_prefix("identity ")?)?;
        if lines.next().is_some() {
            return None;
        }
        Some(Self {
            wireguard: StaticSecret::from(*wireguard),
            signing: SigningKey::from_bytes(&signing),
        })
    }

    /// WireGuard's private key.
    pub fn wireguard_private(&self) -> Zeroizing<[u8; 32]> {
        Zeroizing::new(self.wireguard.to_bytes())
    }

    /// WireGuard's public key.
    pub fn wireguard_public(&self) -> [u8; 32] {
        PublicKey::from(&self.wireguard).to_bytes()
    }

    /// Computes the X25519 shared secret (RFC 7748 §6.1) with the WireGuard key `public`. Returns
    /// `None` for a low-order key, which would make the result predictable.
    pub fn shared_secret(&self, public: &[u8; 32]) -> Option<Zeroizing<[u8; 32]>> {
        let shared = self.wireguard.diffie_hellman(&PublicKey::from(*public));
        let contributes = shared.was_contributory();
        contributes.then(|| Zeroizing::new(shared.to_bytes()))
    }

    /// The ed25519 public key that others pin this node's name to.
    pub fn public(&self) -> [u8; 32] {
        self.signing.verifying_key().to_bytes()
    }

    /// Signs `message` with the identity (RFC 8032).
    pub fn sign(&self, message: &[u8]) -> [u8; 64] {
        self.signing.sign(message).to_bytes()
    }

    /// Returns the [`fingerprint`] that users compare.
    pub fn fingerprint(&self) -> String {
        fingerprint(&self.public())
    }
}

impl fmt::Debug for Identity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Identity({})", self.fingerprint())
    }
}

/// The fingerprint of an ed25519 public key: 32 base32 characters of its BLAKE2s-256 (160 bits).
pub fn fingerprint(public: &[u8; 32]) -> String {
    base32(&digest(public))
}

/// Formats a [`digest`] as a fingerprint.
pub fn format_fingerprint(digest: &[u8; 20]) -> String {
    base32(digest)
}

/// Parses a fingerprint into its [`digest`]. Returns `None` if it is malformed.
pub fn parse_fingerprint(text: &str) -> Option<[u8; 20]> {
    from_base32(text)?.try_into().ok()
}

/// Returns the first 20 bytes of the BLAKE2s-256 of an ed25519 public key.
pub fn digest(public: &[u8; 32]) -> [u8; 20] {
    let hash = Blake2s256::digest(public);
    *hash.first_chunk().expect("hash has 32 bytes")
}

fn decode_secret(text: &str) -> Option<Zeroizing<[u8; 32]>> {
    let bytes = Zeroizing::new(STANDARD.decode(text).ok()?);
    Some(Zeroizing::new(bytes.as_slice().try_into().ok()?))
}

#[cfg(test)]
mod tests {
    use hepto_diagnostic::Code;

    use super::*;
    use rand_chacha::ChaCha20Rng;
    use rand_core::SeedableRng;

    #[test]
    fn identity_is_created_once() {
        let temp_dir = tempfile::tempdir().expect("temporary directory");
        let directory = temp_dir.path().join("a/identity");
        let first = Identity::load_or_create(&directory, &mut ChaCha20Rng::seed_from_u64(1))
            .expect("identity is created");
        let second =
            Identity::load_or_create(&directory, &mut ChaCha20Rng::seed_from_u64(2)).expect("read");
        assert_eq!(first.fingerprint(), second.fingerprint());
        assert_eq!(first.wireguard_public(), second.wireguard_public());
        let mode = fs::metadata(directory.join(FILE))
            .expect("file exists")
            .permissions()
            .mode();
        assert_eq!(mode & 0o777, 0o600);
        assert_eq!(
            fs::read_dir(&directory).expect("directory exists").count(),
            1
        );
    }

    #[test]
    fn exposed_or_corrupt_file_is_rejected() {
        let temp_dir = tempfile::tempdir().expect("temporary directory");
        let rng = &mut ChaCha20Rng::seed_from_u64(1);
        Identity::load_or_create(temp_dir.path(), rng).expect("identity is created");
        let path = temp_dir.path().join(FILE);
        fs::set_permissions(&path, fs::Permissions::from_mode(0o640)).expect("chmod");
        assert_eq!(
            Identity::load(temp_dir.path()).expect_err("exposed").code(),
            Code::E_IDENTITY_MODE
        );
        fs::set_permissions(&path, fs::Permissions::from_mode(0o600)).expect("chmod");
        for content in [&b"wireguard AAAA\n"[..], b"", b"\0\0\0\0", b"\xff\xfe"] {
            fs::write(&path, content).expect("written");
            assert_eq!(
                Identity::load_or_create(temp_dir.path(), rng)
                    .expect_err("broken")
                    .code(),
                Code::E_IDENTITY_MALFORMED
            );
        }
    }

    #[test]
    fn fingerprint_round_trips() {
        let identity = Identity::from_secret(&[7; 32]);
        let text = identity.fingerprint();
        assert_eq!(parse_fingerprint(&text), Some(digest(&identity.public())));
        assert_eq!(format_fingerprint(&digest(&identity.public())), text);
        for wrong in [
            "",
            &text[1..],
            &format!("{text}aaaaaaaa"),
            &text.replace(|_| true, "1"),
        ] {
            assert_eq!(parse_fingerprint(wrong), None, "{wrong}");
        }
    }

    #[test]
    fn debug_shows_only_the_fingerprint() {
        let identity = Identity::generate(&mut ChaCha20Rng::seed_from_u64(1));
        assert_eq!(
            format!("{identity:?}"),
            format!("Identity({})", identity.fingerprint())
        );
        assert_eq!(identity.fingerprint().len(), 32);
    }
}
