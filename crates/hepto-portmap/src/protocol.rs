//! The protocols, and the order in which they are tried.

use std::fmt;
use std::net::IpAddr;

use serde::{Deserialize, Serialize};

/// A port mapping protocol.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Protocol {
    /// Port Control Protocol, RFC 6887.
    Pcp,
    /// NAT Port Mapping Protocol, RFC 6886.
    NatPmp,
    /// Internet Gateway Device of the UPnP forum.
    Upnp,
}

impl Protocol {
    /// Returns the protocols that support this address family, cheapest first.
    pub(crate) fn for_family(address: IpAddr) -> &'static [Protocol] {
        match address {
            IpAddr::V4(_) => &[Protocol::Pcp, Protocol::NatPmp, Protocol::Upnp],
            IpAddr::V6(_) => &[Protocol::Pcp, Protocol::Upnp],
        }
    }
}

impl fmt::Display for Protocol {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Protocol::Pcp => "PCP",
            Protocol::NatPmp => "NAT-PMP",
            Protocol::Upnp => "UPnP",
        })
    }
}
