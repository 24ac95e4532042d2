//! The messages between a capture and the watcher, which may be in different processes.

use std::path::PathBuf;

use serde::{Deserialize, Serialize};

use super::inodes::Inodes;

/// An opaque position in a watcher's journal. Using a cursor does not invalidate it or earlier ones.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Cursor(pub [u64; 4]);

/// Requests the changes of one volume.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct ChangeQuery {
    /// The volume's directory.
    pub directory: PathBuf,
    /// The cursor that was obtained before the last complete walk.
    pub since: Option<Cursor>,
    /// Why the client could not find all open files.
    pub error: Option<FullListing>,
}

/// The response to a [`ChangeQuery`].
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct ChangeResponse {
    /// The present position, unless the directory cannot be tracked.
    pub cursor: Option<Cursor>,
    /// A superset of the inodes that had events.
    pub inodes: Result<Inodes, FullListing>,
    /// A superset of those whose events may have changed their content. It may be known although `inodes` is not.
    pub written: Option<Inodes>,
}

/// Why all files of a volume must be listed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum FullListing {
    /// There is no cursor, or it is from another watcher, mount or directory.
    Started,
    /// The cursor is too old.
    Expired,
    /// Events were lost.
    Overflow,
    /// The kernel or the file system does not report all changes.
    Unsupported,
    /// Something is mounted inside the volume.
    NestedMount,
    /// A pod holds files in an io_uring, where they cannot be identified.
    RegisteredFiles,
    /// A system call failed with this error.
    Failed(String),
}

impl From<FullListing> for ChangeResponse {
    fn from(reason: FullListing) -> Self {
        Self {
            cursor: None,
            inodes: Err(reason),
            written: None,
        }
    }
}
