//! Determines which public addresses the node can be reached at.

use std::net::{IpAddr, Ipv6Addr};

use hepto_ddns::{Ipv4, Network, Record};
use hepto_mesh::core::Report;
use hepto_mesh::record::EndpointKind;
use hepto_portmap::{Outcome, is_public};

/// What the mesh knows about the home's public IPv4 address.
#[derive(Debug, Default)]
pub struct MeshView {
    observed: Vec<IpAddr>,
    has_remote_peer: bool,
}

impl MeshView {
    pub fn new(report: &Report, own: &[IpAddr]) -> Self {
        let endpoints = report.own.endpoints.iter();
        let observed = endpoints.filter(|entry| entry.kind == EndpointKind::Observed);
        let observed: Vec<IpAddr> = observed.map(|entry| entry.address.ip()).collect();
        let is_remote = |peer: IpAddr| match peer {
            // A peer in the same home may connect through the router's public address.
            IpAddr::V4(_) => is_public(peer) && !observed.contains(&peer),
            IpAddr::V6(peer) => {
                let is_other = |own: Ipv6Addr| own.segments()[..4] != peer.segments()[..4];
                is_public(peer.into()) && public(own).ipv6.into_iter().all(is_other)
            }
        };
        let direct = report
            .members
            .iter()
            .filter(|peer| peer.live && peer.relay.is_none());
        let mut peers = direct.filter_map(|member| member.endpoint);
        MeshView {
            has_remote_peer: peers.any(|endpoint| is_remote(endpoint.ip().to_canonical())),
            observed,
        }
    }

    /// Whether the IPv4 router has no public address although this home is online. miniupnpd
    /// behind CGNAT responds exactly like a router that is still connecting.
    pub fn reveals_cgnat(&self, mappings: &[Outcome]) -> bool {
        let has_no_address = |mapping: &Outcome| {
            mapping.route.own.is_ipv4()
                && matches!(mapping.state, hepto_portmap::State::NoPublicAddress { .. })
        };
        self.has_remote_peer && mappings.iter().any(has_no_address)
    }
}

/// Whether the uplink has no public IPv4 address, and it or the router is behind a provider's NAT.
pub fn is_behind_cgnat(own: &[IpAddr], mappings: &[Outcome]) -> bool {
    // The shared address space (RFC 6598), and the range of DS-Lite and 464XLAT (RFC 7335).
    let is_shared = |address: &IpAddr| match address {
        IpAddr::V4(ipv4) => matches!(ipv4.octets(), [100, 64..=127, ..] | [192, 0, 0, 0..=7]),
        IpAddr::V6(_) => false,
    };
    // A router that is still connecting reports no external address.
    let is_double_nat = |mapping: &Outcome| {
        matches!(mapping.state, hepto_portmap::State::Mapped { external, .. }
            if external.is_ipv4() && !external.ip().is_unspecified() && mapping.is_double_nat())
    };
    public(own).ipv4.is_empty() && (own.iter().any(is_shared) || mappings.iter().any(is_double_nat))
}

/// Whether the uplink has a public IPv6 address, and no IPv4 address at all.
pub fn is_ipv6_only(own: &[IpAddr]) -> bool {
    !public(own).ipv6.is_empty() && !own.iter().any(IpAddr::is_ipv4)
}

/// Builds the updater's input. `own` are the uplink's addresses, which in NAT mode are the host's.
pub fn network(
    own: &[IpAddr],
    mappings: &[Outcome],
    mesh: &MeshView,
    is_behind_cgnat: bool,
) -> Network {
    let is_behind_nat = own.iter().any(IpAddr::is_ipv4) && !is_behind_cgnat;
    let mapped = mappings
        .iter()
        .filter_map(|mapping| Some(mapping.endpoint()?.ip()));
    let reported: Vec<IpAddr> = mapped.chain(mesh.observed.iter().copied()).collect();
    Network {
        ipv4: public(own)
            .ipv4
            .first()
            .copied()
            .map(Ipv4::Address)
            .or(is_behind_nat.then_some(Ipv4::Source)),
        ipv6: public(own).ipv6,
        reported: public(&reported).ipv4.into_iter().collect(),
        has_remote_peer: mesh.has_remote_peer,
    }
}

pub fn public(addresses: &[IpAddr]) -> Record {
    let addresses = addresses.iter().copied();
    addresses.filter(|address| is_public(*address)).collect()
}

#[cfg(test)]
mod tests {
    use hepto_portmap::{Protocol, Route, State};

    use super::*;

    /// The input for an uplink with these addresses, whose router reports `external`.
    fn input(own: &str, external: Option<&str>) -> Network {
        let own: Vec<IpAddr> = own.split(' ').map(|ip| ip.parse().unwrap()).collect();
        let mapping = external.map(|external| Outcome {
            route: Route {
                own: own[0],
                router: [192, 168, 1, 1].into(),
                link: 1,
            },
            state: State::Mapped {
                protocol: Protocol::Pcp,
                external: format!("{external}:51820").parse().unwrap(),
            },
        });
        let mappings = mapping.as_slice();
        let is_cgnat = is_behind_cgnat(&own, mappings);
        network(&own, mappings, &MeshView::default(), is_cgnat)
    }

    #[test]
    fn ipv4_is_published_unless_the_home_is_behind_cgnat() {
        let public = Some(Ipv4::Address([203, 0, 113, 1].into()));
        for (own, external, expected) in [
            ("100.64.0.2 203.0.113.1", None, public),
            ("192.168.1.2", None, Some(Ipv4::Source)),
            ("192.168.1.2", Some("203.0.113.1"), Some(Ipv4::Source)),
            ("192.168.1.2", Some("0.0.0.0"), Some(Ipv4::Source)),
            ("192.168.1.2", Some("100.64.0.9"), None),
            ("192.168.1.2", Some("10.0.0.9"), None),
            ("100.127.0.2", None, None),
            ("2001:db8::1", None, None),
        ] {
            assert_eq!(input(own, external).ipv4, expected, "{own} {external:?}");
        }
    }

    #[test]
    fn router_without_public_address_means_cgnat_only_while_online() {
        let mappings = [Outcome {
            route: Route {
                own: [192, 168, 1, 2].into(),
                router: [192, 168, 1, 1].into(),
                link: 1,
            },
            state: State::NoPublicAddress {
                protocol: Protocol::NatPmp,
                address: None,
            },
        }];
        let online = MeshView {
            has_remote_peer: true,
            ..MeshView::default()
        };
        assert!(online.reveals_cgnat(&mappings));
        assert!(!online.reveals_cgnat(&[]));
        assert!(!MeshView::default().reveals_cgnat(&mappings));
    }

    #[test]
    fn only_public_addresses_are_passed_on() {
        let network = input("10.0.0.2 fd00::1 fe80::1 2001:db8::1", Some("203.0.113.1"));
        assert_eq!(network.ipv6, ["2001:db8::1".parse::<Ipv6Addr>().unwrap()]);
        assert_eq!(network.reported, [[203, 0, 113, 1].into()].into());
    }
}
