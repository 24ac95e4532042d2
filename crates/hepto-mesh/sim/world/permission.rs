//! Checks that a relay forwards only on request, and only if relaying is enabled.

use std::net::{IpAddr, SocketAddr};

use hepto_mesh::seal::Seal;
use hepto_mesh::seal::message::Header;
use hepto_mesh::seal::relay::{REQUEST_MIN, Relay};

use super::World;
use crate::tunnel::Packet;

impl World {
    /// Records the message if it is a relay request.
    pub(super) fn record_relay_request(
        &mut self,
        sender: Option<usize>,
        relay: usize,
        message: &[u8],
    ) {
        if message.len() != REQUEST_MIN {
            return;
        }
        let Some(sender) = sender else {
            return;
        };
        let body = Seal::new(&self.nodes[relay].settings.keys).open(message);
        let body = body.unwrap_or_default();
        if let Some((_, rest)) = Header::parse(&body)
            && let Some(Relay::Request(target)) = Relay::parse(rest)
        {
            let requester = *self.nodes[sender].tunnel.own();
            self.relay_requests.insert((relay, requester, target));
        }
    }

    /// Panics if this node must not forward the packet.
    pub(super) fn assert_relay_permitted(&self, relay: usize, packet: &Packet) {
        let (from, to) = packet.resolves();
        let was_requested = |one, other| self.relay_requests.contains(&(relay, one, other));
        assert!(
            was_requested(from, to) || was_requested(to, from),
            "n{relay} relays {packet} without a request"
        );
        assert!(
            self.relays(relay),
            "n{relay} relays {packet} although relaying is off"
        );
    }

    /// Whether a node relays: as configured, or by default if it is an anchor or after a takeover.
    pub fn relays(&self, node: usize) -> bool {
        let settings = &self.nodes[node].settings;
        let published = self.published_addresses(node);
        let mut anchors = settings.anchors.iter();
        let is_anchor = anchors.any(|anchor| match anchor.host.parse::<IpAddr>() {
            Ok(ip) => published.contains(&SocketAddr::new(ip, anchor.port)),
            Err(_) => {
                let mut addresses = self.names.get(&anchor.host).into_iter().flatten();
                addresses.any(|address| published.contains(address))
            }
        });
        let after_takeover = self
            .nodes
            .iter()
            .any(|node| node.settings.restored >> 32 != 0);
        settings.relay.unwrap_or(is_anchor || after_takeover)
    }
}
