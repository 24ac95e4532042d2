//! The errors of repositories, captures and the freezer.

use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use rustix::io::Errno;

use crate::depth::MAX_DEPTH;
use crate::id::FileType;

/// The result of this crate's operations.
pub type Result<T, E = Error> = std::result::Result<T, E>;

/// Why an operation failed.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// A system call on a local file failed.
    #[error("cannot {action} {}: {source}", path.display())]
    Io {
        /// What was tried, as a verb.
        action: &'static str,
        /// The file or directory.
        path: PathBuf,
        /// The kernel's error.
        source: io::Error,
    },
    /// A request to a [`Storage`](crate::Storage) failed.
    #[error("cannot {action} the repository's {} files: {source}", kind.dirname())]
    Storage {
        /// What was tried, as a verb.
        action: &'static str,
        /// The type of file.
        kind: FileType,
        /// The storage's error, unchanged.
        source: io::Error,
    },
    /// The storage holds no repository.
    #[error("the repository does not exist")]
    NoRepository,
    /// The storage already holds a repository.
    #[error("the repository already exists")]
    RepositoryExists,
    /// The text is not a password.
    #[error("a repository password has 64 lowercase hexadecimal digits")]
    InvalidPassword,
    /// No key file matches the password.
    #[error("the password does not open the repository")]
    WrongPassword,
    /// A repository file does not match its name, or cannot be decrypted or parsed.
    #[error("the repository is damaged: {0}")]
    Damaged(String),
    /// The data exceeds a limit of the repository format.
    #[error("{0}")]
    Repository(String),
    /// The volume's directory does not exist, or was deleted or replaced during the capture.
    #[error("the directory {} is missing or was replaced", .0.display())]
    DirectoryMissing(PathBuf),
    /// Directories are nested more deeply than a snapshot allows.
    #[error("directories are nested more than {MAX_DEPTH} deep in {:.300}…", .0.to_string_lossy())]
    TooDeep(PathBuf),
    /// With this entry, the listing of its directory exceeds the limit of the repository format.
    #[error("{} is too large to back up, or its directory has too many files", .0.display())]
    TooLarge(PathBuf),
    /// Stops the walk of [`seed`](crate::seed), which does not return it.
    #[error("the slice of the first backup has ended")]
    SliceEnded,
    /// A volume exceeds its [`Source::max_data_bytes`](crate::Source::max_data_bytes).
    #[error("a volume has grown to {data_bytes} bytes")]
    Grown {
        /// Its position in the request.
        index: usize,
        /// Its size without holes.
        data_bytes: u64,
    },
    /// A volume exceeds its [`Source::reread_limit`](crate::Source::reread_limit).
    #[error("{reread_bytes} bytes of a volume have to be read again")]
    Reread {
        /// Its position in the request.
        index: usize,
        /// Its size without holes.
        data_bytes: u64,
        /// The part that counts against the limit.
        reread_bytes: u64,
        /// See [`Snapshot::touched_bytes`](crate::Snapshot::touched_bytes).
        touched_bytes: u64,
    },
    /// Some process of a cgroup did not stop or exit in time, usually because it waits for a disk.
    #[error("cannot {action} the cgroup {} within {timeout:?}", path.display())]
    CgroupTimeout {
        /// `freeze` or `kill`.
        action: &'static str,
        /// The cgroup's directory.
        path: PathBuf,
        /// How long the caller waited.
        timeout: Duration,
    },
}

impl Error {
    /// Whether a local file or disk is at fault, so that a retry fails too until a person acts.
    pub fn is_permanent(&self) -> bool {
        const PERMANENT: [Errno; 11] = [
            Errno::ACCESS,
            Errno::BADMSG,
            Errno::FBIG,
            Errno::ILSEQ,
            Errno::IO,
            Errno::LOOP,
            Errno::NAMETOOLONG,
            Errno::NOTDIR,
            Errno::PERM,
            Errno::ROFS,
            Errno::UCLEAN,
        ];
        match self {
            Self::Io { source, .. } => {
                Errno::from_io_error(source).is_some_and(|errno| PERMANENT.contains(&errno))
            }
            Self::TooDeep(_) | Self::TooLarge(_) | Self::Repository(_) => true,
            _ => false,
        }
    }

    /// Returns a `map_err` argument that makes an [`Error::Io`].
    pub fn io<E: Into<io::Error>>(action: &'static str, path: &Path) -> impl FnOnce(E) -> Self {
        move |source| Self::Io {
            action,
            path: path.to_owned(),
            source: source.into(),
        }
    }

    /// Returns a `map_err` argument that makes an [`Error::Storage`].
    pub fn storage(action: &'static str, kind: FileType) -> impl FnOnce(io::Error) -> Self {
        move |source| Self::Storage {
            action,
            kind,
            source,
        }
    }
}
