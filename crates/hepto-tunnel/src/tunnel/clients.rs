//! Clients: peers that are not members, and may reach only one TCP port.

use std::net::{IpAddr, Ipv6Addr, SocketAddrV6};
use std::sync::Arc;

use super::Tunnel;
use crate::peer::{Peer, PeerConfig};
use crate::table::Entry;

impl Tunnel {
    /// Replaces the clients, each a public key with its inner address. Only their TCP segments to
    /// `service` reach the kernel. They are neither probed nor listed by [`Tunnel::peers`], and
    /// never displace a peer that has the same key or address.
    pub fn set_clients(&self, clients: &[([u8; 32], Ipv6Addr)], service: SocketAddrV6) {
        let is_kept = |entry: &&Entry| {
            let is_listed = |(key, address): &([u8; 32], Ipv6Addr)| {
                *key == entry.peer.public_key && entry.allowed_ips[0].addr() == *address
            };
            entry
                .peer
                .only_service
                .is_none_or(|own| own == service && clients.iter().any(is_listed))
        };
        self.update_table(|table| {
            let kept: Vec<_> = table.entries().iter().filter(is_kept).cloned().collect();
            (kept.len() != table.entries().len()).then_some(kept)
        });
        for &(public_key, address) in clients {
            self.update_table(|table| {
                if table
                    .slot_by_key(&public_key)
                    .or(table.route(address.into()))
                    .is_some()
                {
                    return None;
                }
                let config = PeerConfig {
                    public_key,
                    preshared_key: [0; 32],
                    allowed_ips: vec![IpAddr::from(address).into()],
                    endpoint: None,
                };
                let mut peer =
                    Peer::new(&self.shared.handshake_filter, &config, table.free_index());
                peer.only_service = Some(service);
                let peer = Arc::new(peer);
                let allowed_ips = config.allowed_ips;
                Some([table.entries(), &[Entry { peer, allowed_ips }]].concat())
            });
        }
    }
}
