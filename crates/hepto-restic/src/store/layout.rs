//! The directory of one repository, and its locks.
//!
//! ```text
//! config, keys/, data/, index/, snapshots/   restic's repository; only verified files
//! hepto/version          the format of this directory
//! hepto/volume.json      the claim's name, size and storage class
//! hepto/password.age     the password, encrypted to the snapshot recipient
//! hepto/epoch            the lowest epoch that may write
//! hepto/epoch-N          stands in for a missing `epoch`, after a fence on a full disk
//! hepto/catalog.jsonl    one line per snapshot, in order of arrival
//! hepto/health.json      the state of maintenance
//! hepto/retention.json   how long backups are kept, if an administrator has set that
//! hepto/labels/          one empty file for each requested or named backup
//! hepto/usage            a cached upper bound of the space used
//! hepto/checkpoint       the packs of a backup in progress, which prune keeps
//! hepto/objects/         encrypted exports of the application's Kubernetes objects
//! hepto/quarantine/      uploads that are not verified yet
//! hepto/incoming/        index files whose packs are being moved in
//! hepto/trash/           what an unfinished prune removed and added
//! hepto/rekey/           the next key file, while the repository is encrypted with it
//! hepto/tmp/             partial files, and the trash of a finished prune
//! ```

use std::path::{Path, PathBuf};

use rustix::fs::FlockOperation;
use serde::{Deserialize, Serialize};

use super::disk::{self, Lock};
use super::error::{Result, StoreError};
use crate::error::Error;
use crate::id::{FileType, Id};
use crate::storage::{Directory, Storage};

pub(super) const FORMAT: &str = "volume repository 1";
const EPOCH_PREFIX: &str = "epoch-";

/// What a master needs to adopt a repository, and a person to identify it. It is stored unencrypted.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct VolumeMetadata {
    /// `NAMESPACE/CLAIM`, or `NODE:/PATH` for an included directory.
    pub name: String,
    /// The claim's capacity in bytes, or 0 after its deletion. It determines how much room other
    /// volumes leave for this one.
    pub size: u64,
    /// The claim's storage class.
    pub storage_class: String,
    /// A limit on this repository's bytes, in addition to the store's own limits.
    pub quota: Option<u64>,
    /// Anything else that the caller wants to keep with the repository.
    pub extra: serde_json::Value,
}

/// The paths of one repository.
#[derive(Debug, Clone)]
pub(super) struct Layout {
    /// restic's files.
    pub files: Directory,
    pub quarantine: Directory,
}

impl Layout {
    pub(super) fn new(root: PathBuf) -> Self {
        Self {
            quarantine: Directory::existing(root.join("hepto/quarantine")),
            files: Directory::existing(root),
        }
    }

    pub(super) fn root(&self) -> &Path {
        self.files.root()
    }

    /// A path in `hepto/`.
    pub(super) fn path(&self, name: &str) -> PathBuf {
        self.root().join("hepto").join(name)
    }

    /// A new path for a partial file. Only the holder of the write lock may use it.
    pub(super) fn temporary(&self) -> PathBuf {
        self.path("tmp").join(Id::random().to_hex().as_str())
    }

    /// Excludes other sessions, commits and maintenance.
    pub(super) fn lock_writer(&self) -> Result<Lock> {
        // Some tools do not copy empty directories.
        disk::create_directory(self.quarantine.root())?;
        Lock::acquire(
            self.quarantine.root(),
            FlockOperation::NonBlockingLockExclusive,
        )
    }

    /// Keeps files from being deleted while a restore reads them.
    pub(super) fn lock_reader(&self) -> Result<Lock> {
        Lock::acquire(self.root(), FlockOperation::NonBlockingLockShared)
    }

    /// Excludes readers, in order to delete files.
    pub(super) fn lock_out_readers(&self) -> Result<Lock> {
        Lock::acquire(self.root(), FlockOperation::NonBlockingLockExclusive)
    }

    /// Serializes changes to the small files in `hepto/`. It blocks, so it is held only briefly.
    pub(super) fn lock_state(&self) -> Result<Lock> {
        Lock::acquire(&self.path(""), FlockOperation::LockExclusive)
    }

    pub(super) fn metadata(&self) -> Result<VolumeMetadata> {
        let json = disk::read(&self.path("volume.json"))?.unwrap_or_default();
        Ok(serde_json::from_slice(&json)
            .map_err(|error| Error::Damaged(format!("invalid hepto/volume.json: {error}")))?)
    }

    pub(super) fn epoch(&self) -> Result<u64> {
        let epoch = match disk::read(&self.path("epoch"))? {
            Some(text) => String::from_utf8_lossy(&text).trim().parse().ok(),
            None => self.renamed_epoch()?,
        };
        Ok(epoch.ok_or_else(|| Error::Damaged("invalid hepto/epoch".to_owned()))?)
    }

    /// A full disk must not block a failover, so the fallback is a rename, which needs no data block.
    pub(super) fn set_epoch(&self, _state: &Lock, epoch: u64) -> Result<()> {
        let path = self.path("epoch");
        let written = disk::write(&path, format!("{epoch}\n").as_bytes());
        if !matches!(written, Err(StoreError::Full(_))) {
            return written;
        }
        let renamed = |epoch: u64| self.path(&format!("{EPOCH_PREFIX}{epoch}"));
        if disk::exists(&path)? {
            disk::rename(&path, &renamed(epoch))
        } else if let Some(current) = self.renamed_epoch()? {
            disk::rename(&renamed(current), &renamed(epoch))
        } else {
            written
        }
    }

    fn renamed_epoch(&self) -> Result<Option<u64>> {
        let paths = disk::list(&self.path(""))?;
        let names = paths.iter().filter_map(|path| path.file_name()?.to_str());
        Ok(names
            .filter_map(|name| name.strip_prefix(EPOCH_PREFIX)?.parse().ok())
            .max())
    }

    pub(super) fn check_epoch(&self, epoch: u64) -> Result<()> {
        let current = self.epoch()?;
        if epoch < current {
            Err(StoreError::Fenced { epoch, current })
        } else {
            Ok(())
        }
    }
}

/// Lists the ID and size of each file of a type.
pub(super) fn list(directory: &Directory, kind: FileType) -> Result<Vec<(Id, u32)>> {
    Ok(directory.list(kind).map_err(Error::storage("list", kind))?)
}
