//! The snapshot archive: a gzipped tar encrypted with age, which `age -d -i KEY FILE | tar tzv` can
//! list.
//!
//! The first entry identifies the node and the format. The last is an HMAC under the cluster key:
//! anyone can encrypt to a public key, so without it an agent could return a forged cluster. In
//! between are the cluster's keys, the node's config for reference, and under `node/` the required
//! parts of `<storage>/<node>`. The layout is documented in `docs/reference/snapshots.md`.

mod included_files;

use std::collections::BTreeSet;
use std::fs::{self, DirBuilder, File, OpenOptions, Permissions};
use std::io::{self, BufReader, ErrorKind, Read, Write};
use std::os::unix::fs::{DirBuilderExt, MetadataExt, OpenOptionsExt, PermissionsExt, symlink};
use std::path::{Component, Path, PathBuf};

use flate2::Compression;
use flate2::read::GzDecoder;
use flate2::write::GzEncoder;
use hepto_base::Timestamp;
use hepto_config::secret_file::SystemRandom;
use hepto_config::text_file;
use hepto_diagnostic::{Diagnostic, Text, diagnostic, text};
use hepto_k3s::{datastore, etcd_snapshot};
use hmac::{Hmac, KeyInit, Mac};
use serde::{Deserialize, Serialize};
use sha2::Sha256;
use tar::{Archive, Builder, EntryType, Header};
use zeroize::Zeroizing;

use included_files::INCLUDED_PATHS;

const METADATA_ENTRY: &str = "hepto-snapshot.json";
const OVERLAY_KEY: &str = "keys/overlay.key";
const CLUSTER_KEY: &str = "keys/cluster.key";
const CONFIG: &str = "node.toml";
const PEER_STORE: &str = "node/mesh/book";
/// Every release writes these entries first.
const FIRST_ENTRIES: [&str; 3] = [METADATA_ENTRY, OVERLAY_KEY, CLUSTER_KEY];
const MAC_ENTRY: &str = "proof";
/// The archive directory that corresponds to `<storage>/<node>`.
const NODE: &str = "node";
/// The datastore's directory, relative to `<storage>/<node>`.
const DATASTORE: &str = "rancher/server/db";
/// Files up to this size are read at once, because k3s may rewrite them. Larger ones are streamed.
const MAX_BUFFERED_BYTES: u64 = 16 << 20;
/// The maximum length of an entry name, in bytes.
const MAX_NAME_LEN: usize = 1024;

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
        all.into_iter().find(|it| it.format() == format)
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

/// The inputs for writing a snapshot.
#[derive(Debug)]
pub(crate) struct Inputs<'a> {
    /// The content of the first entry.
    pub metadata: Metadata,
    /// The kind of datastore, which must match the format in the metadata.
    pub kind: Datastore,
    /// `<storage>/<node>`.
    pub directory: &'a Path,
    /// A consistent copy of the datastore.
    pub datastore: &'a Path,
    /// The node's config file.
    pub config: &'a [u8],
    /// The overlay key's file.
    pub overlay_key: &'a Path,
    /// The cluster key, as passed to k3s.
    pub cluster_key: &'a str,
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

/// Writes a snapshot encrypted to `recipient`, and returns the writer.
///
/// # Errors
/// Any I/O error on the inputs or the output.
pub(crate) fn write<W: Write>(
    inputs: &Inputs<'_>,
    recipient: &hepto_age::Recipient,
    out: W,
) -> io::Result<W> {
    let encrypted = hepto_age::Writer::new(recipient, &mut SystemRandom, out)?;
    let tar = Builder::new(GzEncoder::new(encrypted, Compression::default()));
    let mut packer = Packer {
        tar,
        mac: ArchiveMac::default().with_key(inputs.cluster_key),
    };
    let metadata = serde_json::to_vec_pretty(&inputs.metadata)?;
    packer.buffer(METADATA_ENTRY, 0o600, &metadata)?;
    let key = hepto_config::secret_file::read(inputs.overlay_key).map_err(io::Error::other)?;
    packer.buffer(OVERLAY_KEY, 0o600, key.as_bytes())?;
    packer.buffer(CLUSTER_KEY, 0o600, inputs.cluster_key.as_bytes())?;
    packer.buffer(CONFIG, 0o600, inputs.config)?;
    packer.directory(NODE, 0o700)?;
    for part in INCLUDED_PATHS {
        packer.parents(part)?;
        packer.tree(&inputs.directory.join(part), &format!("{NODE}/{part}"))?;
    }
    packer.parents(DATASTORE)?;
    let file = File::open(inputs.datastore)?;
    let length = file.metadata()?.len();
    let name = inputs.kind.path(Path::new(NODE));
    packer.file(&name.to_string_lossy(), 0o600, length, file)?;
    let Packer { mut tar, mac } = packer;
    let mac = mac.finish();
    let mut header = header(EntryType::Regular, 0o600, mac.len() as u64);
    tar.append_data(&mut header, MAC_ENTRY, mac.as_bytes())?;
    tar.into_inner()?.finish()?.finish()
}

struct Packer<W: Write> {
    tar: Builder<W>,
    mac: ArchiveMac,
}

impl<W: Write> Packer<W> {
    /// Adds a file or directory tree. A missing path is skipped.
    fn tree(&mut self, path: &Path, name: &str) -> io::Result<()> {
        let stat = match fs::symlink_metadata(path) {
            // k3s replaces files while it runs, so a file may have disappeared.
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(()),
            stat => stat?,
        };
        let mode = stat.mode() & 0o777;
        if stat.is_dir() {
            self.directory(name, mode)?;
            let mut names = Vec::new();
            for entry in fs::read_dir(path)? {
                names.push(entry?.file_name());
            }
            names.sort();
            for inner in names {
                let inner_name = format!("{name}/{}", inner.to_string_lossy());
                self.tree(&path.join(&inner), &inner_name)?;
            }
        } else if stat.is_symlink() {
            self.link(name, &fs::read_link(path)?)?;
        } else if stat.is_file() && stat.len() > MAX_BUFFERED_BYTES {
            let file = File::open(path)?;
            self.file(name, mode, file.metadata()?.len(), file)?;
        } else if stat.is_file() {
            let mut bytes = Zeroizing::new(Vec::new());
            match File::open(path).and_then(|mut file| file.read_to_end(&mut bytes)) {
                Err(error) if error.kind() == ErrorKind::NotFound => return Ok(()),
                read => read?,
            };
            self.buffer(name, mode, &bytes)?;
        }
        // Sockets and FIFOs are skipped: their owners recreate them.
        Ok(())
    }

    /// Adds the parent directories of an entry, each exactly once.
    fn parents(&mut self, part: &str) -> io::Result<()> {
        let directories: &[&str] = match part {
            "mesh/book" => &["mesh"],
            "rancher/server/token" => &["rancher", "rancher/server"],
            DATASTORE => &[DATASTORE],
            _ => &[],
        };
        for directory in directories {
            self.directory(&format!("{NODE}/{directory}"), 0o700)?;
        }
        Ok(())
    }

    fn directory(&mut self, name: &str, mode: u32) -> io::Result<()> {
        self.mac.entry(name, EntryType::Directory, mode, 0);
        let mut header = header(EntryType::Directory, mode, 0);
        self.tar.append_data(&mut header, name, io::empty())
    }

    fn link(&mut self, name: &str, target: &Path) -> io::Result<()> {
        let text = target.to_string_lossy();
        self.mac
            .entry(name, EntryType::Symlink, 0, text.len() as u64);
        self.mac.update(text.as_bytes());
        let mut header = header(EntryType::Symlink, 0o777, 0);
        self.tar.append_link(&mut header, name, target)
    }

    fn buffer(&mut self, name: &str, mode: u32, bytes: &[u8]) -> io::Result<()> {
        self.file(name, mode, bytes.len() as u64, bytes)
    }

    fn file(&mut self, name: &str, mode: u32, length: u64, bytes: impl Read) -> io::Result<()> {
        self.mac.entry(name, EntryType::Regular, mode, length);
        let mut header = header(EntryType::Regular, mode, length);
        let mut bytes = bytes.take(length);
        let reader = MacReader(&mut bytes, &mut self.mac);
        self.tar.append_data(&mut header, name, reader)?;
        match bytes.limit() {
            0 => Ok(()),
            _ => Err(io::Error::other(format!("{name} shrank while it was read"))),
        }
    }
}

fn header(kind: EntryType, mode: u32, length: u64) -> Header {
    let mut header = Header::new_gnu();
    header.set_entry_type(kind);
    header.set_mode(mode);
    header.set_size(length);
    header.set_mtime(Timestamp::now().0);
    header
}

/// Reads a snapshot to its end. With `into`, extracts the content of `<storage>/<node>` into that
/// empty directory, which the caller must remove after an error. With `cluster_key`, verifies the
/// MAC.
///
/// # Errors
/// The snapshot is invalid in any respect, and none of it may be used.
pub fn read(
    mut file: impl Read,
    identities: &[hepto_age::Identity],
    cluster_key: Option<&str>,
    into: Option<&Path>,
) -> Result<Contents, Error> {
    let proof = cluster_key.map_or(Proof::Unchecked, Proof::Key);
    decrypt(&mut file, identities, proof, into, false)
}

/// Reads a snapshot without writing anything, and verifies the MAC with the cluster key that it
/// contains. `accepts_key` gets that key before the rest is decoded. `check_datastore` loads a
/// SQLite datastore into memory.
///
/// # Errors
/// Like [`read`]; [`Error::Unauthenticated`] if the key is not accepted.
pub fn inspect(
    mut file: impl Read,
    identities: &[hepto_age::Identity],
    accepts_key: &dyn Fn(&str) -> bool,
    check_datastore: bool,
) -> Result<Contents, Error> {
    let proof = Proof::OwnKey(accepts_key);
    decrypt(&mut file, identities, proof, None, check_datastore)
}

/// How the MAC is verified.
#[derive(Clone, Copy)]
enum Proof<'a> {
    Unchecked,
    Key(&'a str),
    OwnKey(&'a dyn Fn(&str) -> bool),
}

fn decrypt(
    file: &mut dyn Read,
    identities: &[hepto_age::Identity],
    proof: Proof<'_>,
    into: Option<&Path>,
    check_datastore: bool,
) -> Result<Contents, Error> {
    let decrypted = hepto_age::Reader::new(identities, BufReader::new(file))?;
    let mut archive = Archive::new(GzDecoder::new(decrypted));
    let contents = unpack(&mut archive, proof, into, check_datastore)?;
    // Read to EOF, to detect a file that is truncated after the last entry read.
    let mut zipped = archive.into_inner();
    io::copy(&mut zipped, &mut io::sink())?;
    io::copy(&mut zipped.into_inner(), &mut io::sink())?;
    Ok(contents)
}

fn unpack(
    archive: &mut Archive<impl Read>,
    proof: Proof<'_>,
    into: Option<&Path>,
    check_datastore: bool,
) -> Result<Contents, Error> {
    let mut mac = match proof {
        Proof::Unchecked => ArchiveMac::default().with_key(""),
        Proof::Key(key) => ArchiveMac::default().with_key(key),
        Proof::OwnKey(_) => ArchiveMac::default(),
    };
    let mut extractor = into.map(Extractor::new);
    let (mut metadata, mut overlay, mut cluster) = (None::<(Metadata, Datastore)>, None, None);
    let (mut config, mut peer_store) = (Zeroizing::new(Vec::new()), Zeroizing::default());
    let (mut unpacked_bytes, mut integrity) = (0_u64, None);
    for (index, entry) in archive.entries()?.enumerate() {
        let mut entry = entry?;
        let (kind, name) = (entry.header().entry_type(), entry_name(&entry)?);
        let mode = entry.header().mode()? & 0o777;
        if metadata.is_none() && name != METADATA_ENTRY {
            return Err(Error::Malformed(text!(snapshot_first_entry)));
        }
        if mac.keyed.is_none() && FIRST_ENTRIES.get(index) != Some(&name.as_str()) {
            return Err(Error::Malformed(text!(snapshot_unexpected_entry, name)));
        }
        if name == MAC_ENTRY {
            let encoded = text(&mut entry)?;
            if !matches!(proof, Proof::Unchecked) && !mac.verify(&encoded) {
                return Err(Error::Unauthenticated);
            }
            let missing = |name: &str| Error::Malformed(text!(snapshot_missing_entry, name));
            let (metadata, kind) = metadata.ok_or_else(|| missing(METADATA_ENTRY))?;
            // Reported only now, because a damaged archive also fails this check.
            match integrity {
                Some(Err(error)) => return Err(Error::Datastore(error)),
                None if check_datastore => return Err(missing(DATASTORE)),
                _ => {}
            }
            return Ok(Contents {
                metadata,
                kind,
                overlay_key: overlay.ok_or_else(|| missing(OVERLAY_KEY))?,
                cluster_key: cluster.ok_or_else(|| missing(CLUSTER_KEY))?,
                config: text_file::decode(&config).unwrap_or_default().to_string(),
                peer_store,
                unpacked_bytes,
            });
        }
        let inner = name.strip_prefix("node/");
        match kind {
            EntryType::Directory => {
                mac.entry(&name, kind, mode, 0);
                if let (Some(inner), Some(extractor)) = (inner, &mut extractor) {
                    extractor.directory(inner, mode)?;
                }
            }
            EntryType::Symlink => {
                let target = link_target(&entry)?;
                mac.entry(&name, kind, 0, target.len() as u64);
                mac.update(target.as_bytes());
                if let (Some(inner), Some(extractor)) = (inner, &mut extractor) {
                    extractor.link(inner, &target)?;
                }
            }
            EntryType::Regular => {
                let length = entry.size();
                unpacked_bytes = unpacked_bytes.saturating_add(length);
                mac.entry(&name, kind, mode, length);
                let mut bytes = MacReader(&mut entry, &mut mac);
                match (name.as_str(), inner, &mut extractor) {
                    (METADATA_ENTRY, ..) => metadata = Some(parse_metadata(&text(&mut bytes)?)?),
                    (OVERLAY_KEY, ..) => overlay = Some(text(&mut bytes)?),
                    (CLUSTER_KEY, ..) if cluster.is_none() => {
                        let key = cluster.insert(text(&mut bytes)?);
                        match proof {
                            Proof::OwnKey(accepts) if accepts(key) => mac = mac.with_key(key),
                            Proof::OwnKey(_) => return Err(Error::Unauthenticated),
                            _ => {}
                        }
                    }
                    (CONFIG, ..) => config = buffered(&mut bytes)?,
                    (_, Some(inner), Some(extractor)) => extractor.file(inner, mode, &mut bytes)?,
                    (PEER_STORE, ..) => peer_store = buffered(&mut bytes)?,
                    (_, Some(_), None) => {
                        if let Some((_, datastore)) = metadata.as_ref().filter(|_| check_datastore)
                            && datastore.path(Path::new(NODE)) == Path::new(&name)
                        {
                            integrity = Some(datastore.verify(&mut bytes, length));
                        }
                        io::copy(&mut bytes, &mut io::sink())?;
                    }
                    _ => return Err(Error::Malformed(text!(snapshot_unexpected_entry, name))),
                }
            }
            other => {
                return Err(Error::Malformed(text!(
                    snapshot_unsupported_type,
                    name,
                    kind = format!("{other:?}")
                )));
            }
        }
    }
    Err(Error::Malformed(text!(snapshot_missing_mac)))
}

fn parse_metadata(text: &str) -> Result<(Metadata, Datastore), Error> {
    /// Parsed first, because all other fields may change between versions.
    #[derive(Deserialize)]
    struct Version {
        format: u32,
    }
    let unreadable = |error: serde_json::Error| {
        Error::Malformed(text!(
            snapshot_unreadable_entry,
            name = METADATA_ENTRY,
            error
        ))
    };
    let version: Version = serde_json::from_str(text).map_err(unreadable)?;
    match Datastore::of(version.format) {
        Some(kind) => Ok((serde_json::from_str(text).map_err(unreadable)?, kind)),
        None => Err(Error::UnsupportedFormat(version.format)),
    }
}

fn text(reader: &mut impl Read) -> Result<Zeroizing<String>, Error> {
    let mut text = Zeroizing::new(String::with_capacity(4096));
    reader.take(4096).read_to_string(&mut text)?;
    Ok(text)
}

fn buffered(reader: &mut impl Read) -> io::Result<Zeroizing<Vec<u8>>> {
    let mut bytes = Zeroizing::new(Vec::new());
    reader.take(MAX_BUFFERED_BYTES).read_to_end(&mut bytes)?;
    Ok(bytes)
}

/// Returns an entry's name, which must be relative and free of `..`.
fn entry_name<R: Read>(entry: &tar::Entry<'_, R>) -> Result<String, Error> {
    let bytes = entry.path_bytes().into_owned();
    let name =
        String::from_utf8(bytes).map_err(|_| Error::Malformed(text!(snapshot_invalid_name)))?;
    let name = name.strip_suffix('/').unwrap_or(&name).to_owned();
    let plain = |part: Component<'_>| matches!(part, Component::Normal(_));
    if name.is_empty() || name.len() > MAX_NAME_LEN || !Path::new(&name).components().all(plain) {
        return Err(Error::Malformed(text!(
            snapshot_unexpected_entry,
            name = format!("{name:?}")
        )));
    }
    Ok(name)
}

fn link_target<R: Read>(entry: &tar::Entry<'_, R>) -> Result<String, Error> {
    let target = entry.link_name_bytes().unwrap_or_default().into_owned();
    String::from_utf8(target).map_err(|_| Error::Malformed(text!(snapshot_invalid_link)))
}

/// Extracts entries without escaping the root: it writes only into directories that it created, and
/// never overwrites.
struct Extractor<'a> {
    root: &'a Path,
    created_dirs: BTreeSet<PathBuf>,
}

impl<'a> Extractor<'a> {
    fn new(root: &'a Path) -> Self {
        Extractor {
            root,
            created_dirs: BTreeSet::from([PathBuf::new()]),
        }
    }

    fn create(
        &mut self,
        inner: &str,
        action: impl FnOnce(&Path) -> io::Result<()>,
    ) -> Result<(), Error> {
        let parent = Path::new(inner).parent().unwrap_or(Path::new(""));
        if !self.created_dirs.contains(parent) {
            return Err(Error::Malformed(text!(
                snapshot_missing_parent,
                name = inner
            )));
        }
        let path = self.root.join(inner);
        action(&path).map_err(|source| match source.kind() {
            // These errors come from reading the snapshot, not from the disk.
            ErrorKind::InvalidData | ErrorKind::UnexpectedEof => source.into(),
            _ => Error::Write { path, source },
        })
    }

    fn directory(&mut self, inner: &str, mode: u32) -> Result<(), Error> {
        self.create(inner, |path| {
            DirBuilder::new().mode(0o700).create(path)?;
            fs::set_permissions(path, Permissions::from_mode(mode))
        })?;
        self.created_dirs.insert(inner.into());
        Ok(())
    }

    fn link(&mut self, inner: &str, target: &str) -> Result<(), Error> {
        self.create(inner, |path| symlink(target, path))
    }

    fn file(&mut self, inner: &str, mode: u32, bytes: &mut impl Read) -> Result<(), Error> {
        self.create(inner, |path| {
            let mut options = OpenOptions::new();
            options.write(true).create_new(true).mode(0o600);
            let mut file = options.open(path)?;
            io::copy(bytes, &mut file)?;
            // The umask may have cleared bits of the mode passed to open().
            file.set_permissions(Permissions::from_mode(mode))
        })
    }
}

#[cfg(test)]
mod tests;
