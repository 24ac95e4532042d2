//! Sandbox errors. They cross two process boundaries to reach the supervisor, so they are plain
//! data: causes are text, not `io::Error`. Variant and field names are part of the wire format.

use std::net::IpAddr;
use std::path::{Path, PathBuf};

use hepto_diagnostic::{Diagnostic, diagnostic, impl_error};
use serde::{Deserialize, Serialize};

use crate::volume_error::VolumeError;

/// A failure to create, reach or remove a sandbox.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Error {
    /// A mount inside the node failed.
    Mount {
        /// The file system type, or the source of a bind mount.
        what: String,
        /// The mount point in the sandbox.
        target: PathBuf,
        /// The OS error.
        why: String,
    },
    /// The storage directory is a system directory, which cannot be hidden.
    Storage {
        /// The configured storage directory.
        storage: PathBuf,
    },
    /// A masked directory contains something that the node needs.
    Hidden {
        /// The directory to mask.
        hidden: PathBuf,
        /// The required path below it.
        needed: PathBuf,
    },
    /// A file or directory could not be read, created or written.
    File {
        /// The operation, such as `create`.
        verb: String,
        /// The file or directory.
        path: PathBuf,
        /// The OS error.
        why: String,
    },
    /// Namespaces could not be entered or created.
    Namespace {
        /// The operation, such as `enter the network namespace /run/netns/…`.
        verb: String,
        /// The OS error.
        why: String,
    },
    /// A cgroup could not be created, configured or removed.
    Cgroup {
        /// The operation, such as `create`.
        verb: String,
        /// The cgroup's directory on the host.
        path: PathBuf,
        /// The OS error.
        why: String,
    },
    /// The `sandbox` or `init` process could not be started.
    Start {
        /// `the sandbox` or `init`.
        what: String,
        /// The OS error, or the exit status and last log line.
        why: String,
    },
    /// init could not start a program.
    Program {
        /// Path of the program in the sandbox.
        program: String,
        /// The OS error.
        why: String,
    },
    /// init is unreachable or sent an invalid response.
    Init {
        /// init's socket.
        socket: PathBuf,
        /// The connection or protocol error.
        why: String,
    },
    /// init is running but unresponsive: it is frozen, or blocked on a disk or on memory.
    Silent {
        /// init's socket.
        socket: PathBuf,
    },
    /// init uses a different protocol version.
    Version {
        /// init's version.
        theirs: u32,
        /// This program's version.
        ours: u32,
    },
    /// Processes survived every attempt to kill them.
    Survivors {
        /// Number of surviving processes.
        count: usize,
        /// Their cgroup on the host.
        path: PathBuf,
    },
    /// A resource limit could not be applied.
    Limit {
        /// The cgroup's file, the scope or the controller.
        what: String,
        /// The error from the kernel or systemd.
        why: String,
    },
    /// The pods' disk image could not be created, filled or mounted.
    Disk {
        /// The operation, such as `mount`.
        verb: String,
        /// The image or directory.
        path: PathBuf,
        /// The OS error, or the tool's output.
        why: String,
    },
    /// An e2fsprogs tool could not be run.
    DiskProgram {
        /// Name of the tool, such as `mkfs.ext4`.
        program: String,
        /// The OS error.
        why: String,
    },
    /// The pods' file system has damage that e2fsck does not repair automatically.
    DiskDamaged {
        /// Path of the image.
        path: PathBuf,
        /// The output of e2fsck.
        why: String,
    },
    /// The pods' file system has features that this machine does not support.
    DiskFeatures {
        /// Path of the image.
        path: PathBuf,
        /// What is too old: `Linux` or `e2fsprogs`.
        component: String,
        /// The names of the features.
        features: String,
    },
    /// Pods already use more than the limit allows.
    DiskSmall {
        /// Current usage in bytes.
        used: u64,
        /// Bytes available under the limit.
        room: u64,
    },
    /// The host's disk is too full to move the pods' data.
    DiskRoom {
        /// The node directory.
        storage: PathBuf,
        /// Bytes required, including a margin.
        needed: u64,
        /// Bytes available.
        free: u64,
    },
    /// A directory of `node.data` that has to be mounted does not exist.
    DataAbsent(PathBuf),
    /// The storage of the volumes is unusable.
    Volumes(VolumeError),
    /// The node cannot reach any resolver.
    NoResolver {
        /// The host's resolvers that were rejected.
        refused: Vec<String>,
        /// One of them that `network.host_link` would make reachable.
        linkable: Option<IpAddr>,
    },
}

impl_error!(Error);

impl From<VolumeError> for Error {
    fn from(error: VolumeError) -> Self {
        Error::Volumes(error)
    }
}

/// Converts bytes to MiB, rounding up.
fn mib(bytes: u64) -> u64 {
    bytes.div_ceil(1 << 20)
}

impl Error {
    pub(crate) fn namespace(verb: &str, why: impl ToString) -> Error {
        Error::Namespace {
            verb: verb.into(),
            why: why.to_string(),
        }
    }

    /// Returns the code, message and suggested fix.
    pub fn diagnostic(&self) -> Diagnostic {
        match self {
            Error::Mount { what, target, why } => diagnostic!(
                E_SANDBOX_MOUNT,
                source = what,
                path = target.display(),
                error = why
            ),
            Error::Storage { storage } => diagnostic!(E_SANDBOX_STORAGE, path = storage.display()),
            Error::Hidden { hidden, needed } => diagnostic!(
                E_SANDBOX_HIDDEN,
                directory = hidden.display(),
                path = needed.display()
            ),
            Error::File { verb, path, why } if verb == Self::MOUNT_POINT => diagnostic!(
                E_SANDBOX_FILE::mount_point,
                path = path.display(),
                error = why
            ),
            Error::File { verb, path, why } => diagnostic!(
                E_SANDBOX_FILE::io,
                operation = verb,
                path = path.display(),
                error = why
            ),
            Error::Namespace { verb, why } => {
                diagnostic!(E_SANDBOX_NAMESPACE, operation = verb, error = why)
            }
            Error::Cgroup { verb, path, why } => diagnostic!(
                E_SANDBOX_CGROUP,
                operation = verb,
                path = path.display(),
                error = why
            ),
            Error::Start { what, why } => diagnostic!(E_SANDBOX_START, process = what, error = why),
            Error::Program { program, why } => diagnostic!(E_SANDBOX_PROGRAM, program, error = why),
            Error::Init { socket, why } => {
                diagnostic!(E_SANDBOX_INIT, socket = socket.display(), error = why)
            }
            Error::Silent { socket } => diagnostic!(E_SANDBOX_SILENT, socket = socket.display()),
            Error::Version { theirs, ours } => {
                diagnostic!(E_SANDBOX_VERSION::protocol_mismatch, theirs, ours)
            }
            Error::Survivors { count, path } => {
                diagnostic!(E_SANDBOX_SURVIVORS, count, path = path.display())
            }
            Error::Limit { what, why } if what == "memory" => {
                diagnostic!(E_LIMITS_APPLY::no_memory_controller, error = why)
            }
            Error::Limit { what, why } => {
                diagnostic!(E_LIMITS_APPLY::rejected, limit = what, error = why)
            }
            Error::Disk { verb, path, why } => diagnostic!(
                E_LIMITS_DISK_FILE,
                operation = verb,
                path = path.display(),
                error = why
            ),
            Error::DiskProgram { program, why } => {
                diagnostic!(E_LIMITS_DISK_PROGRAM, program, error = why)
            }
            Error::DiskDamaged { path, why } => {
                diagnostic!(E_LIMITS_DISK_DAMAGED, path = path.display(), error = why)
            }
            Error::DiskFeatures {
                path,
                component,
                features,
            } => diagnostic!(
                E_LIMITS_DISK_FEATURES,
                path = path.display(),
                component,
                features
            ),
            Error::DiskSmall { used, room } => diagnostic!(
                E_LIMITS_DISK_SMALL,
                used = mib(*used),
                available = mib(*room),
                size = (used + used / 4).div_ceil(1 << 30)
            ),
            Error::DiskRoom {
                storage,
                needed,
                free,
            } => diagnostic!(
                E_LIMITS_DISK_ROOM,
                path = storage.display(),
                needed = mib(*needed),
                free = mib(*free)
            ),
            Error::DataAbsent(path) => {
                let directory = hepto_base::shell::quote(path);
                diagnostic!(E_DATA_ABSENT, path = path.display(), directory)
            }
            Error::Volumes(error) => error.diagnostic(),
            Error::NoResolver { refused, linkable } => {
                let resolvers = refused.join(", ");
                match linkable {
                    Some(address) => diagnostic!(E_DNS_NONE::needs_host_link, resolvers, address),
                    None if refused.is_empty() => diagnostic!(E_DNS_NONE::none_listed),
                    None => diagnostic!(E_DNS_NONE::unreachable, resolvers),
                }
            }
        }
    }

    /// The `verb` of [`Error::File`] for a failure to create a mount point.
    pub(super) const MOUNT_POINT: &'static str = "create the mount point";

    /// A helper process that did not start.
    pub(super) fn start(what: &str, why: impl ToString) -> Self {
        Error::Start {
            what: what.into(),
            why: why.to_string(),
        }
    }

    /// A failed operation on a file.
    pub(super) fn file(verb: &str, path: &Path, why: impl ToString) -> Self {
        Error::File {
            verb: verb.into(),
            path: path.into(),
            why: why.to_string(),
        }
    }

    /// A failed operation on the disk image.
    pub(super) fn disk(verb: &str, path: &Path, why: impl ToString) -> Self {
        Error::Disk {
            verb: verb.into(),
            path: path.into(),
            why: why.to_string(),
        }
    }

    /// A failed operation on a cgroup.
    pub(super) fn cgroup(verb: &str, path: &Path, why: impl ToString) -> Self {
        Error::Cgroup {
            verb: verb.into(),
            path: path.into(),
            why: why.to_string(),
        }
    }
}
