//! Supervision of k3s: its configuration, its lifecycle, and the node's readiness.
//!
//! [`Lifecycle`] is a pure state machine and the only place that decides whether k3s runs, and
//! which version. [`argument`] renders k3s's configuration. [`Supervisor`] executes the decisions
//! in the node's sandbox. It never spawns k3s as its own child, so k3s keeps running when the
//! supervisor exits. Requests to the cluster are left to [`hepto_kube`].

pub mod acquire;
mod api_request;
pub mod api_target;
mod bolt;
pub mod certificate_expiry;
pub mod cluster_reset;
pub mod config_files;
mod containerd;
pub mod datastore;
pub mod datastore_guard;
pub mod datastore_size;
pub mod defragmentation;
pub mod etcd_members;
pub mod etcd_snapshot;
pub mod etcd_version;
mod etcd_wal;
mod exit_reason;
pub mod ha;
mod host_arguments;
mod last_logged_error;
pub mod lifecycle;
pub mod migration;
pub mod new_keys;
mod no_proxy;
mod path_overrides;
pub mod paths;
pub mod pod_check;
mod protobuf;
mod prune_unpacked;
pub mod readiness_probe;
mod repair;
pub mod scheduled_restart;
mod settings;
mod supervisor;
pub mod unpacking;
pub mod upgrade;
pub mod version;

use std::io;
use std::path::{Path, PathBuf};

use hepto_diagnostic::{Diagnostic, diagnostic, impl_error};
pub use hepto_k3s_settings::{Role, argument, role_args, server_settings};

pub use self::argument::{Arguments, Join};
pub use self::lifecycle::{Lifecycle, State};
pub use self::repair::request_image_reset;
pub use self::settings::{Secret, Settings};
pub use self::supervisor::{
    Report, Started, Supervisor, cluster_unavailable, ha_conversion_pending, master_unreachable,
};

/// Program ID of k3s in the sandbox.
const PROGRAM_ID: &str = "k3s";
/// Sandbox path of k3s's output.
const LOG_PATH: &str = "/var/log/k3s.log";

/// Failure to supervise k3s.
#[derive(Debug)]
pub enum Error {
    /// A file that k3s needs could not be written.
    File {
        /// The failed operation, phrased to follow "cannot".
        verb: &'static str,
        /// Host path of the affected file.
        path: PathBuf,
        /// Underlying OS error.
        source: io::Error,
    },
}

impl Error {
    fn file(verb: &'static str, path: &Path, source: io::Error) -> Self {
        Error::File {
            verb,
            path: path.to_owned(),
            source,
        }
    }

    /// Returns the message and its fix.
    pub fn diagnostic(&self) -> Diagnostic {
        match self {
            Error::File { verb, path, source } => diagnostic!(
                E_K3S_FILE::io,
                operation = verb,
                path = path.display(),
                error = source
            ),
        }
    }
}

impl_error!(Error);
