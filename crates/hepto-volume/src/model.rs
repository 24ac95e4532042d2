//! The data that the controller, the nodes and the commands share. All of it is stored or sent as
//! JSON, so a new field needs a default.

pub(crate) mod any_path;
mod assignment;
mod compat;
mod disk;
mod displacement;
mod export;
mod fencing_timeouts;
#[cfg(any(test, feature = "testing"))]
pub mod fixtures;
pub mod growth;
pub mod image;
pub mod last_pull;
mod lineage;
mod operation;
mod record;
pub mod rehearsal;
mod replication;
mod report;
mod report_delta;
mod rewind;
mod safety_backup;
mod standby;
mod unused_retention;
mod volume;

pub use hepto_restic::{Label, Retention};

pub use self::assignment::{
    Assignment, BackupTask, Destination, Lifecycle, Phase, RestoreTask, Version,
};
pub use self::disk::{DiskFailure, DiskFailures, Space};
pub use self::export::{ExportId, MAX_EXPORT_BYTES, ObjectRestore, Scope, StoredExport};
pub(crate) use self::fencing_timeouts::fence_time;
pub use self::lineage::ForkPoint;
pub use self::operation::{
    Cancel, ExpectedPods, Finished, Operation, OperationKind, RestorePoint, RestorePoints, Step,
};
pub use self::record::{Entry, LastFailover, RECORD_FORMAT, Record, UnreadyPods};
pub use self::replication::{Outage, Replication};
pub use self::report::{
    Facts, FirstBackup, JobError, KeyState, LeftBehind, LocalState, Progress, Report, Repository,
    TaskState, VolumeFacts, VolumeReport,
};
pub use self::report_delta::ReportDelta;
pub use self::rewind::Rewind;
pub use self::safety_backup::SafetyBackup;
pub use self::standby::Standby;
pub use self::unused_retention::UNUSED_RETENTION;
pub use self::volume::{
    Branch, Epoch, Now, Snapshot, SnapshotKind, Source, TaskId, Volume, VolumeId,
};
