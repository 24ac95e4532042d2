//! The plain data that the caller provides.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::{Duration, SystemTime};

use hepto_base::name::NodeName;

/// What the node's k3s runs as.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Role {
    /// Has an API server and the admin certificate.
    Master,
    /// Has only the kubelet's permissions (Node authorizer and NodeRestriction).
    Agent,
}

/// Files for mutual TLS. They need not exist yet, and are read again when they change.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Credentials {
    /// CA certificate that signed the server's certificate (PEM).
    pub ca_file: PathBuf,
    /// Client certificate and its chain (PEM).
    pub certificate: PathBuf,
    /// Client private key (PEM).
    pub key: PathBuf,
}

/// A node and its access to Kubernetes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Target {
    /// Decides what the node may read, and which controllers it runs.
    pub role: Role,
    /// The node's name in Kubernetes.
    pub node: String,
    /// The node directory, `<storage>/<node>`.
    pub directory: PathBuf,
    /// A master's own API server, or the proxy of an agent's k3s.
    pub local_api: SocketAddr,
    /// The admin's on a master, the kubelet's on an agent.
    pub credentials: Credentials,
}

/// The state of the node's own k3s.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum K3sState {
    /// Not running. Nothing is watched.
    #[default]
    Stopped,
    /// Running, but the local probe has not passed yet, or fails.
    Running,
    /// The local probe passes. Controllers run only in this state.
    Healthy,
    /// The node is being drained before a stop.
    Stopping,
    /// Stopped by the owner since this time.
    Paused(SystemTime),
}

/// Names of the nodes that currently share a home.
pub type Home = BTreeSet<NodeName>;

/// What this node knows from the mesh.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct MeshView {
    /// The configured masters, in the order of the config. May include this node.
    pub masters: Vec<Master>,
    /// The reachable homes, including this node's. Empty until they are known.
    pub homes: Vec<Home>,
    /// Names that the operator has removed from the cluster.
    pub removed: BTreeSet<NodeName>,
    /// The identity that holds each name. An accepted identity counts even before it connects.
    pub identities: BTreeMap<NodeName, [u8; 32]>,
    /// The last complete measurement for every peer, by name. `None` before the first one.
    pub path_metrics: Option<BTreeMap<NodeName, PathMetrics>>,
}

/// A configured master.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Master {
    /// The node's name.
    pub name: NodeName,
    /// Its API server on the overlay, if the mesh knows the node.
    pub api: Option<SocketAddr>,
    /// The mesh reaches it.
    pub is_live: bool,
    /// It announces that its k3s is ready.
    pub is_serving: bool,
}

/// Recent measurements of the path to another node.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct PathMetrics {
    /// Minimum RTT. Longer samples include queueing delay.
    pub rtt: Option<Duration>,
    /// Peak receive rate in bits per second.
    pub peak_receive_rate: u64,
}
