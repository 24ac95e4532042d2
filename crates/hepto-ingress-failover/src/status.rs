//! What an ingress node reports in `status`, in metrics and on its Node.

use std::net::IpAddr;

use derive_more::Display;
use hepto_base::name::NodeName;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// What a visitor gets in one address family.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Display, Serialize, Deserialize)]
#[display(rename_all = "kebab-case")]
#[serde(rename_all = "kebab-case")]
pub enum FamilyState {
    /// A node in another home has reached this cluster on both ports.
    Reachable,
    /// No node in another home has checked recently.
    Unchecked,
    /// The node has no public address.
    NoAddress,
    /// Connections to a port are refused or time out.
    PortClosed,
    /// Something other than this cluster responds on a port.
    AnotherDeviceAnswers,
    /// The home shares its IPv4 address.
    Cgnat,
    /// The ingress controller does not serve the check route on this node.
    ControllerDown,
    /// The node has reported no state, or one of a later release.
    #[default]
    #[serde(other)]
    Unknown,
}

/// A node's part in the DNS updates.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Display, Serialize, Deserialize)]
#[display(rename_all = "kebab-case")]
#[serde(rename_all = "kebab-case")]
pub enum DnsRole {
    /// It keeps the names pointing to itself.
    Active,
    /// It takes over if the active node fails.
    Standby,
    /// It has no address to publish.
    Unavailable,
    /// The node has reported no role, or one of a later release.
    #[default]
    #[serde(other, rename = "")]
    Unknown,
}

/// Whether a node in another home reaches this node on ports 80 and 443.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ReachabilityStatus {
    /// `reachable`, `unchecked`, `no-address`, `port-closed`, `another-device-answers`, `cgnat` or
    /// `controller-down`.
    #[schemars(with = "String")]
    pub state: FamilyState,
    /// The public address, if it is known.
    pub address: Option<IpAddr>,
    /// The node whose check `state` is based on.
    #[schemars(with = "Option<String>")]
    pub checked_by: Option<NodeName>,
}

/// A DNS name of the cluster.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct DnsNameStatus {
    /// The name.
    pub name: String,
    /// Its public addresses, according to the machine's resolver.
    pub addresses: Vec<IpAddr>,
    /// Whether one of them is this node's.
    pub points_here: bool,
    /// Whether the record has been missing for minutes, or has had an address that is neither this
    /// node's nor, on a standby, that of a connected ingress node.
    pub points_elsewhere: bool,
}
