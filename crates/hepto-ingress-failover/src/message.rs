//! The protocol between nodes: one JSON object per UDP datagram inside the overlay, where the
//! tunnel authenticates the source address. Unknown fields are ignored and unknown messages are
//! dropped, so that later releases can add both. Nothing is retransmitted: all messages are
//! periodic.

use std::net::IpAddr;

use hepto_base::Seconds;
use hepto_ddns::Usage;
use hepto_rpc::Request;
use hepto_rpc::access::{self, Rule};
use serde::{Deserialize, Serialize};

pub(crate) const MAX_ANNOUNCED_ADDRESSES: usize = 12;
const CHECK_ID_LEN: usize = 32;

/// The result of requesting the check route on ports 80 and 443. A failure holds the first port
/// that failed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum CheckResult {
    /// This cluster responded on both ports.
    Reachable,
    /// The connection was refused or timed out.
    Closed(u16),
    /// The response did not come from this cluster's check route.
    OtherDevice(u16),
    /// The checker has no route to the address, or declined the request.
    Inconclusive,
}

/// The state of an ingress node, which it sends to all connected nodes.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Announcement {
    /// The node's public addresses.
    pub addresses: Vec<IpAddr>,
    /// The node is responsible for the names.
    pub is_active: bool,
    /// The node is active and healthy, and the provider does not refuse its addresses.
    pub is_serving: bool,
    /// The node can publish an IPv4 address.
    pub has_ipv4: bool,
    /// Nodes with a higher priority take over first; 0 if the node cannot take over.
    pub priority: u8,
    /// Seconds since the sender last updated the first name. A node that has stepped down after a
    /// peer's announcement still sends it, so that the peer detects simultaneous updates.
    pub update_age: Option<Seconds>,
    /// The node's use of the first name's zone, if the provider's rate limit is per zone.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub zone: Option<Usage>,
}

/// Requests a check. The ports and the route are fixed.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct CheckRequest {
    /// A public address of a member.
    pub address: IpAddr,
    /// Identifies the cluster's check route; see [`is_check_id`].
    pub check_id: String,
}

/// The result of a check.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CheckResponse {
    /// The address in the request.
    pub address: IpAddr,
    /// What the checker found.
    pub result: CheckResult,
}

impl Request for Announcement {
    const RULE: Rule = access::INGRESS_ANNOUNCE;
    type Response = ();
}

impl Request for CheckRequest {
    const RULE: Rule = access::INGRESS_CHECK;
    type Response = ();
}

impl Request for CheckResponse {
    const RULE: Rule = access::INGRESS_CHECK_RESULT;
    type Response = ();
}

/// A datagram. It serializes as it does on the wire.
#[derive(Debug, Clone, PartialEq, Eq, derive_more::From, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Message {
    /// Sent by an ingress node, periodically and at every change.
    Announce(Announcement),
    /// Sent by an ingress node to a node in another home.
    Request(CheckRequest),
    /// The response to a request.
    Response(CheckResponse),
}

impl Message {
    /// A receiver must drop a message unless it is valid.
    pub fn is_valid(&self) -> bool {
        match self {
            Message::Announce(peer) => peer.addresses.len() <= MAX_ANNOUNCED_ADDRESSES,
            // The ID becomes part of a URL.
            Message::Request(request) => is_check_id(&request.check_id),
            Message::Response(check) => matches!(check.result.failed_port(), None | Some(80 | 443)),
        }
    }
}

impl CheckRequest {
    /// Returns the response with this result.
    pub fn response(&self, result: CheckResult) -> Message {
        let address = self.address;
        CheckResponse { address, result }.into()
    }
}

impl CheckResult {
    pub(crate) fn failed_port(self) -> Option<u16> {
        match self {
            CheckResult::Closed(port) | CheckResult::OtherDevice(port) => Some(port),
            CheckResult::Reachable | CheckResult::Inconclusive => None,
        }
    }
}

/// Whether `text` is 32 lowercase hexadecimal digits.
pub fn is_check_id(text: &str) -> bool {
    let is_digit = |byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f');
    text.len() == CHECK_ID_LEN && text.bytes().all(is_digit)
}

#[cfg(test)]
mod tests {
    use std::net::Ipv6Addr;

    use super::*;

    #[test]
    fn largest_announcement_fits() {
        let announce = |count| {
            Message::Announce(Announcement {
                addresses: vec![Ipv6Addr::from_bits(u128::MAX).into(); count],
                update_age: Some(Seconds(u64::MAX)),
                zone: Some(Usage {
                    bucket: "a".repeat(253),
                    request_ages: vec![Seconds(124); 4],
                    retry_after: Seconds(86_401),
                }),
                ..Announcement::default()
            })
        };
        let largest = announce(MAX_ANNOUNCED_ADDRESSES);
        assert!(serde_json::to_vec(&largest).unwrap().len() <= access::MAX_DATAGRAM_BYTES);
        assert!(largest.is_valid() && !announce(MAX_ANNOUNCED_ADDRESSES + 1).is_valid());
    }
}
