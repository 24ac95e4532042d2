//! Atomic, durable writes of small state files: they survive a power failure.

use std::fs::{self, File, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::{OpenOptionsExt, PermissionsExt};
use std::path::Path;

/// Atomically replaces a file. Does nothing if its contents and mode already match, so that case
/// also succeeds on a full disk.
///
/// # Errors
/// Returns any I/O error. The file is never left partially written.
pub fn write(path: &Path, mode: u32, contents: &[u8]) -> io::Result<()> {
    if is_up_to_date(path, mode, contents) {
        return Ok(());
    }
    write_with(path, mode, |file| file.write_all(contents))
}

/// Atomically replaces a file with what `fill` writes.
pub fn write_with(
    path: &Path,
    mode: u32,
    fill: impl FnOnce(&mut File) -> io::Result<()>,
) -> io::Result<()> {
    let (directory, Some(name)) = (folder(path), path.file_name()) else {
        return Err(io::ErrorKind::InvalidInput.into());
    };
    let temporary = directory.join(format!(".{}.new", name.display()));
    // A temporary file left by a crash may have another mode, so never reuse it.
    remove(&temporary)?;
    let mut options = OpenOptions::new();
    let mut file = options
        .write(true)
        .create_new(true)
        .mode(mode)
        .open(&temporary)?;
    let written = fill(&mut file).and_then(|()| commit(&temporary, path));
    // Report the original error, not a cleanup failure.
    written.inspect_err(|_| drop(fs::remove_file(&temporary)))
}

/// Durably gives a finished temporary file its name.
pub fn commit(temporary: &Path, path: &Path) -> io::Result<()> {
    File::open(temporary)?.sync_all()?;
    fs::rename(temporary, path)?;
    File::open(folder(path))?.sync_all()
}

/// Returns the parent directory in a form that can be opened: `.` for a bare file name, whose
/// parent is the empty path.
pub fn folder(path: &Path) -> &Path {
    match path.parent() {
        Some(parent) if !parent.as_os_str().is_empty() => parent,
        _ => Path::new("."),
    }
}

/// Removes a file if it exists.
///
/// # Errors
/// Returns any I/O error other than `NotFound`.
pub fn remove(path: &Path) -> io::Result<()> {
    match fs::remove_file(path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        _ => Ok(()),
    }
}

fn is_up_to_date(path: &Path, mode: u32, contents: &[u8]) -> bool {
    let has_mode =
        |file: fs::Metadata| file.is_file() && file.permissions().mode() & 0o7777 == mode;
    fs::symlink_metadata(path).is_ok_and(has_mode)
        && fs::read(path).is_ok_and(|old| old == contents)
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::MetadataExt;

    use super::*;

    #[test]
    fn write_replaces_file_unless_unchanged() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("note");
        let inode = || fs::metadata(&path).unwrap().ino();
        write(&path, 0o600, b"one").unwrap();
        let first = inode();
        write(&path, 0o600, b"one").unwrap();
        assert_eq!(inode(), first);
        fs::set_permissions(&path, fs::Permissions::from_mode(0o644)).unwrap();
        write(&path, 0o600, b"one").unwrap();
        assert_eq!(fs::metadata(&path).unwrap().mode() & 0o777, 0o600);
        write(&path, 0o600, b"two").unwrap();
        assert_eq!(fs::read(&path).unwrap(), b"two");
        assert_eq!(fs::read_dir(directory.path()).unwrap().count(), 1);
    }

    #[test]
    fn bare_name_is_in_working_directory() {
        assert_eq!(folder(Path::new("grumpy.toml")), Path::new("."));
        assert_eq!(folder(Path::new("a/grumpy.toml")), Path::new("a"));
    }
}
