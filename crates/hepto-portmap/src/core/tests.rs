use super::*;

fn way(own: &str, router: &str) -> Way {
    Way {
        own: own.parse().unwrap(),
        router: router.parse().unwrap(),
        link: 0,
    }
}

fn home() -> Way {
    way("192.168.1.2", "192.168.1.1")
}

fn open(external: &str, seconds: u64) -> Answer {
    Answer::Open {
        external: external.parse().unwrap(),
        lease: Duration::from_secs(seconds),
    }
}

fn refused() -> Answer {
    Answer::Refused("no".into())
}

/// A core in made-up time, in front of a router that speaks some protocols.
struct Play {
    core: Core,
    now: Instant,
    /// What was asked, and when, in seconds.
    asked: Vec<(u64, Protocol, u16)>,
    given_back: Vec<Mapping>,
    hears_goodbyes: bool,
}

impl Play {
    fn new(core: Core, ways: &[Way]) -> Self {
        #[allow(clippy::disallowed_methods)]
        let now = Instant::now();
        let mut play = Play {
            core,
            now,
            asked: Vec::new(),
            given_back: Vec::new(),
            hears_goodbyes: true,
        };
        play.core.set_ways(ways, now);
        play
    }

    /// Lets time pass until nothing is to be done before its end.
    fn pass(&mut self, seconds: u64, router: impl Fn(Protocol, u16) -> Answer) {
        let start = self.now;
        let end = start + Duration::from_secs(seconds);
        for _ in 0..10_000 {
            match self.core.next(self.now) {
                Step::Ask {
                    way,
                    protocol,
                    external_port,
                    ..
                } => {
                    let at = (self.now - start).as_secs();
                    self.asked.push((at, protocol, external_port));
                    let answer = router(protocol, external_port);
                    self.core.answered(way, protocol, answer, self.now);
                }
                Step::GiveBack(mapping) => {
                    self.given_back.push(mapping);
                    let heard = self.hears_goodbyes;
                    self.core.gave_back(mapping, heard, self.now);
                }
                Step::Wait(Some(until)) if until < end => {
                    assert!(until > self.now, "it waits for the past");
                    self.now = until;
                }
                Step::Wait(_) => {
                    self.now = end;
                    return;
                }
            }
        }
        panic!("it never rests");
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

fn play() -> Play {
    Play::new(Core::new(51820, true, Vec::new()), &[home()])
}

#[test]
fn an_open_port_is_renewed_by_the_protocol_that_opened_it() {
    let mut play = play();
    play.pass(700, |protocol, _| match protocol {
        Protocol::NatPmp => open("203.0.113.5:4711", 3600),
        _ => Answer::Silent,
    });
    let expected = [
        (0, Protocol::Pcp, 51820),
        (0, Protocol::NatPmp, 51820),
        (300, Protocol::NatPmp, 4711),
        (600, Protocol::NatPmp, 4711),
    ];
    assert_eq!(play.asked, expected);
    assert_eq!(play.endpoints(), ["203.0.113.5:4711".parse().unwrap()]);
    assert_eq!(play.given_back, []);
}

#[test]
fn a_short_lease_is_renewed_in_time_and_one_of_nothing_is_none() {
    let mut short = play();
    short.pass(100, |_, _| open("203.0.113.5:51820", 60));
    let times: Vec<u64> = short.asked.iter().map(|(at, ..)| *at).collect();
    assert_eq!(times, [0, 30, 60, 90]);
    let mut nothing = play();
    nothing.pass(20, |_, _| open("203.0.113.5:51820", 0));
    assert!(matches!(nothing.state(), State::Refused { .. }));
    let protocols: Vec<Protocol> = nothing.asked.iter().map(|(_, it, _)| *it).collect();
    assert_eq!(protocols, [Protocol::Pcp, Protocol::Upnp]);
}

#[test]
fn who_opens_nothing_is_asked_ever_more_rarely() {
    for (answer, state) in [
        (Answer::Silent, State::Silent),
        (
            refused(),
            State::Refused {
                protocol: Protocol::Pcp,
                why: "no".into(),
            },
        ),
    ] {
        let mut play = play();
        assert_eq!(play.state(), State::Asking);
        play.pass(86_400, |_, _| answer.clone());
        assert_eq!(play.state(), state);
        assert_eq!(play.endpoints(), []);
        let rounds = play.asked.iter().filter(|(_, it, _)| *it == Protocol::Pcp);
        let times: Vec<u64> = rounds.map(|(at, ..)| *at).collect();
        assert_eq!(times[..6], [0, 30, 90, 210, 450, 930]);
        assert_eq!(times[7] - times[6], 900);
        assert!(times.len() < 110, "{}", times.len());
    }
}

#[test]
fn a_line_that_came_back_is_asked_at_once() {
    let mut play = play();
    play.pass(5000, |_, _| Answer::Silent);
    play.asked.clear();
    play.core.ask_again(play.now);
    play.pass(1, |_, _| open("203.0.113.5:51820", 3600));
    assert_eq!(play.asked, [(0, Protocol::Pcp, 51820)]);
}

#[test]
fn another_router_at_the_same_address_is_found_out() {
    let mut play = play();
    play.pass(10, |_, _| open("203.0.113.5:51820", 3600));
    // It speaks another protocol.
    play.pass(300, |protocol, _| match protocol {
        Protocol::Upnp => open("203.0.113.6:51820", 3600),
        _ => Answer::Silent,
    });
    assert_eq!(play.endpoints(), ["203.0.113.6:51820".parse().unwrap()]);
    // The next one speaks none: what the others are told ends long before the lease.
    play.pass(400, |_, _| Answer::Silent);
    assert_eq!((play.state(), play.endpoints()), (State::Silent, vec![]));
    // A refusal is no silence.
    play.core.ask_again(play.now);
    play.pass(10, |_, _| open("203.0.113.5:51820", 3600));
    play.pass(301, |_, _| refused());
    assert!(matches!(play.state(), State::Refused { .. }));
}

#[test]
fn a_busy_router_keeps_the_port_open() {
    let mut play = play();
    play.pass(299, |_, _| open("203.0.113.5:51820", 3600));
    play.pass(5, |_, _| Answer::Silent);
    assert_eq!(play.endpoints().len(), 1);
    play.pass(60, |_, _| open("203.0.113.5:51820", 3600));
    assert_eq!(play.endpoints().len(), 1);
}

#[test]
fn only_an_address_that_leads_here_is_told_to_others() {
    for (external, told) in [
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
        let mut play = play();
        play.pass(1, |_, _| open(external, 60));
        assert_eq!(play.endpoints().len(), usize::from(told), "{external}");
        assert!(matches!(play.state(), State::Open { .. }));
    }
    let mut play = play();
    play.pass(1, |_, _| open("203.0.113.5:0", 60));
    assert!(matches!(play.state(), State::Refused { .. }), "no port");
}

#[test]
fn a_new_address_is_asked_for_and_the_old_one_given_back() {
    let mut play = play();
    play.pass(10, |_, _| open("203.0.113.5:51820", 3600));
    let moved = way("192.168.1.3", "192.168.1.1");
    play.core.set_ways(&[moved], play.now);
    play.pass(10, |_, _| open("203.0.113.5:51821", 3600));
    assert_eq!(play.given_back.len(), 1);
    assert_eq!(play.given_back[0].way, home());
    let mappings = play.core.mappings();
    assert_eq!((mappings.len(), mappings[0].way), (1, moved));
    play.core.set_ways(&[], play.now);
    assert_eq!(play.core.outcomes(), []);
}

#[test]
fn the_next_program_renews_what_it_wants_and_closes_the_rest() {
    let mut first = play();
    first.pass(10, |protocol, _| match protocol {
        Protocol::Upnp => open("203.0.113.5:51822", 3600),
        _ => Answer::Silent,
    });
    let left = first.core.mappings();
    let renewed = |_, _| open("203.0.113.5:51822", 3600);

    let mut same = Play::new(Core::new(51820, true, left.clone()), &[home()]);
    assert_eq!(same.core.mappings(), left);
    assert_eq!(same.endpoints().len(), 1, "others are told all the while");
    same.pass(1, renewed);
    assert_eq!(same.asked, [(0, Protocol::Upnp, 51822)]);
    assert_eq!(same.given_back, []);

    let mut other = Play::new(Core::new(4000, true, left.clone()), &[home()]);
    other.pass(1, renewed);
    assert_eq!(other.given_back, left);
    assert_eq!(other.asked, [(0, Protocol::Pcp, 4000)]);

    let mut off = Play::new(Core::new(51820, false, left.clone()), &[]);
    off.pass(1, renewed);
    assert!(!off.core.is_done(), "the uplink is not there yet");
    assert_eq!(off.core.mappings(), left);
    off.core.set_ways(&[home()], off.now);
    off.pass(1, renewed);
    assert_eq!((off.given_back, off.asked), (left, vec![]));
    assert!(off.core.is_done());
}

#[test]
fn what_was_left_open_waits_for_its_own_way() {
    let mapping = |way: Way, external: &str| Mapping {
        way,
        protocol: Protocol::Upnp,
        port: 51820,
        external: external.parse().unwrap(),
    };
    let ipv6 = way("2001:db8::2", "fe80::1");
    let left = vec![
        mapping(home(), "203.0.113.5:51822"),
        mapping(ipv6, "[2001:db8::2]:51820"),
    ];
    let mut on = Play::new(Core::new(51820, true, left.clone()), &[ipv6]);
    on.pass(1, |_, _| open("[2001:db8::2]:51820", 3600));
    on.core.set_ways(&[home(), ipv6], on.now);
    assert_eq!((on.core.mappings().len(), on.given_back.len()), (2, 0));
    assert_eq!(on.endpoints(), [left[0].external]);

    let mut off = Play::new(Core::new(51820, false, left.clone()), &[ipv6]);
    off.hears_goodbyes = false;
    off.pass(12, |_, _| Answer::Silent);
    assert_eq!(off.given_back, [left[1]; 3], "said again");
    off.hears_goodbyes = true;
    off.core.set_ways(&[home(), ipv6], off.now);
    off.pass(10, |_, _| Answer::Silent);
    assert_eq!(off.given_back.len(), 5);
    assert!(off.core.is_done());
}

#[test]
fn ipv6_needs_no_address_of_the_routers() {
    let own = way("2001:db8::2", "fe80::1");
    let mut play = Play::new(Core::new(51820, true, Vec::new()), &[own]);
    play.pass(1, |protocol, _| match protocol {
        Protocol::NatPmp => panic!("it knows IPv4 alone"),
        _ => open("[2001:db8::2]:51820", 3600),
    });
    assert!(matches!(play.state(), State::Open { .. }));
    assert_eq!(play.endpoints(), [], "the node tells that address anyway");
}

#[test]
fn announcements_renew_at_once_with_a_rate_limit() {
    let mut play = play();
    play.pass(100, |_, _| open("203.0.113.5:51820", 3600));
    play.asked.clear();
    play.core.announced(play.now);
    play.pass(1, |_, _| open("203.0.113.5:51820", 3600));
    assert_eq!(play.asked.len(), 1);
    for _ in 0..30 {
        play.core.announced(play.now);
        play.pass(1, |_, _| open("203.0.113.5:51820", 3600));
    }
    assert_eq!(play.asked.len(), 11);
}

#[test]
fn upnp_forward_is_checked_every_minute() {
    let mut play = play();
    play.pass(130, |protocol, _| match protocol {
        Protocol::Upnp => open("203.0.113.5:51820", 3600),
        _ => Answer::Silent,
    });
    let times: Vec<u64> = play.asked[2..].iter().map(|(at, ..)| *at).collect();
    assert_eq!(times, [0, 60, 120]);
}

#[test]
fn timed_out_request_is_no_refusal_and_is_remembered_for_the_stop() {
    let mut play = play();
    play.pass(1, |protocol, port| match protocol {
        Protocol::Upnp => Answer::Unconfirmed(port),
        _ => refused(),
    });
    assert_eq!(play.state(), State::Asking);
    assert_eq!(play.core.unconfirmed().len(), 1);
    let retry = play.core.next(play.now + PAUSE);
    assert!(matches!(
        retry,
        Step::Ask {
            long_timeout: true,
            ..
        }
    ));
    play.pass(60, |protocol, _| match protocol {
        Protocol::Upnp => open("203.0.113.5:51820", 3600),
        _ => refused(),
    });
    assert_eq!(play.core.unconfirmed(), []);
    play.pass(600, |_, _| Answer::Silent);
    assert_eq!(
        (play.core.mappings().len(), play.core.unconfirmed().len()),
        (0, 1)
    );
}
