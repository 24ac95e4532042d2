//! Selects the member addresses that a join token carries.

use std::net::SocketAddr;

use hepto_mesh::core::Report;
use hepto_mesh::record::{Endpoint, EndpointKind};
use hepto_portmap::is_public;

/// Max addresses of each kind: public IPv6, public IPv4, and private. Each lengthens the token.
const MAX_PER_KIND: usize = 3;
/// Max public addresses of this node per family: a configured one may be outdated.
const MAX_OWN: usize = 2;

/// The addresses of this node and of directly connected members.
pub fn join_addresses(report: &Report) -> Vec<SocketAddr> {
    let addresses =
        |endpoints: &[Endpoint]| endpoints.iter().map(|endpoint| endpoint.address).collect();
    let direct = report
        .members
        .iter()
        .filter(|member| member.live && member.relay.is_none());
    // Members with a port forward come first: the others may drop a new machine's packets.
    let is_forward = |endpoint: &Endpoint| endpoint.kind == EndpointKind::Configured;
    let (open, others): (Vec<_>, Vec<_>) =
        direct.partition(|member| member.endpoints.iter().any(is_forward));
    let peers = open.into_iter().chain(others).map(|member| {
        let advertised: Vec<SocketAddr> = addresses(&member.endpoints);
        // The address in use is known to work, at least from here.
        member.endpoint.into_iter().chain(advertised).collect()
    });
    let anchors = report
        .anchors
        .iter()
        .flat_map(|anchor| anchor.addresses.clone());
    let own: Vec<SocketAddr> = addresses(&report.own.endpoints);
    select(
        &own,
        &peers.collect::<Vec<_>>(),
        &anchors.collect::<Vec<_>>(),
    )
}

/// Picks public addresses of both families, then private ones of this node and of the anchors.
/// Those serve a machine in the same home, whose router may not support hairpinning.
fn select(
    own: &[SocketAddr],
    peers: &[Vec<SocketAddr>],
    anchors: &[SocketAddr],
) -> Vec<SocketAddr> {
    let public = |ipv6: bool| {
        let is_wanted =
            move |address: &&SocketAddr| address.is_ipv6() == ipv6 && is_public(address.ip());
        let own = own.iter().filter(is_wanted).take(MAX_OWN);
        let peers = peers
            .iter()
            .filter_map(move |peer| peer.iter().find(is_wanted));
        own.chain(peers).take(MAX_PER_KIND).copied()
    };
    // A ULA is needed only by a node that has no other kind of address.
    let private = |addresses: &[SocketAddr]| {
        let ipv4 = addresses
            .iter()
            .find(|address| address.is_ipv4() && !is_public(address.ip()));
        let has_public = addresses.iter().any(|address| is_public(address.ip()));
        if has_public {
            ipv4.copied()
        } else {
            ipv4.or(addresses.first()).copied()
        }
    };
    let is_anchor = |peer: &&Vec<SocketAddr>| peer.iter().any(|address| anchors.contains(address));
    let of_anchors = peers
        .iter()
        .filter(is_anchor)
        .filter_map(|peer| private(peer));
    let private = private(own)
        .into_iter()
        .chain(of_anchors)
        .take(MAX_PER_KIND);
    let mut selected = Vec::new();
    for address in public(true).chain(public(false)).chain(private) {
        if !selected.contains(&address) {
            selected.push(address);
        }
    }
    selected
}

#[cfg(test)]
mod tests {
    use super::*;

    fn addresses(ips: &str) -> Vec<SocketAddr> {
        let address = |ip: &str| SocketAddr::new(ip.parse().expect("an address"), 51820);
        ips.split(' ').map(address).collect()
    }

    #[test]
    fn has_current_public_addresses_and_the_lan_addresses_of_inviter_and_anchors() {
        let own = addresses("203.0.113.1 192.168.1.9 2001:db8:1::9 203.0.113.2");
        let peers = [
            addresses("203.0.113.3 192.168.3.9"),
            addresses("192.168.4.9 fd00::4 203.0.113.4 2001:db8:4::9"),
        ];
        assert_eq!(
            select(&own, &peers, &addresses("203.0.113.4")),
            addresses(
                "2001:db8:1::9 2001:db8:4::9 203.0.113.1 203.0.113.2 203.0.113.3 192.168.1.9 192.168.4.9"
            )
        );
        assert_eq!(
            select(&addresses("fd00::1"), &[], &[]),
            addresses("fd00::1")
        );
    }
}
