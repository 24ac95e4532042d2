//! A backup node's store: one append-only restic repository per volume, within the space that the owner offers.
//!
//! The node's process serves sessions and reads the catalog, which needs little memory. [`Store::commit`],
//! [`Store::checkpoint`] and [`Store::maintain`] decrypt data and load indexes, so they belong in a worker process.
//! All state is on disk and guarded by file locks, and any process may be killed at any point.

mod catalog;
mod checkpoint;
mod commit;
mod disk;
mod error;
mod exports;
mod health;
mod inspect;
mod labels;
mod layout;
mod lifecycle;
mod maintenance;
mod mark;
mod policy;
mod prune;
mod rekey;
mod repack;
mod retention;
mod scrub;
mod session;
mod space;
#[cfg(test)]
pub(crate) mod tests;
mod timeline;
mod trash;
mod verify;
mod writer;

use std::collections::HashMap;
use std::path::PathBuf;

use hepto_base::Timestamp;
use serde::{Deserialize, Serialize};

pub use self::catalog::{CatalogEntry, SnapshotKind, TRIGGERED_SUFFIX, decode_catalog};
pub use self::checkpoint::{CheckpointReport, StoreProgress};
use self::disk::Lock;
use self::error::Result;
pub use self::error::{Limit, StoreError};
pub use self::health::Health;
pub use self::labels::Label;
pub use self::layout::VolumeMetadata;
use self::layout::{FORMAT, Layout};
use self::maintenance::Expiry;
pub use self::maintenance::MaintenanceReport;
pub use self::policy::Retention;
pub use self::session::{ReadSession, WriteSession};
pub(crate) use self::space::BOOT_ID;
use self::space::{Purpose, Space};
pub use self::space::{Share, store_has_room};
pub use self::timeline::{CLOCK_TOLERANCE, MAX_CLOCK_LEAD, ordered_times};
use self::writer::Unlocked;
use crate::cipher::Cipher;
use crate::error::Error;
use crate::id::{FileType, Id};
use crate::password::Password;
use crate::repository::{create_repository, unlock};

/// The repositories in one directory. This is only a path and limits, so each process makes its own.
#[derive(Debug, Clone)]
pub struct Store {
    space: Space,
}

/// The space of a store, in bytes.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoreUsage {
    /// What the owner offers.
    pub offered: u64,
    /// What all repositories use, including their quarantines.
    pub used: u64,
    /// What is left of the offer, or of the disk above its reserve if that is less.
    pub free: u64,
}

/// The state of one repository.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RepositoryInfo {
    /// What was last passed to [`Store::create`].
    pub metadata: VolumeMetadata,
    /// The lowest epoch that may write.
    pub epoch: u64,
    /// The bytes that it uses.
    pub used: u64,
    /// What maintenance has found, and whether it is due.
    pub health: Health,
}

fn is_volume_id(text: &str) -> bool {
    (1..=64).contains(&text.len())
        && text
            .bytes()
            .all(|byte| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'-'))
}

impl Store {
    /// Uses at most `offered` bytes in `directory`. The store never creates that directory, whose disk may be unmounted.
    pub fn new(directory: impl Into<PathBuf>, offered: u64) -> Self {
        Self {
            space: Space {
                directory: directory.into(),
                offered,
                reserve: None,
                overdraft: 0,
            },
        }
    }

    /// Keeps `bytes` of the file system free, instead of 6% of its size.
    #[must_use]
    pub fn with_reserve(mut self, bytes: u64) -> Self {
        self.space.reserve = Some(bytes);
        self
    }

    /// Returns the IDs of the volumes that have a repository, sorted.
    pub fn volumes(&self) -> Result<Vec<String>, StoreError> {
        let paths = disk::list(&self.space.directory)?;
        let names = paths
            .iter()
            .filter(|path| path.join("hepto/version").exists())
            .filter_map(|path| path.file_name()?.to_str());
        let mut volumes: Vec<String> = names
            .filter(|name| is_volume_id(name))
            .map(str::to_owned)
            .collect();
        volumes.sort_unstable();
        Ok(volumes)
    }

    /// Returns the space of the whole store. Nothing is free if its directory does not exist.
    pub fn usage(&self) -> Result<StoreUsage, StoreError> {
        let offered = self.space.offered;
        if !disk::exists(&self.space.directory)? {
            return Ok(StoreUsage {
                offered,
                used: 0,
                free: 0,
            });
        }
        let used = self.space.used()?;
        Ok(StoreUsage {
            offered,
            used,
            free: offered
                .saturating_sub(used)
                .min(self.space.disk_allowance(Purpose::Upload)?),
        })
    }

    /// Returns the state of a repository.
    pub fn info(&self, volume: &str) -> Result<RepositoryInfo, StoreError> {
        let layout = self.layout(volume)?;
        Ok(RepositoryInfo {
            metadata: layout.metadata()?,
            epoch: layout.epoch()?,
            used: self.space.used_by(&layout)?,
            health: Health::load(&layout)?,
        })
    }

    /// Returns the bytes that the primary may still upload. It reads all repositories.
    pub fn available(&self, volume: &str) -> Result<u64, StoreError> {
        self.space.available(&self.layout(volume)?, Purpose::Upload)
    }

    /// Returns a volume's backups in order of arrival, oldest first.
    pub fn catalog(&self, volume: &str) -> Result<Vec<CatalogEntry>, StoreError> {
        catalog::load(&self.layout(volume)?)
    }

    /// Durably refuses all epochs below `epoch`, also in open sessions and running commits. Returns the epoch in force.
    pub fn fence(&self, volume: &str, epoch: u64) -> Result<u64, StoreError> {
        let layout = self.layout(volume)?;
        let state = layout.lock_state()?;
        match layout.epoch() {
            Ok(current) if current >= epoch => Ok(current),
            Ok(_) | Err(StoreError::Engine(Error::Damaged(_))) => {
                layout.set_epoch(&state, epoch).map(|()| epoch)
            }
            Err(error) => Err(error),
        }
    }

    /// Opens a repository for a restore. Fails with [`StoreError::Busy`] during maintenance.
    pub fn read(&self, volume: &str) -> Result<ReadSession, StoreError> {
        let layout = self.layout(volume)?;
        let lock = layout.lock_reader()?;
        trash::roll_back(&layout)?;
        Ok(ReadSession::new(layout, lock))
    }

    /// Opens a repository for a backup. The first session creates restic's key and config files, and later ones check the password.
    ///
    /// Only a diverged snapshot may come from a fenced epoch. A higher epoch is accepted but fences nothing.
    pub fn write(
        &self,
        volume: &str,
        password: &Password,
        epoch: u64,
        kind: SnapshotKind,
    ) -> Result<WriteSession, StoreError> {
        let layout = self.layout(volume)?;
        let epoch = (kind != SnapshotKind::Diverged).then_some(epoch);
        epoch.map_or(Ok(()), |epoch| layout.check_epoch(epoch))?;
        let lock = self.lock_and_recover(&layout)?;
        // With data present, a missing config file is damage, and a new key would hide it.
        if layout::list(&layout.files, FileType::Config)?.is_empty()
            && layout::list(&layout.files, FileType::Index)?.is_empty()
        {
            create_repository(&layout.files, password, layout.metadata()?.size)?;
            self.space.recount(&layout)?;
        }
        unlock(&layout.files, password)?;
        WriteSession::new(layout, self.space.clone(), epoch, lock)
    }

    /// Whether an interrupted session left packs in the quarantine. A [`Store::checkpoint`] makes all of them count.
    pub fn needs_checkpoint(&self, volume: &str) -> Result<bool, StoreError> {
        let layout = self.layout(volume)?;
        Ok(
            !layout::list(&layout.quarantine, FileType::Pack)?.is_empty()
                || !disk::list(&layout.path("incoming"))?.is_empty(),
        )
    }

    /// Relabels snapshots: the last intact one as diverged, and the others as safety snapshots, which expire.
    pub fn mark_diverged(&self, volume: &str, snapshots: &[Id]) -> Result<(), StoreError> {
        catalog::mark_diverged(&self.layout(volume)?, snapshots)
    }

    /// Deletes a diverged snapshot. The next maintenance frees its space. An unknown snapshot is not an error.
    pub fn discard(&self, volume: &str, snapshot: &Id) -> Result<(), StoreError> {
        let layout = self.layout(volume)?;
        match catalog::load(&layout)?
            .iter()
            .find(|entry| entry.snapshot == *snapshot)
        {
            None => return Ok(()),
            Some(entry) if entry.kind != SnapshotKind::Diverged => {
                return Err(StoreError::NotDiverged(*snapshot));
            }
            Some(_) => {}
        }
        // Maintenance would take the missing file for damage.
        let _maintenance = layout.lock_reader()?;
        disk::remove(&layout.files.path(FileType::Snapshot, snapshot))?;
        Health::update(&layout, |health| health.requested = true)
    }

    /// Returns the retention that maintenance applies.
    pub fn retention(&self, volume: &str) -> Result<Retention, StoreError> {
        Ok(Retention::load(&self.layout(volume)?))
    }

    /// Replaces the retention, unless the stored one has the same or a higher revision.
    pub fn set_retention(&self, volume: &str, retention: &Retention) -> Result<(), StoreError> {
        retention.save_if_newer(&self.layout(volume)?)
    }

    /// Returns the labels by snapshot. A label may outlive its snapshot until the next maintenance.
    pub fn labels(&self, volume: &str) -> Result<HashMap<Id, Label>, StoreError> {
        labels::load(&self.layout(volume)?)
    }

    /// Marks a snapshot as requested.
    pub fn add_label(&self, volume: &str, snapshot: &Id, label: &Label) -> Result<(), StoreError> {
        labels::add(&self.layout(volume)?, snapshot, label)
    }

    /// Lets the snapshots of this name expire like scheduled ones.
    pub fn remove_name(&self, volume: &str, name: &str) -> Result<(), StoreError> {
        labels::remove_if(&self.layout(volume)?, |_, label| {
            label.name.as_deref() == Some(name)
        })
    }

    /// Keeps a snapshot through the next few maintenances, since a person may restore more files from it.
    pub fn pin(&self, volume: &str, snapshot: Id) -> Result<(), StoreError> {
        Health::update(&self.layout(volume)?, |health| health.pin(snapshot))
    }

    /// In a worker: verifies the uploads of the last sessions and adds the snapshot `entry.snapshot` to the catalog.
    ///
    /// `entry.time` must come from this node's clock. Valid packs are kept even if the snapshot is rejected.
    /// Repeating a commit returns the existing entry.
    pub fn commit(
        &self,
        volume: &str,
        password: &Password,
        entry: &CatalogEntry,
        progress: &mut dyn FnMut(StoreProgress),
    ) -> Result<CatalogEntry, StoreError> {
        self.with_unlocked(volume, password, |repository| {
            commit::run(repository, entry, progress)
        })
    }

    /// In a worker: verifies and indexes the packs of an unfinished backup, so that it resumes after them.
    pub fn checkpoint(
        &self,
        volume: &str,
        password: &Password,
        now: Timestamp,
        progress: &mut dyn FnMut(StoreProgress),
    ) -> Result<CheckpointReport, StoreError> {
        self.with_unlocked(volume, password, |repository| {
            Ok(checkpoint::run(repository, now, progress)?.0)
        })
    }

    /// In a worker: verifies, repairs, applies retention and prunes. Pinned snapshots do not expire.
    ///
    /// It excludes all sessions, and deletes uploaded snapshots that were not committed. Killing it loses only work.
    pub fn maintain(
        &self,
        volume: &str,
        password: &Password,
        now: Timestamp,
        progress: &mut dyn FnMut(StoreProgress),
    ) -> Result<MaintenanceReport, StoreError> {
        self.run_maintenance(volume, password, Expiry::Retention, now, progress)
    }

    /// In a worker: like [`Store::maintain`], but deletes exactly these snapshots, and all data that no other uses.
    ///
    /// After a failure, repeat it. Maintenance also frees the data of the snapshots that are already deleted.
    pub fn erase(
        &self,
        volume: &str,
        password: &Password,
        snapshots: &[Id],
        now: Timestamp,
    ) -> Result<MaintenanceReport, StoreError> {
        let report =
            self.run_maintenance(volume, password, Expiry::Erase(snapshots), now, &mut drop)?;
        if Health::load(&self.layout(volume)?)?.is_full_prune_due() {
            return Err(StoreError::PruneIncomplete);
        }
        Ok(report)
    }

    fn run_maintenance(
        &self,
        volume: &str,
        password: &Password,
        expiry: Expiry<'_>,
        now: Timestamp,
        progress: &mut dyn FnMut(StoreProgress),
    ) -> Result<MaintenanceReport> {
        self.with_unlocked(volume, password, |repository| {
            let _readers = repository.layout.lock_out_readers()?;
            let space = &self.space.for_maintenance()?;
            let repository = Unlocked {
                space,
                ..repository
            };
            maintenance::run(repository, expiry, now, progress)
        })
    }

    /// In a worker: verifies some files without the password. Returns how many are damaged or missing.
    ///
    /// Fails with [`StoreError::Busy`] during maintenance.
    pub fn scrub(&self, volume: &str, now: Timestamp) -> Result<u64, StoreError> {
        let layout = self.layout(volume)?;
        let _maintenance = layout.lock_reader()?;
        trash::roll_back(&layout)?;
        scrub::run(&layout, now)
    }

    fn with_unlocked<T>(
        &self,
        volume: &str,
        password: &Password,
        work: impl FnOnce(Unlocked<'_>) -> Result<T>,
    ) -> Result<T> {
        let layout = self.layout(volume)?;
        let _lock = self.lock_and_recover(&layout)?;
        let cipher = Cipher::new(&unlock(&layout.files, password)?);
        work(Unlocked {
            layout: &layout,
            space: &self.space,
            cipher: &cipher,
        })
    }

    /// Takes the write lock and cleans up after a holder that was killed.
    fn lock_and_recover(&self, layout: &Layout) -> Result<Lock> {
        let lock = layout.lock_writer()?;
        if trash::roll_back(layout)? || !disk::list(&layout.path("tmp"))?.is_empty() {
            disk::remove_all(&layout.path("tmp"))?;
            self.space.recount(layout)?;
        }
        Ok(lock)
    }

    fn layout(&self, volume: &str) -> Result<Layout> {
        if !is_volume_id(volume) {
            return Err(StoreError::InvalidVolumeId);
        }
        let layout = Layout::new(self.space.directory.join(volume));
        let format = disk::read(&layout.path("version"))?
            .ok_or_else(|| StoreError::UnknownVolume(volume.to_owned()))?;
        match String::from_utf8_lossy(&format).trim() {
            FORMAT => Ok(layout),
            other => Err(StoreError::UnsupportedFormat(other.to_owned())),
        }
    }
}
