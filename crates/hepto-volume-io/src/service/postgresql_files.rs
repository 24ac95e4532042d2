//! Detects a PostgreSQL data directory in a volume, whichever image has created it.

use std::collections::VecDeque;
use std::fs;
use std::path::Path;

/// Debian's is `lib/postgresql/15/main` in a volume at `/var`.
const MAX_DEPTH: usize = 4;
/// The search precedes every backup, so it ends early in a volume with many files.
const MAX_ENTRIES: usize = 4096;
/// One large directory must not hide the others.
const MAX_ENTRIES_PER_DIRECTORY: usize = 256;

/// Searches the shallowest directories first, and follows no symbolic link to a directory.
pub fn exist_in(root: &Path) -> bool {
    let mut pending = VecDeque::from([(root.to_owned(), 0)]);
    let mut remaining = MAX_ENTRIES;
    while let Some((directory, depth)) = pending.pop_front() {
        if is_data_directory(&directory) {
            return true;
        }
        if depth == MAX_DEPTH || remaining == 0 {
            continue;
        }
        let entries = fs::read_dir(&directory).into_iter().flatten().flatten();
        for entry in entries.take(remaining.min(MAX_ENTRIES_PER_DIRECTORY)) {
            remaining -= 1;
            if entry.file_type().is_ok_and(|kind| kind.is_dir()) {
                pending.push_back((entry.path(), depth + 1));
            }
        }
    }
    false
}

fn is_data_directory(directory: &Path) -> bool {
    let exists = |name: &str| directory.join(name).symlink_metadata().is_ok();
    exists("PG_VERSION") && exists("global/pg_control")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn volume_with(files: &[String]) -> tempfile::TempDir {
        let volume = tempfile::tempdir().unwrap();
        for file in files {
            let path = volume.path().join(file);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, "").unwrap();
        }
        volume
    }

    #[test]
    fn data_directory_is_found_in_the_layouts_of_common_images() {
        for directory in [".", "pgdata", "18/docker", "lib/postgresql/15/main"] {
            let mut files: Vec<_> = (0..300).map(|number| format!("files/{number}")).collect();
            files.push(format!("{directory}/PG_VERSION"));
            files.push(format!("{directory}/global/pg_control"));
            assert!(exist_in(volume_with(&files).path()), "{directory}");
        }
    }

    #[test]
    fn dumps_and_links_out_of_the_volume_do_not_count() {
        let outside = volume_with(&["PG_VERSION".into(), "global/pg_control".into()]);
        let volume = volume_with(&["dump.sql".into(), "notes/PG_VERSION".into()]);
        std::os::unix::fs::symlink(outside.path(), volume.path().join("link")).unwrap();
        assert!(!exist_in(volume.path()));
    }
}
