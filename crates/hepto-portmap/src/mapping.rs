//! Routes, mappings and the results of requests.

use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::port::{Port, Transport};
use crate::protocol::Protocol;

/// A local address and the router that its traffic goes through.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Route {
    /// The node's address.
    pub own: IpAddr,
    /// The router's address, of the same family.
    pub router: IpAddr,
    /// The interface index, needed for a router with a link-local address.
    pub link: u32,
}

/// A port mapping on a router. Persisted across reloads, so field names must stay stable.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Mapping {
    /// The mapped address and the router that holds the mapping.
    #[serde(rename = "way")]
    pub route: Route,
    /// The protocol that created the mapping.
    pub protocol: Protocol,
    /// The internal port.
    pub port: u16,
    /// The port's transport protocol.
    #[serde(default)]
    pub transport: Transport,
    /// The external address and port, as reported by the router.
    pub external: SocketAddr,
}

impl Mapping {
    pub(crate) fn new(route: Route, protocol: Protocol, port: Port, external: SocketAddr) -> Self {
        Mapping {
            route,
            protocol,
            port: port.number,
            transport: port.transport,
            external,
        }
    }

    pub(crate) fn internal(&self) -> Port {
        Port {
            transport: self.transport,
            number: self.port,
        }
    }

    /// Whether deleting one deletes the other. UPnP keys its entries by external port, the other
    /// protocols by internal port.
    pub(crate) fn is_same_entry(&self, other: &Mapping) -> bool {
        let key = |mapping: &Mapping| {
            let external = (mapping.protocol == Protocol::Upnp).then_some(mapping.external.port());
            (mapping.route, mapping.internal(), external)
        };
        key(self) == key(other)
    }
}

/// The reason why a router does not grant the one external port that is acceptable.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Conflict {
    /// It is forwarded to the hepto node with this `cluster.node` name.
    Node(String),
    /// It is forwarded to this address.
    Device(IpAddr),
    /// The router granted this port instead, which was released.
    OtherPort(u16),
    /// It is in use or reserved, and the router gives no details.
    Unspecified,
}

/// The result of a mapping request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum MapResult {
    /// The router created or renewed the mapping.
    Mapped {
        /// The external address and port. The address is unspecified if the router reports none.
        external: SocketAddr,
        /// The granted lifetime.
        lease: Duration,
    },
    /// The router supports the protocol but refused the request for this reason.
    Refused(String),
    /// The router refused and has no public address: only this private one, or none that it
    /// reports.
    NoPublicAddress(Option<IpAddr>),
    /// The router cannot grant the fixed external port.
    Unavailable(Conflict),
    /// The request for this external port was sent but timed out, so the mapping may exist.
    Unconfirmed(u16),
    /// The router does not respond to this protocol.
    Unsupported,
}

/// The port mapping status of one local address.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Outcome {
    /// The address and its router.
    pub route: Route,
    /// The result of the requests so far.
    pub state: State,
}

/// The state of port mapping on one route.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum State {
    /// No result yet.
    Pending,
    /// The port is mapped.
    Mapped {
        /// The protocol that created the mapping.
        protocol: Protocol,
        /// The external address and port. The address is unspecified if the router reports none.
        external: SocketAddr,
    },
    /// The router refuses to map the port.
    Refused {
        /// The protocol in which it refused.
        protocol: Protocol,
        /// The explanation for the user.
        reason: String,
    },
    /// The router refuses because it has no public address.
    NoPublicAddress {
        /// The protocol in which it refused.
        protocol: Protocol,
        /// Its private address, if it reports one.
        address: Option<IpAddr>,
    },
    /// The router cannot grant the fixed external port. Never the state of the mesh's port.
    Unavailable {
        /// The protocol that revealed the conflict.
        protocol: Protocol,
        /// What has the port.
        conflict: Conflict,
    },
    /// The router responds to none of the protocols.
    Unsupported,
}

impl State {
    /// Sort key among the refusals of one round: the most informative is the greatest.
    pub(crate) fn precision(&self) -> u8 {
        match self {
            // This explains any other refusal: miniupnpd, for one, then reports a lack of
            // resources.
            State::NoPublicAddress { address, .. } => 3 + u8::from(address.is_some()),
            State::Unavailable {
                conflict: Conflict::Node(_) | Conflict::Device(_),
                ..
            } => 2,
            State::Unavailable { .. } => 1,
            _ => 0,
        }
    }
}

impl Outcome {
    /// Returns the public endpoint that the mapping provides, unless it is at the node's own
    /// address.
    pub fn endpoint(&self) -> Option<SocketAddr> {
        match self.state {
            State::Mapped { external, .. } if external.ip() != self.route.own => {
                is_public(external.ip()).then_some(external)
            }
            _ => None,
        }
    }

    /// Whether the mapping's external address is not public, meaning that the router is behind
    /// another NAT.
    pub fn is_double_nat(&self) -> bool {
        matches!(self.state, State::Mapped { external, .. } if !is_public(external.ip()))
    }
}

/// Whether an address is globally routable. Covers the ranges of IANA's special-purpose registry
/// that routers are assigned in practice.
pub fn is_public(address: IpAddr) -> bool {
    match address {
        IpAddr::V4(v4) => {
            let [first, second, ..] = v4.octets();
            let cgnat = first == 100 && second & 0xc0 == 64;
            let benchmark = first == 198 && second & 0xfe == 18;
            let special = v4.is_private() || v4.is_loopback() || v4.is_link_local();
            !special && !cgnat && !benchmark && (1..224).contains(&first)
        }
        IpAddr::V6(v6) => v6.segments()[0] & 0xe000 == 0x2000,
    }
}
