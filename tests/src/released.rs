//! What earlier releases offered and stored: the folders below `tests/released`, a release each.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

/// The folders of all releases.
///
/// # Panics
/// When there is none.
#[must_use]
pub fn releases() -> Vec<PathBuf> {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("released");
    let entries = fs::read_dir(&folder).expect("the releases").flatten();
    let mut found: Vec<PathBuf> = entries
        .map(|entry| entry.path())
        .filter(|path| path.is_dir())
        .collect();
    found.sort();
    assert!(!found.is_empty(), "{} holds no release", folder.display());
    found
}

/// The folders of the releases that have this file: earlier ones did not have its format yet.
///
/// # Panics
/// When none has it.
#[must_use]
pub fn releases_with(file: &str) -> Vec<PathBuf> {
    let mut found = releases();
    found.retain(|release| release.join(file).exists());
    assert!(!found.is_empty(), "no release has {file}");
    found
}

/// The lines of a release's list.
///
/// # Panics
/// When it is missing or empty.
#[must_use]
pub fn listed(release: &Path, list: &str) -> Vec<String> {
    let path = release.join(list);
    let text =
        fs::read_to_string(&path).unwrap_or_else(|error| panic!("{}: {error}", path.display()));
    let lines: Vec<String> = text.lines().map(str::to_owned).collect();
    assert!(!lines.is_empty(), "{} is empty", path.display());
    lines
}

/// Unpacks what a release's node had stored, below the folder `storage`.
///
/// # Panics
/// When `tar` fails.
pub fn unpack_storage(release: &Path, node: &str, storage: &Path) {
    unpack(&release.join(format!("storage-{node}.tar.gz")), storage);
}

/// Extracts a release's archive below the folder `storage`.
///
/// # Panics
/// When `tar` fails.
pub fn unpack(archive: &Path, storage: &Path) {
    let unpacked = Command::new("tar")
        .args(["--extract", "--gzip", "--no-same-owner", "--file"])
        .arg(archive)
        .arg("--directory")
        .arg(storage)
        .status();
    assert!(
        unpacked.is_ok_and(|status| status.success()),
        "{} cannot be unpacked",
        archive.display()
    );
}
