//! The marker of a paused node. In a pause, k3s and its pods are stopped gracefully and the mesh
//! keeps running, until the host's owner resumes the node.
//!
//! Nothing is frozen: a frozen pod would wake up after the cluster has rescheduled its work, and
//! continue to write (see `docs/development/decisions/008-pause.md`). The marker is in the node's storage, so a
//! pause survives restarts of the supervisor and of the machine.

use std::fs;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use hepto_base::Timestamp;
use hepto_base::atomic_file;
use hepto_diagnostic::{Diagnostic, diagnostic};

/// File in the node directory that holds the Unix time at which the pause began.
pub const MARKER: &str = "paused";

fn marker_path(directory: &Path) -> PathBuf {
    directory.join(MARKER)
}

/// The start of the pause, or `None` if the node is not paused.
pub(super) fn since(directory: &Path) -> Option<SystemTime> {
    let text = match fs::read_to_string(marker_path(directory)) {
        Err(error) if error.kind() == ErrorKind::NotFound => return None,
        // An unreadable marker still counts: better not to run than to run against the owner's
        // wish.
        read => read.unwrap_or_default(),
    };
    let seconds = text.trim().parse().map_or(0, |seconds: u64| seconds);
    Some(SystemTime::UNIX_EPOCH + Duration::from_secs(seconds))
}

/// Durably marks the node as paused from now on.
///
/// # Errors
/// `E-PAUSE-MARK` if the marker cannot be written.
pub(super) fn set(directory: &Path) -> Result<SystemTime, Diagnostic> {
    let now = SystemTime::now();
    let text = format!("{}\n", Timestamp::from(now).0);
    atomic_file::write(&marker_path(directory), 0o600, text.as_bytes())
        .map_err(|error| marker_error(directory, &error))?;
    Ok(now)
}

/// Removes the marker.
///
/// # Errors
/// `E-PAUSE-MARK` if it cannot be removed.
pub(super) fn clear(directory: &Path) -> Result<(), Diagnostic> {
    atomic_file::remove(&marker_path(directory)).map_err(|error| marker_error(directory, &error))
}

fn marker_error(directory: &Path, error: &std::io::Error) -> Diagnostic {
    diagnostic!(E_PAUSE_MARK, path = marker_path(directory).display(), error)
}

/// Formats a time as RFC 3339, in UTC.
pub(super) fn format_time(time: SystemTime) -> String {
    humantime::format_rfc3339_seconds(time).to_string()
}

#[cfg(test)]
mod tests {
    use hepto_diagnostic::Code;

    use super::*;

    #[test]
    fn marker_persists_until_cleared() {
        let directory = tempfile::tempdir().unwrap();
        assert_eq!(since(directory.path()), None);
        let now = set(directory.path()).unwrap();
        let found = since(directory.path()).unwrap();
        let difference = now.duration_since(found).unwrap();
        assert!(difference < Duration::from_secs(1), "{difference:?}");
        clear(directory.path()).unwrap();
        clear(directory.path()).unwrap();
        assert_eq!(since(directory.path()), None);
    }

    #[test]
    fn corrupt_marker_counts_as_paused() {
        let directory = tempfile::tempdir().unwrap();
        fs::write(marker_path(directory.path()), "\0\0").unwrap();
        assert_eq!(
            format_time(since(directory.path()).unwrap()),
            "1970-01-01T00:00:00Z"
        );
    }

    #[test]
    fn missing_directory_is_an_error() {
        let error = set(Path::new("/nowhere")).unwrap_err();
        assert_eq!(error.code(), Code::E_PAUSE_MARK);
    }
}
