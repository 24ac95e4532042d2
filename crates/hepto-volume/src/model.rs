//! The data that the controller, the nodes and the commands share. All of it is stored or sent as
//! JSON, so a new field needs a default.

pub(crate) mod any_path;
mod assignment;
mod compat;
#[cfg(test)]
pub(crate) mod fixtures;
mod record;
mod report;
mod volume;

pub(crate) use self::assignment::UNUSED_RETENTION;
pub use self::assignment::{
    Assignment, BackupTask, Destination, Lifecycle, Phase, RestoreTask, Version,
};
pub use self::record::{
    Cancel, Entry, ExpectedPods, Finished, Operation, OperationKind, RECORD_FORMAT, Record,
    RestorePoint, RestorePoints, Step, UnreadyPods,
};
pub use self::report::{
    Facts, JobError, LocalState, Progress, Report, Repository, TaskState, VolumeFacts, VolumeReport,
};
pub use self::volume::{
    Branch, Epoch, Now, Snapshot, SnapshotKind, Source, TaskId, Volume, VolumeId,
};
