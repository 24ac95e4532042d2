//! Why a restore failed.

use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

use rustix::io::Errno;

use crate::error::Error;
use crate::id::Id;

pub(super) type Result<T, E = RestoreError> = std::result::Result<T, E>;

/// Why a restore failed.
#[derive(Debug, thiserror::Error)]
pub enum RestoreError {
    /// The repository has no such snapshot. The target is unchanged.
    #[error("snapshot {0} does not exist")]
    UnknownSnapshot(Id),
    /// The snapshot has no such path, or the path contains `..`. The target is unchanged.
    #[error("the backup does not contain {}", path.display())]
    UnknownPath {
        /// As it was requested.
        path: PathBuf,
        /// Similar paths that the snapshot has.
        suggestions: Vec<PathBuf>,
    },
    /// A parent of the requested path would have to be replaced. The target is unchanged.
    #[error("{} is no longer a directory", .0.display())]
    ParentReplaced(PathBuf),
    /// An entry would have to change, and cannot. The target is unchanged.
    #[error("{} differs from the backup, and is {}", .0.display(), .1)]
    Locked(PathBuf, Lock),
    /// The target's file system is full or would reach the reserve.
    #[error("the disk of {} lacks {shortage} for the restore", path.display())]
    NoSpace {
        /// The target, or the file that was being written.
        path: PathBuf,
        /// How much is missing, in words.
        shortage: String,
    },
    /// Another process replaced this file during the restore, or it is a mount point.
    #[error("{} is in use: it is a mount point or was replaced during the restore", .0.display())]
    Conflict(PathBuf),
    /// An I/O error, a wrong password, or a damaged repository.
    #[error(transparent)]
    Engine(#[from] Error),
}

/// Why an entry cannot be changed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum Lock {
    /// `chattr +i`.
    #[error("immutable (chattr +i)")]
    Immutable,
    /// `chattr +a`.
    #[error("append-only (chattr +a)")]
    AppendOnly,
    /// Writing there could destroy data outside the volume.
    #[error("a mount point")]
    Mount,
    /// The safety backup lacks some of its files.
    #[error("wholly or partly excluded from backups, so its present files would be lost")]
    Excluded,
    /// The whole file system is.
    #[error("on a read-only file system")]
    ReadOnly,
}

impl RestoreError {
    /// Whether a retry fails too until a person acts.
    pub fn is_permanent(&self) -> bool {
        match self {
            Self::Conflict(_) => false,
            Self::Engine(error) => error.is_permanent() || self.is_damage(),
            _ => true,
        }
    }

    /// Whether the repository has lost the snapshot or a part of it.
    pub fn is_damage(&self) -> bool {
        match self {
            Self::UnknownSnapshot(_) | Self::Engine(Error::WrongPassword | Error::NoRepository) => {
                true
            }
            Self::Engine(error) => error.is_damage(),
            _ => false,
        }
    }

    /// Whether another process deleted or replaced an entry between two system calls.
    pub(super) fn is_race(&self) -> bool {
        match self {
            Self::Conflict(_) => true,
            Self::Engine(Error::Io { source, .. }) => matches!(
                Errno::from_io_error(source),
                Some(Errno::NOENT | Errno::NOTDIR | Errno::LOOP)
            ),
            _ => false,
        }
    }
}

/// Returns a `map_err` argument that names the file which damage in the repository affects.
pub(super) fn needed_by(path: &Path) -> impl FnOnce(Error) -> RestoreError {
    move |error| {
        let reason = match error {
            Error::Damaged(reason) => reason,
            error if error.is_damage() => error.to_string(),
            error => return error.into(),
        };
        Error::Damaged(format!("the data of {} is lost ({reason})", path.display())).into()
    }
}

/// Returns a `map_err` argument for a failed system call on the target.
pub(super) fn failed<E: Into<io::Error>>(
    action: &'static str,
    path: &Path,
) -> impl FnOnce(E) -> RestoreError {
    move |source| match source.into() {
        source
            if matches!(
                source.kind(),
                ErrorKind::StorageFull | ErrorKind::QuotaExceeded
            ) =>
        {
            RestoreError::NoSpace {
                path: path.to_owned(),
                shortage: "free space".to_owned(),
            }
        }
        source => Error::io(action, path)(source).into(),
    }
}
