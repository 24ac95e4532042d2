//! Crash-consistent backups of directories in restic's repository format.

mod capture;
mod cipher;
mod depth;
mod error;
mod exclusions;
pub mod format;
mod freezer;
mod id;
mod key;
mod password;
mod read_ahead;
mod repository;
mod restore;
mod salvage;
mod sparse;
mod storage;
mod store;
mod watch;

pub use capture::{
    Capture, CaptureLimits, CaptureProgress, CaptureRequest, Consistency, Freeze, LiveReason,
    NoFreeze, RereadLimit, Round, Slice, Snapshot, SnapshotBuilder, Source, capture,
    capture_shared, inherit_cache, is_file_cache, is_index_cache, read_spool, seed,
};
pub use depth::{MAX_DEPTH, with_depth_resources};
pub use error::{Error, Result};
pub use exclusions::Exclusions;
pub use freezer::{Cgroup, freeze_all, mapped_inodes, thaw_all};
pub use id::{FileType, Id};
pub use password::Password;
pub use read_ahead::read_ahead;
pub use repository::{SNAPSHOT_ROOT, create_repository, is_key_file, is_master_key};
pub use restore::{
    FormerDirectory, Lock, RestoreError, RestoreProgress, RestoreReport, RestoreRequest,
    SnapshotPath, check_restore, check_snapshot, prefetch, read_prefetched, remove_tree, restore,
    restore_prefetched, restore_with_copies, update_copy,
};
pub use salvage::{Salvaged, salvage};
pub use storage::{Directory, Storage, content_id};
pub use store::{
    CLOCK_TOLERANCE, CatalogEntry, CheckpointReport, Health, Label, Limit, MAX_CLOCK_LEAD,
    MaintenanceReport, ReadSession, RepositoryInfo, Retention, Share, SnapshotKind, Store,
    StoreError, StoreProgress, StoreUsage, TRIGGERED_SUFFIX, VolumeMetadata, WriteSession,
    decode_catalog, ordered_times, store_has_room,
};
pub use watch::{
    ChangeClient, ChangeQuery, ChangeResponse, Changes, Cursor, FullListing, Inodes, Watcher,
    decode_events,
};
