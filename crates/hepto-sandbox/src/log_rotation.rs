//! A program's log file: bounded and rotated. Write errors never stop the program.

use std::fs::{File, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

/// A file is rotated before it grows beyond this many bytes.
const MAX_FILE_BYTES: u64 = 8 << 20;
/// `<path>.1` is the newest.
const MAX_ROTATED_FILES: u32 = 3;

/// The current log file and its size.
pub struct LogFile {
    path: PathBuf,
    file: Option<File>,
    size: u64,
    limit: u64,
}

impl LogFile {
    /// Opens `path` for appending, with mode 0600 because k3s may log sensitive data.
    pub fn open(path: &Path) -> Self {
        Self::with_limit(path, MAX_FILE_BYTES)
    }

    /// Like [`LogFile::open`], for files of at most `limit` bytes each.
    pub fn with_limit(path: &Path, limit: u64) -> Self {
        let mut log = LogFile {
            path: path.to_owned(),
            file: None,
            size: 0,
            limit,
        };
        log.reopen();
        log
    }

    /// Appends program output. On failure, such as a full disk, the output is dropped because the
    /// pipe must always be drained; the next write reopens the file.
    pub fn write(&mut self, bytes: &[u8]) {
        if self.size > 0 && self.size + bytes.len() as u64 > self.limit {
            self.rotate();
        }
        if self.file.is_none() {
            self.reopen();
        }
        match self.file.as_mut().map(|file| file.write_all(bytes)) {
            Some(Ok(())) => self.size += bytes.len() as u64,
            _ => self.file = None,
        }
    }

    /// Returns the files of the log at `path`, oldest first. Some may not exist.
    pub fn paths(path: &Path) -> Vec<PathBuf> {
        let rotated = (1..=MAX_ROTATED_FILES)
            .rev()
            .map(|index| path.with_added_extension(index.to_string()));
        rotated.chain([path.to_owned()]).collect()
    }

    fn rotate(&mut self) {
        self.file = None;
        for pair in Self::paths(&self.path).windows(2) {
            // A missing older file is the common case.
            let _ = std::fs::rename(&pair[1], &pair[0]);
        }
    }

    fn reopen(&mut self) {
        let open = || -> io::Result<(File, u64)> {
            if let Some(dir) = self.path.parent() {
                std::fs::create_dir_all(dir)?;
            }
            let file = OpenOptions::new()
                .append(true)
                .create(true)
                .mode(0o600)
                .open(&self.path)?;
            let size = file.metadata()?.len();
            Ok((file, size))
        };
        (self.file, self.size) = match open() {
            Ok((file, size)) => (Some(file), size),
            Err(_) => (None, 0),
        };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rotation_bounds_disk_use_and_keeps_newest_lines() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("deep/k3s.log");
        let mut log = LogFile::with_limit(&path, 100);
        for number in 0..100 {
            log.write(format!("line number {number:04}\n").as_bytes());
        }
        let mut files: Vec<_> = std::fs::read_dir(path.parent().unwrap())
            .unwrap()
            .map(|entry| entry.unwrap().path())
            .collect();
        files.sort();
        assert_eq!(files.len(), 1 + MAX_ROTATED_FILES as usize);
        let text: String = files
            .iter()
            .rev()
            .map(|file| std::fs::read_to_string(file).unwrap())
            .collect();
        assert!(text.len() <= 400);
        assert!(text.ends_with("line number 0098\nline number 0099\n"));
    }

    #[test]
    fn existing_file_is_appended_to() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("k3s.log");
        std::fs::write(&path, "before\n").unwrap();
        LogFile::open(&path).write(b"after\n");
        assert_eq!(std::fs::read_to_string(&path).unwrap(), "before\nafter\n");
    }

    #[test]
    fn unwritable_directory_drops_output_and_recovers() {
        let dir = tempfile::tempdir().unwrap();
        let blocker = dir.path().join("log");
        std::fs::write(&blocker, "").unwrap();
        let path = blocker.join("k3s.log");
        let mut log = LogFile::open(&path);
        log.write(b"lost\n");
        std::fs::remove_file(&blocker).unwrap();
        log.write(b"kept\n");
        assert_eq!(std::fs::read_to_string(&path).unwrap(), "kept\n");
    }
}
