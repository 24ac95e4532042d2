//! The core's state as data, for status and metrics.

use std::net::{IpAddr, SocketAddr};
use std::time::{Duration, Instant};

use super::applicant::Applicant;
use super::conflict::Conflict;
use super::event::GossipState;
use super::membership::PeerState;
use super::rotation::Rotation;
use super::trust::Holder;
use super::unreached::Unreached;
use super::{Core, book};
use crate::anchor::Anchor;
use crate::identity::fingerprint;
use crate::name::NodeName;
use crate::order::Facts;
use crate::record::{Content, Endpoint};

/// All there is to show.
#[derive(Debug, Clone)]
pub struct Report {
    /// What our own record says.
    pub own: Content,
    /// Fingerprint of our own identity.
    pub fingerprint: String,
    /// Our own overlay addresses, IPv4 first.
    pub addresses: Vec<IpAddr>,
    /// The others, by name.
    pub members: Vec<Member>,
    /// The anchors, as configured.
    pub anchors: Vec<AnchorReport>,
    /// Public addresses on which two observers agree.
    pub observed: Vec<SocketAddr>,
    /// Whether observers disagree on our port.
    pub symmetric_nat: bool,
    /// What the operator's decisions make of each name that they mention.
    pub holders: Vec<(NodeName, Holder)>,
    /// What needs a person.
    pub conflicts: Vec<Conflict>,
    /// Whether this node is revoked or forgotten, or its name was given away.
    pub is_revoked: bool,
    /// Whether the cluster takes in only who is invited or accepted.
    pub closed: bool,
    /// Whether this node's own identity speaks for the operator.
    pub is_operator: bool,
    /// How far a new overlay key is, while an earlier one holds beside it.
    pub rotation: Option<Rotation>,
    /// Who asked to come in lately, and was refused.
    pub applicants: Vec<Applicant>,
    /// What an administrator's orders depend on.
    pub facts: Facts,
    /// What was counted since the start.
    pub counters: Counters,
}

/// Another node.
#[derive(Debug, Clone)]
pub struct Member {
    /// Its name.
    pub name: NodeName,
    /// Its overlay addresses, IPv4 first.
    pub addresses: Vec<IpAddr>,
    /// Its WireGuard key.
    pub public_key: [u8; 32],
    /// MTU of its tunnel, bytes.
    pub mtu: u16,
    /// Fingerprint of its identity.
    pub fingerprint: String,
    /// Where it says that it can be reached.
    pub endpoints: Vec<Endpoint>,
    /// Where the tunnel's packets to it go.
    pub endpoint: Option<SocketAddr>,
    /// The member that passes on what we send it, where there is no direct way.
    pub relay: Option<NodeName>,
    /// Time since the last handshake.
    pub session_age: Option<Duration>,
    /// Whether that session can still carry packets.
    pub live: bool,
    /// Gossip's opinion.
    pub gossip: GossipState,
    /// Time since it last answered or asked us, or had a session; `None`: not since the start.
    pub heard: Option<Duration>,
    /// Not yet met, nor vouched for by two members.
    pub provisional: bool,
    /// Not heard of in 30 days: known, but no peer of the tunnel.
    pub dormant: bool,
    /// Since when and why it is not reached; `None`: it is.
    pub unreached: Option<Unreached>,
    /// How far it enforces the operator's decisions.
    pub enforcement: Enforcement,
}

/// How far a member enforces the operator's decisions, by its latest record.
#[derive(Debug, Clone, Copy, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub enum Enforcement {
    /// Its release ignores them.
    Ignores,
    /// Its release keeps the highest sequence of each kind and name, and does not report its state.
    Legacy,
    /// It enforces something else than this node, perhaps only because news is on its way.
    Differs,
    /// It enforces the same as this node.
    Agrees,
}

/// An anchor.
#[derive(Debug, Clone)]
pub struct AnchorReport {
    /// As configured.
    pub anchor: Anchor,
    /// What it resolves to.
    pub addresses: Vec<SocketAddr>,
    /// What became of asking it.
    pub state: AnchorState,
}

/// What became of asking an anchor.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum AnchorState {
    /// Its name has no address (yet).
    Unresolved,
    /// It was not asked yet, or so lately that its first answer may be on its way.
    Unasked,
    /// It is not asked: it has one family alone, and this node the other.
    OtherFamily,
    /// It has not answered in the last minute.
    Silent,
    /// It answers.
    Answers,
    /// It is this node.
    Myself,
}

/// What was counted since the start.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Counters {
    /// Datagrams that were taken in.
    pub received: u64,
    /// Datagrams sent.
    pub sent: u64,
    /// Datagrams under another key id.
    pub foreign_key: u64,
    /// Datagrams under our key id that do not open: another key with the same id, or damage.
    pub undecryptable: u64,
    /// Datagrams that open and make no sense.
    pub malformed: u64,
    /// HELLO or SYNC seen before.
    pub replayed: u64,
    /// TOKEN or SYNC that answer nothing of ours.
    pub unasked: u64,
    /// HELLO with a token that does not hold.
    pub bad_token: u64,
    /// Messages left unanswered by a limit.
    pub limited: u64,
    /// Our own messages that came back to us.
    pub own: u64,
    /// Records taken in, new or newer.
    pub records: u64,
    /// Records refused for their form or signature.
    pub records_bad: u64,
    /// Records refused for another identity, key or name.
    pub records_refused: u64,
    /// Statements refused.
    pub statements_refused: u64,
    /// Handshakes asked of the tunnel.
    pub handshakes: u64,
}

impl Core {
    /// All there is to show.
    pub fn report(&self, now: Instant) -> Report {
        let own = self.book.own().content();
        let overlay = self.book.own_overlay();
        Report {
            own: own.clone(),
            fingerprint: fingerprint(&own.identity),
            addresses: vec![overlay.v4.into(), overlay.v6.into()],
            members: self
                .book
                .entries()
                .map(|entry| self.member(entry, now))
                .collect(),
            anchors: self.anchors.report(
                |address| self.leads_here(address),
                |address| self.is_out_of_reach(address, now),
                now,
            ),
            observed: self.endpoints.observed(now),
            symmetric_nat: self.endpoints.symmetric_nat(now).is_some(),
            holders: (self.book.trust().view().holders.iter())
                .map(|(name, (holder, _))| (name.clone(), *holder))
                .collect(),
            conflicts: self.conflicts(now),
            is_revoked: self.is_revoked(),
            closed: self.book.trust().is_closed(),
            is_operator: self.is_operator(),
            rotation: self.rotation(now),
            applicants: self.applicants.list(now),
            facts: self.facts(now),
            counters: self.counters,
        }
    }

    fn member(&self, entry: &book::Entry, now: Instant) -> Member {
        let content = entry.record.content();
        let state = self.membership.peers.get(&content.wireguard);
        Member {
            name: content.name.clone(),
            addresses: state.map_or_else(
                || vec![entry.overlay.v6.into()],
                |state| state.peer.addresses(),
            ),
            public_key: content.wireguard,
            mtu: content.mtu,
            fingerprint: fingerprint(&content.identity),
            endpoints: content.endpoints.clone(),
            endpoint: state.and_then(|state| state.endpoint),
            relay: state
                .and_then(PeerState::relay)
                .and_then(|relay| self.membership.peers.get(&relay))
                .map(|relay| relay.peer.name.clone()),
            session_age: state
                .and_then(|state| state.established)
                .map(|made| now.saturating_duration_since(made)),
            live: state.is_some_and(|state| state.is_live(now)),
            gossip: state.map(|state| state.gossip).unwrap_or_default(),
            heard: entry.heard.map(|at| now.saturating_duration_since(at)),
            provisional: !entry.is_confirmed(),
            dormant: state.is_none(),
            unreached: self.unreached(entry, now),
            enforcement: match &entry.record {
                record if !record.takes_keys() => Enforcement::Ignores,
                record if !record.merges() => Enforcement::Legacy,
                _ if self.agrees(entry) => Enforcement::Agrees,
                _ => Enforcement::Differs,
            },
        }
    }
}
