//! The node's inside: mount, pid, uts, ipc and cgroup namespaces beside its network, with our own
//! init as PID 1.
//!
//! Three processes, so that nothing forks without exec and no thread changes its namespaces:
//! the supervisor (`handle.rs`: what `run` holds), `hepto-node sandbox` (`launch.rs`: enters the network,
//! makes cgroup and namespaces, starts init, ends) and `hepto-node init` (`init.rs`: mounts, reaps, starts
//! the programs, owns their output). init outlives the supervisor; a supervisor always meets it
//! the same way, by its socket, whether it started it or found it.
//!
//! It knows nothing of k3s but where its files lie.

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
mod messages;
mod mount;
mod mountpoint;
mod network;
mod program_log;
mod teardown;
pub mod wg_folder;

use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

pub use connection::{enter, lives, programs, understands};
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
pub use mount::{Remounts, enter_beside, enter_network, mask};

/// init's socket in the run directory.
const SOCKET: &str = "init.sock";

/// What of the node's folder appears where inside: (folder in `<storage>/<node>`, path in the node).
///
/// These are the places where k3s, kubelet and CNI keep state; everything below is the node's own
/// and survives a stop.
pub const BINDS: [(&str, &str); 7] = [
    ("rancher", "/var/lib/rancher/k3s"),
    ("kubelet", "/var/lib/kubelet"),
    ("cni", "/var/lib/cni"),
    ("log", "/var/log"),
    ("etc-rancher", "/etc/rancher"),
    ("etc-cni", "/etc/cni"),
    ("opt-cni", "/opt/cni"),
];

/// Where on the host a file lies that the node sees at `inside`; `None` when it is not under [`BINDS`].
///
/// `directory` is `<storage>/<node>`.
pub fn outside(directory: &Path, inside: &Path) -> Option<PathBuf> {
    BINDS.iter().find_map(|(folder, target)| {
        Some(
            directory
                .join(folder)
                .join(inside.strip_prefix(target).ok()?),
        )
    })
}

/// What a sandbox is made from.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Settings {
    /// The cluster's name.
    pub cluster: String,
    /// The node's name, its hostname inside.
    pub node: String,
    /// The node's own folder, `<storage>/<node>`.
    pub directory: PathBuf,
    /// The storage: hidden from the node but for `data` and `visible`.
    pub storage: PathBuf,
    /// The operator's data folders, at the same path inside.
    pub data: Vec<PathBuf>,
    /// The pinned network namespace, `/run/netns/hepto-<cluster>.<node>`.
    pub netns: PathBuf,
    /// `/run/hepto/<cluster>.<node>`: init's socket, hosts, resolv.conf and what cleaning up needs.
    pub run_directory: PathBuf,
    /// The first contents of /etc/hosts.
    pub hosts: String,
    /// The contents of /etc/resolv.conf.
    pub resolv_conf: String,
    /// Files and folders that are masked inside, such as [`mask`] of each key file.
    pub hidden: Vec<PathBuf>,
    /// Files and folders shown read-only although they lie under something hidden, such as the programs of the storage.
    pub visible: Vec<PathBuf>,
    /// What everything in the node may use together.
    #[serde(default)]
    pub limits: Limits,
    /// Our own program, started again as `sandbox` and `init`; `/proc/self/exe` but in tests.
    pub executable: PathBuf,
}

/// A program for init to start.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Program {
    /// By what it is signalled and reported; one program of an id at a time.
    pub id: String,
    /// Path (as the node sees it) and arguments.
    pub argv: Vec<String>,
    /// The whole environment: nothing is inherited. Start from [`environment`].
    pub env: Vec<(String, String)>,
    /// Whether it gets a NOTIFY_SOCKET (sd_notify(3)) whose messages become [`Event::Notify`].
    pub notify: bool,
    /// Where inside its output goes, such as `/var/log/k3s.log`: rotated at 8 MiB, three old ones kept.
    pub log: PathBuf,
}

/// How a program ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Status {
    /// By exit, with this code.
    Code(i32),
    /// By this signal.
    Signal(i32),
}

/// What a sandbox tells its supervisor.
///
/// After [`Sandbox::start_or_adopt`] on a running init, the same events come first that led to its present
/// state, so a supervisor that adopts needs no second path: `Spawned` for each program, then `Notify` with
/// what it last said, then `Exited` if it has ended.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Event {
    /// A program runs.
    Spawned {
        /// Which.
        id: String,
        /// Its pid inside; [`Sandbox::host_pid`] translates.
        pid: i32,
    },
    /// A program could not be started.
    Failed {
        /// Which.
        id: String,
        /// Why.
        error: Error,
    },
    /// A program ended and was reaped; its id is free again.
    Exited {
        /// Which.
        id: String,
        /// The pid that it had inside.
        pid: i32,
        /// How.
        status: Status,
    },
    /// A program wrote to its NOTIFY_SOCKET: `KEY=value` lines.
    Notify {
        /// Which.
        id: String,
        /// The lines.
        text: String,
    },
    /// init is gone, and with it every process of the node. [`Sandbox::stop`] removes the rest.
    InitGone,
}

/// Whether this machine has cgroups of version 1, or both: then no node has version 2 alone.
pub fn has_cgroup_v1() -> bool {
    !Path::new("/sys/fs/cgroup/cgroup.controllers").exists()
}

/// Whether a process of this machine may lower its `oom_score_adj` (CAP_SYS_RESOURCE).
///
/// Without it runc fails every pod, until containerd has `restrict_oom_score_adj = true`.
pub fn can_lower_oom_score() -> bool {
    has_cap_sys_resource()
}

fn has_cap_sys_resource() -> bool {
    const CAP_SYS_RESOURCE: u32 = 24; // capability.h
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    let effective = status.lines().find_map(|line| line.strip_prefix("CapEff:"));
    effective
        .and_then(|hex| u64::from_str_radix(hex.trim(), 16).ok())
        .is_some_and(|set| set >> CAP_SYS_RESOURCE & 1 == 1)
}
