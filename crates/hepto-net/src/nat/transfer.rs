//! The transfer network: the private addresses of the two ends of the veth pair.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use ipnet::{IpNet, Ipv4Net, Ipv6Net};

use crate::stable_address::digest;
use crate::state::{DesiredNat, ObservedNat};

/// The pools for the /30, in order of preference. The first pool is reserved for benchmarks (RFC
/// 2544), so no peer has such an address. Some VPN clients route all of it.
const POOLS: [Ipv4Net; 4] = [
    Ipv4Net::new_assert(Ipv4Addr::new(198, 19, 0, 0), 16),
    Ipv4Net::new_assert(Ipv4Addr::new(10, 213, 0, 0), 16),
    Ipv4Net::new_assert(Ipv4Addr::new(172, 30, 0, 0), 16),
    Ipv4Net::new_assert(Ipv4Addr::new(192, 168, 0, 0), 16),
];
const CANDIDATES_PER_POOL: u16 = 16;

/// Shorter routes, such as a VPN's 0.0.0.0/1, are default routes in effect.
const MIN_ROUTE_PREFIX: u8 = 8;

/// The networks between host and node. The host has the first address, the node the second.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Transfer {
    /// Always present: Kubernetes needs a default route even while the host has no address.
    pub v4: Ipv4Net,
    /// Present while the host's interface has an IPv6 address.
    pub v6: Option<Ipv6Net>,
}

impl Transfer {
    /// Keeps the current IPv4 network unless it collides; otherwise takes the first free one.
    pub fn select(desired: &DesiredNat, observed: &ObservedNat) -> Transfer {
        let free = |network: &&Ipv4Net| {
            let mut used = observed.used.iter();
            !used.any(|used| used.prefix_len() >= MIN_ROUTE_PREFIX && overlaps(**network, used))
        };
        let current = |network: &&Ipv4Net| {
            let mut addresses = observed.host.iter().flat_map(|host| &host.addresses);
            addresses.any(|address| address.net.trunc() == IpNet::V4(**network))
        };
        let candidates = || desired.networks.iter().filter(free);
        // If everything collides, a /30 is still the most specific route.
        let v4 = (candidates().find(current).or_else(|| candidates().next()))
            .or(desired.networks.first())
            .expect("the list of candidates is never empty");
        let has_ipv6 = observed
            .addresses
            .iter()
            .any(|address| address.net.addr().is_ipv6());
        Transfer {
            v4: *v4,
            v6: if has_ipv6 { desired.network_v6 } else { None },
        }
    }

    /// The addresses of the host's end.
    pub fn host(&self) -> Vec<IpNet> {
        self.nth(1)
    }

    /// The addresses of the node's end.
    pub fn node(&self) -> Vec<IpNet> {
        self.nth(2)
    }

    pub fn node_addresses(&self) -> Vec<IpAddr> {
        self.node().iter().map(IpNet::addr).collect()
    }

    fn nth(&self, n: u8) -> Vec<IpNet> {
        let v4 = Ipv4Addr::from_bits(self.v4.network().to_bits() + u32::from(n));
        let v6 = self.v6.map(|network| {
            let address = Ipv6Addr::from_bits(network.network().to_bits() + u128::from(n));
            IpNet::V6(Ipv6Net::new_assert(address, network.prefix_len()))
        });
        let v4 = IpNet::V4(Ipv4Net::new_assert(v4, self.v4.prefix_len()));
        [v4].into_iter().chain(v6).collect()
    }
}

fn overlaps(network: Ipv4Net, other: &IpNet) -> bool {
    let network = IpNet::V4(network);
    network.contains(other) || other.contains(&network)
}

/// A node's IPv4 candidates in order of preference. Those inside the cluster's networks come last.
pub(crate) fn candidates(marker: &str, cluster: &[IpNet]) -> Vec<Ipv4Net> {
    let start = u16::from_be_bytes(digest("nat network", marker));
    let of_pool = |pool: Ipv4Net| {
        (0..CANDIDATES_PER_POOL).map(move |attempt| {
            // The stride spreads the candidates over the pool's /24s.
            let offset = start.wrapping_add(attempt * 4084) & !3;
            let network = Ipv4Addr::from_bits(pool.network().to_bits() + u32::from(offset));
            Ipv4Net::new_assert(network, 30)
        })
    };
    let mut networks: Vec<Ipv4Net> = POOLS.into_iter().flat_map(of_pool).collect();
    networks.sort_by_key(|network| cluster.iter().any(|own| overlaps(*network, own)));
    networks
}

/// A node's IPv6 network: unique local (RFC 4193), with 56 bits derived from its name.
pub(crate) fn network_v6(marker: &str) -> Ipv6Net {
    let mut octets = [0; 16];
    octets[0] = 0xfd;
    octets[1..8].copy_from_slice(&digest::<7>("nat network v6", marker));
    Ipv6Net::new_assert(octets.into(), 64)
}
