//! Writes the archive.

use std::fs::{self, File};
use std::io::{self, ErrorKind, Read, Write};
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use flate2::Compression;
use flate2::write::GzEncoder;
use hepto_base::Timestamp;
use tar::{Builder, EntryType, Header};
use zeroize::Zeroizing;

use super::included_files::INCLUDED_PATHS;
use super::{
    ArchiveMac, CLUSTER_KEY, CONFIG, DATASTORE, Datastore, MAC_ENTRY, MAX_BUFFERED_BYTES,
    METADATA_ENTRY, MacReader, Metadata, NODE, OVERLAY_KEY,
};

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

/// Writes a snapshot encrypted to `recipient`, and returns the writer.
///
/// # Errors
/// Any I/O error on the inputs or the output.
pub(crate) fn write<W: Write>(
    inputs: &Inputs<'_>,
    recipient: &hepto_age::Recipient,
    out: W,
) -> io::Result<W> {
    let encrypted = hepto_age::encrypt(recipient, out)?;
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

pub(super) fn header(kind: EntryType, mode: u32, length: u64) -> Header {
    let mut header = Header::new_gnu();
    header.set_entry_type(kind);
    header.set_mode(mode);
    header.set_size(length);
    header.set_mtime(Timestamp::now().0);
    header
}
