//! Per-peer metrics.

use super::{Metric, counter_by, from_bool, from_count, from_seconds, gauge_by};
use crate::report::{Gossip, PeerStatus};

pub(super) fn collect(peers: &[PeerStatus]) -> Vec<Metric> {
    let each = |value: fn(&PeerStatus) -> Option<f64>| {
        let known = peers
            .iter()
            .filter_map(|peer| Some((vec![peer.name.clone()], value(peer)?)));
        known.collect()
    };
    vec![
        gauge_by(
            "hepto_peer_session",
            &["peer"],
            "Whether there is a live session with the peer.",
            each(|peer| Some(from_bool(peer.session))),
        ),
        gauge_by(
            "hepto_peer_relayed",
            &["peer"],
            "Whether the peer is reached through a relay because there is no direct path.",
            each(|peer| Some(from_bool(peer.relay.is_some()))),
        ),
        gauge_by(
            "hepto_peer_gossip_alive",
            &["peer"],
            "Whether gossip considers the peer alive.",
            each(|peer| Some(from_bool(peer.gossip == Gossip::Alive))),
        ),
        gauge_by(
            "hepto_peer_handshake_age_seconds",
            &["peer"],
            "Time since the last handshake; absent before the first.",
            each(|peer| peer.handshake_age_s.map(from_seconds)),
        ),
        gauge_by(
            "hepto_peer_rtt_seconds",
            &["peer"],
            "Smoothed round-trip time of a small echo request through the tunnel; absent \
                 before the first response.",
            each(|peer| peer.rtt_ms.map(|rtt| rtt / 1e3)),
        ),
        gauge_by(
            "hepto_peer_loss_ratio",
            &["peer"],
            "Fraction of the last 30 echo requests without a response, 0 to 1.",
            each(|peer| peer.loss_percent.map(|loss| loss / 100.0)),
        ),
        gauge_by(
            "hepto_peer_mtu_bytes",
            &["peer"],
            "The tunnel MTU that the peer announces.",
            each(|peer| Some(f64::from(peer.mtu))),
        ),
        counter_by(
            "hepto_peer_received_bytes",
            &["peer"],
            "Bytes received from the peer inside the tunnel.",
            each(|peer| Some(from_count(peer.rx_bytes))),
        ),
        counter_by(
            "hepto_peer_sent_bytes",
            &["peer"],
            "Bytes sent to the peer inside the tunnel.",
            each(|peer| Some(from_count(peer.tx_bytes))),
        ),
    ]
}
