//! What all services know about their node and its cluster.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::sync::Mutex;

use hepto_base::Timestamp;
use hepto_base::name::NodeName;
use hepto_base::sync::lock;
use hepto_cluster_status::{ClusterStatus, Store};
use hepto_diagnostic::Diagnostic;
use hepto_kube::Kube;
use hepto_mesh::record::Datastore;
use hepto_portmap::PortMapper;
use hepto_tunnel::Tunnel;

/// Another node of the mesh.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Peer {
    /// Its name.
    pub name: NodeName,
    /// Whether this node has a session with it.
    pub is_online: bool,
    /// Its IPv4 address inside the mesh, unless another node has that.
    pub overlay_ipv4: Option<Ipv4Addr>,
    /// Its IPv6 address inside the mesh.
    pub overlay_ipv6: Ipv6Addr,
    /// The state of its etcd, according to its last record.
    pub datastore: Datastore,
}

/// The state at the time of one call.
pub struct View<'a> {
    /// Those that the tunnel has a key for.
    pub peers: Vec<Peer>,
    /// This node's IPv4 address inside the mesh.
    pub overlay_ipv4: Ipv4Addr,
    /// Its IPv6 address inside the mesh.
    pub overlay_ipv6: Ipv6Addr,
    /// The usable addresses of the uplink. In NAT mode, they are the host's.
    pub uplink_addresses: &'a [IpAddr],
    /// `None` without k3s. It is replaced when the node's role changes.
    pub kube: Option<&'a Kube>,
    /// Whether the node's k3s is ready.
    pub is_k3s_ready: bool,
    /// Whether its owner has paused it.
    pub is_paused: bool,
    /// Why this master has stayed with SQLite, although there are several.
    pub migration_failure: Option<&'a Diagnostic>,
    /// `None` if the node requests no port mappings.
    pub port_mapper: Option<&'a PortMapper>,
    /// The data path.
    pub tunnel: &'a Tunnel,
    /// The last summary of every node.
    pub summaries: &'a Mutex<Store>,
}

impl View<'_> {
    /// Returns the number of peers that are online.
    pub fn online_count(&self) -> usize {
        self.peers.iter().filter(|peer| peer.is_online).count()
    }

    /// Returns what `cluster status` shows, without any request; `None` just after the start.
    pub fn cluster_status(&self) -> Option<ClusterStatus> {
        lock(self.summaries).status(Timestamp::now())
    }
}
