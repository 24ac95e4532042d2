//! What is asked of which router, when, and what is believed: pure. The time is an argument, answers go in, and the next step
//! comes out.

use std::collections::VecDeque;
use std::fmt;
use std::net::{IpAddr, SocketAddr};
use std::time::{Duration, Instant};

use serde::{Deserialize, Serialize};

/// How long a router is asked to keep the port open. A node that dies leaves it open for that long, and so does one that stops
/// where the router closes nothing before its time.
pub const LEASE: Duration = Duration::from_secs(1200);
/// A router that was restarted has forgotten the port: it is asked again this often, however long its lease.
pub(crate) const RENEWAL: Duration = Duration::from_secs(300);
/// UPnP routers announce no restart that the node receives, so a port forward is checked this often.
const UPNP_CHECK_INTERVAL: Duration = Duration::from_secs(60);
/// The least time between two rounds that the router's own messages cause.
const ANNOUNCEMENT_INTERVAL: Duration = Duration::from_secs(3);
/// The shortest interval between two renewals, for a router with short leases.
const RENEWAL_MIN: Duration = Duration::from_secs(10);
/// The first pause after a round in which no protocol opened the port. It doubles: router and node often start together.
const PAUSE: Duration = Duration::from_secs(30);
const PAUSE_MAX: Duration = Duration::from_secs(900);
/// Rounds in a row without an answer after which an open port counts as closed.
const SILENT_ROUNDS: u32 = 2;
/// How often a port is given back while the router does not hear it, and the pause between.
const GOODBYES: u32 = 5;
const GOODBYE_PAUSE: Duration = Duration::from_secs(5);

/// How a router is asked.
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
    /// Those that know this family, the cheapest first.
    fn of(address: IpAddr) -> &'static [Protocol] {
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

/// An address of the node's, and the router by which it leaves.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Way {
    /// The node's address.
    pub own: IpAddr,
    /// The router's, of the same family.
    pub router: IpAddr,
    /// The index of the link between them, for a router with a link-local address.
    pub link: u32,
}

/// A port that a router has opened.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Mapping {
    /// For whom, and where.
    pub way: Way,
    /// How it was asked.
    pub protocol: Protocol,
    /// The node's port.
    pub port: u16,
    /// Address and port outside, as the router names them.
    pub external: SocketAddr,
}

/// What an answer came to.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Answer {
    /// The port is open.
    Open {
        /// Address and port outside. The address is unspecified where the router does not say.
        external: SocketAddr,
        /// For how long.
        lease: Duration,
    },
    /// The router speaks the protocol, and does not open the port, for this reason.
    Refused(String),
    /// It refuses, and has no public address: only this private one, or none that it reports.
    NoPublicAddress(Option<IpAddr>),
    /// The request for this external port was sent, and no response came: the port may be open.
    Unconfirmed(u16),
    /// Nobody speaks it there.
    Silent,
}

/// The next thing to do.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Step {
    /// Ask for a port, and bring the answer to [`Core::answered`].
    Ask {
        /// For whom, and whom.
        way: Way,
        /// How.
        protocol: Protocol,
        /// The port outside that would be best.
        external_port: u16,
        /// Whether to wait for a slow response. The first round does not, since most routers never respond.
        long_timeout: bool,
    },
    /// Give a port back, and say to [`Core::gave_back`] whether the router has heard it.
    GiveBack(Mapping),
    /// Nothing before this moment; none: before there is something new.
    Wait(Option<Instant>),
}

/// What has become of one address of the node's, for who wants to know.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Outcome {
    /// The address, and the router that was asked.
    pub way: Way,
    /// How that went.
    pub state: State,
}

/// How it went to ask a router.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum State {
    /// No answer yet.
    Asking,
    /// The port is open.
    Open {
        /// By which protocol.
        protocol: Protocol,
        /// Address and port outside, as the router names them; the address is unspecified where it names none.
        external: SocketAddr,
    },
    /// The router does not open it.
    Refused {
        /// The protocol in which it said so.
        protocol: Protocol,
        /// Its reason.
        why: String,
    },
    /// The router speaks none of the protocols.
    Silent,
}

impl Outcome {
    /// Where others reach the node since the port is open, if its own address does not say that already.
    pub fn endpoint(&self) -> Option<SocketAddr> {
        match self.state {
            State::Open { external, .. } if external.ip() != self.way.own => {
                is_public(external.ip()).then_some(external)
            }
            _ => None,
        }
    }

    /// Whether the port is open at an address that leads nobody here: the router is itself behind another one.
    pub fn is_nested(&self) -> bool {
        matches!(self.state, State::Open { external, .. } if !is_public(external.ip()))
    }
}

/// Whether the Internet leads to an address (IANA's registry of special addresses, as far as routers are given such).
pub fn is_public(address: IpAddr) -> bool {
    match address {
        IpAddr::V4(v4) => {
            let [first, second, ..] = v4.octets();
            let shared = first == 100 && second & 0xc0 == 64;
            let benchmark = first == 198 && second & 0xfe == 18;
            let special = v4.is_private() || v4.is_loopback() || v4.is_link_local();
            !special && !shared && !benchmark && (1..224).contains(&first)
        }
        IpAddr::V6(v6) => v6.segments()[0] & 0xe000 == 0x2000,
    }
}

/// One address of the node's.
#[derive(Debug)]
struct Asked {
    way: Way,
    /// What is still to be tried in this round.
    round: VecDeque<Protocol>,
    /// The protocol that opened the port last, and the port outside: asked first, and for the same.
    last: Option<(Protocol, u16)>,
    held: Option<Held>,
    /// Mappings that the router may have without having confirmed them: the latest of each protocol.
    unconfirmed: Vec<Mapping>,
    /// A UPnP router was found in this round, and did not respond to the request.
    upnp_timed_out: bool,
    refusal: Option<(Protocol, String)>,
    /// A whole round has found nothing.
    tried: bool,
    /// Rounds in a row that opened nothing.
    failures: u32,
    /// When the next round begins, while none goes on.
    due: Instant,
}

#[derive(Debug)]
struct Held {
    mapping: Mapping,
    until: Instant,
}

impl Asked {
    fn new(way: Way, before: Option<&Mapping>, now: Instant) -> Self {
        Asked {
            way,
            round: VecDeque::new(),
            last: before.map(|mapping| (mapping.protocol, mapping.external.port())),
            // Nobody knows for how much longer: it is asked for again at once.
            held: before.map(|mapping| Held {
                mapping: *mapping,
                until: now + RENEWAL,
            }),
            unconfirmed: Vec::new(),
            upnp_timed_out: false,
            refusal: None,
            tried: false,
            failures: 0,
            due: now,
        }
    }

    /// Begins a round with the protocol that is known to work.
    fn begin(&mut self) {
        let first = self.last.map(|(protocol, _)| protocol);
        let others = Protocol::of(self.way.own).iter().copied();
        let others = others.filter(|protocol| Some(*protocol) != first);
        self.round = first.into_iter().chain(others).collect();
        self.refusal = None;
        self.upnp_timed_out = false;
    }

    fn add_unconfirmed(&mut self, mapping: Mapping) {
        self.unconfirmed
            .retain(|it| it.protocol != mapping.protocol);
        self.unconfirmed.push(mapping);
    }

    /// Stops reporting the port as open. The router may still have the mapping, even one without expiry.
    fn release(&mut self) {
        if let Some(held) = self.held.take() {
            self.add_unconfirmed(held.mapping);
        }
    }

    fn state(&self) -> State {
        match (&self.held, &self.refusal) {
            (Some(held), _) => State::Open {
                protocol: held.mapping.protocol,
                external: held.mapping.external,
            },
            (None, _) if self.upnp_timed_out => State::Asking,
            (None, Some((protocol, why))) if self.tried => State::Refused {
                protocol: *protocol,
                why: why.clone(),
            },
            (None, None) if self.tried => State::Silent,
            _ => State::Asking,
        }
    }
}

/// What is known of the routers.
#[derive(Debug)]
pub struct Core {
    /// The node's port.
    port: u16,
    /// Whether it is to be open at all.
    wanted: bool,
    asked: Vec<Asked>,
    /// What an earlier run has left open, as long as the way there is not known.
    before: Vec<Mapping>,
    leaving: VecDeque<Leaving>,
    /// When the last round was due that a message of the router caused.
    announced: Option<Instant>,
}

/// A port that nobody wants any more.
#[derive(Debug)]
struct Leaving {
    mapping: Mapping,
    /// Tries so far.
    tries: u32,
    due: Instant,
}

impl Leaving {
    fn new(mapping: Mapping, now: Instant) -> Self {
        Leaving {
            mapping,
            tries: 0,
            due: now,
        }
    }
}

impl Core {
    /// Nobody is asked yet. `before` is what an earlier run has left open; what is not wanted of it is given back.
    pub fn new(port: u16, wanted: bool, before: Vec<Mapping>) -> Self {
        Core {
            port,
            wanted,
            asked: Vec::new(),
            before,
            leaving: VecDeque::new(),
            announced: None,
        }
    }

    /// Takes the ways by which the node is reached now. Those that are new are asked at once.
    pub fn set_ways(&mut self, ways: &[Way], now: Instant) {
        let wanted = if self.wanted { ways } else { &[] };
        let (stay, go): (Vec<Asked>, Vec<Asked>) = std::mem::take(&mut self.asked)
            .into_iter()
            .partition(|asked| wanted.contains(&asked.way));
        self.asked = stay;
        let held = go.into_iter().filter_map(|asked| asked.held);
        self.leaving
            .extend(held.map(|held| Leaving::new(held.mapping, now)));
        // One family may come up before the other.
        let (known, later): (Vec<Mapping>, Vec<Mapping>) = std::mem::take(&mut self.before)
            .into_iter()
            .partition(|left| ways.contains(&left.way));
        self.before = later;
        let (same, other): (Vec<Mapping>, Vec<Mapping>) = known
            .into_iter()
            .partition(|left| self.wanted && left.port == self.port);
        self.leaving
            .extend(other.into_iter().map(|left| Leaving::new(left, now)));
        for way in wanted {
            if self.asked.iter().all(|asked| asked.way != *way) {
                let known = same.iter().find(|left| left.way == *way);
                self.asked.push(Asked::new(*way, known, now));
            }
        }
    }

    /// Takes whether the router has heard that a port is given back. One that has not is told again, for a while: then the lease
    /// has to do.
    pub fn gave_back(&mut self, mapping: Mapping, heard: bool, now: Instant) {
        let Some(at) = self.leaving.iter().position(|it| it.mapping == mapping) else {
            return;
        };
        let leaving = &mut self.leaving[at];
        (leaving.tries, leaving.due) = (leaving.tries + 1, now + GOODBYE_PAUSE);
        if heard || leaving.tries == GOODBYES {
            self.leaving.remove(at);
        }
    }

    /// Has every router asked again at once: the line was interrupted, and another one may be there.
    pub fn ask_again(&mut self, now: Instant) {
        for asked in &mut self.asked {
            (asked.failures, asked.due) = (0, now);
        }
    }

    /// The router has announced a restart, or responded late to a search: requests all mappings again, with a rate limit.
    pub fn announced(&mut self, now: Instant) {
        let due = match self.announced {
            Some(pending) if pending > now => pending,
            Some(last) => now.max(last + ANNOUNCEMENT_INTERVAL),
            None => now,
        };
        self.announced = Some(due);
        for asked in &mut self.asked {
            (asked.failures, asked.due) = (0, asked.due.min(due));
        }
    }

    /// What is to be done now.
    pub fn next(&mut self, now: Instant) -> Step {
        if let Some(leaving) = self.leaving.iter().find(|leaving| leaving.due <= now) {
            return Step::GiveBack(leaving.mapping);
        }
        for asked in &mut self.asked {
            if asked.held.as_ref().is_some_and(|held| held.until <= now) {
                asked.release();
            }
            if asked.round.is_empty() && asked.due <= now {
                asked.begin();
            }
            if let Some(protocol) = asked.round.front() {
                return Step::Ask {
                    way: asked.way,
                    protocol: *protocol,
                    external_port: asked.last.map_or(self.port, |(_, port)| port),
                    long_timeout: asked.failures % 2 == 1
                        || asked
                            .held
                            .as_ref()
                            .is_some_and(|held| held.mapping.protocol == *protocol),
                };
            }
        }
        let ends = self.asked.iter().flat_map(|asked| {
            let end = asked.held.as_ref().map(|held| held.until);
            end.into_iter().chain([asked.due])
        });
        let goodbyes = self.leaving.iter().map(|leaving| leaving.due);
        Step::Wait(ends.chain(goodbyes).min())
    }

    /// Takes the answer to what was asked of `way`.
    pub fn answered(&mut self, way: Way, protocol: Protocol, answer: Answer, now: Instant) {
        let Some(asked) = self.asked.iter_mut().find(|asked| asked.way == way) else {
            return;
        };
        asked.round.pop_front();
        let answer = match answer {
            Answer::Open { external, .. } if external.port() == 0 => {
                Answer::Refused("it names no port".into())
            }
            Answer::Open { lease, .. } if lease.is_zero() => {
                Answer::Refused("it opens it for no time at all".into())
            }
            answer => answer,
        };
        match answer {
            Answer::Open { external, lease } => {
                // Some answer with a year.
                let lease = lease.min(LEASE * 72);
                let mapping = Mapping {
                    way,
                    protocol,
                    port: self.port,
                    external,
                };
                let held = Held {
                    mapping,
                    until: now + lease.max(RENEWAL_MIN),
                };
                let earlier = asked.held.replace(held).map(|held| held.mapping);
                // UPnP's lists go by the port outside, and may have no end. The others' go by ours: the new one is in its place.
                let other = earlier.filter(|earlier| {
                    earlier.protocol == Protocol::Upnp && earlier.external.port() != external.port()
                });
                self.leaving
                    .extend(other.map(|other| Leaving::new(other, now)));
                asked.last = Some((protocol, external.port()));
                asked.round.clear();
                asked.refusal = None;
                asked.failures = 0;
                asked
                    .unconfirmed
                    .retain(|it| it.protocol != protocol || it.external.port() != external.port());
                let max_interval = match protocol {
                    Protocol::Upnp if way.own.is_ipv4() => UPNP_CHECK_INTERVAL,
                    _ => RENEWAL,
                };
                asked.due = now + (lease / 2).clamp(RENEWAL_MIN, max_interval);
                return;
            }
            Answer::Refused(why) => {
                asked.refusal.get_or_insert((protocol, why));
                // It is one service with two languages (RFC 6887 §9), and has said no.
                if protocol == Protocol::Pcp {
                    asked.round.retain(|other| *other != Protocol::NatPmp);
                }
            }
            // It explains any other refusal: miniupnpd, for one, then reports a lack of resources.
            Answer::NoPublicAddress(address) => {
                asked.refusal = Some((protocol, no_public_address(address)));
            }
            Answer::Unconfirmed(external_port) => {
                asked.upnp_timed_out |= protocol == Protocol::Upnp;
                asked.add_unconfirmed(Mapping {
                    way,
                    protocol,
                    port: self.port,
                    external: SocketAddr::new(way.own, external_port),
                });
            }
            Answer::Silent => {}
        }
        if asked.round.is_empty() {
            asked.tried = true;
            let pause = PAUSE.saturating_mul(1 << asked.failures.min(8));
            asked.due = now + pause.min(PAUSE_MAX);
            asked.failures += 1;
            // A word is believed at once. Silence may be a router that was busy, or another one.
            let refused = asked.refusal.is_some() && !asked.upnp_timed_out;
            if refused || asked.failures >= SILENT_ROUNDS {
                asked.release();
            }
        }
    }

    /// What has become of each address.
    pub fn outcomes(&self) -> Vec<Outcome> {
        let outcome = |asked: &Asked| Outcome {
            way: asked.way,
            state: asked.state(),
        };
        self.asked.iter().map(outcome).collect()
    }

    /// All that is open on the node's behalf.
    pub fn mappings(&self) -> Vec<Mapping> {
        let held = self.asked.iter().filter_map(|asked| asked.held.as_ref());
        let held = held.map(|held| held.mapping);
        let leaving = self.leaving.iter().map(|leaving| leaving.mapping);
        held.chain(self.before.iter().copied())
            .chain(leaving)
            .collect()
    }

    /// Mappings that may be open although the router has not confirmed them. A stop deletes these too.
    pub fn unconfirmed(&self) -> Vec<Mapping> {
        let all = self.asked.iter().flat_map(|asked| &asked.unconfirmed);
        all.copied().collect()
    }

    /// Whether nothing will ever be left to do.
    pub fn is_done(&self) -> bool {
        !self.wanted && self.before.is_empty() && self.leaving.is_empty()
    }
}

fn no_public_address(address: Option<IpAddr>) -> String {
    let cause = match address {
        Some(address) => {
            format!("it is behind another router or CGNAT, its own address being {address}")
        }
        None => "it has no public IPv4 address: it is behind another router or CGNAT, or offline"
            .to_owned(),
    };
    format!("{cause}; forward the port in both routers, or use an anchor in another home")
}

#[cfg(test)]
mod tests;
