use std::time::Duration;

use super::*;

fn route(own: &str, router: &str) -> Route {
    Route {
        own: own.parse().unwrap(),
        router: router.parse().unwrap(),
        link: 0,
    }
}

fn home() -> Route {
    route("192.168.1.2", "192.168.1.1")
}

fn mapped(external: &str, seconds: u64) -> MapResult {
    MapResult::Mapped {
        external: external.parse().unwrap(),
        lease: Duration::from_secs(seconds),
    }
}

/// A router that supports one protocol.
fn only(supported: Protocol, external: &str) -> impl Fn(Protocol, u16) -> MapResult {
    move |protocol, _| {
        if protocol != supported {
            return MapResult::Unsupported;
        }
        mapped(external, 3600)
    }
}

fn refused() -> MapResult {
    MapResult::Refused("no".into())
}

/// A core with a simulated clock and router.
struct Sim {
    core: Core,
    now: Instant,
    /// Time in seconds, protocol and external port of each request.
    requests: Vec<(u64, Protocol, u16)>,
    deleted: Vec<Mapping>,
    acks_deletes: bool,
}

impl Sim {
    fn new(port: u16, enabled: bool, inherited: &[Mapping], routes: &[Route]) -> Self {
        #[allow(clippy::disallowed_methods)]
        let now = Instant::now();
        let mut sim = Sim {
            core: Core::new(Port::udp(port), enabled, inherited.to_vec()),
            now,
            requests: Vec::new(),
            deleted: Vec::new(),
            acks_deletes: true,
        };
        sim.core.set_routes(routes, now);
        sim
    }

    /// Runs the core for `seconds` of simulated time.
    fn advance(&mut self, seconds: u64, router: impl Fn(Protocol, u16) -> MapResult) {
        let start = self.now;
        let end = start + Duration::from_secs(seconds);
        for _ in 0..10_000 {
            match self.core.next_step(self.now) {
                Step::Request(request) => {
                    let protocol = request.protocol;
                    let external_port = request.external_port;
                    let at = (self.now - start).as_secs();
                    self.requests.push((at, protocol, external_port));
                    let result = router(protocol, external_port);
                    self.core.handle_result(&request, result, self.now);
                }
                Step::Delete(mapping) => {
                    self.deleted.push(mapping);
                    let acknowledged = self.acks_deletes;
                    self.core
                        .handle_delete_result(mapping, acknowledged, self.now);
                }
                Step::Wait(Some(until)) if until < end => {
                    assert!(until > self.now, "the deadline is in the past");
                    self.now = until;
                }
                Step::Wait(_) => {
                    self.now = end;
                    return;
                }
            }
        }
        panic!("the core never becomes idle");
    }

    fn state(&self) -> State {
        let [outcome] = &self.core.outcomes()[..] else {
            panic!("one outcome")
        };
        outcome.state.clone()
    }

    fn endpoints(&self) -> Vec<SocketAddr> {
        let outcomes = self.core.outcomes();
        outcomes.iter().filter_map(Outcome::endpoint).collect()
    }
}

fn sim() -> Sim {
    Sim::new(51820, true, &[], &[home()])
}

#[test]
fn mapping_is_renewed_with_same_protocol() {
    let mut sim = sim();
    sim.advance(700, only(Protocol::NatPmp, "203.0.113.5:4711"));
    let expected = [
        (0, Protocol::Pcp, 51820),
        (0, Protocol::NatPmp, 51820),
        (300, Protocol::NatPmp, 4711),
        (600, Protocol::NatPmp, 4711),
    ];
    assert_eq!(sim.requests, expected);
    assert_eq!(sim.endpoints(), ["203.0.113.5:4711".parse().unwrap()]);
    assert_eq!(sim.deleted, []);
}

#[test]
fn short_lease_is_renewed_early_and_zero_lease_is_refusal() {
    let mut short = sim();
    short.advance(100, |_, _| mapped("203.0.113.5:51820", 60));
    let times: Vec<u64> = short.requests.iter().map(|(at, ..)| *at).collect();
    assert_eq!(times, [0, 30, 60, 90]);
    let mut zero = sim();
    zero.advance(20, |_, _| mapped("203.0.113.5:51820", 0));
    assert!(matches!(zero.state(), State::Refused { .. }));
    let protocols: Vec<Protocol> = zero
        .requests
        .iter()
        .map(|(_, protocol, _)| *protocol)
        .collect();
    assert_eq!(protocols, [Protocol::Pcp, Protocol::Upnp]);
}

#[test]
fn failed_rounds_back_off_exponentially() {
    for (result, state) in [
        (MapResult::Unsupported, State::Unsupported),
        (
            refused(),
            State::Refused {
                protocol: Protocol::Pcp,
                reason: "no".into(),
            },
        ),
    ] {
        let mut sim = sim();
        assert_eq!(sim.state(), State::Pending);
        sim.advance(86_400, |_, _| result.clone());
        assert_eq!(sim.state(), state);
        assert_eq!(sim.endpoints(), []);
        let rounds = sim
            .requests
            .iter()
            .filter(|(_, protocol, _)| *protocol == Protocol::Pcp);
        let times: Vec<u64> = rounds.map(|(at, ..)| *at).collect();
        assert_eq!(times[..6], [0, 30, 90, 210, 450, 930]);
        assert_eq!(times[7] - times[6], 900);
        assert!(times.len() < 110, "{}", times.len());
    }
}

#[test]
fn retry_now_resets_backoff() {
    let mut sim = sim();
    sim.advance(5000, |_, _| MapResult::Unsupported);
    sim.requests.clear();
    sim.core.retry_now(sim.now);
    sim.advance(1, |_, _| mapped("203.0.113.5:51820", 3600));
    assert_eq!(sim.requests, [(0, Protocol::Pcp, 51820)]);
}

#[test]
fn replaced_router_is_detected() {
    let mut sim = sim();
    sim.advance(10, |_, _| mapped("203.0.113.5:51820", 3600));
    // The new router supports a different protocol.
    sim.advance(300, only(Protocol::Upnp, "203.0.113.6:51820"));
    assert_eq!(sim.endpoints(), ["203.0.113.6:51820".parse().unwrap()]);
    // The next one supports none: the endpoint is withdrawn long before the lease expires.
    sim.advance(400, |_, _| MapResult::Unsupported);
    assert_eq!((sim.state(), sim.endpoints()), (State::Unsupported, vec![]));
    // A refusal takes effect after one round.
    sim.core.retry_now(sim.now);
    sim.advance(10, |_, _| mapped("203.0.113.5:51820", 3600));
    sim.advance(301, |_, _| refused());
    assert!(matches!(sim.state(), State::Refused { .. }));
}

#[test]
fn one_missed_round_keeps_mapping() {
    let mut sim = sim();
    sim.advance(299, |_, _| mapped("203.0.113.5:51820", 3600));
    sim.advance(5, |_, _| MapResult::Unsupported);
    assert_eq!(sim.endpoints().len(), 1);
    sim.advance(60, |_, _| mapped("203.0.113.5:51820", 3600));
    assert_eq!(sim.endpoints().len(), 1);
}

#[test]
fn only_public_endpoints_are_advertised() {
    for (external, advertised) in [
        ("203.0.113.5:4711", true),
        ("192.168.0.7:4711", false),
        ("10.0.0.7:4711", false),
        ("100.64.3.7:4711", false),
        ("169.254.3.7:4711", false),
        ("127.0.0.1:4711", false),
        ("224.0.0.1:4711", false),
        ("255.255.255.255:4711", false),
        ("0.0.0.0:4711", false),
        ("198.18.0.1:4711", false),
        ("[fe80::1]:4711", false),
        ("192.168.1.2:51820", false),
    ] {
        let mut sim = sim();
        sim.advance(1, |_, _| mapped(external, 60));
        assert_eq!(sim.endpoints().len(), usize::from(advertised), "{external}");
        assert!(matches!(sim.state(), State::Mapped { .. }));
    }
    let mut sim = sim();
    sim.advance(1, |_, _| mapped("203.0.113.5:0", 60));
    assert!(matches!(sim.state(), State::Refused { .. }), "no port");
}

#[test]
fn address_change_moves_mapping() {
    let mut sim = sim();
    sim.advance(10, |_, _| mapped("203.0.113.5:51820", 3600));
    let moved = route("192.168.1.3", "192.168.1.1");
    sim.core.set_routes(&[moved], sim.now);
    sim.advance(10, |_, _| mapped("203.0.113.5:51821", 3600));
    assert_eq!(sim.deleted.len(), 1);
    assert_eq!(sim.deleted[0].route, home());
    let mappings = sim.core.mappings();
    assert_eq!((mappings.len(), mappings[0].route), (1, moved));
    sim.core.set_routes(&[], sim.now);
    assert_eq!(sim.core.outcomes(), []);
}

#[test]
fn inherited_mappings_are_renewed_or_deleted() {
    let mut first = sim();
    first.advance(10, only(Protocol::Upnp, "203.0.113.5:51822"));
    let inherited = first.core.mappings();
    let renewed = |_, _| mapped("203.0.113.5:51822", 3600);

    let mut same = Sim::new(51820, true, &inherited, &[home()]);
    assert_eq!(same.core.mappings(), inherited);
    assert_eq!(same.endpoints().len(), 1, "the endpoint stays advertised");
    same.advance(1, renewed);
    assert_eq!(same.requests, [(0, Protocol::Upnp, 51822)]);
    assert_eq!(same.deleted, []);

    let mut other = Sim::new(4000, true, &inherited, &[home()]);
    other.advance(1, renewed);
    assert_eq!(other.deleted, inherited);
    assert_eq!(other.requests, [(0, Protocol::Pcp, 4000)]);

    let mut off = Sim::new(51820, false, &inherited, &[]);
    off.advance(1, renewed);
    assert!(!off.core.is_done(), "the uplink is not up yet");
    assert_eq!(off.core.mappings(), inherited);
    off.core.set_routes(&[home()], off.now);
    off.advance(1, renewed);
    assert_eq!((off.deleted, off.requests), (inherited, vec![]));
    assert!(off.core.is_done());
}

#[test]
fn inherited_mapping_waits_for_its_route() {
    let mapping = |route: Route, external: &str| {
        let external = external.parse().unwrap();
        Mapping::new(route, Protocol::Upnp, Port::udp(51820), external)
    };
    let ipv6 = route("2001:db8::2", "fe80::1");
    let inherited = vec![
        mapping(home(), "203.0.113.5:51822"),
        mapping(ipv6, "[2001:db8::2]:51820"),
    ];
    let mut on = Sim::new(51820, true, &inherited, &[ipv6]);
    on.advance(1, |_, _| mapped("[2001:db8::2]:51820", 3600));
    on.core.set_routes(&[home(), ipv6], on.now);
    assert_eq!((on.core.mappings().len(), on.deleted.len()), (2, 0));
    assert_eq!(on.endpoints(), [inherited[0].external]);

    let mut off = Sim::new(51820, false, &inherited, &[ipv6]);
    off.acks_deletes = false;
    off.advance(12, |_, _| MapResult::Unsupported);
    assert_eq!(off.deleted, [inherited[1]; 3], "the deletion is retried");
    off.acks_deletes = true;
    off.core.set_routes(&[home(), ipv6], off.now);
    off.advance(10, |_, _| MapResult::Unsupported);
    assert_eq!(off.deleted.len(), 5);
    assert!(off.core.is_done());
}

#[test]
fn ipv6_pinhole_adds_no_endpoint() {
    let own = route("2001:db8::2", "fe80::1");
    let mut sim = Sim::new(51820, true, &[], &[own]);
    sim.advance(1, |protocol, _| match protocol {
        Protocol::NatPmp => panic!("NAT-PMP is IPv4 only"),
        _ => mapped("[2001:db8::2]:51820", 3600),
    });
    assert!(matches!(sim.state(), State::Mapped { .. }));
    assert_eq!(sim.endpoints(), [], "the node already advertises it");
}

#[test]
fn announcements_renew_at_once_with_a_rate_limit() {
    let mut sim = sim();
    sim.advance(100, |_, _| mapped("203.0.113.5:51820", 3600));
    sim.requests.clear();
    sim.core.announced(sim.now);
    sim.advance(1, |_, _| mapped("203.0.113.5:51820", 3600));
    assert_eq!(sim.requests.len(), 1);
    for _ in 0..30 {
        sim.core.announced(sim.now);
        sim.advance(1, |_, _| mapped("203.0.113.5:51820", 3600));
    }
    assert_eq!(sim.requests.len(), 11);
}

#[test]
fn upnp_forward_is_checked_every_minute() {
    let mut sim = sim();
    sim.advance(130, only(Protocol::Upnp, "203.0.113.5:51820"));
    let times: Vec<u64> = sim.requests[2..].iter().map(|(at, ..)| *at).collect();
    assert_eq!(times, [0, 60, 120]);
}

#[test]
fn timed_out_request_stays_pending_and_unconfirmed() {
    let mut sim = sim();
    sim.advance(1, |protocol, port| match protocol {
        Protocol::Upnp => MapResult::Unconfirmed(port),
        _ => refused(),
    });
    assert_eq!(sim.state(), State::Pending);
    assert_eq!(sim.core.unconfirmed().len(), 1);
    let retry = sim.core.next_step(sim.now + BACKOFF.min);
    assert!(matches!(
        retry,
        Step::Request(request) if request.long_timeout
    ));
    sim.advance(60, |protocol, _| match protocol {
        Protocol::Upnp => mapped("203.0.113.5:51820", 3600),
        _ => refused(),
    });
    assert_eq!(sim.core.unconfirmed(), []);
    sim.advance(600, |_, _| MapResult::Unsupported);
    assert_eq!(
        (sim.core.mappings().len(), sim.core.unconfirmed().len()),
        (0, 1)
    );
}

#[test]
fn unconfirmed_mapping_of_a_removed_route_is_deleted() {
    let mut sim = sim();
    sim.advance(1, |protocol, port| match protocol {
        Protocol::Upnp => MapResult::Unconfirmed(port),
        _ => refused(),
    });
    let unconfirmed = sim.core.unconfirmed();
    sim.core.set_routes(&[], sim.now);
    sim.advance(1, |_, _| refused());
    assert_eq!((sim.deleted.len(), sim.deleted), (1, unconfirmed));
}
