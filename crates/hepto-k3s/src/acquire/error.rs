//! Acquisition errors, classified by how they are retried.

use std::io::{self, ErrorKind};
use std::path::Path;

use hepto_diagnostic::{Diagnostic, Text, diagnostic, impl_error};

/// Failure to acquire k3s.
#[derive(Debug)]
pub enum Error {
    /// The node is stopping, or now requests a different k3s.
    Cancelled,
    /// The network or the server has failed.
    Transient(Diagnostic),
    /// A transfer stalled or was closed after it had received data.
    Interrupted(Diagnostic),
    /// Something needs manual repair, such as a full disk or a wrong digest.
    Persistent(Diagnostic),
}

impl Error {
    /// Builds the error of a file system operation, which is phrased to follow "cannot".
    pub(super) fn disk(operation: &str, path: &Path, error: io::Error) -> Error {
        let path = path.display();
        Error::Persistent(match error.kind() {
            ErrorKind::StorageFull | ErrorKind::QuotaExceeded => {
                diagnostic!(E_K3S_ROOM, operation, path, error)
            }
            _ => diagnostic!(E_K3S_STORE, operation, path, error),
        })
    }

    /// Builds the error for a `k3s.binary` that is not executable or not readable.
    pub(super) fn binary(path: &Path, reason: Text) -> Error {
        Error::Persistent(diagnostic!(E_K3S_BINARY, path = path.display(), reason))
    }

    /// Returns the message and its fix.
    pub fn diagnostic(&self) -> Diagnostic {
        match self {
            Error::Cancelled => diagnostic!(E_K3S_ENDED),
            Error::Transient(error) | Error::Interrupted(error) | Error::Persistent(error) => {
                error.clone()
            }
        }
    }

    /// Returns whether a retry may succeed without manual repair.
    pub fn is_transient(&self) -> bool {
        matches!(self, Error::Transient(_) | Error::Interrupted(_))
    }

    /// Returns whether the failed download received data, in which case it is retried soon.
    pub fn made_progress(&self) -> bool {
        matches!(self, Error::Interrupted(_))
    }
}

impl_error!(Error);
