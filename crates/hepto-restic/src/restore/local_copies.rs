//! Takes chunks from other copies of the volume instead of downloading them. They are only read,
//! and each chunk is verified, so a copy may be outdated, damaged or deleted meanwhile.

use std::fs::File;
use std::os::fd::{AsFd, OwnedFd};
use std::path::Path;

use rustix::fs::OFlags;

use super::entry::{Entry, file_type};

/// The root directories of the copies.
pub(super) struct LocalCopies(pub Vec<OwnedFd>);

impl LocalCopies {
    /// Opens the regular files at `path`, which is relative to the volume's root.
    pub(super) fn files(&self, path: &Path) -> Vec<File> {
        self.0
            .iter()
            .filter_map(|root| open_below(root, path))
            .collect()
    }
}

fn open_below(root: &OwnedFd, path: &Path) -> Option<File> {
    let mut parent = root.try_clone().ok()?;
    for name in path.parent()? {
        let directory = parent.as_fd();
        parent = Entry {
            directory,
            name,
            path,
        }
        .open_directory()
        .ok()?;
    }
    let entry = Entry {
        directory: parent.as_fd(),
        name: path.file_name()?,
        path,
    };
    let stat = entry.stat().ok()??;
    if !file_type(&stat).is_file() {
        return None;
    }
    let file = entry
        .reopen(OFlags::RDONLY | OFlags::NONBLOCK, &stat)
        .ok()?;
    Some(file.into())
}
