//! The errors of jobs and of repository sessions.

use std::io;
use std::path::{Path, PathBuf};
use std::process::ExitStatus;

use hepto_diagnostic::Diagnostic;
use hepto_restic::StoreError;
use hepto_rpc::{Reason, Rejection};
use hepto_volume::core::node::Denied;
use hepto_volume::model::JobError;

pub type Result<T, E = Error> = std::result::Result<T, E>;

#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("cancelled")]
    Cancelled,
    #[error("the volume is unknown")]
    UnknownVolume,
    #[error("the node does not have the volume's password")]
    NoPassword,
    #[error("a directory of node.data cannot be moved")]
    NotAClaim,
    #[error("{} is neither in {} nor in node.data", path.display(), volumes.display())]
    ForeignPath { path: PathBuf, volumes: PathBuf },
    #[error("{} is not in backup.include", .0.display())]
    NotIncluded(PathBuf),
    #[error("no disk is mounted at {}, which /etc/fstab lists", .0.display())]
    NotMounted(PathBuf),
    #[error("{process} still uses the volume")]
    InUse { process: String },
    #[error("{process} does not exit")]
    Unkillable { process: String },
    #[error("the backup's ID is invalid")]
    InvalidSnapshotId,
    #[error("{}", .0.message())]
    RestoreRefused(Diagnostic),
    #[error("{}", .0.message())]
    BackupDisk(Diagnostic),
    #[error("{0}")]
    Import(&'static str),
    #[error("the repository is in use")]
    RepositoryBusy,
    #[error("cannot {0}: {1}")]
    Io(&'static str, io::Error),
    #[error("cannot {} {}: {}", .0, .1.display(), .2)]
    File(&'static str, PathBuf, io::Error),
    #[error("the worker exited unexpectedly ({0})")]
    WorkerExited(ExitStatus),
    #[error("the worker failed: {0}")]
    Worker(io::Error),
    #[error(transparent)]
    Job(#[from] JobError),
    #[error(transparent)]
    Denied(#[from] Denied),
    #[error(transparent)]
    Store(#[from] StoreError),
    #[error(transparent)]
    Request(#[from] hepto_rpc::Error),
}

/// Returns a `map_err` argument that makes an [`Error::File`].
pub fn failed(action: &'static str, path: &Path) -> impl FnOnce(io::Error) -> Error {
    move |error| Error::File(action, path.into(), error)
}

impl From<Error> for JobError {
    fn from(error: Error) -> JobError {
        match error {
            Error::Job(error) => error,
            Error::InUse { .. } | Error::InvalidSnapshotId | Error::RestoreRefused(_) => {
                JobError::Permanent(error.to_string())
            }
            _ => JobError::Transient(error.to_string()),
        }
    }
}

impl From<Error> for Rejection {
    fn from(error: Error) -> Rejection {
        match error {
            Error::Denied(_) => Reason::Denied.with(error),
            _ => Reason::Failed.with(error),
        }
    }
}
