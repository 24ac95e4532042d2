//! Where nodes can be reached: which addresses count, and which of them are our own.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::time::{Duration, Instant};

use crate::address::Prefixes;
use crate::name::NodeName;
use crate::record::{ENDPOINTS_MAX, Endpoint, EndpointKind};
use crate::wire::{plain, plain_socket};

/// How long an observation counts. Each observer is asked now and then, and who moved hears of it at once.
const OBSERVATION_LIFETIME: Duration = Duration::from_secs(3600);
/// Observers that have to agree until an address is called ours. One observer's word is enough to have others try it.
const OBSERVERS: usize = 2;
/// Where observers do not agree, so many are believed. A Linux router has one port for nearly all, and others for those whose calls
/// came before ours: mostly the anchors, which are first to see us.
const WORDS: usize = 3;

/// What has become of the uplink's addresses.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Change {
    /// They are as they were.
    Nothing,
    /// There are new ones.
    Added,
    /// One is gone: sessions may have lost their path.
    Moved,
}

/// Our own endpoints, and the filter for everyone's.
#[derive(Debug)]
pub(super) struct Endpoints {
    /// The port in use: the configured one, or a fallback port.
    port: u16,
    configured_port: u16,
    /// Where the configured port was last observed. Kept from a port change until that port is observed again.
    remembered: Vec<SocketAddr>,
    prefixes: Prefixes,
    configured: Vec<SocketAddr>,
    /// Where the home's router lets others in, as it says itself.
    opened: Vec<SocketAddr>,
    interface: Vec<IpAddr>,
    observations: BTreeMap<(NodeName, bool), Observation>,
}

#[derive(Debug)]
struct Observation {
    address: SocketAddr,
    /// First seen there.
    since: Instant,
    /// Last seen there.
    at: Instant,
}

impl Endpoints {
    pub fn new(port: u16, prefixes: Prefixes, configured: &[SocketAddr]) -> Self {
        let configured = configured.iter().copied().map(plain_socket).collect();
        Self {
            port,
            configured_port: port,
            remembered: Vec::new(),
            prefixes,
            configured,
            opened: Vec::new(),
            interface: Vec::new(),
            observations: BTreeMap::new(),
        }
    }

    /// Whether a node could be at `address`: unicast, of a scope that leaves the link, and outside the overlay.
    pub fn is_usable(&self, address: SocketAddr) -> bool {
        let ip = plain(address.ip());
        let scope = match ip {
            IpAddr::V4(v4) => {
                v4.is_loopback() || v4.is_link_local() || v4.is_broadcast() || v4.octets()[0] == 0
            }
            IpAddr::V6(v6) => v6.is_loopback() || v6.is_unicast_link_local() || v6.is_unspecified(),
        };
        address.port() != 0 && !scope && !ip.is_multicast() && !self.prefixes.is_inner(ip)
    }

    /// Whether a packet to `address` is worth sending: usable, not ourselves, of a family that the uplink has.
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

    /// Whether packets to `address` from outside come here: by the configuration, or since another node saw us there.
    pub fn leads_here(&self, address: SocketAddr) -> bool {
        let seen = self
            .observations
            .values()
            .any(|seen| seen.address == address);
        seen || self.forwarded().any(|known| *known == address) || self.is_interface(address)
    }

    /// Takes the port in use. Returns whether it has changed.
    pub fn set_port(&mut self, port: u16, now: Instant) -> bool {
        if port == self.port {
            return false;
        }
        self.remembered = self.at_configured_port(now);
        self.port = port;
        // They are of the old port.
        self.observations.clear();
        true
    }

    /// The public addresses of the configured port, also while a fallback port is in use. For an IP address at which that port
    /// was never observed, this assumes that the NAT preserves ports, as most do.
    fn at_configured_port(&self, now: Instant) -> Vec<SocketAddr> {
        let current = self.worth_a_try(now);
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

    /// Whether the node is observed at the same public IP addresses as before it left the configured port.
    pub fn has_same_public_ips(&self, now: Instant) -> bool {
        ips(&self.worth_a_try(now)) == ips(&self.remembered)
    }

    /// Takes what the home's router has opened. Whether that is news.
    pub fn set_opened(&mut self, opened: Vec<SocketAddr>) -> bool {
        std::mem::replace(&mut self.opened, opened) != self.opened
    }

    /// Where a router lets others in: by its owner's word, then by its own.
    fn forwarded(&self) -> impl Iterator<Item = &SocketAddr> {
        self.configured.iter().chain(&self.opened)
    }

    /// Takes the uplink's addresses. What others saw of the old ones is forgotten when they change.
    pub fn set_interface(&mut self, addresses: Vec<IpAddr>) -> Change {
        let mut addresses: Vec<IpAddr> = addresses.into_iter().map(plain).collect();
        addresses.retain(|ip| self.is_usable(SocketAddr::new(*ip, self.port)));
        addresses.sort_unstable();
        addresses.dedup();
        if addresses == self.interface {
            return Change::Nothing;
        }
        let before = std::mem::replace(&mut self.interface, addresses);
        self.observations.clear();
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

    /// Notes where `observer` sees us. An interface's address says nothing new: that observer is on our side of any NAT.
    ///
    /// Who sees us elsewhere than before tells that we moved, and that nobody else sees us there any more: at that port, or with
    /// another address at none of the old one's.
    pub fn observe(&mut self, observer: &NodeName, address: SocketAddr, now: Instant) {
        let address = plain_socket(address);
        let key = (observer.clone(), address.is_ipv4());
        if !self.is_usable(address) || self.interface.contains(&address.ip()) {
            self.observations.remove(&key);
            return;
        }
        if self.port == self.configured_port {
            self.remembered.clear();
        }
        let before = self.observations.get(&key);
        let stayed = before.filter(|seen| seen.address == address);
        let since = stayed.map_or(now, |seen| seen.since);
        if let Some(left) = before
            .map(|seen| seen.address)
            .filter(|left| *left != address)
        {
            let moved = left.ip() != address.ip();
            self.observations.retain(|_, seen| {
                seen.address != left && !(moved && seen.address.ip() == left.ip())
            });
        }
        let at = now;
        self.observations
            .insert(key, Observation { address, since, at });
    }

    /// Public addresses at which others may try to reach us: of each family the best, or the first that were heard of. Those stay
    /// until they are taken back, so that a NAT which shows each observer another port does not change our record with each of
    /// them.
    fn worth_a_try(&self, now: Instant) -> Vec<SocketAddr> {
        let fresh =
            |seen: &&Observation| now.saturating_duration_since(seen.at) < OBSERVATION_LIFETIME;
        let mut known = self.observed(now);
        for ipv4 in [true, false] {
            if known.iter().any(|address| address.is_ipv4() == ipv4) {
                continue;
            }
            let words = self.observations.values().filter(fresh);
            let mut words: Vec<_> = words
                .filter(|seen| seen.address.is_ipv4() == ipv4)
                .map(|seen| (seen.since, seen.address))
                .collect();
            words.sort_unstable();
            known.extend(words.into_iter().take(WORDS).map(|(_, address)| address));
        }
        known
    }

    /// Public addresses on which enough observers agree: the best of each family.
    pub fn observed(&self, now: Instant) -> Vec<SocketAddr> {
        let best = |ipv4| {
            let counts = self.counts(ipv4, now).into_iter();
            counts
                .filter(|(_, count)| *count >= OBSERVERS)
                .max_by_key(|(address, count)| (*count, *address))
        };
        [best(true), best(false)]
            .into_iter()
            .flatten()
            .map(|(address, _)| address)
            .collect()
    }

    /// The address of a NAT that shows every observer another port. With a port forward that does no harm.
    pub fn symmetric_nat(&self, now: Instant) -> Option<IpAddr> {
        if self.forwarded().any(SocketAddr::is_ipv4) {
            return None;
        }
        let seen: Vec<(SocketAddr, usize)> = self.counts(true, now).into_iter().collect();
        let (first, _) = seen.first()?;
        let disagree = seen.len() >= OBSERVERS && seen.iter().all(|(_, count)| *count < OBSERVERS);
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

    /// What our record says: configured first, then observed, then the uplink's own (global ones first), at most
    /// [`ENDPOINTS_MAX`]; in the order of the wire.
    ///
    /// On a fallback port the record lists the configured port too. The node returns to it after a restart or when it loses all
    /// peers, and may then have no way to tell them.
    pub fn own(&self, now: Instant) -> Vec<Endpoint> {
        let configured = self
            .forwarded()
            .map(|address| Endpoint::new(EndpointKind::Configured, *address));
        let observed = self
            .worth_a_try(now)
            .into_iter()
            .map(|address| Endpoint::new(EndpointKind::Observed, address));
        let mut interface = self.interface.clone();
        interface.sort_by_key(|ip| (is_private(*ip), *ip));
        let interface_at = |port| {
            let addresses = interface.iter().map(move |ip| SocketAddr::new(*ip, port));
            addresses.map(|address| Endpoint::new(EndpointKind::Interface, address))
        };
        let usual = self.at_configured_port(now).into_iter();
        let usual = usual
            .map(|address| Endpoint::new(EndpointKind::Observed, address))
            .chain(interface_at(self.configured_port));
        let mut own: Vec<Endpoint> = Vec::new();
        for endpoint in configured
            .chain(observed)
            .chain(interface_at(self.port))
            .chain(usual)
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

/// Whether an address leads nowhere beyond the home's own network.
pub(super) fn is_private(ip: IpAddr) -> bool {
    match ip {
        IpAddr::V4(v4) => v4.is_private(),
        IpAddr::V6(v6) => v6.is_unique_local(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::core::testing;

    fn endpoints(interface: &[&str]) -> Endpoints {
        let prefixes = testing::prefixes();
        let mut endpoints = Endpoints::new(51820, prefixes, &[]);
        let interface = interface
            .iter()
            .map(|text| text.parse().expect("an address"));
        assert_eq!(endpoints.set_interface(interface.collect()), Change::Added);
        endpoints
    }

    fn socket(text: &str) -> SocketAddr {
        text.parse().expect("an address")
    }

    fn name(text: &str) -> NodeName {
        text.parse().expect("a name")
    }

    #[test]
    fn record_lists_the_configured_port_while_a_fallback_port_is_in_use() {
        let (mut endpoints, now) = (endpoints(&["192.168.1.2"]), testing::now());
        let listed = |endpoints: &Endpoints, address: &str| {
            let own = endpoints.own(now);
            own.iter().any(|it| it.address == socket(address))
        };
        endpoints.observe(&name("mars"), socket("30.0.0.1:4000"), now);
        assert!(endpoints.set_port(20000, now));
        endpoints.observe(&name("mars"), socket("30.0.0.1:5000"), now);
        assert!(endpoints.has_same_public_ips(now));
        for address in [
            "30.0.0.1:4000",
            "30.0.0.1:5000",
            "192.168.1.2:20000",
            "192.168.1.2:51820",
        ] {
            assert!(listed(&endpoints, address), "{address}");
        }
        endpoints.observe(&name("mars"), socket("30.0.0.2:5000"), now);
        assert!(!endpoints.has_same_public_ips(now));
        assert!(listed(&endpoints, "30.0.0.2:51820") && !listed(&endpoints, "30.0.0.1:4000"));
        assert!(endpoints.set_port(51820, now));
        assert!(listed(&endpoints, "30.0.0.2:51820") && !listed(&endpoints, "30.0.0.2:5000"));
        endpoints.observe(&name("mars"), socket("30.0.0.2:6000"), now);
        assert_eq!(endpoints.own(now).len(), 2);
    }

    #[test]
    fn unfit_addresses_are_refused() {
        let endpoints = endpoints(&["192.168.1.2"]);
        let inner = SocketAddr::new(endpoints.prefixes.overlay_v6(&name("mars"), 0).into(), 1);
        assert!(!endpoints.is_usable(inner));
        for text in [
            "127.0.0.1:1",
            "169.254.1.1:1",
            "224.0.0.1:1",
            "255.255.255.255:1",
            "0.0.0.0:1",
            "10.44.1.1:1",
            "192.0.2.1:0",
            "[::1]:1",
            "[fe80::1]:1",
            "[ff02::1]:1",
            "[::]:1",
            "[::ffff:127.0.0.1]:1",
            "[::ffff:10.44.1.1]:1",
        ] {
            assert!(!endpoints.is_usable(socket(text)), "{text}");
        }
        for text in [
            "192.168.7.1:1",
            "203.0.113.1:65535",
            "[2001:db8::1]:1",
            "[fd00::1]:1",
        ] {
            assert!(endpoints.is_usable(socket(text)), "{text}");
        }
        assert!(
            !endpoints.is_reachable(socket("[2001:db8::1]:1")),
            "no such family here"
        );
        assert!(
            !endpoints.is_reachable(socket("192.168.1.2:51820")),
            "ourselves"
        );
        assert!(
            endpoints.is_reachable(socket("192.168.1.2:51821")),
            "a neighbour on the same host's address"
        );
    }

    #[test]
    fn one_observers_word_is_worth_a_try_and_two_make_an_address_ours() {
        let now = testing::now();
        let mut endpoints = endpoints(&["192.168.1.2"]);
        endpoints.observe(&name("a"), socket("203.0.113.5:4000"), now);
        endpoints.observe(&name("a"), socket("203.0.113.5:4000"), now);
        assert_eq!(endpoints.observed(now), []);
        assert_eq!(endpoints.worth_a_try(now), [socket("203.0.113.5:4000")]);
        assert_eq!(endpoints.worth_a_try(now + OBSERVATION_LIFETIME), []);
        endpoints.observe(&name("b"), socket("[::ffff:203.0.113.5]:4000"), now);
        assert_eq!(endpoints.observed(now), [socket("203.0.113.5:4000")]);
        assert_eq!(endpoints.symmetric_nat(now), None);
        assert_eq!(endpoints.own(now).len(), 2);
        assert_eq!(endpoints.observed(now + OBSERVATION_LIFETIME), []);
        let moved = vec!["192.168.1.3".parse().expect("an address")];
        assert_eq!(endpoints.set_interface(moved.clone()), Change::Moved);
        assert_eq!(endpoints.set_interface(moved), Change::Nothing);
        assert_eq!(endpoints.observed(now), [], "that was of the old address");
    }

    #[test]
    fn what_the_router_opened_is_told_like_a_port_forward() {
        let now = testing::now();
        let mut endpoints = endpoints(&["192.168.1.2"]);
        let opened = socket("203.0.113.5:4711");
        assert!(endpoints.set_opened(vec![opened]));
        assert!(!endpoints.set_opened(vec![opened]));
        let told = Endpoint::new(EndpointKind::Configured, opened);
        assert!(endpoints.own(now).contains(&told) && endpoints.leads_here(opened));
        assert!(endpoints.set_opened(Vec::new()));
        assert!(!endpoints.own(now).contains(&told) && !endpoints.leads_here(opened));
    }

    #[test]
    fn who_sees_us_elsewhere_than_before_ends_what_others_saw() {
        let (now, later) = (testing::now(), testing::now() + Duration::from_secs(1));
        let mut endpoints = endpoints(&["192.168.1.2"]);
        let (old, new) = (socket("203.0.113.5:4000"), socket("203.0.113.9:4000"));
        for observer in ["a", "b", "c"] {
            endpoints.observe(&name(observer), old, now);
        }
        endpoints.observe(&name("b"), new, later);
        assert_eq!(endpoints.observed(later), []);
        assert_eq!(endpoints.worth_a_try(later), [new]);
        let another = socket("203.0.113.9:4001");
        endpoints.observe(&name("d"), another, later);
        assert_eq!(endpoints.worth_a_try(later), [new, another]);
        endpoints.observe(&name("a"), new, later);
        assert_eq!(endpoints.observed(later), [new]);
    }

    #[test]
    fn a_symmetric_nat_with_a_new_address_leaves_all_ports_of_the_old_one() {
        let now = testing::now();
        let mut endpoints = endpoints(&["192.168.1.2"]);
        endpoints.observe(&name("a"), socket("203.0.113.5:4000"), now);
        endpoints.observe(&name("b"), socket("203.0.113.5:4001"), now);
        let first = ["203.0.113.5:4000", "203.0.113.5:4001"].map(socket);
        assert_eq!(endpoints.worth_a_try(now), first);
        for (observer, port) in [("c", 4010), ("d", 4011)] {
            let address = SocketAddr::new(first[0].ip(), port);
            endpoints.observe(&name(observer), address, now + Duration::from_secs(1));
        }
        assert_eq!(
            endpoints.worth_a_try(now)[..2],
            first,
            "the first words stay"
        );
        assert_eq!(endpoints.worth_a_try(now).len(), WORDS);
        endpoints.observe(&name("b"), socket("203.0.113.9:4002"), now);
        assert_eq!(endpoints.worth_a_try(now), [socket("203.0.113.9:4002")]);
    }

    #[test]
    fn observers_that_disagree_on_the_port_show_a_symmetric_nat() {
        let now = testing::now();
        let mut endpoints = endpoints(&["192.168.1.2"]);
        endpoints.observe(&name("a"), socket("203.0.113.5:4000"), now);
        assert_eq!(endpoints.symmetric_nat(now), None);
        endpoints.observe(&name("lan"), socket("192.168.1.2:51820"), now);
        assert_eq!(
            endpoints.symmetric_nat(now),
            None,
            "a neighbour sees no NAT"
        );
        endpoints.observe(&name("b"), socket("203.0.113.5:4001"), now);
        assert_eq!(
            endpoints.symmetric_nat(now),
            Some("203.0.113.5".parse().expect("an address"))
        );
        endpoints.configured = vec![socket("203.0.113.5:51820")];
        assert_eq!(
            endpoints.symmetric_nat(now),
            None,
            "a port is forwarded, as the notice asks"
        );
        endpoints.configured.clear();
        endpoints.observe(&name("c"), socket("203.0.113.5:4001"), now);
        assert_eq!(endpoints.symmetric_nat(now), None);
    }

    #[test]
    fn the_record_has_at_most_eight_and_the_configured_ones_first() {
        let now = testing::now();
        let many: Vec<String> = (1..=12).map(|host| format!("192.168.1.{host}")).collect();
        let mut own = endpoints(&many.iter().map(String::as_str).collect::<Vec<_>>());
        own.configured = vec![socket("203.0.113.7:51821"), socket("127.0.0.1:1")];
        let list = own.own(now);
        assert_eq!(list.len(), ENDPOINTS_MAX);
        assert!(list.is_sorted());
        assert_eq!(
            list[0],
            Endpoint::new(EndpointKind::Configured, socket("203.0.113.7:51821"))
        );
    }
}
