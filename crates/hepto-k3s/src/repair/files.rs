//! File operations that all repairs share.

use std::fs::{self, File, FileType};
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use hepto_diagnostic::{diagnostic, log};
use zeroize::Zeroizing;

use crate::Error;
use crate::acquire::Digest;

pub fn entries(directory: &Path, is_wanted: fn(&FileType) -> bool) -> Vec<PathBuf> {
    let entries = fs::read_dir(directory).into_iter().flatten().flatten();
    let wanted = entries.filter(|entry| entry.file_type().is_ok_and(|kind| is_wanted(&kind)));
    wanted.map(|entry| entry.path()).collect()
}

/// A file that cannot be read never matches: its content may be intact.
pub fn content_matches(file: &Path, check: fn(&[u8]) -> bool) -> bool {
    fs::read(file).is_ok_and(|content| check(&Zeroizing::new(content)))
}

/// Whether a text file is empty, or zero-filled in any part.
pub fn is_damaged_text(content: &[u8]) -> bool {
    content.is_empty() || content.contains(&0)
}

pub fn is_invalid_json(content: &[u8]) -> bool {
    serde_json::from_slice::<serde::de::IgnoredAny>(content).is_err()
}

/// Whether a file has this SHA-256 digest, in hexadecimal.
pub fn has_digest(file: &Path, digest: &str) -> bool {
    let found = File::open(file).and_then(Digest::of);
    found.is_ok_and(|found| found.to_string() == digest)
}

pub fn log_damage(path: &Path) {
    log!(WARN, diagnostic!(W_K3S_REPAIRED, path = path.display()));
}

/// Appends `suffix` to the name of `path`, if it exists.
pub fn rename(path: &Path, suffix: &str) -> Result<(), Error> {
    let mut target = path.as_os_str().to_owned();
    target.push(suffix);
    match fs::rename(path, target) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
        renamed => renamed.map_err(|source| Error::file("rename", path, source)),
    }
}

/// Removes a directory with its content, if it exists.
pub fn remove_tree(path: &Path) -> Result<(), Error> {
    match fs::remove_dir_all(path) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
        removed => removed.map_err(|source| Error::file("remove", path, source)),
    }
}

/// Creates a directory with these files.
#[cfg(test)]
pub fn directory_with(files: &[(&str, &str)]) -> tempfile::TempDir {
    let directory = tempfile::tempdir().unwrap();
    for (name, content) in files {
        let path = directory.path().join(name);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, content).unwrap();
    }
    directory
}
