//! A store with one volume, and the means to interrupt it and to upload forged data.

mod commit;
mod expiry;
mod forger;
mod interruption;
mod maintenance;
mod rekey;
mod restic;
mod retention;
mod space;

use std::cell::Cell;
use std::collections::{BTreeMap, HashMap};
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use std::{fs, io};

use serde_json::{Value, json};
use tempfile::TempDir;

pub(crate) use self::forger::{Forger, force_commit};
use super::*;
use crate::capture::{CaptureLimits, CaptureRequest, NoFreeze, Source, capture};
use crate::format::{Blob, BlobKind, PackBuilder, encode_file};
use crate::repository::to_json;
use crate::restore::{RestoreError, RestoreReport, RestoreRequest, restore};
use crate::storage::{Directory, Storage, content_id};

pub(crate) const VOLUME: &str = "v1";
pub(crate) const SECOND: Duration = Duration::from_secs(1);
const HOUR: Duration = Duration::from_hours(1);
const DAY: Duration = Duration::from_hours(24);
/// Midnight UTC.
pub(crate) const START: Timestamp = Timestamp(20_000 * DAY.as_secs());

#[derive(Debug, Clone, Copy)]
enum Fault {
    /// Nothing more reaches the disk, as after SIGKILL.
    Kill,
    /// Whatever needs a new block fails.
    DiskFull,
}

thread_local! {
    /// The fault, and how many operations succeed before it.
    static FAULT: Cell<Option<(Fault, u32)>> = const { Cell::new(None) };
    static FAULT_REACHED: Cell<bool> = const { Cell::new(false) };
}

pub(super) fn failpoint(allocates: bool) -> io::Result<()> {
    let error = match FAULT.get() {
        None => return Ok(()),
        Some((Fault::DiskFull, _)) if !allocates => return Ok(()),
        Some((Fault::DiskFull, 0)) => io::ErrorKind::StorageFull,
        Some((Fault::Kill, 0)) => io::ErrorKind::Other,
        Some((fault, remaining)) => {
            FAULT.set(Some((fault, remaining - 1)));
            return Ok(());
        }
    };
    FAULT_REACHED.set(true);
    Err(error.into())
}

/// Returns the result of `work`, and whether it reached the fault.
fn with_fault<T>(fault: Fault, step: u32, work: impl FnOnce() -> T) -> (T, bool) {
    FAULT.set(Some((fault, step)));
    let result = work();
    FAULT.set(None);
    (result, FAULT_REACHED.take())
}

/// Incompressible bytes.
pub(crate) fn noise(seed: u64, length: usize) -> Vec<u8> {
    use sha2::{Digest, Sha256};
    let mut data = Vec::with_capacity(length + 32);
    while data.len() < length {
        data.extend_from_slice(&Sha256::digest(
            (u128::from(seed) << 64 | data.len() as u128).to_le_bytes(),
        ));
    }
    data.truncate(length);
    data
}

pub(crate) fn entry(snapshot: Id, time: Timestamp, kind: SnapshotKind) -> CatalogEntry {
    CatalogEntry {
        snapshot,
        time,
        captured: time,
        epoch: 1,
        primary: "sleepy".into(),
        capture_id: "c1".into(),
        kind,
        consistent: true,
        size: 0,
        data_size: None,
        files: 0,
        damaged: false,
        excluded: Vec::new(),
    }
}

/// Everything about a directory tree that a restore must reproduce.
pub(crate) type Listing = BTreeMap<PathBuf, String>;

pub(crate) fn listing(root: &Path) -> Listing {
    let mut listing = Listing::new();
    let mut first_names = HashMap::new();
    let mut pending = vec![PathBuf::new()];
    while let Some(name) = pending.pop() {
        let path = root.join(&name);
        let metadata = fs::symlink_metadata(&path).unwrap();
        if metadata.is_dir() {
            let mut children: Vec<_> = fs::read_dir(&path)
                .unwrap()
                .map(|child| name.join(child.unwrap().file_name()))
                .collect();
            children.sort();
            pending.extend(children);
        }
        let content = metadata
            .is_file()
            .then(|| content_id(&fs::read(&path).unwrap()));
        let owner = (metadata.uid(), metadata.gid());
        let mtime = (metadata.mtime(), metadata.mtime_nsec());
        let first_name = first_names.entry(metadata.ino()).or_insert(name.clone());
        let target = fs::read_link(&path).ok();
        listing.insert(
            name,
            format!(
                "{:o} {owner:?} {mtime:?} {content:?} {target:?} {first_name:?} {:?}",
                metadata.mode(),
                xattrs(&path)
            ),
        );
    }
    listing
}

fn xattrs(path: &Path) -> BTreeMap<String, Vec<u8>> {
    let mut buffer = [0_u8; 1024];
    let length = rustix::fs::llistxattr(path, &mut buffer[..]).unwrap();
    let names = String::from_utf8(buffer[..length].to_vec()).unwrap();
    let read = |name: &str| {
        let length = rustix::fs::lgetxattr(path, name, &mut buffer[..]).unwrap();
        (name.to_owned(), buffer[..length].to_vec())
    };
    names.split_terminator('\0').map(read).collect()
}

/// Copies the regular files only, like the least faithful copying tool.
fn copy_files(from: &Path, to: &Path) {
    for path in disk::list(from).unwrap() {
        let destination = to.join(path.file_name().unwrap());
        if path.is_dir() {
            copy_files(&path, &destination);
        } else {
            fs::create_dir_all(to).unwrap();
            fs::copy(&path, destination).unwrap();
        }
    }
}

pub(crate) struct Fixture {
    pub root: TempDir,
    pub store: Store,
    pub password: Password,
    /// The volume's directory.
    pub data: PathBuf,
    pub exclusions: crate::Exclusions,
}

impl Fixture {
    /// In memory, where the many syncs cost nothing.
    pub(crate) fn new() -> Self {
        Self::in_directory(tempfile::tempdir_in("/dev/shm").unwrap(), 1 << 30)
    }

    pub(crate) fn in_directory(root: TempDir, offered: u64) -> Self {
        let directory = root.path().join("store");
        let data = root.path().join("data");
        fs::create_dir(&directory).unwrap();
        fs::create_dir(&data).unwrap();
        let store = Store::new(directory, offered).with_reserve(0);
        store
            .create(VOLUME, &VolumeMetadata::default(), Some(b"sealed"))
            .unwrap();
        Self {
            root,
            store,
            password: Password::generate(),
            data,
            exclusions: Default::default(),
        }
    }

    /// A copy of the store, with an empty volume.
    fn fork(&self) -> Self {
        let root = tempfile::tempdir_in("/dev/shm").unwrap();
        copy_files(&self.store.space.directory, &root.path().join("store"));
        let store = Store::new(root.path().join("store"), self.store.space.offered).with_reserve(0);
        Self {
            exclusions: self.exclusions.clone(),
            store,
            password: self.password.clone(),
            data: root.path().join("data"),
            root,
        }
    }

    fn layout(&self) -> Layout {
        self.store.layout(VOLUME).unwrap()
    }

    pub(crate) fn files(&self) -> Directory {
        self.layout().files
    }

    fn ids(&self, kind: FileType) -> Vec<Id> {
        let mut ids: Vec<Id> = self
            .files()
            .list(kind)
            .unwrap()
            .into_iter()
            .map(|(id, _)| id)
            .collect();
        ids.sort();
        ids
    }

    fn snapshots(&self) -> Vec<Id> {
        self.store
            .catalog(VOLUME)
            .unwrap()
            .iter()
            .map(|entry| entry.snapshot)
            .collect()
    }

    fn cipher(&self) -> Cipher {
        Cipher::new(&unlock(&self.files(), &self.password).unwrap())
    }

    pub(crate) fn write(&self, name: impl AsRef<Path>, content: impl AsRef<[u8]>) {
        let path = self.data.join(name);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, content).unwrap();
    }

    fn session(&self) -> WriteSession {
        self.store
            .write(VOLUME, &self.password, 1, SnapshotKind::Regular)
            .unwrap()
    }

    /// Captures the volume into the quarantine. Returns the snapshot and the bytes uploaded.
    fn upload_to(&self, storage: impl Storage + 'static) -> Result<(Id, u64), Error> {
        // Without a cache, every file is read, however recently it changed.
        let cache = tempfile::tempdir_in(self.root.path()).unwrap();
        let source = Source {
            directory: self.data.clone(),
            storage: Arc::new(storage),
            password: self.password.clone(),
            cache: cache.path().to_owned(),
            exclusions: self.exclusions.clone(),
            max_data_bytes: None,
            reread_limit: None,
            staging: self.root.path().join("staging"),
        };
        let request = CaptureRequest {
            volumes: vec![source],
            hostname: "sleepy".into(),
            capture_id: "c1".into(),
            tags: Vec::new(),
            limits: CaptureLimits {
                freeze_timeout: Duration::from_secs(300),
                settle_time: Duration::ZERO,
                ..CaptureLimits::default()
            },
        };
        let snapshot = capture(&request, &mut NoFreeze, &mut |_| {})?
            .snapshots
            .remove(0);
        Ok((snapshot.id, snapshot.uploaded_bytes))
    }

    pub(crate) fn upload(&self) -> Id {
        self.upload_to(self.session()).unwrap().0
    }

    pub(crate) fn commit(&self, snapshot: Id, time: Timestamp) -> Result<CatalogEntry> {
        self.store.commit(
            VOLUME,
            &self.password,
            &entry(snapshot, time, SnapshotKind::Regular),
            &mut |_| {},
        )
    }

    /// Returns the snapshot and what it must restore.
    pub(crate) fn back_up(&self, time: Timestamp) -> (Id, Listing) {
        (
            self.commit(self.upload(), time).unwrap().snapshot,
            listing(&self.data),
        )
    }

    fn maintain(&self, now: Timestamp) -> Result<MaintenanceReport> {
        self.store
            .maintain(VOLUME, &self.password, now, &mut |_| {})
    }

    pub(crate) fn restore(
        &self,
        snapshot: Id,
        target: &Path,
        path: Option<&str>,
        baseline: Option<&Path>,
    ) -> Result<RestoreReport, RestoreError> {
        let storage = &self.store.read(VOLUME).unwrap();
        restore(
            &RestoreRequest {
                storage,
                password: &self.password,
                snapshot,
                target,
                path: path.map(Path::new),
                baseline,
                reserve: 0,
                exclusions: None,
            },
            &mut |_| {},
        )
    }

    #[track_caller]
    fn assert_restores(&self, (snapshot, expected): &(Id, Listing)) {
        let target = tempfile::tempdir_in(self.root.path()).unwrap();
        self.restore(*snapshot, target.path(), None, None).unwrap();
        assert_eq!(listing(target.path()), *expected);
    }
}
