//! Why the store refused or failed a request.

use std::io::{self, ErrorKind};
use std::path::Path;

use crate::error::Error;
use crate::id::Id;

pub(super) type Result<T, E = StoreError> = std::result::Result<T, E>;

/// Why the store refused or failed a request.
#[derive(Debug, thiserror::Error)]
pub enum StoreError {
    /// The text cannot name a repository's directory.
    #[error("a volume ID has 1 to 64 lowercase letters, digits or hyphens")]
    InvalidVolumeId,
    /// The store has no repository for this volume.
    #[error("there is no repository for volume {0}")]
    UnknownVolume(String),
    /// A newer release created the repository.
    #[error("the repository has the unsupported format {0:?}")]
    UnsupportedFormat(String),
    /// A session, a restore or maintenance is using the repository. Retry later.
    #[error("the repository is in use")]
    Busy,
    /// The sender is no longer the primary.
    #[error("epoch {epoch} is fenced: the current epoch is {current}")]
    Fenced {
        /// The sender's epoch.
        epoch: u64,
        /// The lowest epoch that the repository accepts.
        current: u64,
    },
    /// There is no room for the data. The history is unchanged.
    #[error("{0}")]
    Full(Limit),
    /// The upload is not allowed, is too large, or does not match its name.
    #[error("upload rejected: {0}")]
    InvalidUpload(&'static str),
    /// The connection failed during an upload.
    #[error("cannot receive the upload: {0}")]
    Receive(#[source] io::Error),
    /// The snapshot is invalid or refers to data that the repository lacks.
    #[error("snapshot rejected: {0}")]
    InvalidSnapshot(String),
    /// The catalog is full until maintenance runs, or until diverged snapshots are discarded.
    #[error("the repository has too many snapshots")]
    TooManySnapshots,
    /// Only diverged snapshots can be discarded.
    #[error("snapshot {0} is not a diverged snapshot")]
    NotDiverged(Id),
    /// A check before or after a prune failed, and the prune was rolled back.
    #[error("the repository failed its check, so the prune was rolled back")]
    PruneCheckFailed,
    /// Erased data is still in packs that other snapshots use.
    #[error("there is not enough space to rewrite all packs that hold erased data")]
    PruneIncomplete,
    /// An I/O error, a wrong password, or a damaged repository.
    #[error(transparent)]
    Engine(Error),
}

/// The limit that a request would exceed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum Limit {
    /// The space that the node's owner offers.
    #[error("the offered space is full")]
    Offer,
    /// The volume's quota, or the room that is reserved for other volumes.
    #[error("the volume has used its share of the offered space")]
    Share,
    /// The free space that the host's file system keeps.
    #[error("the disk is full or has reached its reserve")]
    Disk,
}

impl From<Error> for StoreError {
    fn from(error: Error) -> Self {
        match &error {
            Error::Io { source, .. } | Error::Storage { source, .. }
                if matches!(
                    source.kind(),
                    ErrorKind::StorageFull | ErrorKind::QuotaExceeded
                ) =>
            {
                Self::Full(Limit::Disk)
            }
            _ => Self::Engine(error),
        }
    }
}

/// For the `Storage` trait. `io::Error::downcast` recovers the `StoreError`.
impl From<StoreError> for io::Error {
    fn from(error: StoreError) -> Self {
        let kind = match &error {
            StoreError::Full(Limit::Disk) => ErrorKind::StorageFull,
            StoreError::Full(_) => ErrorKind::QuotaExceeded,
            StoreError::Fenced { .. } => ErrorKind::PermissionDenied,
            StoreError::InvalidUpload(_) => ErrorKind::InvalidInput,
            StoreError::Busy => ErrorKind::ResourceBusy,
            _ => ErrorKind::Other,
        };
        Self::new(kind, error)
    }
}

/// Returns a `map_err` argument for a failed system call.
pub(super) fn failed<E: Into<io::Error>>(
    action: &'static str,
    path: &Path,
) -> impl FnOnce(E) -> StoreError {
    move |source| Error::io(action, path)(source).into()
}
