//! The snapshot archive: a gzipped tar encrypted with age, which `age -d -i KEY FILE | tar tzv` can
//! list.
//!
//! The first entry identifies the node and the format. The last is an HMAC under the cluster key:
//! anyone can encrypt to a public key, so without it an agent could return a forged cluster. In
//! between are the cluster's keys, the node's config for reference, and under `node/` the required
//! parts of `<storage>/<node>`. The layout is documented in `docs/reference/snapshots.md`.

mod included_files;
mod reader;
mod writer;

use std::io::{self, Read};
use std::path::{Path, PathBuf};

use hepto_base::Timestamp;
use hepto_diagnostic::{Diagnostic, Text, diagnostic};
use hepto_k3s::{datastore, etcd_snapshot};
use hmac::{Hmac, KeyInit, Mac};
use serde::{Deserialize, Serialize};
use sha2::Sha256;
use tar::EntryType;
use zeroize::Zeroizing;

pub use reader::{inspect, read, read_metadata};
pub(crate) use writer::{Inputs, write};

const METADATA_ENTRY: &str = "hepto-snapshot.json";
const OVERLAY_KEY: &str = "keys/overlay.key";
const CLUSTER_KEY: &str = "keys/cluster.key";
const CONFIG: &str = "node.toml";
const MAC_ENTRY: &str = "proof";
/// The archive directory that corresponds to `<storage>/<node>`.
const NODE: &str = "node";
/// The datastore's directory, relative to `<storage>/<node>`.
const DATASTORE: &str = "rancher/server/db";
/// Files up to this size are read at once, because k3s may rewrite them. Larger ones are streamed.
const MAX_BUFFERED_BYTES: u64 = 16 << 20;

/// The kind of k3s datastore in a snapshot. It is encoded in the format version, so that a release
/// that cannot restore it rejects it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Datastore {
    /// The database of a single master.
    Sqlite,
    /// An etcd snapshot, taken by k3s in an HA cluster.
    Etcd,
}

impl Datastore {
    /// Returns the format version for this kind.
    pub(crate) fn format(self) -> u32 {
        match self {
            Datastore::Sqlite => 1,
            Datastore::Etcd => 2,
        }
    }

    fn of(format: u32) -> Option<Self> {
        let all = [Datastore::Sqlite, Datastore::Etcd];
        all.into_iter()
            .find(|datastore| datastore.format() == format)
    }

    /// Returns the path to restore it to, given `<storage>/<node>`.
    pub(crate) fn path(self, directory: &Path) -> PathBuf {
        match self {
            Datastore::Sqlite => datastore::path(directory),
            Datastore::Etcd => etcd_snapshot::restore_path(directory),
        }
    }

    fn verify(self, copy: &mut dyn Read, length: u64) -> Result<(), datastore::Error> {
        let path = self.path(Path::new(NODE));
        match self {
            Datastore::Sqlite => datastore::verify_in_memory(copy, length, &path),
            Datastore::Etcd => etcd_snapshot::verify_stream(copy, length, &path).map(drop),
        }
    }
}

/// The highest format version that this release can read.
const MAX_FORMAT: u32 = 2;

/// The content of the first entry.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Metadata {
    /// The format version.
    pub format: u32,
    /// The cluster's name.
    pub cluster: String,
    /// The master's name.
    pub node: String,
    /// The creation time, by the master's clock.
    #[serde(rename = "made")]
    pub created_at: Timestamp,
    /// The hepto-node version that created it.
    pub version: String,
    /// The fingerprint of the master's identity, as known to the other nodes.
    pub identity: String,
    /// The master's generation, which each restore raises. Earlier releases do not record it.
    pub generation: Option<u64>,
}

/// An error reading a snapshot.
#[derive(Debug)]
pub enum Error {
    /// Decryption failed, at the start or partway through.
    Age(hepto_age::Error),
    /// It decrypts, but is not a valid snapshot.
    Malformed(Text),
    /// It was created by a later version.
    UnsupportedFormat(u32),
    /// The MAC does not match the cluster key.
    Unauthenticated,
    /// The datastore failed its integrity check.
    Datastore(datastore::Error),
    /// An extracted file could not be written.
    Write {
        /// The destination path.
        path: PathBuf,
        /// The underlying error.
        source: io::Error,
    },
}

impl Error {
    /// Returns the diagnostic for an error in the snapshot `file`.
    pub fn diagnostic(&self, file: &Path) -> Diagnostic {
        let file = file.display();
        match self {
            Error::Age(error) => match error {
                hepto_age::Error::NoMatchingKey => diagnostic!(E_RESTORE_KEY, file, error),
                hepto_age::Error::Corrupted => diagnostic!(E_RESTORE_DAMAGED, file, error),
                hepto_age::Error::Read(_) => diagnostic!(E_RESTORE_READ::read, file, error),
                _ => diagnostic!(E_RESTORE_FORM::encryption, file, error),
            },
            Error::Malformed(reason) => diagnostic!(E_RESTORE_FORM::malformed, file, reason),
            Error::UnsupportedFormat(format) => {
                diagnostic!(E_RESTORE_FORMAT, file, format, max = MAX_FORMAT)
            }
            Error::Unauthenticated => diagnostic!(E_RESTORE_PROOF, file),
            Error::Datastore(error) => error.diagnostic(),
            Error::Write { path, source } => diagnostic!(
                E_RESTORE_WRITE::extract,
                file,
                path = path.display(),
                error = source
            ),
        }
    }
}

impl From<hepto_age::Error> for Error {
    fn from(error: hepto_age::Error) -> Self {
        Error::Age(error)
    }
}

impl From<io::Error> for Error {
    fn from(error: io::Error) -> Self {
        Error::Age(error.into())
    }
}

/// The metadata and keys of a fully read snapshot.
#[derive(Debug)]
pub struct Contents {
    /// The content of the first entry.
    pub metadata: Metadata,
    /// The kind of datastore.
    pub kind: Datastore,
    /// The overlay key.
    pub overlay_key: Zeroizing<String>,
    /// The cluster key.
    pub cluster_key: Zeroizing<String>,
    /// The text of the master's config file; empty if it is missing or cannot be decoded.
    pub config: String,
    /// The master's peer store; empty if it had none, or if it was extracted.
    pub peer_store: Zeroizing<Vec<u8>>,
    /// The total size of the files.
    pub unpacked_bytes: u64,
}

/// An HMAC under the cluster key over the name, type, mode, length and content of every entry, in
/// order.
#[derive(Default)]
struct ArchiveMac {
    keyed: Option<Hmac<Sha256>>,
    /// The input so far, while the key is unknown.
    pending: Zeroizing<Vec<u8>>,
}

impl ArchiveMac {
    fn with_key(mut self, cluster_key: &str) -> ArchiveMac {
        let mac = Hmac::new_from_slice(cluster_key.as_bytes());
        let mut mac = mac.expect("HMAC takes a key of any length");
        mac.update(b"hepto snapshot v1\0");
        mac.update(&self.pending);
        self.keyed = Some(mac);
        self
    }

    fn entry(&mut self, name: &str, kind: EntryType, mode: u32, length: u64) {
        self.update(&(name.len() as u64).to_be_bytes());
        self.update(name.as_bytes());
        self.update(&[kind.as_byte()]);
        self.update(&mode.to_be_bytes());
        self.update(&length.to_be_bytes());
    }

    fn update(&mut self, bytes: &[u8]) {
        match &mut self.keyed {
            Some(mac) => mac.update(bytes),
            None => self.pending.extend(bytes),
        }
    }

    fn finish(self) -> String {
        let mac = self.keyed.expect("the writer starts with the key");
        hex::encode(mac.finalize().into_bytes())
    }

    /// Compares with a hex-encoded MAC in constant time.
    fn verify(self, encoded: &str) -> bool {
        let both = self.keyed.zip(hex::decode(encoded).ok());
        both.is_some_and(|(mac, bytes)| mac.verify_slice(&bytes).is_ok())
    }
}

/// A reader that feeds its bytes into the MAC.
struct MacReader<'a, R>(R, &'a mut ArchiveMac);

impl<R: Read> Read for MacReader<'_, R> {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        let count = self.0.read(into)?;
        self.1.update(&into[..count]);
        Ok(count)
    }
}

#[cfg(test)]
mod tests;
