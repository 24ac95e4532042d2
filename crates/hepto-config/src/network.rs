//! The validated `[network]` section.

use std::net::IpAddr;

use ipnet::IpNet;
use serde::{Deserialize, Serialize};

/// The node's connection to its home's network.
#[derive(Debug)]
pub struct Network {
    /// The host interface; it may not exist yet.
    pub interface: String,
    /// The kind of uplink created on that interface.
    pub mode: Mode,
    /// Static addresses: unique, usable and not the host's own. There is at least one unless `auto`
    /// is set. Empty in NAT mode.
    pub addresses: Vec<IpNet>,
    /// Whether IPv6 addresses and routes are also taken from router advertisements.
    pub auto: bool,
    /// At most one per address family, and only for families that have an address.
    pub gateways: Vec<Gateway>,
    /// DNS resolvers; if empty, the host's are used.
    pub dns: Vec<IpAddr>,
    /// The smallest path MTU between any two nodes, 1280 to 9216 bytes.
    pub mtu: u16,
    /// Ports open to the home's network, in addition to the mesh port.
    pub open: Vec<OpenPort>,
    /// Filtering of incoming traffic.
    pub firewall: FirewallMode,
    /// Whether to enable UDP GRO forwarding on the host interface while the node runs.
    pub tune_host: bool,
    /// UDP segmentation offload for the tunnel.
    pub udp_bursts: Bursts,
    /// Whether to create a link through which the host and the node can reach each other.
    pub host_link: bool,
    /// What pods may connect to on the home's network.
    pub lan_access: LanAccess,
}

/// What pods may connect to on the home's network.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum LanAccess {
    /// Everything, because the config lacks the key.
    Unset,
    /// Everything.
    All,
    /// Only these networks, and the DNS resolvers.
    Only(Vec<IpNet>),
}

impl Network {
    /// The node's addresses on the local network, except those from `auto`. In NAT mode these are
    /// the current addresses of the host's interface.
    pub fn local_addresses(&self) -> Vec<IpNet> {
        if self.mode != Mode::Nat {
            return self.addresses.clone();
        }
        let shared = hepto_net::shared_addresses(&self.interface).unwrap_or_default();
        shared.iter().map(|address| address.net).collect()
    }
}

/// The kind of uplink created on the host interface.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Mode {
    /// Shares the interface's MAC address, so it works on Wi-Fi.
    #[default]
    Ipvlan,
    /// Has its own MAC address, as MetalLB's layer 2 mode requires.
    Macvlan,
    /// Shares the interface's addresses: a veth pair to the host, masqueraded.
    Nat,
}

impl Mode {
    /// The default comes first.
    pub(crate) const ALL: [Mode; 3] = [Mode::Ipvlan, Mode::Macvlan, Mode::Nat];

    /// Reads the mode from an unvalidated `[network]` section. A missing or unknown value gives
    /// the default.
    pub fn of(network: &toml::Value) -> Mode {
        let name = network.get("mode").and_then(toml::Value::as_str);
        name.and_then(Mode::from_name).unwrap_or_default()
    }

    /// Parses a value of `network.mode`. The match is case-sensitive.
    pub fn from_name(name: &str) -> Option<Mode> {
        Mode::ALL.into_iter().find(|mode| mode.name() == name)
    }

    /// The spelling in `network.mode`, in `--mode` and in `status`.
    pub fn name(self) -> &'static str {
        match self {
            Mode::Ipvlan => "ipvlan",
            Mode::Macvlan => "macvlan",
            Mode::Nat => "nat",
        }
    }
}

/// Whether the tunnel sends several datagrams per system call (UDP GSO).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Bursts {
    /// Enabled for each peer that a probe shows to receive them.
    Auto,
    /// Always enabled, without probing.
    On,
    /// Disabled.
    Off,
}

impl Bursts {
    /// The spelling in `network.udp_bursts`.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Bursts::Auto => "auto",
            Bursts::On => "on",
            Bursts::Off => "off",
        }
    }
}

/// A default gateway.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Gateway {
    /// The next-hop address.
    pub via: IpAddr,
    /// Whether it is directly reachable although it is outside every prefix.
    pub onlink: bool,
}

/// A port open to the home's network.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct OpenPort {
    /// TCP or UDP.
    pub protocol: Protocol,
    /// Port number, never 0.
    pub port: u16,
}

/// A transport protocol.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Protocol {
    /// TCP.
    Tcp,
    /// UDP.
    Udp,
}

/// Filtering of incoming traffic.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FirewallMode {
    /// Table `inet hepto` in the node's namespace.
    On,
    /// No filtering; gossip is disabled.
    None,
}
