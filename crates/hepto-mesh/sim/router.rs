//! A model of home routers and CGNATs. The terms are those of RFC 4787, and of RFC 6092 for IPv6.

use std::collections::BTreeMap;
use std::fmt;
use std::net::{Ipv4Addr, SocketAddr};
use std::time::{Duration, Instant};

/// The rule that assigns an external port to an internal one.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Mapping {
    /// The same port for all destinations.
    EndpointIndependent,
    /// A different port for each destination: a symmetric NAT.
    AddressAndPortDependent,
}

/// The senders that a mapping accepts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Filtering {
    /// Any port of an address that was contacted.
    AddressDependent,
    /// Only the port that was contacted.
    AddressAndPortDependent,
}

/// A router with one public IPv4 address. It forwards IPv6 untranslated, and accepts only replies.
#[derive(Debug, Clone)]
pub struct Router {
    pub public: Ipv4Addr,
    pub mapping: Mapping,
    pub filtering: Filtering,
    /// The outer port is the inner one, as on Linux. Its nodes need different ports.
    pub preserves_ports: bool,
    /// Mappings and firewall state expire after this time without outbound traffic.
    pub lifetime: Duration,
    /// Index of the CGNAT that this router is behind.
    pub carrier: Option<usize>,
    /// Port forwards and their targets. For IPv6, the targets are firewall openings.
    pub forwards: Vec<(u16, SocketAddr)>,
    /// `Some` if the router tracks unsolicited packets, like Linux without a firewall: the time of
    /// the last packet by sender and external port. Replies to that sender cannot use the same
    /// port.
    pub unsolicited_flows: Option<BTreeMap<(SocketAddr, u16), Instant>>,
    ports: BTreeMap<(SocketAddr, Option<SocketAddr>), Port>,
    /// Time of the last outbound packet, by internal and remote address.
    flows: BTreeMap<(SocketAddr, SocketAddr), Instant>,
    /// Flows that are still translated to a previous public address, with that source address.
    stale_flows: BTreeMap<(SocketAddr, SocketAddr), SocketAddr>,
    /// Number of ports allocated so far.
    allocated: u64,
}

#[derive(Debug, Clone, Copy)]
struct Port {
    outer: u16,
    used: Instant,
}

/// Linux's conntrack timeout for a flow without a reply.
const UNREPLIED_TIMEOUT: Duration = Duration::from_secs(30);

/// Number of flows at which expired ones are pruned.
const PRUNE_THRESHOLD: usize = 1000;

impl fmt::Display for Router {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mapping = self.mapping;
        let filtering = self.filtering;
        write!(
            f,
            "{}, {mapping:?}, {filtering:?}, {:?}",
            self.public, self.lifetime
        )?;
        let carrier = self.carrier.is_some().then_some(", behind CGNAT");
        let tracks = self
            .unsolicited_flows
            .is_some()
            .then_some(", tracks unsolicited flows");
        write!(
            f,
            "{}{}",
            carrier.unwrap_or_default(),
            tracks.unwrap_or_default()
        )
    }
}

impl Router {
    /// Creates a router that allows hole punching, like most home routers.
    pub fn new(public: impl Into<Ipv4Addr>) -> Self {
        Self {
            public: public.into(),
            mapping: Mapping::EndpointIndependent,
            filtering: Filtering::AddressAndPortDependent,
            preserves_ports: false,
            lifetime: Duration::from_secs(120),
            carrier: None,
            forwards: Vec::new(),
            unsolicited_flows: None,
            ports: BTreeMap::new(),
            flows: BTreeMap::new(),
            stale_flows: BTreeMap::new(),
            allocated: 0,
        }
    }

    pub fn symmetric(public: impl Into<Ipv4Addr>) -> Self {
        Self {
            mapping: Mapping::AddressAndPortDependent,
            ..Self::new(public)
        }
    }

    /// Restarts the router, which clears all mappings and flows.
    pub fn restart(&mut self) {
        self.ports.clear();
        self.flows.clear();
        self.stale_flows.clear();
        self.unsolicited_flows.iter_mut().for_each(BTreeMap::clear);
    }

    /// Simulates a reconnect in which the provider assigns a new address.
    pub fn change_public_ip(&mut self, public: impl Into<Ipv4Addr>) {
        self.public = public.into();
        self.restart();
    }

    /// Like [`Self::change_public_ip`], but existing flows keep the old address until they expire.
    pub fn change_public_ip_of_new_flows(&mut self, public: impl Into<Ipv4Addr>, now: Instant) {
        let flows = self.flows.keys().filter(|(inner, _)| inner.is_ipv4());
        let stale = flows.map(|&(inner, to)| ((inner, to), self.seen_from(inner, to, now)));
        self.stale_flows = stale.collect();
        self.public = public.into();
    }

    fn key(
        &self,
        inner: SocketAddr,
        to: SocketAddr,
        now: Instant,
    ) -> (SocketAddr, Option<SocketAddr>) {
        let per_destination =
            self.mapping == Mapping::AddressAndPortDependent || self.has_port_clash(inner, to, now);
        (inner, per_destination.then_some(to))
    }

    /// Whether an unsolicited flow from `to` occupies the usual external port of `inner`, or did
    /// when `inner` replied.
    fn has_port_clash(&self, inner: SocketAddr, to: SocketAddr, now: Instant) -> bool {
        let Some(unsolicited_flows) = &self.unsolicited_flows else {
            return false;
        };
        let is_recent = |at: &Instant| now.saturating_duration_since(*at) < UNREPLIED_TIMEOUT;
        let port = |remote| self.ports.get(&(inner, remote));
        let flow = port(None).and_then(|port| unsolicited_flows.get(&(to, port.outer)));
        flow.is_some_and(is_recent) || port(Some(to)).is_some_and(|port| is_recent(&port.used))
    }

    /// Returns the existing external port of `inner` towards `to`.
    fn mapped_port(&self, inner: SocketAddr, to: SocketAddr, now: Instant) -> Option<u16> {
        let mut forwards = self.forwards.iter();
        let forwarded = forwards.find(|(_, target)| *target == inner);
        let mapped_port = self.ports.get(&self.key(inner, to, now));
        let mapped_port = mapped_port.filter(|port| self.is_fresh(port.used, now));
        forwarded
            .map(|(port, _)| *port)
            .or(mapped_port.map(|port| port.outer))
    }

    /// Returns the next unused port. The ports are scattered, and repeat only after 20,000.
    fn next_port(&self) -> u16 {
        let step = u16::try_from(self.allocated * 7919 % 20_000).expect("below 20,000");
        40_000 + step
    }

    fn is_fresh(&self, used: Instant, now: Instant) -> bool {
        now.saturating_duration_since(used) < self.lifetime
    }

    /// Returns the source address that a packet from `inner` to `to` would have after NAT.
    pub fn seen_from(&self, inner: SocketAddr, to: SocketAddr, now: Instant) -> SocketAddr {
        if inner.is_ipv6() {
            return inner;
        }
        if let Some(stale) = self.stale_flows.get(&(inner, to)) {
            return *stale;
        }
        let preserved = self.preserves_ports.then_some(inner.port());
        let port = self.mapped_port(inner, to, now).or(preserved);
        SocketAddr::new(self.public.into(), port.unwrap_or_else(|| self.next_port()))
    }

    /// Forwards an outbound packet. Returns its translated source address.
    pub fn outbound(&mut self, inner: SocketAddr, to: SocketAddr, now: Instant) -> SocketAddr {
        if self.flows.len() >= PRUNE_THRESHOLD {
            let lifetime = self.lifetime;
            let is_fresh = |used: Instant| now.saturating_duration_since(used) < lifetime;
            self.flows.retain(|_, used| is_fresh(*used));
            self.ports.retain(|_, port| is_fresh(port.used));
        }
        let last_used = self.flows.insert((inner, to), now);
        if !last_used.is_some_and(|used| self.is_fresh(used, now)) {
            self.stale_flows.remove(&(inner, to));
        }
        let seen_from = self.seen_from(inner, to, now);
        if inner.is_ipv4() {
            self.allocated += u64::from(self.mapped_port(inner, to, now).is_none());
            let outer = seen_from.port();
            let used = now;
            self.ports
                .insert(self.key(inner, to, now), Port { outer, used });
        }
        seen_from
    }

    /// Whether `inner` recently sent to `from`, according to the filtering rule.
    fn is_reply(&self, from: SocketAddr, inner: SocketAddr, now: Instant) -> bool {
        let ports = match self.filtering {
            Filtering::AddressDependent => 0..=u16::MAX,
            Filtering::AddressAndPortDependent => from.port()..=from.port(),
        };
        let remote = |port: &u16| (inner, SocketAddr::new(from.ip(), *port));
        let mut flows = self
            .flows
            .range(remote(ports.start())..=remote(ports.end()));
        flows.any(|(_, used)| self.is_fresh(*used, now))
    }

    /// Handles an inbound packet that no internal host receives. The router itself may track it.
    pub fn track_unsolicited(&mut self, from: SocketAddr, to: SocketAddr, now: Instant) {
        if let Some(unsolicited_flows) = &mut self.unsolicited_flows {
            unsolicited_flows.insert((from, to.port()), now);
        }
    }

    /// Returns the internal receiver of an inbound packet. `to` is this router or, for IPv6, a host
    /// behind it.
    pub fn inbound(&self, from: SocketAddr, to: SocketAddr, now: Instant) -> Option<SocketAddr> {
        let matches = |(port, inner): &&(u16, SocketAddr)| match to {
            SocketAddr::V4(_) => inner.is_ipv4() && *port == to.port(),
            SocketAddr::V6(_) => *inner == to,
        };
        if let Some((_, inner)) = self.forwards.iter().find(matches) {
            return Some(*inner);
        }
        if to.is_ipv6() {
            return self.is_reply(from, to, now).then_some(to);
        }
        let matches = |((inner, remote), port): &(&(SocketAddr, Option<SocketAddr>), &Port)| {
            let is_allowed = match self.filtering {
                Filtering::AddressDependent => remote.is_none_or(|remote| remote.ip() == from.ip()),
                Filtering::AddressAndPortDependent => remote.is_none_or(|remote| remote == from),
            };
            let is_allowed = is_allowed && *remote == self.key(*inner, from, now).1;
            port.outer == to.port() && is_allowed && self.is_fresh(port.used, now)
        };
        let ((inner, _), _) = self.ports.iter().find(matches)?;
        self.is_reply(from, *inner, now).then_some(*inner)
    }
}

fn address(text: &str) -> SocketAddr {
    text.parse().expect("valid address")
}

#[test]
fn replies_are_accepted_until_the_mapping_expires() {
    let now = Instant::now();
    let inner = address("192.168.1.2:51820");
    let remote = address("20.0.0.1:51820");
    let other_port = address("20.0.0.1:9");
    let unknown_host = address("20.0.0.2:51820");
    for (filtering, expected) in [
        (Filtering::AddressAndPortDependent, [true, false, false]),
        (Filtering::AddressDependent, [true, true, false]),
    ] {
        let mut router = Router::new([30, 0, 0, 1]);
        router.filtering = filtering;
        let outer = router.outbound(inner, remote, now);
        assert_eq!(outer.ip(), router.public);
        let from = [remote, other_port, unknown_host];
        let inbound = |now| from.map(|from| router.inbound(from, outer, now) == Some(inner));
        assert_eq!(inbound(now), expected);
        assert_eq!(inbound(now + router.lifetime), [false; 3]);
    }
}

#[test]
fn symmetric_nat_uses_one_port_per_destination() {
    let now = Instant::now();
    let inner = address("192.168.1.2:51820");
    let one = address("20.0.0.1:51820");
    let other = address("20.0.0.2:51820");
    let mut router = Router::new([30, 0, 0, 1]);
    assert_eq!(
        router.outbound(inner, one, now),
        router.outbound(inner, other, now)
    );
    let mut router = Router::symmetric([30, 0, 0, 1]);
    let to_one = router.outbound(inner, one, now);
    let to_other = router.outbound(inner, other, now);
    assert_ne!(to_one, to_other);
    assert_eq!(router.outbound(inner, one, now), to_one);
    assert_eq!(router.inbound(one, to_one, now), Some(inner));
    assert_eq!(router.inbound(one, to_other, now), None);
    let later = now + router.lifetime;
    assert_ne!(router.outbound(inner, one, later), to_one);
}

#[test]
fn ipv6_firewall_accepts_only_replies() {
    let now = Instant::now();
    let inner = address("[2001:db8::2]:51820");
    let remote = address("[2001:db8:1::2]:1");
    let mut router = Router::new([30, 0, 0, 1]);
    assert_eq!(router.inbound(remote, inner, now), None);
    assert_eq!(router.outbound(inner, remote, now), inner);
    assert_eq!(router.inbound(remote, inner, now), Some(inner));
    assert_eq!(router.inbound(remote, inner, now + router.lifetime), None);
}

#[test]
fn forwarded_port_accepts_any_sender() {
    let now = Instant::now();
    let inner = address("192.168.1.2:51820");
    let remote = address("20.0.0.1:51820");
    let mut router = Router::symmetric([30, 0, 0, 1]);
    router.forwards.push((51820, inner));
    let outer = address("30.0.0.1:51820");
    assert_eq!(router.inbound(remote, outer, now), Some(inner));
    assert_eq!(router.outbound(inner, remote, now), outer);
}

#[test]
fn unsolicited_flow_forces_another_source_port() {
    let now = Instant::now();
    let inner = address("192.168.1.2:51820");
    let [anchor, sender] = ["20.0.0.1:51820", "20.0.0.2:51820"].map(address);
    let mut router = Router::new([30, 0, 0, 1]);
    router.unsolicited_flows = Some(BTreeMap::new());
    let outer = router.outbound(inner, anchor, now);
    assert_eq!(router.inbound(sender, outer, now), None);
    router.track_unsolicited(sender, outer, now);
    let reply = router.outbound(inner, sender, now);
    assert_ne!(reply, outer);
    assert_eq!(router.inbound(sender, outer, now), None);
    assert_eq!(router.inbound(sender, reply, now), Some(inner));
    assert_eq!(router.inbound(anchor, outer, now), Some(inner));
    let later = now + router.lifetime;
    let outer = router.outbound(inner, anchor, later);
    assert_eq!(router.outbound(inner, sender, later), outer);
    assert_eq!(router.inbound(sender, outer, later), Some(inner));
}
