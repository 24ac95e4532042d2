//! Forwarding between two peers of a tunnel.

use std::net::SocketAddr;
use std::time::Instant;

use super::{Key, Packet, Tunnel};

/// One direction of a relayed pair.
#[derive(Debug, Clone, Copy)]
pub(super) struct RelayRoute {
    /// Time of the last forwarded packet in either direction.
    pub used: Instant,
    /// Whether a handshake message from the receiver was forwarded, which reveals the index in its
    /// data packets.
    knows_index: bool,
}

impl Tunnel {
    pub fn relay(&mut self, [one, other]: [Key; 2], now: Instant) {
        for direction in [(one, other), (other, one)] {
            let new = RelayRoute {
                used: now,
                knows_index: false,
            };
            self.routes.entry(direction).or_insert(new).used = now;
        }
    }

    /// Returns the next hop for a packet received from `at`, if it is for a peer that we relay to.
    pub fn forward(&mut self, packet: &Packet, at: SocketAddr, now: Instant) -> Option<SocketAddr> {
        let (from, to) = packet.resolves();
        let is_from_endpoint = self.peers.get(&from)?.endpoint == Some(at);
        let is_handshake = matches!(packet, Packet::Initiation { .. } | Packet::Response { .. });
        let permitted = self.routes.get(&(from, to)).copied();
        let is_allowed =
            permitted.is_some_and(|route| is_from_endpoint && (is_handshake || route.knows_index));
        if !is_allowed {
            return None;
        }
        let next_hop = self.peers.get(&to)?.endpoint?;
        for direction in [(from, to), (to, from)] {
            let route = self
                .routes
                .get_mut(&direction)
                .expect("both directions are permitted");
            route.used = now;
            route.knows_index |= is_handshake && direction == (to, from);
        }
        Some(next_hop)
    }

    /// Returns the next hop for data from `from` to `to`.
    pub fn next_hop(&self, from: &Key, to: &Key) -> Option<SocketAddr> {
        if !self.routes.get(&(*from, *to))?.knows_index {
            return None;
        }
        self.peers.get(to)?.endpoint
    }
}
