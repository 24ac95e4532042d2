//! The mesh section of the status report.

use std::collections::BTreeMap;
use std::fmt;
use std::net::IpAddr;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::format::{bytes, join};
use super::{PortStatus, RotationStatus, UnreachableStatus, unreachable};

/// The state of the mesh, as seen from this node.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct MeshStatus {
    /// Fingerprint of this node's identity, by which other nodes know it.
    #[serde(default)]
    pub identity: String,
    /// This node's overlay addresses.
    pub addresses: Vec<IpAddr>,
    /// The public UDP port that the node uses now.
    pub port: u16,
    /// `mesh.port` of the config. It differs from `port` while the node uses a fallback port to get
    /// past a router.
    #[serde(default)]
    pub configured_port: Option<u16>,
    /// The tunnel's MTU in bytes.
    pub mtu: u16,
    /// The kernel offloads in use: `tso`, `uso`, `udp_segment`, `udp_gro`. Unsupported ones are
    /// omitted.
    pub offload: Vec<String>,
    /// Number of known nodes, including this one.
    pub members: usize,
    /// Number of nodes with a live session, including this one.
    pub reachable: usize,
    /// Known nodes that are unreachable.
    #[serde(default)]
    pub unreached: Vec<UnreachableStatus>,
    /// The anchors, and whether each responds.
    pub anchors: Vec<AnchorStatus>,
    /// Results of the port mapping requests to the home's routers. Empty if `mesh.open_port` is
    /// off.
    #[serde(default)]
    pub open_port: Vec<PortStatus>,
    /// Progress of an overlay key rotation; absent if there is none.
    #[serde(default)]
    pub rotation: Option<RotationStatus>,
    /// Pairs of nodes for which this node relays.
    #[serde(default)]
    pub relayed: Vec<RelayedStatus>,
    /// Bytes relayed for other nodes since the start.
    #[serde(default)]
    pub relayed_bytes: u64,
    /// Rejected datagrams and packets since the start, by reason. Zero counts are omitted.
    pub refused: BTreeMap<String, u64>,
}

impl MeshStatus {
    /// The lines that `status` shows.
    pub(super) fn lines(&self, show_identity: bool) -> Vec<String> {
        let nodes = format!("{} of {} nodes reachable", self.reachable, self.members);
        let summary = format!("{nodes}, UDP port {}, MTU {}", self.port_text(), self.mtu);
        let mut lines = vec![summary, join(&self.addresses)];
        if show_identity {
            lines.push(format!("identity {}", self.identity));
        }
        for anchor in &self.anchors {
            lines.push(format!("anchor {} {}", anchor.anchor, anchor.state));
        }
        lines.extend(unreachable::lines(&self.unreached));
        lines.extend(self.rotation.iter().flat_map(RotationStatus::lines));
        lines.extend(self.open_port.iter().map(|port| port.text.clone()));
        for pair in &self.relayed {
            let [one, other] = &pair.between;
            let size = bytes(pair.bytes);
            lines.push(format!("relays between {one} and {other}: {size}"));
        }
        lines
    }

    /// The port in use, and the configured one where that differs.
    fn port_text(&self) -> String {
        match self.configured_port.filter(|port| *port != self.port) {
            Some(configured) => format!("{} (fallback; {configured} is not in use)", self.port),
            None => self.port.to_string(),
        }
    }
}

/// Two nodes without a direct path that communicate through this node.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct RelayedStatus {
    /// Their names.
    pub between: [String; 2],
    /// Bytes relayed in both directions, including encryption overhead.
    pub bytes: u64,
}

/// The result of contacting an anchor. These sentences are released JSON values.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[allow(missing_docs, reason = "the schema would list each value separately")]
pub enum AnchorContact {
    #[serde(rename = "answers")]
    Responsive,
    #[serde(rename = "does not answer")]
    Unresponsive,
    #[serde(rename = "has no address: its name does not resolve to another machine")]
    #[serde(alias = "has no address: its name does not resolve")]
    Unresolved,
    #[serde(rename = "was not asked yet")]
    Pending,
    #[serde(rename = "is not asked: it has IPv4 alone, and this node IPv6 alone")]
    Ipv4Only,
    #[serde(rename = "is not asked: it has IPv6 alone, and this node IPv4 alone")]
    Ipv6Only,
    #[serde(rename = "is this node")]
    ThisNode,
    #[serde(rename = "is obsolete: the master has moved")]
    Obsolete,
    #[default]
    #[serde(other, rename = "")]
    Unknown,
}

impl fmt::Display for AnchorContact {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.serialize(f)
    }
}

/// The state of one anchor.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct AnchorStatus {
    /// Host and port, as configured.
    pub anchor: String,
    /// Whether it has responded recently; `null` for this node itself.
    pub answers: Option<bool>,
    /// The state as text. It also distinguishes an anchor that was not contacted yet from an
    /// unresponsive one.
    #[serde(default)]
    #[schemars(with = "String")]
    pub state: AnchorContact,
}

impl AnchorStatus {
    /// Whether it shares no address family with this node, and so can never respond.
    pub fn lacks_common_family(&self) -> bool {
        [AnchorContact::Ipv4Only, AnchorContact::Ipv6Only].contains(&self.state)
    }

    /// Whether it was contacted and should respond, so that a missing response is meaningful.
    pub fn was_contacted(&self) -> bool {
        ![AnchorContact::Pending, AnchorContact::Obsolete].contains(&self.state)
            && !self.lacks_common_family()
    }
}
