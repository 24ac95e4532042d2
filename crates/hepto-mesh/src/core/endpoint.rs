//! Discovery of our own endpoints, and the filter for usable addresses.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::time::{Duration, Instant};

use crate::address::Prefixes;
use crate::record::{Content, ENDPOINTS_MAX, Endpoint, EndpointKind};
use crate::wire::{canonical, canonical_socket};
use hepto_base::name::NodeName;

/// Lifetime of an observation. Observers are polled periodically, and a node that moved learns of
/// it immediately.
const OBSERVATION_LIFETIME: Duration = Duration::from_secs(3600);
/// Number of observers that must agree to confirm an address. One is enough to publish it as a
/// candidate.
const MIN_OBSERVERS: usize = 2;
/// Maximum number of unconfirmed addresses published per family. A Linux router uses one port for
/// most peers, and other ports for peers whose packets arrived before ours. Those are usually the
/// anchors, which observe us first.
const MAX_UNCONFIRMED: usize = 3;

/// A change of the uplink's addresses.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Change {
    /// The addresses are the same.
    Unchanged,
    /// Addresses were added, and none was removed.
    Added,
    /// An address was removed, so sessions may have lost their path.
    Moved,
}

/// Our own endpoints, and the filter that applies to all endpoints.
#[derive(Debug)]
pub(super) struct Endpoints {
    /// The port in use: the configured one, or a fallback port.
    port: u16,
    configured_port: u16,
    /// The last observed addresses of the configured port. Kept from a port change until that port
    /// is observed again.
    remembered: Vec<SocketAddr>,
    prefixes: Prefixes,
    configured: Vec<SocketAddr>,
    /// Port mappings that the home's router reported.
    mapped: Vec<SocketAddr>,
    interface: Vec<IpAddr>,
    /// The public IPv4 address of a peer behind the same NAT.
    inferred: Option<IpAddr>,
    observations: BTreeMap<(NodeName, bool), Observation>,
}

#[derive(Debug)]
struct Observation {
    address: SocketAddr,
    /// Time of the first observation at this address.
    since: Instant,
    /// Time of the latest observation.
    at: Instant,
}

impl Endpoints {
    pub fn new(port: u16, prefixes: Prefixes, configured: &[SocketAddr]) -> Self {
        let configured = configured.iter().copied().map(canonical_socket).collect();
        Self {
            port,
            configured_port: port,
            remembered: Vec::new(),
            prefixes,
            configured,
            mapped: Vec::new(),
            interface: Vec::new(),
            inferred: None,
            observations: BTreeMap::new(),
        }
    }

    /// Whether a node could be at `address`: unicast, of a scope that leaves the link, and outside
    /// the overlay.
    pub fn is_usable(&self, address: SocketAddr) -> bool {
        let ip = canonical(address.ip());
        let scope = match ip {
            IpAddr::V4(v4) => {
                v4.is_loopback() || v4.is_link_local() || v4.is_broadcast() || v4.octets()[0] == 0
            }
            IpAddr::V6(v6) => v6.is_loopback() || v6.is_unicast_link_local() || v6.is_unspecified(),
        };
        address.port() != 0 && !scope && !ip.is_multicast() && !self.prefixes.is_inner(ip)
    }

    /// Whether `address` is worth sending to: it is usable, not ours, and of a family that the
    /// uplink has.
    pub fn is_reachable(&self, address: SocketAddr) -> bool {
        self.is_usable(address) && self.has_family(address) && !self.is_interface(address)
    }

    /// Whether the uplink has an address of the same family.
    pub fn has_family(&self, address: SocketAddr) -> bool {
        let mut own = self.interface.iter();
        own.any(|own| own.is_ipv4() == address.is_ipv4())
    }

    /// Whether `address` is our own port at an address of our uplink.
    pub fn is_interface(&self, address: SocketAddr) -> bool {
        address.port() == self.port && self.interface.contains(&address.ip())
    }

    /// Whether packets from outside to `address` reach this node, according to the configuration or
    /// an observation.
    pub fn is_own_endpoint(&self, address: SocketAddr) -> bool {
        let seen = self
            .observations
            .values()
            .any(|seen| seen.address == address);
        seen || self.forwarded().any(|known| *known == address) || self.is_interface(address)
    }

    /// Sets the port in use. Returns whether it changed.
    pub fn set_port(&mut self, port: u16, now: Instant) -> bool {
        if port == self.port {
            return false;
        }
        self.remembered = self.at_configured_port(now);
        self.port = port;
        // The observations apply to the old port.
        self.observations.clear();
        true
    }

    /// The public addresses of the configured port, also while a fallback port is in use. For an IP
    /// address at which that port was never observed, this assumes that the NAT preserves ports, as
    /// most do.
    fn at_configured_port(&self, now: Instant) -> Vec<SocketAddr> {
        let current = self.reflexive_candidates(now);
        if current.is_empty() {
            return self.remembered.clone();
        }
        if self.port == self.configured_port {
            return current;
        }
        let at = |ip: IpAddr| {
            let known = self.remembered.iter().find(|known| known.ip() == ip);
            known.map_or(SocketAddr::new(ip, self.configured_port), |known| *known)
        };
        ips(&current).into_iter().map(at).collect()
    }

    /// Whether the node is observed at the same public IP addresses as before it left the
    /// configured port.
    pub fn has_same_public_ips(&self, now: Instant) -> bool {
        ips(&self.reflexive_candidates(now)) == ips(&self.remembered)
    }

    /// Sets the router's port mappings. Returns whether they changed.
    pub fn set_port_mappings(&mut self, mapped: Vec<SocketAddr>) -> bool {
        std::mem::replace(&mut self.mapped, mapped) != self.mapped
    }

    /// Returns the configured port forwards, then the router's port mappings.
    fn forwarded(&self) -> impl Iterator<Item = &SocketAddr> {
        self.configured.iter().chain(&self.mapped)
    }

    /// Sets the uplink's addresses. A change discards all observations.
    pub fn set_interface(&mut self, addresses: Vec<IpAddr>) -> Change {
        let mut addresses: Vec<IpAddr> = addresses.into_iter().map(canonical).collect();
        addresses.retain(|ip| self.is_usable(SocketAddr::new(*ip, self.port)));
        addresses.sort_unstable();
        addresses.dedup();
        if addresses == self.interface {
            return Change::Unchanged;
        }
        let before = std::mem::replace(&mut self.interface, addresses);
        self.observations.clear();
        self.inferred = None;
        self.remembered.clear();
        if before.iter().all(|ip| self.interface.contains(ip)) {
            Change::Added
        } else {
            Change::Moved
        }
    }

    /// The uplink's usable addresses.
    pub fn interface(&self) -> &[IpAddr] {
        &self.interface
    }

    /// Whether the uplink has a usable address.
    pub fn is_up(&self) -> bool {
        !self.interface.is_empty()
    }

    /// Records our address as `observer` sees it. An interface address is ignored, because that
    /// observer is on our side of any NAT.
    ///
    /// If an observer reports a different address than before, we have moved, and other
    /// observations of the old address are dropped: those of the same port, or of all ports if the
    /// IP address changed.
    pub fn observe(&mut self, observer: &NodeName, address: SocketAddr, now: Instant) {
        let address = canonical_socket(address);
        let key = (observer.clone(), address.is_ipv4());
        if !self.is_usable(address) || self.interface.contains(&address.ip()) {
            self.observations.remove(&key);
            return;
        }
        if self.port == self.configured_port {
            self.remembered.clear();
        }
        let before = self.observations.get(&key);
        let unchanged = before.filter(|seen| seen.address == address);
        let since = unchanged.map_or(now, |seen| seen.since);
        if let Some(previous) = before
            .map(|seen| seen.address)
            .filter(|previous| *previous != address)
        {
            let moved = previous.ip() != address.ip();
            self.observations.retain(|_, seen| {
                seen.address != previous && !(moved && seen.address.ip() == previous.ip())
            });
        }
        let at = now;
        self.observations
            .insert(key, Observation { address, since, at });
    }

    /// Adopts the public IPv4 address of a peer that sees us at the private address `observed`.
    /// Without an anchor, no other home can observe us before it knows where to punch a hole.
    pub fn infer_public_ip(&mut self, peer: &Content, observed: SocketAddr) {
        if is_private(canonical(observed.ip())) {
            let mut ips = peer.endpoints.iter().map(|endpoint| endpoint.address.ip());
            self.inferred = ips.find(|ip| ip.is_ipv4() && !is_private(*ip));
        }
    }

    /// Returns the public addresses to publish. For each family, this is the confirmed address or
    /// else the oldest observations. Using the oldest keeps the record stable behind a symmetric
    /// NAT, where every observer reports a new port.
    fn reflexive_candidates(&self, now: Instant) -> Vec<SocketAddr> {
        let fresh =
            |seen: &&Observation| now.saturating_duration_since(seen.at) < OBSERVATION_LIFETIME;
        let mut known = self.observed(now);
        for ipv4 in [true, false] {
            if known.iter().any(|address| address.is_ipv4() == ipv4) {
                continue;
            }
            let unconfirmed = self.observations.values().filter(fresh);
            let mut unconfirmed: Vec<_> = unconfirmed
                .filter(|seen| seen.address.is_ipv4() == ipv4)
                .map(|seen| (seen.since, seen.address))
                .collect();
            unconfirmed.sort_unstable();
            known.extend(
                unconfirmed
                    .into_iter()
                    .take(MAX_UNCONFIRMED)
                    .map(|(_, address)| address),
            );
        }
        known
    }

    /// Public addresses on which enough observers agree: the best of each family.
    pub fn observed(&self, now: Instant) -> Vec<SocketAddr> {
        let best = |ipv4| {
            let counts = self.counts(ipv4, now).into_iter();
            counts
                .filter(|(_, count)| *count >= MIN_OBSERVERS)
                .max_by_key(|(address, count)| (*count, *address))
        };
        [best(true), best(false)]
            .into_iter()
            .flatten()
            .map(|(address, _)| address)
            .collect()
    }

    /// Returns the public address of our NAT if it is symmetric. Returns `None` if a port is
    /// forwarded, which makes that harmless.
    pub fn symmetric_nat(&self, now: Instant) -> Option<IpAddr> {
        if self.forwarded().any(SocketAddr::is_ipv4) {
            return None;
        }
        let seen: Vec<(SocketAddr, usize)> = self.counts(true, now).into_iter().collect();
        let (first, _) = seen.first()?;
        let disagree =
            seen.len() >= MIN_OBSERVERS && seen.iter().all(|(_, count)| *count < MIN_OBSERVERS);
        let one_nat = seen.iter().all(|(address, _)| address.ip() == first.ip());
        (disagree && one_nat).then_some(first.ip())
    }

    fn counts(&self, ipv4: bool, now: Instant) -> BTreeMap<SocketAddr, usize> {
        let mut counts = BTreeMap::new();
        for observation in self.observations.values() {
            let fresh = now.saturating_duration_since(observation.at) < OBSERVATION_LIFETIME;
            if fresh && observation.address.is_ipv4() == ipv4 {
                *counts.entry(observation.address).or_default() += 1;
            }
        }
        counts
    }

    /// Returns the endpoints for our record, sorted in wire order. At most [`ENDPOINTS_MAX`] are
    /// chosen: configured first, then observed, then the uplink's own (global ones first).
    ///
    /// On a fallback port the record lists the configured port too. The node returns to it after a
    /// restart or when it loses all peers, and may then be unable to notify them.
    pub fn own(&self, now: Instant) -> Vec<Endpoint> {
        let configured = self
            .forwarded()
            .map(|address| Endpoint::new(EndpointKind::Configured, *address));
        let mut observed = self.reflexive_candidates(now);
        if !observed.iter().any(SocketAddr::is_ipv4) {
            // Most NATs preserve the port.
            observed.extend(self.inferred.map(|ip| SocketAddr::new(ip, self.port)));
        }
        let observed = observed
            .into_iter()
            .map(|address| Endpoint::new(EndpointKind::Observed, address));
        let mut interface = self.interface.clone();
        interface.sort_by_key(|ip| (is_private(*ip), *ip));
        let interface_at = |port| {
            let addresses = interface.iter().map(move |ip| SocketAddr::new(*ip, port));
            addresses.map(|address| Endpoint::new(EndpointKind::Interface, address))
        };
        let at_configured_port = self.at_configured_port(now).into_iter();
        let at_configured_port = at_configured_port
            .map(|address| Endpoint::new(EndpointKind::Observed, address))
            .chain(interface_at(self.configured_port));
        let mut own: Vec<Endpoint> = Vec::new();
        for endpoint in configured
            .chain(observed)
            .chain(interface_at(self.port))
            .chain(at_configured_port)
        {
            let known = own.iter().any(|known| known.address == endpoint.address);
            if !known && own.len() < ENDPOINTS_MAX && self.is_usable(endpoint.address) {
                own.push(endpoint);
            }
        }
        own.sort();
        own
    }
}

fn ips(addresses: &[SocketAddr]) -> BTreeSet<IpAddr> {
    addresses.iter().map(SocketAddr::ip).collect()
}

/// Whether an address is routable only inside the home network.
pub(super) fn is_private(ip: IpAddr) -> bool {
    match ip {
        IpAddr::V4(v4) => v4.is_private(),
        IpAddr::V6(v6) => v6.is_unique_local(),
    }
}

#[cfg(test)]
mod tests;
