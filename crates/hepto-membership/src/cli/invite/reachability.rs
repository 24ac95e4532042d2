//! Warnings about a join token that a machine in another home will probably fail to use.

use std::net::{IpAddr, SocketAddr};

use hepto_config::{Config, literal_anchor};
use hepto_diagnostic::{Diagnostic, diagnostic};
use hepto_master_snapshot::restore::restored_at;
use hepto_portmap::is_public;
use hepto_status::{PortState, Status};
use ipnet::IpNet;

use crate::join_token::JoinToken;

/// What the inviting node knows about reaching the cluster from outside.
struct Reachability {
    /// The token's addresses. `None` for a DNS name, which may have any.
    addresses: Vec<Option<SocketAddr>>,
    /// A peer is connected, a router has opened the port, or the owner has declared a forward.
    is_port_known_open: bool,
    port: u16,
}

/// The warnings for a token made on this node.
pub fn warnings(token: &JoinToken, config: &Config, status: &Status) -> Vec<Diagnostic> {
    let anchors = token.settings.texts("cluster.anchors").map(literal_anchor);
    let mesh = &status.mesh;
    let is_public_ipv4 = |ip: IpAddr| ip.is_ipv4() && is_public(ip);
    let own = config.network.addresses.iter().map(IpNet::addr);
    let machine = hepto_net::interfaces().unwrap_or_default().into_iter();
    let machine = machine.flat_map(|interface| interface.addresses);
    // A restored master may have all its peers by hole punching.
    let has_anchor = restored_at(config).is_ok_and(|generation| generation == 0)
        || mesh
            .anchors
            .iter()
            .any(|anchor| anchor.answers == Some(true));
    Reachability {
        addresses: anchors
            .chain(token.members.iter().copied().map(Some))
            .collect(),
        is_port_known_open: mesh.reachable > 1 && has_anchor
            || mesh
                .open_port
                .iter()
                .any(|port| port.state == PortState::Open)
            || !config.mesh.endpoints.is_empty()
            || own.chain(machine.map(|net| net.addr())).any(is_public_ipv4),
        port: config.mesh.port,
    }
    .warnings()
}

impl Reachability {
    fn warnings(&self) -> Vec<Diagnostic> {
        let has_public = |accept: fn(&SocketAddr) -> bool| {
            let mut addresses = self.addresses.iter();
            addresses.any(|address| {
                address.is_none_or(|address| is_public(address.ip()) && accept(&address))
            })
        };
        let port = self.port;
        if !has_public(|_| true) {
            return vec![diagnostic!(W_INVITE_LOCAL, port)];
        }
        let mut warnings = Vec::new();
        if !self.is_port_known_open {
            warnings.push(diagnostic!(W_INVITE_PORT, port));
        }
        if !has_public(SocketAddr::is_ipv4) {
            warnings.push(diagnostic!(W_INVITE_IPV4, port));
        }
        warnings
    }
}

#[cfg(test)]
mod tests {
    use hepto_diagnostic::Code;

    use super::*;

    fn codes(addresses: &[&str], is_port_known_open: bool) -> Vec<Code> {
        let reachability = Reachability {
            addresses: addresses
                .iter()
                .map(|address| literal_anchor(address))
                .collect(),
            is_port_known_open,
            port: 51820,
        };
        reachability
            .warnings()
            .iter()
            .map(Diagnostic::code)
            .collect()
    }

    #[test]
    fn each_obstacle_has_its_warning() {
        assert_eq!(
            codes(&["192.168.1.9", "100.64.0.9"], true),
            [Code::W_INVITE_LOCAL]
        );
        assert_eq!(codes(&[], false), [Code::W_INVITE_LOCAL]);
        assert_eq!(
            codes(&["2001:db8::1", "192.168.1.9"], false),
            [Code::W_INVITE_PORT, Code::W_INVITE_IPV4]
        );
        assert_eq!(codes(&["mars.example.org"], false), [Code::W_INVITE_PORT]);
        assert!(codes(&["203.0.113.5"], true).is_empty());
    }
}
