//! Verifies and extracts the archive.

use std::collections::BTreeSet;
use std::fs::{self, DirBuilder, OpenOptions, Permissions};
use std::io::{self, BufReader, ErrorKind, Read};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt, PermissionsExt, symlink};
use std::path::{Component, Path, PathBuf};

use flate2::read::GzDecoder;
use hepto_config::text_file;
use hepto_diagnostic::text;
use serde::Deserialize;
use tar::{Archive, EntryType};
use zeroize::Zeroizing;

use super::{
    ArchiveMac, CLUSTER_KEY, CONFIG, Contents, DATASTORE, Datastore, Error, MAC_ENTRY,
    MAX_BUFFERED_BYTES, METADATA_ENTRY, MacReader, Metadata, NODE, OVERLAY_KEY,
};

const PEER_STORE: &str = "node/mesh/book";
/// Every release writes these entries first.
const FIRST_ENTRIES: [&str; 3] = [METADATA_ENTRY, OVERLAY_KEY, CLUSTER_KEY];
/// The maximum length of an entry name, in bytes.
const MAX_NAME_LEN: usize = 1024;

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
    decrypt(&mut file, identities, proof, into)
}

/// Reads a snapshot without writing anything, and verifies the MAC with the cluster key that it
/// contains. `accepts_key` gets that key before the rest is decoded. It also checks the
/// datastore, for which SQLite loads it into memory.
///
/// # Errors
/// Like [`read`]; [`Error::Unauthenticated`] if the key is not accepted.
pub fn inspect(
    mut file: impl Read,
    identities: &[hepto_age::Identity],
    accepts_key: &dyn Fn(&str) -> bool,
) -> Result<Contents, Error> {
    let proof = Proof::OwnKey(accepts_key);
    decrypt(&mut file, identities, proof, None)
}

/// Reads only the first entry, which is not authenticated yet.
///
/// # Errors
/// The keys do not open the file, or it is not a snapshot.
pub fn read_metadata(
    file: &mut dyn Read,
    identities: &[hepto_age::Identity],
) -> Result<Metadata, Error> {
    let mut archive = open(file, identities)?;
    let first = archive.entries()?.next().transpose()?;
    let first = first.filter(|entry| *entry.path_bytes() == *METADATA_ENTRY.as_bytes());
    let mut first = first.ok_or_else(|| Error::Malformed(text!(snapshot_first_entry)))?;
    Ok(parse_metadata(&text(&mut first)?)?.0)
}

fn open<R: Read>(
    file: R,
    identities: &[hepto_age::Identity],
) -> Result<Archive<GzDecoder<hepto_age::Reader<BufReader<R>>>>, Error> {
    let decrypted = hepto_age::Reader::new(identities, BufReader::new(file))?;
    Ok(Archive::new(GzDecoder::new(decrypted)))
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
) -> Result<Contents, Error> {
    let mut archive = open(file, identities)?;
    let contents = unpack(&mut archive, proof, into)?;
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
) -> Result<Contents, Error> {
    let mut mac = match proof {
        Proof::Unchecked => ArchiveMac::default().with_key(""),
        Proof::Key(key) => ArchiveMac::default().with_key(key),
        Proof::OwnKey(_) => ArchiveMac::default(),
    };
    let check_datastore = matches!(proof, Proof::OwnKey(_));
    let mut extractor = into.map(Extractor::new);
    let mut metadata = None::<(Metadata, Datastore)>;
    let mut overlay = None;
    let mut cluster = None;
    let mut config = Zeroizing::new(Vec::new());
    let mut peer_store = Zeroizing::default();
    let mut unpacked_bytes = 0_u64;
    let mut integrity = None;
    for (index, entry) in archive.entries()?.enumerate() {
        let mut entry = entry?;
        let kind = entry.header().entry_type();
        let name = entry_name(&entry)?;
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
                        if check_datastore
                            && let Some((_, datastore)) = &metadata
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
