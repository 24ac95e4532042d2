//! Captures into local repositories, read back with the decoders of `format` and with stock restic.

mod cache;
mod consistency;
mod exclusions;
mod failures;
mod format;
mod increments;
mod reflinks;
mod released;
mod rereads;
mod rounds;
mod watched;

use std::collections::{BTreeMap, HashSet};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::{fs, io};

use sha2::{Digest, Sha256};
use tempfile::TempDir;

use super::*;
use crate::cipher::Cipher;
use crate::error::Error;
use crate::format::{
    BlobDecoder, BlobKind, Node, NodeKind, Reader, decode_tree, read_range, read_snapshot,
};
use crate::id::{FileType, Id};
use crate::password::Password;
use crate::repository::{SNAPSHOT_ROOT, create_repository, unlock};
use crate::storage::{Directory, Storage};
use crate::watch::{Changes, Cursor};

const MIB: usize = 1 << 20;
const SETTLE_TIME: Duration = Duration::from_millis(50);

/// A repository whose uploads fail once a quota is used up.
struct LimitedStorage {
    directory: Directory,
    bytes_left: AtomicU64,
    index_reads: AtomicU64,
}

impl Storage for LimitedStorage {
    fn list(&self, kind: FileType) -> io::Result<Vec<(Id, u32)>> {
        self.directory.list(kind)
    }

    fn read(&self, kind: FileType, id: &Id) -> io::Result<Vec<u8>> {
        self.index_reads
            .fetch_add((kind == FileType::Index).into(), Ordering::Relaxed);
        self.directory.read(kind, id)
    }

    fn read_range(&self, kind: FileType, id: &Id, offset: u32, length: u32) -> io::Result<Vec<u8>> {
        self.directory.read_range(kind, id, offset, length)
    }

    fn create(&self, kind: FileType, id: &Id, data: &[u8]) -> io::Result<()> {
        let left = self
            .bytes_left
            .load(Ordering::Relaxed)
            .checked_sub(data.len() as u64);
        self.bytes_left
            .store(left.ok_or(io::ErrorKind::QuotaExceeded)?, Ordering::Relaxed);
        self.directory.create(kind, id, data)
    }
}

/// An entry of a snapshot.
struct StoredEntry {
    node: Node,
    /// The node as it is stored, for the fields that [`Node`] omits or converts.
    json: serde_json::Value,
    content: Vec<u8>,
}

fn read_blob(reader: &mut Reader<'_>, kind: BlobKind, id: &Id) -> Vec<u8> {
    let location = reader.require(kind, id).unwrap();
    let pack = reader.packs[location.pack as usize].id;
    let stored = read_range(reader.storage, &pack, location.offset, location.length).unwrap();
    BlobDecoder::new(reader.cipher)
        .decode(id, location.uncompressed_length(), &stored)
        .unwrap()
        .to_vec()
}

struct Fixture {
    root: TempDir,
    storage: Arc<LimitedStorage>,
    source: Source,
}

impl Fixture {
    fn new() -> Self {
        let root = tempfile::tempdir().unwrap();
        let directory = Directory::new(root.path().join("repository"));
        let storage = Arc::new(LimitedStorage {
            directory,
            bytes_left: u64::MAX.into(),
            index_reads: 0.into(),
        });
        let source = Source {
            directory: root.path().join("data"),
            storage: storage.clone(),
            password: Password::generate(),
            cache: root.path().join("cache"),
            exclusions: Default::default(),
            max_data_bytes: None,
            reread_limit: None,
            staging: root.path().join("staging"),
        };
        fs::create_dir(&source.directory).unwrap();
        create_repository(&*storage, &source.password, 0).unwrap();
        Self {
            root,
            storage,
            source,
        }
    }

    fn path(&self, name: impl AsRef<Path>) -> PathBuf {
        self.source.directory.join(name)
    }

    fn write(&self, name: &str, data: impl AsRef<[u8]>) {
        fs::create_dir_all(self.path(name).parent().unwrap()).unwrap();
        fs::write(self.path(name), data).unwrap();
    }

    fn request(&self) -> CaptureRequest {
        CaptureRequest {
            volumes: vec![self.source.clone()],
            hostname: "sleepy".into(),
            capture_id: "c1".into(),
            tags: Vec::new(),
            limits: CaptureLimits {
                freeze_timeout: Duration::from_secs(300),
                settle_time: SETTLE_TIME,
                ..CaptureLimits::default()
            },
        }
    }

    /// Captures the files once they have settled, and returns the snapshot and the bytes that were read.
    fn capture(&self) -> (Snapshot, u64) {
        settle();
        let mut read_bytes = 0;
        let result = capture(&self.request(), &mut NoFreeze, &mut |progress| {
            read_bytes = progress.read_bytes
        })
        .unwrap();
        assert_eq!(result.consistency, Consistency::Crash);
        (result.snapshots[0].clone(), read_bytes)
    }

    /// Returns each entry by its path in the volume.
    fn entries(&self, snapshot: &Id) -> BTreeMap<PathBuf, StoredEntry> {
        let storage = &self.storage.directory;
        let cipher = Cipher::new(&unlock(storage, &self.source.password).unwrap());
        let mut reader = Reader::new(storage, &cipher).unwrap();
        let mut entries = BTreeMap::new();
        let mut pending = vec![(
            PathBuf::new(),
            read_snapshot(storage, &cipher, snapshot).unwrap(),
        )];
        while let Some((parent, tree)) = pending.pop() {
            let tree = read_blob(&mut reader, BlobKind::Tree, &tree);
            let stored: serde_json::Value = serde_json::from_slice(&tree).unwrap();
            // Both lists are sorted by name.
            let stored = stored["nodes"].as_array().unwrap().iter().cloned();
            for (node, json) in decode_tree(&tree).unwrap().into_iter().zip(stored) {
                let path = parent.join(&node.name);
                pending.extend(node.subtree().map(|tree| (path.clone(), tree)));
                let mut content = Vec::new();
                for chunk in node.content() {
                    content.append(&mut read_blob(&mut reader, BlobKind::Data, chunk));
                }
                assert_eq!(json["size"].as_u64().unwrap_or(0), content.len() as u64);
                let path = path.strip_prefix(SNAPSHOT_ROOT).unwrap().to_owned();
                entries.insert(
                    path,
                    StoredEntry {
                        node,
                        json,
                        content,
                    },
                );
            }
        }
        entries
    }

    fn files(&self, snapshot: &Snapshot) -> BTreeMap<String, Vec<u8>> {
        self.entries(&snapshot.id)
            .into_iter()
            .filter(|(_, entry)| matches!(entry.node.kind, NodeKind::File(_)))
            .map(|(path, entry)| (path.to_str().unwrap().to_owned(), entry.content))
            .collect()
    }

    /// Runs stock restic in the parent of the volume's directory.
    fn restic(&self, arguments: &[&str]) {
        let output = Command::new("restic")
            .arg("--no-cache")
            .args(arguments)
            .current_dir(self.root.path())
            .env("RESTIC_REPOSITORY", self.storage.directory.root())
            .env("RESTIC_PASSWORD", self.source.password.as_str())
            .output()
            .expect("restic is a test dependency: run scripts/toolchain.sh");
        assert!(output.status.success(), "{output:?}");
    }

    fn check(&self) {
        self.restic(&["check", "--read-data"]);
    }

    fn snapshot_count(&self) -> usize {
        self.storage.list(FileType::Snapshot).unwrap().len()
    }
}

/// A [`Freeze`] that runs closures, and checks that freezes and thaws alternate.
struct Hooks<'a> {
    on_mapped: Box<dyn FnMut() -> HashSet<u64> + 'a>,
    on_changes: Box<dyn FnMut(Option<Cursor>) -> Changes + 'a>,
    on_freeze: Box<dyn FnMut() -> Result<()> + 'a>,
    on_thaw: Box<dyn FnMut() -> bool + 'a>,
    freezes: u32,
    is_frozen: bool,
}

impl Default for Hooks<'_> {
    fn default() -> Self {
        Self {
            on_mapped: Box::new(HashSet::new),
            on_changes: Box::new(|_| Changes::default()),
            on_freeze: Box::new(|| Ok(())),
            on_thaw: Box::new(|| true),
            freezes: 0,
            is_frozen: false,
        }
    }
}

impl Hooks<'_> {
    fn capture(&mut self, request: &CaptureRequest) -> Result<Capture> {
        let result = capture(request, self, &mut |_| {});
        assert!(!self.is_frozen, "the capture did not thaw");
        result
    }
}

impl Freeze for Hooks<'_> {
    fn mapped_inodes(&mut self) -> Result<HashSet<u64>> {
        Ok((self.on_mapped)())
    }

    fn changes(&mut self, volumes: &[(&Path, Option<Cursor>)]) -> Vec<Changes> {
        volumes
            .iter()
            .map(|(_, since)| (self.on_changes)(*since))
            .collect()
    }

    fn freeze(&mut self, _: Duration) -> Result<()> {
        assert!(!self.is_frozen);
        self.is_frozen = true;
        self.freezes += 1;
        (self.on_freeze)()
    }

    fn thaw(&mut self) -> Result<bool> {
        assert!(self.is_frozen);
        self.is_frozen = false;
        Ok((self.on_thaw)())
    }
}

fn settle() {
    sleep(2 * SETTLE_TIME);
}

/// Returns incompressible bytes in which no chunk repeats.
fn noise(seed: u8, length: usize) -> Vec<u8> {
    let mut block = Vec::new();
    for counter in 0..512_u16 {
        block.extend_from_slice(&Sha256::digest([[seed; 2], counter.to_le_bytes()].concat()));
    }
    let mut data = block.repeat(length.div_ceil(block.len()));
    for (number, chunk) in data.chunks_mut(block.len()).enumerate() {
        chunk[..8].copy_from_slice(&(number as u64).to_le_bytes());
    }
    data.truncate(length);
    data
}
