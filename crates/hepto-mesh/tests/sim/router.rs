//! A model of routers: those of homes, and those of providers that have many homes share one address. The words are those of
//! RFC 4787, and for IPv6 of RFC 6092.

use std::collections::BTreeMap;
use std::fmt;
use std::net::{Ipv4Addr, SocketAddr};
use std::time::{Duration, Instant};

/// Which outer port a port inside gets.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Mapping {
    /// One, whoever is called.
    EndpointIndependent,
    /// Another for each who is called: a symmetric NAT.
    AddressAndPortDependent,
}

/// Whom a mapping lets in.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Filtering {
    /// Any port of an address that was called.
    AddressDependent,
    /// The port that was called.
    AddressAndPortDependent,
}

/// A router with one public IPv4 address. IPv6 it passes on as it is, and lets in answers alone.
#[derive(Debug, Clone)]
pub struct Router {
    pub public: Ipv4Addr,
    pub mapping: Mapping,
    pub filtering: Filtering,
    /// The outer port is the inner one, as on Linux. Only for a router with one node behind it.
    pub preserves_ports: bool,
    /// A mapping ends after so much silence from inside; so does what the firewall lets in.
    pub lifetime: Duration,
    /// The provider's router that this one is behind.
    pub carrier: Option<usize>,
    /// Ports that its owner has forwarded, and where they lead; by IPv6 that is who may be called there.
    pub forwards: Vec<(u16, SocketAddr)>,
    /// It takes calls that nobody inside asked for, as a Linux machine without a firewall does: who called a port of the router, and
    /// when last. No answer leaves by the same port.
    pub taken: Option<BTreeMap<(SocketAddr, u16), Instant>>,
    ports: BTreeMap<(SocketAddr, Option<SocketAddr>), Port>,
    /// When who inside last called whom outside.
    calls: BTreeMap<(SocketAddr, SocketAddr), Instant>,
    /// Ports given out so far.
    given: u64,
}

#[derive(Debug, Clone, Copy)]
struct Port {
    outer: u16,
    used: Instant,
}

/// How long Linux remembers a call that nobody answers.
const TAKEN: Duration = Duration::from_secs(30);

/// Calls that are remembered until the old ones are looked for.
const CALLS: usize = 1000;

impl fmt::Display for Router {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (mapping, filtering) = (self.mapping, self.filtering);
        write!(
            f,
            "{}, {mapping:?}, {filtering:?}, {:?}",
            self.public, self.lifetime
        )?;
        let carrier = self.carrier.is_some().then_some(", behind a provider's");
        let takes = self.taken.is_some().then_some(", takes calls");
        write!(
            f,
            "{}{}",
            carrier.unwrap_or_default(),
            takes.unwrap_or_default()
        )
    }
}

impl Router {
    /// One that leaves a hole to be punched, as most homes' do.
    pub fn new(public: impl Into<Ipv4Addr>) -> Self {
        Self {
            public: public.into(),
            mapping: Mapping::EndpointIndependent,
            filtering: Filtering::AddressAndPortDependent,
            preserves_ports: false,
            lifetime: Duration::from_secs(120),
            carrier: None,
            forwards: Vec::new(),
            taken: None,
            ports: BTreeMap::new(),
            calls: BTreeMap::new(),
            given: 0,
        }
    }

    pub fn symmetric(public: impl Into<Ipv4Addr>) -> Self {
        Self {
            mapping: Mapping::AddressAndPortDependent,
            ..Self::new(public)
        }
    }

    /// Starts again: whoever was called is forgotten.
    pub fn restart(&mut self) {
        self.ports.clear();
        self.calls.clear();
        self.taken.iter_mut().for_each(BTreeMap::clear);
    }

    /// The provider gives another address.
    pub fn redial(&mut self, public: impl Into<Ipv4Addr>) {
        self.public = public.into();
        self.restart();
    }

    fn key(
        &self,
        inner: SocketAddr,
        to: SocketAddr,
        now: Instant,
    ) -> (SocketAddr, Option<SocketAddr>) {
        let each = self.mapping == Mapping::AddressAndPortDependent || self.evades(inner, to, now);
        (inner, each.then_some(to))
    }

    /// Whether the port that `inner` has towards all others is taken by a call of `to`, or was when it answered.
    fn evades(&self, inner: SocketAddr, to: SocketAddr, now: Instant) -> bool {
        let Some(taken) = &self.taken else {
            return false;
        };
        let lately = |at: &Instant| now.saturating_duration_since(*at) < TAKEN;
        let port = |called| self.ports.get(&(inner, called));
        let call = port(None).and_then(|port| taken.get(&(to, port.outer)));
        call.is_some_and(lately) || port(Some(to)).is_some_and(|port| lately(&port.used))
    }

    /// The outer port that `inner` has already towards `to`.
    fn held(&self, inner: SocketAddr, to: SocketAddr, now: Instant) -> Option<u16> {
        let mut forwards = self.forwards.iter();
        let forwarded = forwards.find(|(_, leads_to)| *leads_to == inner);
        let held = self.ports.get(&self.key(inner, to, now));
        let held = held.filter(|port| self.is_fresh(port.used, now));
        forwarded
            .map(|(port, _)| *port)
            .or(held.map(|port| port.outer))
    }

    /// The next new port: all over the place, as by chance, and none twice among 20,000.
    fn next_port(&self) -> u16 {
        let step = u16::try_from(self.given * 7919 % 20_000).expect("below 20,000");
        40_000 + step
    }

    fn is_fresh(&self, used: Instant, now: Instant) -> bool {
        now.saturating_duration_since(used) < self.lifetime
    }

    /// Where a packet from `inner` to `to` would seem to come from.
    pub fn seen_from(&self, inner: SocketAddr, to: SocketAddr, now: Instant) -> SocketAddr {
        if inner.is_ipv6() {
            return inner;
        }
        let preserved = self.preserves_ports.then_some(inner.port());
        let port = self.held(inner, to, now).or(preserved);
        SocketAddr::new(self.public.into(), port.unwrap_or_else(|| self.next_port()))
    }

    /// Lets a packet out; returns where it seems to come from.
    pub fn outward(&mut self, inner: SocketAddr, to: SocketAddr, now: Instant) -> SocketAddr {
        if self.calls.len() >= CALLS {
            let lifetime = self.lifetime;
            let is_fresh = |used: Instant| now.saturating_duration_since(used) < lifetime;
            self.calls.retain(|_, used| is_fresh(*used));
            self.ports.retain(|_, port| is_fresh(port.used));
        }
        self.calls.insert((inner, to), now);
        let seen_from = self.seen_from(inner, to, now);
        if inner.is_ipv4() {
            self.given += u64::from(self.held(inner, to, now).is_none());
            let (outer, used) = (seen_from.port(), now);
            self.ports
                .insert(self.key(inner, to, now), Port { outer, used });
        }
        seen_from
    }

    /// Whether `inner` has called `from` of late, as far as this router looks.
    fn is_answer(&self, from: SocketAddr, inner: SocketAddr, now: Instant) -> bool {
        let ports = match self.filtering {
            Filtering::AddressDependent => 0..=u16::MAX,
            Filtering::AddressAndPortDependent => from.port()..=from.port(),
        };
        let called = |port: &u16| (inner, SocketAddr::new(from.ip(), *port));
        let mut calls = self
            .calls
            .range(called(ports.start())..=called(ports.end()));
        calls.any(|(_, used)| self.is_fresh(*used, now))
    }

    /// Nobody inside gets what comes `from` outside: the router itself may.
    pub fn take(&mut self, from: SocketAddr, to: SocketAddr, now: Instant) {
        if let Some(taken) = &mut self.taken {
            taken.insert((from, to.port()), now);
        }
    }

    /// Who inside gets a packet that comes `from` outside and goes to `to`, which is this router or, by IPv6, behind it.
    pub fn inward(&self, from: SocketAddr, to: SocketAddr, now: Instant) -> Option<SocketAddr> {
        let leads_in = |(port, inner): &&(u16, SocketAddr)| match to {
            SocketAddr::V4(_) => inner.is_ipv4() && *port == to.port(),
            SocketAddr::V6(_) => *inner == to,
        };
        if let Some((_, inner)) = self.forwards.iter().find(leads_in) {
            return Some(*inner);
        }
        if to.is_ipv6() {
            return self.is_answer(from, to, now).then_some(to);
        }
        let leads_in = |((inner, called), port): &(&(SocketAddr, Option<SocketAddr>), &Port)| {
            let his = match self.filtering {
                Filtering::AddressDependent => called.is_none_or(|it| it.ip() == from.ip()),
                Filtering::AddressAndPortDependent => called.is_none_or(|it| it == from),
            };
            let his = his && *called == self.key(*inner, from, now).1;
            port.outer == to.port() && his && self.is_fresh(port.used, now)
        };
        let ((inner, _), _) = self.ports.iter().find(leads_in)?;
        self.is_answer(from, *inner, now).then_some(*inner)
    }
}

fn address(text: &str) -> SocketAddr {
    text.parse().expect("an address")
}

#[test]
fn who_was_called_is_let_in_until_there_is_silence() {
    let now = Instant::now();
    let inner = address("192.168.1.2:51820");
    let (called, other_port) = (address("20.0.0.1:51820"), address("20.0.0.1:9"));
    let stranger = address("20.0.0.2:51820");
    for (filtering, lets_in) in [
        (Filtering::AddressAndPortDependent, [true, false, false]),
        (Filtering::AddressDependent, [true, true, false]),
    ] {
        let mut router = Router::new([30, 0, 0, 1]);
        router.filtering = filtering;
        let outer = router.outward(inner, called, now);
        assert_eq!(outer.ip(), router.public);
        let from = [called, other_port, stranger];
        let inward = |now| from.map(|from| router.inward(from, outer, now) == Some(inner));
        assert_eq!(inward(now), lets_in);
        assert_eq!(inward(now + router.lifetime), [false; 3]);
    }
}

#[test]
fn a_symmetric_nat_has_a_port_for_each_who_is_called() {
    let now = Instant::now();
    let inner = address("192.168.1.2:51820");
    let (one, other) = (address("20.0.0.1:51820"), address("20.0.0.2:51820"));
    let mut router = Router::new([30, 0, 0, 1]);
    assert_eq!(
        router.outward(inner, one, now),
        router.outward(inner, other, now)
    );
    let mut router = Router::symmetric([30, 0, 0, 1]);
    let (to_one, to_other) = (
        router.outward(inner, one, now),
        router.outward(inner, other, now),
    );
    assert_ne!(to_one, to_other);
    assert_eq!(router.outward(inner, one, now), to_one);
    assert_eq!(router.inward(one, to_one, now), Some(inner));
    assert_eq!(router.inward(one, to_other, now), None);
    let later = now + router.lifetime;
    assert_ne!(router.outward(inner, one, later), to_one);
}

#[test]
fn a_firewall_passes_ipv6_on_and_lets_in_answers_alone() {
    let now = Instant::now();
    let (inner, called) = (address("[2001:db8::2]:51820"), address("[2001:db8:1::2]:1"));
    let mut router = Router::new([30, 0, 0, 1]);
    assert_eq!(router.inward(called, inner, now), None);
    assert_eq!(router.outward(inner, called, now), inner);
    assert_eq!(router.inward(called, inner, now), Some(inner));
    assert_eq!(router.inward(called, inner, now + router.lifetime), None);
}

#[test]
fn a_forwarded_port_lets_anyone_in() {
    let now = Instant::now();
    let (inner, called) = (address("192.168.1.2:51820"), address("20.0.0.1:51820"));
    let mut router = Router::symmetric([30, 0, 0, 1]);
    router.forwards.push((51820, inner));
    let outer = address("30.0.0.1:51820");
    assert_eq!(router.inward(called, outer, now), Some(inner));
    assert_eq!(router.outward(inner, called, now), outer);
}

#[test]
fn who_calls_a_router_that_takes_calls_gets_no_answer_from_that_port() {
    let now = Instant::now();
    let inner = address("192.168.1.2:51820");
    let [anchor, caller] = ["20.0.0.1:51820", "20.0.0.2:51820"].map(address);
    let mut router = Router::new([30, 0, 0, 1]);
    router.taken = Some(BTreeMap::new());
    let outer = router.outward(inner, anchor, now);
    assert_eq!(router.inward(caller, outer, now), None);
    router.take(caller, outer, now);
    let answer = router.outward(inner, caller, now);
    assert_ne!(answer, outer);
    assert_eq!(router.inward(caller, outer, now), None);
    assert_eq!(router.inward(caller, answer, now), Some(inner));
    assert_eq!(router.inward(anchor, outer, now), Some(inner));
    let later = now + router.lifetime;
    let outer = router.outward(inner, anchor, later);
    assert_eq!(router.outward(inner, caller, later), outer);
    assert_eq!(router.inward(caller, outer, later), Some(inner));
}
