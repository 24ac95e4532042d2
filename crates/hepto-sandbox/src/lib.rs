//! The node's sandbox: mount, PID, UTS, IPC and cgroup namespaces alongside its network namespace,
//! with our own init as PID 1.
//!
//! There are three processes, so that nothing forks without exec and no thread changes its
//! namespaces:
//! - the supervisor (`handle.rs`), which is `hepto-node run`;
//! - `hepto-node sandbox` (`launch.rs`), which enters the network namespace, creates the cgroups
//!   and the other namespaces, starts init and exits;
//! - `hepto-node init` (`init.rs`), which mounts, reaps, starts programs and owns their output.
//!
//! init outlives the supervisor. A supervisor always connects through init's socket, whether it
//! started init or adopts a running one.
//!
//! The crate knows nothing about k3s except where its files are.

pub mod async_fd;
mod cgroup;
mod cleanup_record;
mod connection;
pub mod disk;
mod environment;
mod error;
mod etc_files;
mod handle;
mod inherited_fds;
mod init;
mod launch;
pub mod limits;
mod log_rotation;
mod messages;
mod mount;
mod mountpoint;
mod network;
mod node_cgroups;
mod teardown;
mod volume_error;
pub mod wg_folder;

use std::path::{Path, PathBuf};

use rustix::thread::{CapabilitySet, capabilities};
use serde::{Deserialize, Serialize};

pub use connection::{check_protocol_version, enter, is_running, programs};
pub use environment::{environment, find_program};
pub use error::Error;
pub use etc_files::{
    HOSTS, HostAddresses, RESOLV_CONF, hosts, nameservers, resolv_conf, write_hosts, write_network,
    write_resolv_conf,
};
pub use handle::{Sandbox, cleanup};
pub use init::init;
pub use launch::sandbox;
pub use limits::Limits;
pub use log_rotation::LogFile;
pub use mount::{Remounts, enter_kubectl_view, enter_network, mask};
pub use node_cgroups::NodeCgroups;

/// init's socket in the run directory.
const SOCKET: &str = "init.sock";

/// The node's bind mounts: (directory in `<storage>/<node>`, path in the sandbox).
///
/// k3s, kubelet and CNI keep their state here. The content is private to the node and survives a
/// stop.
pub const BINDS: [(&str, &str); 7] = [
    ("rancher", "/var/lib/rancher/k3s"),
    ("kubelet", "/var/lib/kubelet"),
    ("cni", "/var/lib/cni"),
    ("log", "/var/log"),
    ("etc-rancher", "/etc/rancher"),
    ("etc-cni", "/etc/cni"),
    ("opt-cni", "/opt/cni"),
];

/// Translates a path in the sandbox to the host. Returns `None` if it is not under [`BINDS`].
///
/// `directory` is `<storage>/<node>`.
pub fn host_path(directory: &Path, inside: &Path) -> Option<PathBuf> {
    BINDS
        .iter()
        .find_map(|(dir, target)| Some(directory.join(dir).join(inside.strip_prefix(target).ok()?)))
}

/// The configuration of a sandbox.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Settings {
    /// The cluster's name.
    pub cluster: String,
    /// The node's name, which is also its hostname.
    pub node: String,
    /// The node directory, `<storage>/<node>`.
    pub directory: PathBuf,
    /// The storage directory. Hidden from the node, except for `data` and `visible`.
    pub storage: PathBuf,
    /// The user's data directories, mounted at the same paths in the sandbox.
    pub data: Vec<PathBuf>,
    /// The pinned network namespace, `/run/netns/hepto-<cluster>.<node>`.
    pub netns: PathBuf,
    /// `/run/hepto/<cluster>.<node>`: holds init's socket, hosts, resolv.conf and the cleanup
    /// record.
    pub run_directory: PathBuf,
    /// The initial contents of /etc/hosts.
    pub hosts: String,
    /// The contents of /etc/resolv.conf.
    pub resolv_conf: String,
    /// Files and directories to mask in the sandbox, such as the [`mask`] of each key file.
    pub hidden: Vec<PathBuf>,
    /// Files and directories to expose read-only although they are under a hidden path, such as the
    /// programs in the storage directory.
    pub visible: Vec<PathBuf>,
    /// Resource limits for the node as a whole.
    #[serde(default)]
    pub limits: Limits,
    /// The result of [`disk::prepare`].
    #[serde(default)]
    pub volumes: disk::VolumeMounts,
    /// The program to re-execute as `sandbox` and `init`: `/proc/self/exe`, except in tests.
    pub executable: PathBuf,
}

/// A program for init to start.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Program {
    /// Identifies the program in signals and events. Only one program per ID can run at a time.
    pub id: String,
    /// Path in the sandbox, followed by the arguments.
    pub argv: Vec<String>,
    /// The complete environment: nothing is inherited. Start from [`environment`].
    pub env: Vec<(String, String)>,
    /// Whether it gets a NOTIFY_SOCKET (sd_notify(3)) whose messages become [`Event::Notify`].
    pub notify: bool,
    /// Log file in the sandbox, such as `/var/log/k3s.log`. Rotated at 8 MiB; three old files are
    /// kept.
    pub log: PathBuf,
}

/// A program's exit status.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Status {
    /// Exited with this code.
    Code(i32),
    /// Killed by this signal.
    Signal(i32),
}

/// A notification from the sandbox to its supervisor.
///
/// When [`Sandbox::start_or_adopt`] adopts a running init, the events that led to its current state
/// are replayed first, so adoption needs no separate code path: `Spawned` for each program, then
/// `Notify` with its latest values, then `Exited` if it has exited.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Event {
    /// A program was started.
    Spawned {
        /// The program's [`Program::id`].
        id: String,
        /// Its PID in the sandbox; [`Sandbox::host_pid`] translates it.
        pid: i32,
    },
    /// A program could not be started.
    Failed {
        /// The program's [`Program::id`].
        id: String,
        /// The cause, an [`Error::Program`].
        error: Error,
    },
    /// A program exited and was reaped; its ID can be reused.
    Exited {
        /// The program's [`Program::id`].
        id: String,
        /// The PID that it had in the sandbox.
        pid: i32,
        /// Its exit code or fatal signal.
        status: Status,
    },
    /// A program wrote to its NOTIFY_SOCKET.
    Notify {
        /// The program's [`Program::id`].
        id: String,
        /// `KEY=value` lines.
        text: String,
    },
    /// init has exited, which kills every process of the node. [`Sandbox::stop`] removes the rest.
    InitGone,
}

/// Whether this machine uses cgroup v1 or hybrid mode, in which case no node has pure v2.
pub fn has_cgroup_v1() -> bool {
    !Path::new("/sys/fs/cgroup/cgroup.controllers").exists()
}

/// Whether processes on this machine may lower their `oom_score_adj` (CAP_SYS_RESOURCE).
///
/// If not, runc fails every pod unless containerd has `restrict_oom_score_adj = true`.
pub fn can_lower_oom_score() -> bool {
    has_cap_sys_resource()
}

fn has_cap_sys_resource() -> bool {
    capabilities(None).is_ok_and(|sets| sets.effective.contains(CapabilitySet::SYS_RESOURCE))
}
