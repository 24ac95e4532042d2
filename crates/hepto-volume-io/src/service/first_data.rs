//! Detects that data has arrived in a volume whose last backup was empty.

use std::fs;
use std::path::{Path, PathBuf};

use hepto_restic::Exclusions;

/// The check runs often, with the service's state locked.
const MAX_ENTRIES: usize = 256;

/// Returns whether it finds a file that is neither empty nor excluded by a pattern.
pub fn has_data(root: &Path, exclusions: &Exclusions) -> bool {
    let mut pending = vec![PathBuf::new()];
    let mut remaining = MAX_ENTRIES;
    while remaining > 0
        && let Some(directory) = pending.pop()
    {
        let entries = fs::read_dir(root.join(&directory)).into_iter().flatten();
        for entry in entries.flatten().take(remaining) {
            remaining -= 1;
            let path = directory.join(entry.file_name());
            // This does not follow a symbolic link.
            match entry.metadata() {
                _ if exclusions.matches(&path) => {}
                Ok(metadata) if metadata.is_dir() => pending.push(path),
                Ok(metadata) if metadata.is_file() && metadata.len() > 0 => return true,
                _ => {}
            }
        }
    }
    false
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn directories_links_and_excluded_or_empty_files_are_no_data() {
        let directory = tempfile::tempdir().unwrap();
        let root = directory.path();
        fs::create_dir_all(root.join("a/cache")).unwrap();
        fs::write(root.join("a/cache/file"), "cached").unwrap();
        fs::write(root.join("lock"), "").unwrap();
        std::os::unix::fs::symlink("a/cache", root.join("link")).unwrap();
        let exclusions = Exclusions {
            patterns: vec!["a/cache".into()],
            excludes_caches: true,
        };
        assert!(!has_data(root, &exclusions));
        assert!(has_data(root, &Exclusions::default()));
    }
}
