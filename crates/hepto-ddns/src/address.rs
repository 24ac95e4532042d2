//! The addresses that a node has, publishes and finds in DNS.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use serde::{Deserialize, Serialize};

/// A set of address families.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Families {
    /// The A record.
    pub ipv4: bool,
    /// The AAAA record.
    pub ipv6: bool,
}

impl Families {
    pub(crate) const IPV4: Families = Families::new(true, false);
    pub(crate) const IPV6: Families = Families::new(false, true);
    pub(crate) const BOTH: Families = Families::new(true, true);

    pub(crate) const fn new(ipv4: bool, ipv6: bool) -> Families {
        Families { ipv4, ipv6 }
    }

    /// The families among `names`, which are `ipv4` and `ipv6`.
    pub fn from_names(names: &[String]) -> Families {
        let has = |family| names.iter().any(|name| name == family);
        Families::new(has("ipv4"), has("ipv6"))
    }
}

/// The IPv4 address to publish.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Ipv4 {
    /// A public address of the uplink.
    Address(Ipv4Addr),
    /// The node is behind NAT: the provider takes the source address of the request.
    Source,
}

/// What the node knows about its public addresses.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Network {
    /// `None` without IPv4, or behind CGNAT.
    pub ipv4: Option<Ipv4>,
    /// The public IPv6 addresses of the uplink.
    pub ipv6: Vec<Ipv6Addr>,
    /// The NAT's address according to the router and the peers. These may be outdated or false, so
    /// they only trigger an update and are never published.
    pub reported: BTreeSet<Ipv4Addr>,
    /// Whether a peer in another home is connected, so that `reported` would show a change.
    pub has_remote_peer: bool,
}

/// The addresses that the name should have.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Target {
    /// The A record.
    pub ipv4: Option<Ipv4>,
    /// The AAAA record.
    pub ipv6: Option<Ipv6Addr>,
}

impl Target {
    pub(crate) fn is_empty(self) -> bool {
        self == Target::default()
    }

    /// Whether this adds or changes no address of `other`.
    pub(crate) fn is_subset_of(self, other: Target) -> bool {
        (self.ipv4.is_none() || self.ipv4 == other.ipv4)
            && (self.ipv6.is_none() || self.ipv6 == other.ipv6)
    }
}

/// One update of the name.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Update {
    /// The addresses to publish; never empty.
    pub target: Target,
    /// Whether the name may have an address of a family that `target` lacks.
    pub removes_family: bool,
}

/// The result of a DNS lookup of the name.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Record {
    /// The A records, without duplicates.
    pub ipv4: Vec<Ipv4Addr>,
    /// The AAAA records, without duplicates.
    pub ipv6: Vec<Ipv6Addr>,
}

impl FromIterator<IpAddr> for Record {
    fn from_iter<I: IntoIterator<Item = IpAddr>>(addresses: I) -> Record {
        let mut record = Record::default();
        for address in addresses {
            match address {
                IpAddr::V4(address) => record.ipv4.push(address),
                IpAddr::V6(address) => record.ipv6.push(address),
            }
        }
        record
    }
}

impl Record {
    /// Whether the name has no address.
    pub fn is_empty(&self) -> bool {
        self.ipv4.is_empty() && self.ipv6.is_empty()
    }

    /// All addresses, IPv4 first.
    pub fn addresses(&self) -> impl Iterator<Item = IpAddr> {
        let ipv4 = self.ipv4.iter().map(|address| IpAddr::V4(*address));
        ipv4.chain(self.ipv6.iter().map(|address| IpAddr::V6(*address)))
    }
}
