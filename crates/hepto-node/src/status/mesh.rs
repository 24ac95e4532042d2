//! The mesh.

use std::collections::BTreeMap;
use std::net::IpAddr;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{PortStatus, RotationStatus, UnreachedStatus};

/// The mesh.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct MeshStatus {
    /// The fingerprint of this node's identity, by which the others know it.
    #[serde(default)]
    pub identity: String,
    /// This node's overlay addresses.
    pub addresses: Vec<IpAddr>,
    /// The public UDP port that the node uses now.
    pub port: u16,
    /// `mesh.port` of the config. It differs from `port` while the node uses a fallback port to get past a router.
    #[serde(default)]
    pub configured_port: Option<u16>,
    /// The tunnel's MTU, bytes.
    pub mtu: u16,
    /// What the tunnel leaves to the kernel: `tso`, `uso`, `udp_segment`, `udp_gro`; what this kernel lacks is absent.
    pub offload: Vec<String>,
    /// Nodes known, this one included.
    pub members: usize,
    /// Nodes with a live session, this one included.
    pub reachable: usize,
    /// Those that are known and not reached.
    #[serde(default)]
    pub unreached: Vec<UnreachedStatus>,
    /// The anchors, and whether each answers.
    pub anchors: Vec<AnchorStatus>,
    /// What the home's routers say when they are asked to open the port; nothing where `mesh.open_port` is off.
    #[serde(default)]
    pub open_port: Vec<PortStatus>,
    /// How far a new overlay key is; absent while there is no earlier one beside it.
    #[serde(default)]
    pub rotation: Option<RotationStatus>,
    /// Nodes that reach one another through this one.
    #[serde(default)]
    pub relayed: Vec<RelayedStatus>,
    /// Bytes that were passed on between others since the start.
    #[serde(default)]
    pub relayed_bytes: u64,
    /// Datagrams and packets that were refused, by reason, since the start; reasons with none are absent.
    pub refused: BTreeMap<String, u64>,
}

impl MeshStatus {
    /// The port in use, and the configured one where that differs.
    pub(super) fn port_text(&self) -> String {
        match self.configured_port.filter(|port| *port != self.port) {
            Some(configured) => format!("{} (fallback; {configured} is not in use)", self.port),
            None => self.port.to_string(),
        }
    }
}

/// Two nodes that find no direct way, and reach one another through this one.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct RelayedStatus {
    /// Their names.
    pub between: [String; 2],
    /// Bytes passed on, both ways, with what encrypts them.
    pub bytes: u64,
}

/// The state of an anchor of which nothing is known yet.
pub const UNASKED: &str = "was not asked yet";
/// The states of an anchor that is never asked, for want of an address of its family.
pub const OTHER_FAMILY: [&str; 2] = [
    "is not asked: it has IPv4 alone, and this node IPv6 alone",
    "is not asked: it has IPv6 alone, and this node IPv4 alone",
];

/// One anchor.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct AnchorStatus {
    /// As configured.
    pub anchor: String,
    /// Whether it answered lately; `null` for this node itself.
    pub answers: Option<bool>,
    /// The same in words, which also tell one that was not asked yet from one that is silent.
    #[serde(default)]
    pub state: String,
}

impl AnchorStatus {
    /// Whether it can never answer this node.
    pub fn is_out_of_reach(&self) -> bool {
        OTHER_FAMILY.contains(&self.state.as_str())
    }

    /// Whether it was asked, so that its silence means something.
    pub fn was_asked(&self) -> bool {
        self.state != UNASKED && !self.is_out_of_reach()
    }
}
