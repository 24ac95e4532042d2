//! Why another node is not reached, as far as that can be known from here.

use std::net::{IpAddr, SocketAddr};
use std::time::{Duration, Instant};

use super::book::Entry;
use super::endpoint::is_private;
use super::event::GossipState;
use super::membership::PeerState;
use super::schedule::SILENCE;
use super::{Core, Output};
use crate::name::NodeName;
use crate::record::Endpoint;
use crate::seal::relay::Verdict;

/// How long a node is asked before anything is said of it: homes find one another again in less.
const PATIENCE: Duration = Duration::from_secs(60);
/// How long the uplink's addresses may follow one another: routers advertise, and duplicates are looked for.
const ADVERTISEMENT: Duration = Duration::from_secs(10);
/// Between two trials of the way out, and addresses on the way to which it is tried.
const WAY_OUT_INTERVAL: Duration = Duration::from_secs(300);
const WAYS_OUT: usize = 4;
/// How long an answer counts: a peer without a session is asked more often.
const ANSWER_LIFETIME: Duration = Duration::from_secs(30);

/// A node without a session.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Unreached {
    /// Time since the last session with it, also one of an earlier run; without any, since the node is known.
    pub time: Duration,
    /// Why it is not reached.
    pub why: Why,
    /// A member that reaches it, and passes on nothing, as its owner wants it.
    pub refused_by: Option<NodeName>,
}

/// Why a node is not reached.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Why {
    /// It is asked, and it is too early to say more.
    Asked,
    /// This node has no address in its home's network.
    Offline,
    /// No other node is reached either: the cause may be here.
    Alone,
    /// It answers when it is asked, and no session comes of that.
    NoSession,
    /// It has addresses of one family alone, and this node of the other.
    NoCommonFamily {
        /// Whether it is the one with IPv6.
        ipv6: bool,
    },
    /// Others hear it: neither home's router lets the other in.
    Closed,
    /// Nobody hears it: it is off, or its home's line is.
    Silent,
    /// It is not heard here, and nobody can say whether it is elsewhere.
    Unknown,
}

/// What is known of a node without a session.
#[derive(Debug, Clone, Copy)]
struct Evidence {
    /// For how long it has been asked from where we are now.
    asked: Duration,
    /// We have an address in the home's network.
    online: bool,
    /// There is a session with some other node.
    has_peers: bool,
    /// It has answered of late.
    answers: bool,
    /// Whether others hear it; `None`: nobody says so.
    heard_elsewhere: Option<bool>,
    /// It has one family and we have the other; whether IPv6 is its own.
    other_family: Option<bool>,
}

impl Evidence {
    /// What is certain comes first. Who is off is that, whatever else would be in the way: nobody is to be called for it.
    fn why(self) -> Why {
        match self {
            Self { online: false, .. } => Why::Offline,
            Self { asked, .. } if asked < PATIENCE => Why::Asked,
            Self { answers: true, .. } => Why::NoSession,
            Self {
                has_peers: false, ..
            } => Why::Alone,
            Self {
                heard_elsewhere: Some(false),
                ..
            } => Why::Silent,
            Self {
                other_family: Some(ipv6),
                ..
            } => Why::NoCommonFamily { ipv6 },
            Self {
                heard_elsewhere: Some(true),
                ..
            } => Why::Closed,
            Self {
                heard_elsewhere: None,
                ..
            } => Why::Unknown,
        }
    }
}

impl Core {
    /// Whether an address cannot be asked, and is not to be waited for: the uplink has no address of its family, though
    /// routers had their time to give one.
    pub(super) fn is_out_of_reach(&self, address: SocketAddr, now: Instant) -> bool {
        let settled = now.saturating_duration_since(self.moved) >= ADVERTISEMENT;
        settled && self.endpoints.is_up() && !self.endpoints.has_family(address)
    }

    /// Since when and why the node is not reached; `None` while it is.
    pub(super) fn unreached(&self, entry: &Entry, now: Instant) -> Option<Unreached> {
        let state = self.membership.peers.get(&entry.record.content().wireguard);
        if state.is_some_and(|state| state.is_live(now)) {
            return None;
        }
        let recent = |at: Instant| now.saturating_duration_since(at) < ANSWER_LIFETIME;
        // Who is no peer of the tunnel any more was asked for a month.
        let asked = state.map_or(PATIENCE, |state| {
            now.saturating_duration_since(state.lost.max(self.moved))
        });
        let endpoints = &entry.record.content().endpoints;
        let evidence = Evidence {
            asked,
            online: self.endpoints.is_up(),
            has_peers: self.membership.live(now).next().is_some(),
            answers: entry.heard.is_some_and(recent),
            heard_elsewhere: self.heard_elsewhere(state, now),
            other_family: other_family(self.endpoints.interface(), endpoints),
        };
        Some(Unreached {
            time: entry.unreached(now),
            why: evidence.why(),
            refused_by: state.and_then(|state| self.refused_by(state)),
        })
    }

    /// Has it tried whether datagrams leave the home, as long as nobody at all is heard. No time-out is needed: who is alone asks
    /// every other second.
    pub(super) fn doubt_way_out(&mut self, now: Instant) {
        let has_peers = self.membership.live(now).next().is_some();
        if has_peers || self.anchors.any_answers(now) {
            self.way_out_at = None;
            return;
        }
        let at = *self.way_out_at.get_or_insert(now + SILENCE);
        if now >= at {
            self.way_out_at = Some(now + WAY_OUT_INTERVAL);
            let silent = self.silent_addresses();
            if !silent.is_empty() {
                self.outputs.push_back(Output::TryWayOut(silent));
            }
        }
    }

    /// Addresses of others beyond the home's router: those of the anchors, then those that members say.
    fn silent_addresses(&self) -> Vec<SocketAddr> {
        let records = self.book.entries().map(|entry| entry.record.content());
        let told = records.flat_map(|content| content.endpoints.iter().map(|it| it.address));
        let mut silent: Vec<SocketAddr> = Vec::new();
        for address in self.anchors.addresses().chain(told) {
            let is_other = self.endpoints.is_reachable(address) && !self.leads_here(address);
            let is_new = silent.iter().all(|known| known.ip() != address.ip());
            if is_other && is_new && !is_private(address.ip()) && silent.len() < WAYS_OUT {
                silent.push(address);
            }
        }
        silent
    }

    /// Whether gossip hears a node, which it does through others. Where it hears nobody at all, those were asked that may relay;
    /// `None`: they say nothing either.
    fn heard_elsewhere(&self, state: Option<&PeerState>, now: Instant) -> Option<bool> {
        let is_alive = |state: &PeerState| state.gossip == GossipState::Alive;
        let is_heard = state.is_some_and(is_alive);
        if is_heard || self.membership.live(now).any(is_alive) {
            return Some(is_heard);
        }
        let verdicts = state?.verdicts().map(|(_, verdict)| verdict);
        verdicts.map(|verdict| verdict != Verdict::Apart).max()
    }

    fn refused_by(&self, state: &PeerState) -> Option<NodeName> {
        let mut verdicts = state.verdicts();
        let (key, _) = verdicts.find(|(_, verdict)| *verdict == Verdict::Off)?;
        Some(self.membership.peers.get(key)?.peer.name.clone())
    }
}

/// Whether a node at `theirs` has IPv6 alone and we IPv4 (true), or the reverse (false); `None` where both have one in
/// common, or one of them says none.
fn other_family(ours: &[IpAddr], theirs: &[Endpoint]) -> Option<bool> {
    let ours = families(ours.iter().copied());
    let theirs = families(theirs.iter().map(|endpoint| endpoint.address.ip()));
    match (ours, theirs) {
        ([true, false], [false, true]) => Some(true),
        ([false, true], [true, false]) => Some(false),
        _ => None,
    }
}

/// Whether there is an address by which others can be reached: of IPv4, of IPv6. A home's own addresses of IPv6 lead nowhere
/// else, as no router translates them.
fn families(addresses: impl Iterator<Item = IpAddr>) -> [bool; 2] {
    addresses.fold([false; 2], |[v4, v6], address| match address {
        IpAddr::V4(_) => [true, v6],
        IpAddr::V6(address) => [v4, v6 || !address.is_unique_local()],
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::record::EndpointKind;

    /// Long asked in vain, while another node is reached and gossip works.
    const OFF: Evidence = Evidence {
        asked: PATIENCE,
        online: true,
        has_peers: true,
        answers: false,
        heard_elsewhere: Some(false),
        other_family: None,
    };

    #[test]
    fn each_reason_has_its_evidence() {
        let heard = Evidence {
            heard_elsewhere: Some(true),
            ..OFF
        };
        let unsaid = Evidence {
            heard_elsewhere: None,
            ..OFF
        };
        let apart = |evidence| Evidence {
            other_family: Some(true),
            ..evidence
        };
        let family = Why::NoCommonFamily { ipv6: true };
        for (evidence, why) in [
            (OFF, Why::Silent),
            (heard, Why::Closed),
            (unsaid, Why::Unknown),
            (apart(heard), family),
            (apart(unsaid), family),
            (apart(OFF), Why::Silent),
        ] {
            assert_eq!(evidence.why(), why, "{evidence:?}");
            let answers = Evidence {
                answers: true,
                ..evidence
            };
            assert_eq!(answers.why(), Why::NoSession);
            let alone = Evidence {
                has_peers: false,
                ..evidence
            };
            assert_eq!(alone.why(), Why::Alone);
            let asked = PATIENCE - Duration::from_secs(1);
            assert_eq!(Evidence { asked, ..alone }.why(), Why::Asked);
            let offline = Evidence {
                online: false,
                ..alone
            };
            assert_eq!(offline.why(), Why::Offline);
        }
    }

    #[test]
    fn a_family_in_common_is_one_that_leads_out_of_the_home() {
        let (v4, v6, own) = ("192.168.1.2", "2001:db8::2", "fd00::2");
        let address = |text: &&str| text.parse::<IpAddr>().expect("an address");
        let compare = |ours: &[&str], theirs: &[&str]| {
            let ours: Vec<IpAddr> = ours.iter().map(address).collect();
            let endpoint = |ip| Endpoint::new(EndpointKind::Interface, SocketAddr::new(ip, 1));
            let theirs: Vec<Endpoint> = theirs.iter().map(address).map(endpoint).collect();
            other_family(&ours, &theirs)
        };
        assert_eq!(compare(&[v4], &[v6]), Some(true));
        assert_eq!(compare(&[v6], &[v4]), Some(false));
        assert_eq!(compare(&[v4, own], &[v6, own]), Some(true));
        assert_eq!(compare(&[v4, v6], &[v6]), None);
        assert_eq!(compare(&[v4], &[v4]), None);
        assert_eq!(compare(&[v4], &[]), None, "it has no line at the moment");
    }
}
