//! The node's TOML config: parsed and validated once, then used as plain structs.
//!
//! `load` reads the file and `file` defines its raw structure. `syntax` reports syntax and type
//! errors, and `check` semantic errors. `diagnostic` renders both, and `mention` formats the
//! settings that they refer to. No unvalidated value leaves this crate. [`secret_file`] reads and writes
//! the key files that a config names, [`text_file`] decodes hand-edited files, and [`paths`]
//! locates a node's files on its host.
//!
//! Start reading at [`Config`] and `template.toml`, then `check/mod.rs`.

mod anchor;
mod check;
mod config_path;
mod ddns;
mod defaults;
mod diagnostic;
mod difference;
mod file;
pub mod former_keys;
mod load;
pub mod master_state;
mod masters;
mod mention;
mod network;
mod node_info;
mod owner_settings;
pub mod paths;
pub mod secret_file;
mod shared_settings;
mod show;
mod syntax;
mod text;
pub mod text_file;

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::LazyLock;
use std::time::Duration;

use hepto_age::Recipient;
use hepto_base::name::{ClusterName, NodeName};
use hepto_base::units;
use hepto_k3s_settings::source;
use hepto_mesh::address::Prefixes;
use hepto_mesh::key_derivation::{AgentKey, ClusterKey, OverlayKey};
use ipnet::IpNet;

use crate::paths::RunDirectory;

pub use anchor::{anchor_text, literal_anchor};
pub use check::{
    MIN_MASTER_MEMORY, check_portable, check_portable_with, default_ipv4_networks,
    describe_interfaces,
};
pub use config_path::{config_path, is_same_file};
pub use ddns::Ddns;
pub use defaults::{DEFAULT_PORT, DEFAULT_STORAGE};
pub use diagnostic::{Report, Severity, Source, SpannedDiagnostic};
pub use difference::{ComparedNode, Comparison};
pub use file::File;
pub use hepto_rpc::{DATAGRAM_PORT, LINE_PORT, STREAM_PORT};
pub use load::{
    host_errors, key_files, read, read_before_keys, read_from_copy, read_lenient, read_shared,
};
pub use masters::Masters;
pub use mention::Mention;
pub use network::{Bursts, FirewallMode, Gateway, LanAccess, Mode, Network, OpenPort, Protocol};
pub use node_info::NodeInfo;
pub use owner_settings::renew;
pub use shared_settings::{SETTINGS, SharedSettings};
pub use show::EffectiveConfig;
pub use text::{masters_in, read as read_text, read_table};

/// The output of `config default`: every key with a description. It is a valid config apart from
/// its placeholders.
pub static DEFAULT: LazyLock<String> =
    LazyLock::new(|| include_str!("template.toml").replace("K3S_VERSION", default_k3s()));

/// The k3s release of a new cluster.
pub fn default_k3s() -> &'static str {
    hepto_k3s_settings::pins::get("K3S")
}

/// The gossip port inside the overlay, TCP and UDP. It is fixed because all nodes must agree on it.
pub const GOSSIP_PORT: u16 = 7947;

/// The TCP ports that an ingress node opens to visitors: HTTP and HTTPS.
pub const INGRESS_PORTS: [u16; 2] = [80, 443];

/// Tunnel overhead per packet, in bytes: IPv6 40, UDP 8, WireGuard 32.
const TUNNEL_OVERHEAD: u16 = 80;

/// The minimum IPv6 MTU (RFC 8200 §5), in bytes.
const IPV6_MINIMUM_MTU: u16 = 1280;

/// A validated configuration.
#[derive(Debug)]
pub struct Config {
    /// The config file, as returned by [`config_path()`].
    pub path: PathBuf,
    /// The file that the text was read from: `path`, or its copy from before a failed reload.
    pub text_path: PathBuf,
    /// `[node]`.
    pub node: Node,
    /// `[network]`.
    pub network: Network,
    /// `[cluster]`.
    pub cluster: Cluster,
    /// `[mesh]`.
    pub mesh: Mesh,
    /// `[snapshot]`.
    pub snapshot: MasterSnapshotSettings,
    /// `[backup]`.
    pub backup: Backup,
    /// `[k3s]`; `None` with `enabled = false`, which runs the mesh without a sandbox.
    pub k3s: Option<K3s>,
    /// `[limits]`.
    pub limits: Limits,
    /// `[metrics]`.
    pub metrics: Metrics,
    /// `[ddns]`; `None` if the section is absent or empty.
    pub ddns: Option<Ddns>,
    /// `[ingress]`.
    pub ingress: Ingress,
}

/// The node's name and storage.
#[derive(Debug)]
pub struct Node {
    /// The node's name in the overlay and in Kubernetes.
    pub name: NodeName,
    /// An existing, writable directory that contains `<storage>/<name>`.
    pub storage: PathBuf,
    /// Existing host directories that pods see at the same path.
    pub data: Vec<PathBuf>,
    /// Whether volumes are kept in an image where the disk has no reflinks.
    pub volume_image: bool,
    /// The parent of [`Config::bulk_directory`]. Its disk may be unmounted.
    pub bulk_storage: Option<PathBuf>,
}

/// Settings shared by all nodes.
#[derive(Debug)]
pub struct Cluster {
    /// The cluster's name.
    pub name: ClusterName,
    /// The nodes that run the k3s server. [`master_state`] may override those in the file.
    pub masters: Masters,
    /// Nodes with stable addresses, possibly including this one.
    pub anchors: Vec<Anchor>,
    /// The key that secures the mesh.
    pub overlay_key: OverlayKey,
    /// The overlay prefixes from which node addresses are derived. The pod and service networks
    /// count as inner networks.
    pub prefixes: Prefixes,
    /// Pod networks: IPv4, then IPv6.
    pub pod_cidrs: Vec<IpNet>,
    /// Service networks: IPv4, then IPv6.
    pub service_cidrs: Vec<IpNet>,
    /// Fingerprint of the identity that controls membership. If `None`, the masters' identities do.
    pub operator: Option<[u8; 20]>,
    /// The key files, which must be hidden from pods along with their directories.
    pub key_files: KeyFiles,
}

/// Paths of the key files, as written in the config.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct KeyFiles {
    /// `cluster.overlay_key_file`.
    pub overlay: PathBuf,
    /// `cluster.cluster_key_file`.
    pub cluster: Option<PathBuf>,
    /// `cluster.agent_key_file`.
    pub agent: Option<PathBuf>,
}

impl KeyFiles {
    /// Iterates over the paths that are set.
    pub fn paths(&self) -> impl Iterator<Item = &Path> {
        let all = [
            Some(&self.overlay),
            self.cluster.as_ref(),
            self.agent.as_ref(),
        ];
        all.into_iter().flatten().map(PathBuf::as_path)
    }
}

/// The stable address of a node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Anchor {
    /// A DNS name, or an IP address without brackets.
    pub host: String,
    /// The anchor's mesh port, never 0.
    pub port: u16,
}

/// The overlay network.
#[derive(Debug)]
pub struct Mesh {
    /// The node's only public UDP port.
    pub port: u16,
    /// Public addresses and ports that are forwarded to this node.
    pub endpoints: Vec<SocketAddr>,
    /// Whether to request a port mapping from the home's router.
    pub open_port: bool,
    /// Relay policy.
    pub relay: Relay,
}

/// Whether this node relays traffic between other nodes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Relay {
    /// Relays if this node is an anchor.
    Auto,
    /// Never relays.
    Off,
    /// Relays without a rate limit.
    On,
    /// Relays at up to this many bits per second.
    Limited(u64),
}

/// Settings for snapshots, which a master creates and stores locally and on agents.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MasterSnapshotSettings {
    /// The snapshot interval; `None` means on request only.
    pub every: Option<Duration>,
    /// The public key to which snapshots are encrypted. Without it, none are created.
    pub recipient: Option<Recipient>,
    /// The number of snapshots that this node keeps.
    pub keep: usize,
    /// Their maximum total size, in bytes.
    pub space: u64,
    /// The number of agents that receive a copy of the latest snapshot.
    pub agents: usize,
    /// The transfer rate limit, in bytes per second.
    pub rate: u64,
}

/// Settings for volume backups.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Backup {
    /// The space offered for other nodes' volumes, in bytes; 0 if none is offered.
    pub space: u64,
    /// The directory of the repositories. The default is inside the node's directory and may not
    /// exist yet. Any other must never be created, because its disk may be unmounted.
    pub directory: PathBuf,
    /// The entries of `node.data` that are backed up, sorted.
    pub include: Vec<PathBuf>,
}

impl Backup {
    /// Parses a value of `backup.space` into bytes. Sizes below 1M other than 0 are rejected,
    /// because they almost always lack their unit.
    ///
    /// # Errors
    /// The text is not such a size.
    pub fn parse_space(text: &str) -> Result<u64, units::ParseError> {
        let bytes = units::parse_size(text)?;
        if (1..1 << 20).contains(&bytes) {
            return Err(units::ParseError::Size);
        }
        Ok(bytes)
    }
}

/// Whether visitors reach the cluster's websites through this node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Ingress {
    /// Whether the owner has opted in, which opens [`INGRESS_PORTS`].
    pub enabled: bool,
}

/// The k3s release and its arguments.
#[derive(Debug)]
pub struct K3s {
    /// The source of the k3s binary.
    pub source: source::Source,
    /// An image archive to import before pods start.
    pub images: Option<source::Archive>,
    /// The k3s token: the cluster key on a master, the agent key elsewhere.
    pub secret: ClusterSecret,
    /// Additional arguments for k3s, passed unchanged.
    pub args: Vec<String>,
    /// The timeout for draining the node when it stops.
    pub drain: Duration,
    /// The time allowed for a new k3s version to become ready before it is rolled back.
    pub upgrade_timeout: Duration,
    /// Whether the owner has opted in to `cluster upgrade`.
    pub cluster_upgrades: bool,
}

/// Limits on the node's use of the host's resources; `None` means unlimited.
#[derive(Debug, Default, Clone, PartialEq, Eq)]
pub struct Limits {
    /// Memory of init, k3s and pods, in bytes.
    pub memory: Option<u64>,
    /// CPU of init, k3s and pods, in millicores.
    pub cpu: Option<u32>,
    /// Processes and threads of init, k3s and pods.
    pub pids: Option<u32>,
    /// Disk space for images, containers, volumes and logs, in bytes.
    pub disk: Option<u64>,
    /// Uplink egress rate, in bits per second.
    pub up: Option<u64>,
    /// Uplink ingress rate, in bits per second.
    pub down: Option<u64>,
    /// Whether the node lowers its rate while the Internet connection is congested.
    pub auto_shaping: bool,
}

/// A metrics endpoint in addition to the socket in the run directory.
#[derive(Debug, Default, Clone, PartialEq, Eq)]
pub struct Metrics {
    /// A host address and a non-zero TCP port.
    pub listen: Option<SocketAddr>,
}

/// The k3s token, by role.
#[derive(Debug)]
pub enum ClusterSecret {
    /// The cluster key, from which the agent key is derived.
    Master(ClusterKey),
    /// The agent key only.
    Agent(AgentKey),
}

impl Config {
    /// The node's own directory in `node.bulk_storage`, named `<cluster>.<node>`.
    pub fn bulk_directory(&self) -> Option<PathBuf> {
        let name = format!("{}.{}", self.cluster.name, self.node.name);
        Some(self.node.bulk_storage.as_ref()?.join(name))
    }

    /// Whether this node runs the k3s server.
    pub fn is_master(&self) -> bool {
        self.cluster.masters.contains(&self.node.name)
    }

    /// The MTU of `hepto0`, in bytes. It never falls below the IPv6 minimum, even if outer packets
    /// must then be fragmented.
    pub fn tunnel_mtu(&self) -> u16 {
        tunnel_mtu(self.network.mtu)
    }

    fn run(&self) -> RunDirectory {
        RunDirectory::new(self.cluster.name.as_str(), self.node.name.as_str())
    }

    /// `CLUSTER.NODE`, which is unique among the nodes on this host.
    pub fn instance(&self) -> String {
        self.run().name()
    }

    /// The name of the network namespace in `/run/netns`.
    pub fn namespace(&self) -> String {
        self.run().namespace_name()
    }

    /// The directory for the sockets and PID of the running node.
    pub fn run_directory(&self) -> PathBuf {
        self.run().path
    }

    /// `<storage>/<name>`, which holds all persistent state.
    pub fn node_directory(&self) -> PathBuf {
        self.node.storage.join(self.node.name.to_string())
    }
}

/// Computes the MTU of `hepto0` from `network.mtu`, in bytes, clamped to the IPv6 minimum.
fn tunnel_mtu(mtu: u16) -> u16 {
    mtu.saturating_sub(TUNNEL_OVERHEAD).max(IPV6_MINIMUM_MTU)
}

/// Returns a key's line from the default file: `network.mtu` gives `mtu = 1400`.
pub fn example(path: &str) -> Option<&'static str> {
    let (section, key) = path.split_once('.')?;
    let header = format!("[{section}]");
    let body = DEFAULT.lines().skip_while(|line| *line != header).skip(1);
    let mut body = body.take_while(|line| !line.starts_with('['));
    body.find_map(|line| {
        let line = line.strip_prefix('#').unwrap_or(line);
        let (name, _) = line.split_once(" = ")?;
        (name == key).then_some(line)
    })
}

/// Like [`example`], formatted as a [mention].
fn example_line(path: &str) -> Option<String> {
    let (section, _) = path.split_once('.')?;
    Some(format!("`{section}.{}`", example(path)?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn examples_come_from_the_default_file() {
        assert_eq!(example("network.mtu"), Some("mtu = 1400"));
        assert_eq!(example("mesh.port"), Some("port = 51820"));
        assert_eq!(example("node.port"), None);
    }
}
