//! Directories that several processes share, and that any of them removes when it is empty. Such a
//! directory can disappear between any two system calls.

use std::fs::{self, DirBuilder, File};
use std::io::{self, ErrorKind};
use std::os::unix::fs::{DirBuilderExt, MetadataExt};
use std::path::Path;

use rustix::io::Errno;

/// An attempt fails only if another process removes a directory at that moment.
const MAX_ATTEMPTS: u32 = 100;

/// Creates a directory and its missing parents, which other processes may remove meanwhile.
///
/// # Errors
/// Returns any I/O error that a concurrent removal does not explain.
pub fn create(path: &Path, mode: u32) -> io::Result<()> {
    retry(|| create_once(path, mode))
}

/// Creates a directory if it is missing, and locks it exclusively until the file is dropped. The
/// directory stays in place meanwhile, provided that other processes remove it only under its lock.
///
/// # Errors
/// Returns any I/O error that a concurrent removal does not explain.
pub fn create_and_lock(path: &Path, mode: u32) -> io::Result<File> {
    retry(|| create_once(path, mode).and_then(|()| lock(path)))
}

/// Locks an existing directory exclusively until the file is dropped.
///
/// # Errors
/// `NotFound` if the directory is missing, or was removed while this call waited for the lock.
pub fn lock(path: &Path) -> io::Result<File> {
    let directory = File::open(path)?;
    directory.lock()?;
    if directory.metadata()?.ino() != fs::metadata(path)?.ino() {
        return Err(ErrorKind::NotFound.into());
    }
    Ok(directory)
}

fn create_once(path: &Path, mode: u32) -> io::Result<()> {
    DirBuilder::new().recursive(true).mode(mode).create(path)
}

fn retry<T>(attempt: impl Fn() -> io::Result<T>) -> io::Result<T> {
    for _ in 1..MAX_ATTEMPTS {
        match attempt() {
            Err(error) if may_be_concurrent_removal(&error) => {}
            result => return result,
        }
    }
    attempt()
}

/// `DirBuilder` returns `EEXIST` if the directory disappears between its `mkdir` and its `stat`. A
/// cgroup file system returns `ENODEV` while the parent is being removed.
fn may_be_concurrent_removal(error: &io::Error) -> bool {
    matches!(error.kind(), ErrorKind::NotFound | ErrorKind::AlreadyExists)
        || Errno::from_io_error(error) == Some(Errno::NODEV)
}

#[cfg(test)]
mod tests {
    use std::thread;

    use super::*;

    /// A round has too few removals for any thread to run out of attempts.
    fn run_concurrently(step: impl Fn(&str) + Sync) {
        for _round in 0..100 {
            thread::scope(|scope| {
                for name in ["one", "two", "three"] {
                    let step = &step;
                    scope.spawn(move || (0..MAX_ATTEMPTS / 5).for_each(|_| step(name)));
                }
            });
        }
    }

    #[test]
    fn child_is_created_while_others_remove_the_parent() {
        let root = tempfile::tempdir().unwrap();
        let shared = root.path().join("shared");
        run_concurrently(|name| {
            create(&shared.join(name), 0o700).unwrap();
            fs::remove_dir(shared.join(name)).unwrap();
            let _ = fs::remove_dir(&shared);
        });
        assert!(!shared.exists());
    }

    #[test]
    fn lock_is_exclusive_although_each_holder_removes_the_directory() {
        let root = tempfile::tempdir().unwrap();
        let shared = root.path().join("shared");
        run_concurrently(|_| {
            let _lock = create_and_lock(&shared, 0o700).unwrap();
            File::create_new(shared.join("holder")).unwrap();
            fs::remove_file(shared.join("holder")).unwrap();
            fs::remove_dir(&shared).unwrap();
        });
    }

    #[test]
    fn file_in_place_of_the_directory_is_an_error() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let error = create(file.path(), 0o700).unwrap_err();
        assert_eq!(error.kind(), ErrorKind::AlreadyExists);
    }
}
