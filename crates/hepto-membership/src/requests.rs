//! The control requests with which the operator's commands read and change the membership.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use hepto_control::Request;
use hepto_mesh::core::Enforcement;
use hepto_mesh::revoke_accept_lock::Facts;
use hepto_status::NodeList;
use serde::{Deserialize, Serialize};

/// A request to the running node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum MembershipRequest {
    /// Returns the [`MembershipState`].
    Nodes,
    /// Submits statements signed with the operator key, each in base64.
    Statements(Vec<String>),
}

/// The response to a [`MembershipRequest`].
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum MembershipResponse {
    /// Response to `Nodes`.
    Nodes(Box<MembershipState>),
    /// Response to `Statements`: the number of them that the node now holds.
    #[serde(rename = "held")]
    Stored(usize),
    /// Response to `Statements`: they are in effect, but could not be written to disk.
    NotStored {
        /// The error message.
        what: String,
        /// The suggested fix.
        fix: String,
    },
}

impl Request for MembershipRequest {
    type Response = MembershipResponse;
}

/// The membership state that an operator's command needs before it signs a statement.
#[derive(Debug, Serialize, Deserialize)]
pub struct MembershipState {
    /// Members, revoked nodes, invitations and applicants.
    pub list: NodeList,
    /// The state that new statements build on.
    pub facts: Facts,
    /// Whether the node's own identity may sign for the operator.
    pub is_operator: bool,
    /// Fingerprint of the operator key, if the config names one.
    #[serde(default)]
    pub operator: Option<String>,
    /// Addresses that an invited machine can contact.
    pub addresses: Vec<SocketAddr>,
    /// Enforcement state of each other member, by name.
    #[serde(default)]
    pub enforcement: BTreeMap<String, Enforcement>,
    /// Whether the node itself is revoked.
    #[serde(default)]
    pub is_revoked: bool,
    /// Applicants that lack the overlay key and cannot receive it from a peer.
    #[serde(default)]
    pub needs_key_file: Vec<String>,
}
