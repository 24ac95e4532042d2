//! The protocol between nodes: one JSON object per UDP datagram inside the overlay, where the
//! tunnel authenticates the source address. Unknown fields are ignored and unknown messages are
//! dropped, so that later releases can add both. Nothing is retransmitted: all messages are
//! periodic.

use std::net::IpAddr;

use hepto_ddns::Usage;
use serde::{Deserialize, Serialize};

/// Fits into the smallest tunnel MTU.
pub const MAX_MESSAGE_BYTES: usize = 1024;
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
    /// Seconds since the active node last updated the first name.
    pub update_age: Option<u64>,
    /// The node's use of the first name's zone, if the provider's rate limit is per zone.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub zone: Option<Usage>,
}

/// A datagram.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Message {
    /// Sent by an ingress node, periodically and at every change.
    Announce(Announcement),
    /// Requests a check. The ports and the route are fixed.
    Request {
        /// A public address of a member.
        address: IpAddr,
        /// Identifies the cluster's check route: 32 lower-case hexadecimal digits.
        check_id: String,
    },
    /// The response to a request.
    Response {
        /// The address in the request.
        address: IpAddr,
        /// What the checker found.
        result: CheckResult,
    },
}

impl Message {
    /// Encodes the message.
    pub fn encode(&self) -> Vec<u8> {
        serde_json::to_vec(self).expect("a message has only string keys")
    }

    /// Decodes a datagram; `None` if it is too long, malformed or unknown.
    pub fn decode(bytes: &[u8]) -> Option<Message> {
        if bytes.len() > MAX_MESSAGE_BYTES {
            return None;
        }
        serde_json::from_slice(bytes).ok().filter(Message::is_valid)
    }

    fn is_valid(&self) -> bool {
        match self {
            Message::Announce(it) => it.addresses.len() <= MAX_ANNOUNCED_ADDRESSES,
            // The ID becomes part of a URL.
            Message::Request { check_id, .. } => {
                let is_digit = |byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f');
                check_id.len() == CHECK_ID_LEN && check_id.bytes().all(is_digit)
            }
            Message::Response { result, .. } => match result {
                CheckResult::Closed(port) | CheckResult::OtherDevice(port) => {
                    matches!(port, 80 | 443)
                }
                CheckResult::Reachable | CheckResult::Inconclusive => true,
            },
        }
    }
}

#[cfg(test)]
mod tests {
    use std::net::Ipv6Addr;

    use super::*;

    fn request(check_id: &str) -> String {
        format!(r#"{{"request":{{"address":"192.0.2.1","check_id":"{check_id}"}}}}"#)
    }

    #[test]
    fn wire_format_is_stable() {
        for text in [
            &request("0123456789abcdef0123456789abcdef"),
            r#"{"response":{"address":"2001:db8::1","result":"reachable"}}"#,
            r#"{"response":{"address":"192.0.2.1","result":{"other_device":443}}}"#,
            r#"{"announce":{"addresses":["192.0.2.1"],"is_active":true,"is_serving":true,"has_ipv4":true,"priority":7,"update_age":3}}"#,
            r#"{"announce":{"addresses":[],"is_active":false,"is_serving":false,"has_ipv4":true,"priority":7,"update_age":null,"zone":{"bucket":"a.dedyn.io","request_ages":[3],"retry_after":9}}}"#,
        ] {
            let message = Message::decode(text.as_bytes()).expect(text);
            assert_eq!(message.encode(), text.as_bytes());
        }
    }

    #[test]
    fn unknown_fields_are_ignored() {
        let decoded = Message::decode(br#"{"announce":{"added_later":[1]}}"#);
        assert_eq!(decoded, Some(Message::Announce(Announcement::default())));
    }

    #[test]
    fn invalid_messages_are_dropped() {
        for text in [
            "",
            r#"{"added_later":{}}"#,
            r#"{"response":{"address":"192.0.2.1","result":{"closed":22}}}"#,
            &request("0123"),
            &request("../../../../../../../../../admin"),
            &format!(r#"{{"announce":{{}}}}{}"#, " ".repeat(MAX_MESSAGE_BYTES)),
        ] {
            assert_eq!(Message::decode(text.as_bytes()), None, "{text}");
        }
    }

    #[test]
    fn largest_announcement_fits() {
        let announce = |count| {
            Message::Announce(Announcement {
                addresses: vec![Ipv6Addr::from_bits(u128::MAX).into(); count],
                update_age: Some(u64::MAX),
                zone: Some(Usage {
                    bucket: "a".repeat(253),
                    request_ages: vec![124; 4],
                    retry_after: 86_401,
                }),
                ..Announcement::default()
            })
        };
        let decodes = |count| Message::decode(&announce(count).encode()).is_some();
        assert!(decodes(MAX_ANNOUNCED_ADDRESSES));
        assert!(!decodes(MAX_ANNOUNCED_ADDRESSES + 1));
    }
}
