//! A node's network settings, as plain data that is already validated.

use std::fmt;
use std::net::IpAddr;

use ipnet::IpNet;

use crate::bandwidth::Bandwidth;

/// The name of the uplink in every node's namespace.
pub const UPLINK: &str = "uplink";

/// The name of the node's end of the host link, the veth pair between host and node.
pub const HOST_LINK: &str = "host0";

/// The smallest path MTU, in bytes, that carries the tunnel unfragmented: the minimum tunnel MTU of
/// 1280 plus 80 bytes of headers.
pub const MIN_UNFRAGMENTED_MTU: u16 = 1360;

/// The complete network settings of a node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Settings {
    /// The namespace's name, `hepto-<cluster>.<node>`; it is pinned at `/run/netns/<namespace>`.
    pub namespace: String,
    /// The ownership marker, `hepto:<cluster>:<node>`, stored as the alias of the namespace's `lo`.
    pub marker: String,
    /// The link to the LAN and the Internet.
    pub uplink: Uplink,
    /// The tunnel's link.
    pub overlay: Overlay,
    /// Whether to create the host link, a veth pair over which host and node reach each other's
    /// addresses. A NAT uplink needs no second pair: this lets the node connect to the host through
    /// it.
    pub host_link: bool,
    /// The filter for incoming traffic.
    pub firewall: Firewall,
    /// Keeps pods off the owner's network. It has no effect without the firewall.
    pub lan_filter: Option<LanFilter>,
    /// The bandwidth limits of the uplink.
    pub bandwidth: Bandwidth,
    /// Whether bridged packets in the namespace pass through the firewall, which kube-proxy needs
    /// for pods.
    pub filter_bridges: bool,
}

/// The node's external link: a virtual link on one of the host's interfaces.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Uplink {
    /// The host interface that carries it. If it is missing, the node waits for it.
    pub parent: String,
    /// The type of virtual link.
    pub kind: UplinkKind,
    /// The MAC address of a macvlan, from [`crate::stable_address::mac_for`]; an ipvlan shares its
    /// parent's.
    pub mac: Option<[u8; 6]>,
    /// The smallest path MTU between two nodes, in bytes. A value above the parent's MTU is an
    /// error. A value from 1280 to 1359 is set on the uplink, so that outer packets are fragmented
    /// locally; otherwise the uplink uses the parent's MTU.
    pub mtu: Option<u32>,
    /// The static addresses with their prefix lengths.
    pub addresses: Vec<IpNet>,
    /// Also accept IPv6 addresses and default routers from router advertisements.
    pub auto: bool,
    /// Default routers, in order of preference within a family.
    pub gateways: Vec<Gateway>,
    /// Whether to enable `rx-udp-gro-forwarding` on the parent; it is restored on shutdown.
    pub tune: bool,
    /// With [`UplinkKind::Nat`]: the host's ports that are forwarded to the node, the mesh port
    /// among them. `addresses` and `gateways` are then empty.
    pub forwarded: Vec<OpenPort>,
}

/// The method by which the uplink shares its parent.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum UplinkKind {
    /// L2 mode, with one MAC address for host and nodes: works on Wi-Fi and with port security.
    Ipvlan,
    /// Bridge mode, with a separate MAC address.
    Macvlan,
    /// A veth pair to the host, which masquerades it behind the parent's addresses.
    Nat,
}

impl UplinkKind {
    pub(crate) fn with_article(self) -> &'static str {
        match self {
            UplinkKind::Ipvlan => "an ipvlan",
            UplinkKind::Macvlan => "a macvlan",
            UplinkKind::Nat => "a NAT",
        }
    }
}

impl fmt::Display for UplinkKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            UplinkKind::Ipvlan => "ipvlan",
            UplinkKind::Macvlan => "macvlan",
            UplinkKind::Nat => "nat",
        })
    }
}

/// A default router.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Gateway {
    /// The router's address.
    pub via: IpAddr,
    /// Treat it as directly reachable, although it is outside the prefixes of the node's addresses.
    pub onlink: bool,
}

/// The overlay link. The tunnel creates it; this crate sets its MTU, queue length and addresses.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Overlay {
    /// Its name, `hepto0`.
    pub link: String,
    /// The MTU in bytes. At least 1280, or the kernel removes all IPv6 addresses and routes.
    pub mtu: u32,
    /// The node's overlay addresses, each with the length of the whole overlay prefix, /64 and /16.
    pub addresses: Vec<IpNet>,
    /// The cluster's overlay, pod and service prefixes, which are blocked on the uplink in both
    /// directions.
    pub own: Vec<IpNet>,
}

/// The firewall settings.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Firewall {
    /// Load the table `inet hepto`.
    On {
        /// The mesh's public UDP port.
        mesh_port: u16,
        /// The gossip port, which only nodes may reach over the overlay.
        gossip_port: u16,
        /// The port from which nodes fetch the master's snapshots, restricted in the same way.
        master_snapshot_port: u16,
        /// The TCP port for volume backups, restricted in the same way on the overlay addresses.
        volume_port: u16,
        /// The UDP port for checks of ingress nodes, restricted like the volume port.
        check_port: u16,
        /// Ports of the node itself that anyone may reach.
        open: Vec<OpenPort>,
        /// The ports on which an ingress node accepts visitors; empty on other nodes.
        ingress: Vec<OpenPort>,
        /// The routers to discover with UPnP, and the local UDP port for their responses. The
        /// request is multicast, so conntrack cannot match the response.
        upnp_discovery: (Vec<IpAddr>, u16),
    },
    /// Load no rules; the operator provides a firewall.
    Off,
}

/// What the filter for the pods' traffic needs besides the addresses of the host and the node.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct LanFilter {
    /// The destinations that the owner allows.
    pub allowed: Vec<IpNet>,
    /// The DNS resolvers, which pods reach only on port 53.
    pub resolvers: Vec<IpAddr>,
    /// The router's public addresses, at which many routers show their settings to the LAN.
    pub public_addresses: Vec<IpAddr>,
}

/// A port of the node that anyone may reach.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct OpenPort {
    /// Transport protocol.
    pub proto: Proto,
    /// Port number.
    pub port: u16,
}

impl fmt::Display for OpenPort {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.proto, self.port)
    }
}

/// A transport protocol.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Proto {
    /// TCP.
    Tcp,
    /// UDP.
    Udp,
}

impl fmt::Display for Proto {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Proto::Tcp => "tcp",
            Proto::Udp => "udp",
        })
    }
}
