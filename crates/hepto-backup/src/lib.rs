//! Crash-consistent backups of directories in restic's repository format.

mod capture;
mod cipher;
mod error;
pub mod format;
mod freezer;
mod id;
mod key;
mod password;
mod repository;
mod restore;
mod storage;
mod store;

pub use capture::{
    Capture, CaptureLimits, CaptureProgress, CaptureRequest, Consistency, Freeze, LiveReason,
    MAX_DEPTH, NoFreeze, Snapshot, Source, capture, is_file_cache,
};
pub use error::{Error, Result};
pub use freezer::{Cgroup, freeze_all, mapped_inodes, thaw_all};
pub use id::{FileType, Id};
pub use password::Password;
pub use repository::{SNAPSHOT_ROOT, create_repository, is_key_file, is_master_key};
pub use restore::{RestoreError, RestoreProgress, RestoreReport, RestoreRequest, restore};
pub use storage::{Directory, Storage, content_id};
pub use store::{
    CLOCK_TOLERANCE, CatalogEntry, CheckpointReport, Health, Limit, MAX_CLOCK_LEAD,
    MaintenanceReport, ReadSession, RepositoryInfo, SnapshotKind, Store, StoreError, StoreProgress,
    StoreUsage, TRIGGERED_SUFFIX, VolumeMetadata, WriteSession, decode_catalog, ordered_times,
};
