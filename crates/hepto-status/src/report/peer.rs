//! The output of `hepto-node peers`.

use std::net::{IpAddr, SocketAddr};

use derive_more::Display;
use hepto_base::{Seconds, table};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::format::{bits, bytes, duration, join};

/// A peer as seen from this node: an element of `hepto-node peers --json`.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct PeerStatus {
    /// Its name.
    pub name: String,
    /// Its overlay addresses.
    pub addresses: Vec<IpAddr>,
    /// Its WireGuard public key, base64.
    pub public_key: String,
    /// Source address of its packets.
    pub endpoint: Option<SocketAddr>,
    /// The node that relays the traffic, if there is no direct path.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub relay: Option<String>,
    /// The endpoints that it advertises.
    #[serde(default)]
    pub endpoints: Vec<SocketAddr>,
    /// Seconds since the last handshake, also after its session has ended; `null` if there was none
    /// since the last start or reload.
    pub handshake_age_s: Option<Seconds>,
    /// Whether there is a live session.
    pub session: bool,
    /// Smoothed RTT of a small echo through the tunnel, in milliseconds; `null` before the first
    /// reply.
    #[serde(default)]
    pub rtt_ms: Option<f64>,
    /// Loss over the last 30 echoes, in percent. One to four are sent per minute.
    #[serde(default)]
    pub loss_percent: Option<f64>,
    /// The tunnel MTU that it advertises, in bytes.
    #[serde(default)]
    pub mtu: u16,
    /// The path MTU in bytes, including the IP header; `null` if full-size tunnel packets get
    /// through.
    #[serde(default)]
    pub path_mtu: Option<u16>,
    /// Bytes received from it inside the tunnel.
    pub rx_bytes: u64,
    /// Bytes sent to it inside the tunnel.
    pub tx_bytes: u64,
    /// Receive rate inside the tunnel over the last few seconds, in bits per second.
    #[serde(default)]
    pub rx_bits_s: u64,
    /// Transmit rate inside the tunnel over the last few seconds, in bits per second.
    #[serde(default)]
    pub tx_bits_s: u64,
    /// Its gossip state: `alive`, `suspect` or `absent`.
    #[schemars(with = "String")]
    pub gossip: Gossip,
}

/// A peer's state according to gossip.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Display)]
#[serde(rename_all = "lowercase")]
#[display(rename_all = "lowercase")]
#[allow(missing_docs, reason = "the schema would list each value separately")]
pub enum Gossip {
    Alive,
    Suspect,
    Absent,
    #[serde(other)]
    Unknown,
}

/// The table of `hepto-node peers`.
pub fn peers_text(peers: &[PeerStatus]) -> String {
    let headers = [
        "NODE",
        "SESSION",
        "HANDSHAKE",
        "RTT",
        "LOSS",
        "RECEIVED",
        "SENT",
        "MTU",
        "ENDPOINT",
        "GOSSIP",
        "ADDRESSES",
    ];
    let rows = peers.iter().map(|peer| {
        let traffic = |count, rate| format!("{} ({})", bytes(count), bits(rate));
        [
            peer.name.clone(),
            if peer.session { "up" } else { "none" }.into(),
            peer.handshake_age_s
                .map_or("not since start".into(), |age| {
                    format!("{} ago", duration(age))
                }),
            peer.rtt_ms.map_or("?".into(), |rtt| format!("{rtt:.1} ms")),
            peer.loss_percent
                .map_or("?".into(), |loss| format!("{loss:.0} %")),
            traffic(peer.rx_bytes, peer.rx_bits_s),
            traffic(peer.tx_bytes, peer.tx_bits_s),
            peer.path_mtu.map_or(peer.mtu.to_string(), |path| {
                format!("{} (path {path})", peer.mtu)
            }),
            match (&peer.relay, peer.endpoint) {
                (Some(relay), _) => format!("through {relay}"),
                (None, Some(endpoint)) => endpoint.to_string(),
                (None, None) => "unknown".into(),
            },
            peer.gossip.to_string(),
            join(&peer.addresses),
        ]
    });
    table(&headers, rows)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::report::testing::peer;

    #[test]
    fn peers_table() {
        let never_connected = PeerStatus {
            name: "bashful".into(),
            endpoint: None,
            handshake_age_s: None,
            session: false,
            rtt_ms: None,
            loss_percent: None,
            path_mtu: None,
            gossip: Gossip::Absent,
            ..peer()
        };
        let relayed = PeerStatus {
            name: "happy".into(),
            relay: Some("sleepy".into()),
            ..peer()
        };
        insta::assert_snapshot!(peers_text(&[peer(), never_connected, relayed]));
    }
}
