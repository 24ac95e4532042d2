//! A paused node: k3s and its pods are ended in order, the mesh stays, until the host's owner says otherwise.
//!
//! Nothing is frozen: a frozen pod wakes up in a cluster that has given its work to another, and goes on writing (see
//! `docs/decisions/008-pause.md`). That the node is paused stands in its storage, so that neither a restart of the
//! supervisor nor one of the machine ends it.

use std::fs;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use hepto_base::atomic_file;

use crate::fault::Fault;

/// The mark in the node's own folder: seconds since 1970, of when it was paused.
const MARK: &str = "paused";

fn mark(directory: &Path) -> PathBuf {
    directory.join(MARK)
}

/// Since when the node of a folder is paused; `None` when it is not.
pub(super) fn since(directory: &Path) -> Option<SystemTime> {
    let text = match fs::read_to_string(mark(directory)) {
        Err(error) if error.kind() == ErrorKind::NotFound => return None,
        // What cannot be read is a mark all the same: rather not run than against the owner's word.
        read => read.unwrap_or_default(),
    };
    let seconds = text.trim().parse().map_or(0, |seconds: u64| seconds);
    Some(SystemTime::UNIX_EPOCH + Duration::from_secs(seconds))
}

/// Notes that the node is paused from now on, on the disk itself.
///
/// # Errors
/// `E-PAUSE-MARK` when it cannot be written.
pub(super) fn set(directory: &Path) -> Result<SystemTime, Fault> {
    let now = SystemTime::now();
    let seconds = now
        .duration_since(SystemTime::UNIX_EPOCH)
        .unwrap_or_default()
        .as_secs();
    atomic_file::write(&mark(directory), 0o600, format!("{seconds}\n").as_bytes())
        .map_err(|error| unmarked(directory, &error))?;
    Ok(now)
}

/// Notes that the node is not paused any more.
///
/// # Errors
/// `E-PAUSE-MARK` when the mark cannot be removed.
pub(super) fn lift(directory: &Path) -> Result<(), Fault> {
    atomic_file::remove(&mark(directory)).map_err(|error| unmarked(directory, &error))
}

fn unmarked(directory: &Path, error: &std::io::Error) -> Fault {
    let what = format!("cannot write {}: {error}", mark(directory).display());
    Fault::new("E-PAUSE-MARK", what)
        .fix("check that the disk of node.storage is writable and not full")
}

/// A moment as people and programs read it: RFC 3339, in UTC.
pub(super) fn moment(time: SystemTime) -> String {
    humantime::format_rfc3339_seconds(time).to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_mark_lasts_until_it_is_lifted() {
        let home = tempfile::tempdir().unwrap();
        assert_eq!(since(home.path()), None);
        let now = set(home.path()).unwrap();
        let found = since(home.path()).unwrap();
        let difference = now.duration_since(found).unwrap();
        assert!(difference < Duration::from_secs(1), "{difference:?}");
        lift(home.path()).unwrap();
        lift(home.path()).unwrap();
        assert_eq!(since(home.path()), None);
    }

    #[test]
    fn a_mark_that_says_nothing_is_a_mark() {
        let home = tempfile::tempdir().unwrap();
        fs::write(mark(home.path()), "\0\0").unwrap();
        assert_eq!(moment(since(home.path()).unwrap()), "1970-01-01T00:00:00Z");
    }

    #[test]
    fn a_folder_that_is_gone_is_told() {
        let fault = set(Path::new("/nowhere")).unwrap_err();
        assert_eq!(fault.code, "E-PAUSE-MARK");
    }
}
