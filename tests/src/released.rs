//! Fixtures from earlier releases: one directory per release under `tests/released`.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use serde::Serialize;
use serde_json::{Value, json};

/// Returns the directories of all releases.
///
/// # Panics
/// If there are none.
#[must_use]
pub fn releases() -> Vec<PathBuf> {
    let directory = Path::new(env!("CARGO_MANIFEST_DIR")).join("released");
    let entries = fs::read_dir(&directory).expect("the releases").flatten();
    let mut found: Vec<PathBuf> = entries
        .map(|entry| entry.path())
        .filter(|path| path.is_dir())
        .collect();
    found.sort();
    assert!(
        !found.is_empty(),
        "{} contains no release",
        directory.display()
    );
    found
}

/// Returns the directories of the releases that have `file`. Older releases predate its format.
///
/// # Panics
/// If no release has it.
#[must_use]
pub fn releases_with(file: &str) -> Vec<PathBuf> {
    let mut found = releases();
    found.retain(|release| release.join(file).exists());
    assert!(!found.is_empty(), "no release has {file}");
    found
}

/// Reads the lines of a release's list file.
///
/// # Panics
/// If the file is missing or empty.
#[must_use]
pub fn read_list(release: &Path, list: &str) -> Vec<String> {
    let path = release.join(list);
    let text =
        fs::read_to_string(&path).unwrap_or_else(|error| panic!("{}: {error}", path.display()));
    let lines: Vec<String> = text.lines().map(str::to_owned).collect();
    assert!(!lines.is_empty(), "{} is empty", path.display());
    lines
}

/// Reads a JSON file in `directory`.
///
/// # Panics
/// If the file is missing or invalid.
#[must_use]
pub fn read_json(directory: &Path, name: &str) -> Value {
    serde_json::from_str(&read_list(directory, name).concat()).expect(name)
}

/// Checks that `parsed` serializes to everything in `released`, and possibly further keys. Parsing
/// alone would not detect a renamed field that has a default.
///
/// # Panics
/// If a value is lost or has changed.
pub fn assert_preserved(released: &Value, parsed: &impl Serialize) {
    assert_contains(&json!(parsed), released, "");
}

fn assert_contains(current: &Value, released: &Value, path: &str) {
    match (current, released) {
        (Value::Object(_), Value::Object(fields)) => {
            for (key, value) in fields {
                assert_contains(&current[key], value, &format!("{path}/{key}"));
            }
        }
        (Value::Array(current), Value::Array(items)) if current.len() == items.len() => {
            for (index, item) in items.iter().enumerate() {
                assert_contains(&current[index], item, &format!("{path}/{index}"));
            }
        }
        _ => assert_eq!(current, released, "{path}"),
    }
}

/// Extracts the storage of a release's node into `storage`.
///
/// # Panics
/// If `tar` fails.
pub fn unpack_storage(release: &Path, node: &str, storage: &Path) {
    unpack(&release.join(format!("storage-{node}.tar.gz")), storage);
}

/// Extracts a release's archive into `storage`.
///
/// # Panics
/// If `tar` fails.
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
