//! The two inputs of a plan: the [`Observed`] and the [`Desired`] state.

use std::collections::BTreeMap;
use std::fmt;
use std::net::IpAddr;

use ipnet::{IpNet, Ipv4Net, Ipv6Net};

use crate::bandwidth::{Direction, Rates};
use crate::firewall::Loaded;
use crate::settings::{Gateway, UplinkKind};

/// A link as reported by the kernel.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Link {
    /// Its index, unique within its namespace.
    pub index: u32,
    /// The primary name.
    pub name: String,
    /// The altnames (Linux 5.5).
    pub altnames: Vec<String>,
    /// The link type.
    pub kind: Kind,
    /// Its MTU in bytes.
    pub mtu: u32,
    /// The transmit queue length, in packets.
    pub txqueuelen: u32,
    /// The MAC address, if the hardware address has six bytes.
    pub mac: Option<[u8; 6]>,
    /// Administratively up (`IFF_UP`).
    pub up: bool,
    /// The link has a carrier (`IFF_LOWER_UP`).
    pub carrier: bool,
    /// The index of the parent link or veth peer, in that link's namespace.
    pub lower: Option<u32>,
    /// The lower link is in another namespace.
    pub lower_in_other_netns: bool,
    /// The index of the link that it is a port of.
    pub master: Option<u32>,
    /// Its master takes all its incoming traffic: a bridge, bond or team.
    pub is_enslaved: bool,
    /// Free text (`IFLA_IFALIAS`), used to record ownership.
    pub alias: Option<String>,
    /// The interface identifier for SLAAC addresses, if one is set.
    pub token: Option<[u8; 8]>,
}

impl Link {
    /// Whether `name` is the primary name or an altname.
    pub fn has_name(&self, name: &str) -> bool {
        self.name == name || self.altnames.iter().any(|other| other == name)
    }
}

/// The link types that this crate distinguishes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    /// An ipvlan.
    Ipvlan {
        /// In L2 mode.
        l2: bool,
    },
    /// A macvlan.
    Macvlan {
        /// In bridge mode.
        bridge: bool,
    },
    /// A bridge.
    Bridge,
    /// An end of a veth pair.
    Veth,
    /// A TUN or TAP.
    Tun,
    /// Anything else.
    Other,
}

/// An address as reported by the kernel.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Address {
    /// The index of its link.
    pub link: u32,
    /// The address with its prefix length.
    pub net: IpNet,
    /// Duplicate address detection is still running (RFC 4862).
    pub tentative: bool,
    /// Duplicate address detection failed.
    pub duplicate: bool,
    /// Not to be used for new connections.
    pub deprecated: bool,
    /// `None` for a permanent address; SLAAC addresses have a lifetime.
    pub lifetime: Option<Lifetime>,
}

/// Timestamps of an address with a finite lifetime, in 1/100 s on a clock that may wrap (`cstamp`
/// and `tstamp` of the kernel's `struct ifa_cacheinfo`).
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Lifetime {
    /// The time at which it was added.
    pub created: u32,
    /// The time at which it was last advertised or modified.
    pub updated: u32,
}

impl Address {
    /// Whether other machines can reach it: not link-local, loopback or a duplicate.
    pub(crate) fn is_global(&self) -> bool {
        let address = self.net.addr();
        !self.duplicate && !is_link_local(address) && !address.is_loopback()
    }
}

/// A route of the main table.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Route {
    /// The destination prefix.
    pub destination: IpNet,
    /// The next hop; `None` if the destination is on-link.
    pub gateway: Option<IpAddr>,
    /// The gateway is on-link, although it is outside the prefixes of all addresses.
    pub onlink: bool,
    /// Its metric; the lowest wins.
    pub metric: u32,
    /// The index of its link.
    pub link: u32,
    /// The preferred source address; the kernel chooses if `None`.
    pub source: Option<IpAddr>,
    /// The creator of the route.
    pub origin: Origin,
}

/// The creator of a route, derived from its routing protocol.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Origin {
    /// An administrator or a program such as this one.
    Static,
    /// The kernel, from a router advertisement.
    Advertised,
    /// The kernel along with an address, or a routing daemon.
    Other,
}

impl fmt::Display for Route {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.destination)?;
        match self.gateway {
            Some(gateway) => write!(f, " via {gateway}"),
            None => Ok(()),
        }
    }
}

/// The desired state of a node's network.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Desired {
    /// Namespace-wide sysctls: path below `/proc/sys`, and value.
    pub sysctls: Vec<(String, String)>,
    /// The digest of the firewall rules; `None` if the firewall is turned off.
    pub firewall: Option<Loaded>,
    /// `None` while only the namespace itself is being set up.
    pub uplink: Option<DesiredUplink>,
    /// The tunnel's link.
    pub overlay: DesiredOverlay,
    /// The veth pair between host and node, if enabled.
    pub host_link: Option<DesiredHostLink>,
    /// The host's end of the uplink, in NAT mode.
    pub nat: Option<DesiredNat>,
    /// The bandwidth limits, rounded as the kernel stores them.
    pub rates: Rates,
}

/// The desired state of the uplink.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DesiredUplink {
    /// The configured name of the host's interface.
    pub parent: String,
    /// The type of virtual link.
    pub kind: UplinkKind,
    /// A macvlan's MAC address.
    pub mac: Option<[u8; 6]>,
    /// The path's MTU in bytes; see [`crate::settings::Uplink::mtu`].
    pub mtu: Option<u32>,
    /// Per-link sysctls, set before the link goes up.
    pub sysctls: Vec<(String, String)>,
    /// The static addresses, including the link-local one.
    pub addresses: Vec<IpNet>,
    /// Also accept addresses and routes from router advertisements, with this interface identifier.
    pub auto: Option<[u8; 8]>,
    /// Default routers.
    pub gateways: Vec<Gateway>,
    /// Enable `rx-udp-gro-forwarding` on the parent.
    pub tune: bool,
    /// Retry the addresses that failed duplicate address detection.
    pub retry_duplicates: bool,
}

impl DesiredUplink {
    /// Removes an address, and the gateways that no remaining address can reach.
    pub(crate) fn remove_address(&mut self, address: IpAddr) {
        self.addresses.retain(|net| net.addr() != address);
        let is_reachable = |gateway: &Gateway| {
            let mut own = self
                .addresses
                .iter()
                .filter(|net| net.addr().is_ipv4() == gateway.via.is_ipv4())
                .filter(|net| !is_link_local(net.addr()));
            let anywhere = gateway.onlink || is_link_local(gateway.via);
            own.any(|net| anywhere || net.contains(&gateway.via))
        };
        self.gateways.retain(is_reachable);
    }
}

/// The desired state of the overlay link.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DesiredOverlay {
    /// Its MTU in bytes.
    pub mtu: u32,
    /// Per-link sysctls.
    pub sysctls: Vec<(String, String)>,
    /// All addresses except link-local ones.
    pub addresses: Vec<IpNet>,
}

/// The desired state of the host link. Its routes are derived from the addresses of host and node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DesiredHostLink {
    /// The name of the host's end.
    pub name: String,
    /// Its alias, the node's marker.
    pub alias: String,
    /// Sysctls of the node's end.
    pub sysctls: Vec<(String, String)>,
    /// Sysctls of the host's end.
    pub host_sysctls: Vec<(String, String)>,
    /// Whether it carries IPv6.
    pub ipv6: bool,
    /// The candidate IPv4 networks, in order of preference.
    pub networks: Vec<Ipv4Net>,
}

/// The desired state of the host's end of a NAT uplink.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DesiredNat {
    /// Its alias, the node's marker.
    pub alias: String,
    /// Its sysctls.
    pub host_sysctls: Vec<(String, String)>,
    /// The candidates for the IPv4 transfer network, in order of preference.
    pub networks: Vec<Ipv4Net>,
    /// The IPv6 transfer network; None if the kernel has no IPv6.
    pub network_v6: Option<Ipv6Net>,
}

/// The parts of the host's network that a NAT uplink depends on.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ObservedNat {
    /// The link with the name of the host's end.
    pub host: Option<ObservedLink>,
    /// The usable addresses of the host's uplink interface.
    pub addresses: Vec<Address>,
    /// The default gateways on that interface, the preferred ones first.
    pub routers: Vec<IpAddr>,
    /// The networks of the addresses and routes of all other links.
    pub used: Vec<IpNet>,
    /// The host's bridges: index and MAC address.
    pub bridges: Vec<(u32, [u8; 6])>,
}

impl ObservedNat {
    /// Whether the host's end and `uplink` are one veth pair.
    pub(crate) fn is_peer_of(&self, uplink: &ObservedLink) -> bool {
        let is_peer = |one: &Link, other: &Link| {
            one.kind == Kind::Veth && one.lower_in_other_netns && one.lower == Some(other.index)
        };
        let mut host = self.host.iter().map(|host| &host.link);
        host.any(|host| is_peer(host, &uplink.link) && is_peer(&uplink.link, host))
    }

    /// `uplink` as others see it: with the host's addresses of the families that it carries.
    pub(crate) fn translate(&self, uplink: &ObservedLink) -> ObservedLink {
        let carried = |shared: &&Address| {
            let mut own = uplink
                .addresses
                .iter()
                .filter(|address| address.is_global() && !address.tentative);
            own.any(|own| own.net.addr().is_ipv4() == shared.net.addr().is_ipv4())
        };
        ObservedLink {
            addresses: self.addresses.iter().filter(carried).copied().collect(),
            ..uplink.clone()
        }
    }
}

/// The observed state of a node's network.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Observed {
    /// Whether `lo` is up.
    pub loopback_up: bool,
    /// The current values of the desired sysctls; those that this kernel lacks are omitted.
    pub sysctls: BTreeMap<String, String>,
    /// The digest of the loaded firewall rules.
    pub firewall: Option<Loaded>,
    /// The host's interface for the uplink.
    pub parent: Option<Parent>,
    /// While the parent is missing, the name of an interface with its last known MAC address.
    pub same_mac_link: Option<String>,
    /// The link with the uplink's name.
    pub uplink: Option<ObservedLink>,
    /// The tunnel's link, once it exists.
    pub overlay: Option<ObservedLink>,
    /// The veth pair between host and node.
    pub host_link: ObservedHostLink,
    /// The host's side of the uplink, in NAT mode.
    pub nat: Option<ObservedNat>,
    /// The installed bandwidth limits.
    pub limits: ObservedLimits,
}

/// The observed host link, and the state that its addresses and routes depend on.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ObservedHostLink {
    /// The link with the name of the node's end.
    pub node: Option<ObservedLink>,
    /// The link with the name of the host's end.
    pub host: Option<ObservedLink>,
    /// The addresses of the host's interface that carries the uplink.
    pub addresses: Vec<Address>,
    /// The host's gateways. A node that was given such an address by mistake must not receive the
    /// gateway's traffic.
    pub gateways: Vec<IpAddr>,
    /// The link-local networks that other links use, in the host's or the node's namespace.
    pub taken: Vec<IpNet>,
}

impl ObservedHostLink {
    /// Returns the host's and the node's end if they are peers, which proves that the host's link
    /// belongs to this node. The kernel creates and deletes both together.
    pub fn pair(&self) -> Option<(&ObservedLink, &ObservedLink)> {
        let host = self.host.as_ref()?;
        let node = self.node.as_ref()?;
        let is_peer = |one: &Link, other: &Link| {
            one.kind == Kind::Veth && one.lower_in_other_netns && one.lower == Some(other.index)
        };
        (is_peer(&host.link, &node.link) && is_peer(&node.link, &host.link)).then_some((host, node))
    }
}

/// The addresses that are reachable over the host link.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HostLink {
    /// The name of the host's end.
    pub name: String,
    /// The host addresses that the node can reach.
    pub host: Vec<IpAddr>,
    /// The node addresses that the host can reach.
    pub node: Vec<IpAddr>,
}

/// The bandwidth limits that are installed on the uplink.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct ObservedLimits {
    /// The rates of the complete trees.
    pub rates: Rates,
    /// Whether an egress tree exists, even an incomplete one.
    pub up: bool,
    /// Whether an ingress tree or redirect exists, even an incomplete one.
    pub down: bool,
}

impl ObservedLimits {
    /// Whether anything is installed for a direction, even if incomplete.
    pub fn any(&self, direction: Direction) -> bool {
        match direction {
            Direction::Up => self.up,
            Direction::Down => self.down,
        }
    }
}

/// The relation between the uplink's parent and the configured interface name.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ParentStatus {
    /// The configured name is its primary name or an altname.
    Named,
    /// It had the configured name when the uplink was created.
    Renamed,
    /// It is the previously configured interface, used until the new one appears.
    Former,
}

/// The host's interface for the uplink.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Parent {
    /// The interface's link state.
    pub link: Link,
    /// The configured name if the interface has it, otherwise its primary name.
    pub name: String,
    /// Its relation to the configured name.
    pub status: ParentStatus,
    /// The bridge, bond or team of which it is a port.
    pub master: Option<String>,
    /// The kind of an existing virtual link on it. Only links in the host's namespace are visible.
    pub carries: Option<UplinkKind>,
    /// The state of `rx-udp-gro-forwarding`, if tuning is configured.
    pub tuning: Option<Tuning>,
}

/// The state of `rx-udp-gro-forwarding` on the host's interface.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Tuning {
    /// The interface or the kernel lacks the feature (added in Linux 5.12).
    Absent,
    /// Supported and disabled.
    Off,
    /// Enabled by the host's administrator; it is never disabled.
    Owner,
    /// Enabled by a node, but this node does not hold the lock yet.
    Unlocked,
    /// Enabled and locked by this node; disabled when the last node releases it.
    On,
    /// Reading or setting the feature failed with this error.
    Refused(String),
}

/// A link with its addresses and routes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ObservedLink {
    /// The link's attributes.
    pub link: Link,
    /// All addresses assigned to it.
    pub addresses: Vec<Address>,
    /// The routes of the main table that use it.
    pub routes: Vec<Route>,
}

/// Link-local of either family (RFC 3927, RFC 4291).
pub(crate) fn is_link_local(address: IpAddr) -> bool {
    match address {
        IpAddr::V4(address) => address.is_link_local(),
        IpAddr::V6(address) => address.is_unicast_link_local(),
    }
}
