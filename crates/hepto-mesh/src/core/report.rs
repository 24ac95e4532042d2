//! The core's state as data, for status and metrics.

use std::net::{IpAddr, SocketAddr};
use std::time::{Duration, Instant};

use super::applicant::Applicant;
use super::conflict::Conflict;
use super::event::GossipState;
use super::peer_state::PeerState;
use super::rotation::Rotation;
use super::trust::Holder;
use super::unreachable::Unreachable;
use super::{Core, peer_store};
use crate::anchor::Anchor;
use crate::identity::fingerprint;
use crate::record::{Content, Endpoint};
use crate::revoke_accept_lock::Facts;
use hepto_base::name::NodeName;

/// A copy of the core's state.
#[derive(Debug, Clone)]
pub struct Report {
    /// Content of our own record.
    pub own: Content,
    /// Fingerprint of our own identity.
    pub fingerprint: String,
    /// Our own overlay addresses, IPv4 first.
    pub addresses: Vec<IpAddr>,
    /// The other nodes, sorted by name.
    pub members: Vec<Member>,
    /// The anchors, as configured.
    pub anchors: Vec<AnchorReport>,
    /// Public addresses on which two observers agree.
    pub observed: Vec<SocketAddr>,
    /// Whether observers disagree on our port.
    pub symmetric_nat: bool,
    /// The holder of each name that the operator's decisions mention.
    pub holders: Vec<(NodeName, Holder)>,
    /// Conflicts that need manual action.
    pub conflicts: Vec<Conflict>,
    /// Whether this node is revoked or forgotten, or its name was given away.
    pub is_revoked: bool,
    /// Whether the cluster admits only invited or accepted nodes.
    pub closed: bool,
    /// Whether this node's own identity may sign statements.
    pub is_operator: bool,
    /// Progress of a key rotation, while an earlier key is still accepted.
    pub rotation: Option<Rotation>,
    /// Recently refused nodes.
    pub applicants: Vec<Applicant>,
    /// Facts from which commands build their statements.
    pub facts: Facts,
    /// Event counters since startup.
    pub counters: Counters,
}

/// Another node.
#[derive(Debug, Clone)]
pub struct Member {
    /// Node name.
    pub name: NodeName,
    /// Overlay addresses, IPv4 first.
    pub addresses: Vec<IpAddr>,
    /// WireGuard public key.
    pub public_key: [u8; 32],
    /// MTU of its tunnel, bytes.
    pub mtu: u16,
    /// Fingerprint of its identity.
    pub fingerprint: String,
    /// Endpoints from its record.
    pub endpoints: Vec<Endpoint>,
    /// Current destination of the tunnel's packets.
    pub endpoint: Option<SocketAddr>,
    /// The member that relays our packets to it, if there is no direct path.
    pub relay: Option<NodeName>,
    /// Time since the last handshake.
    pub session_age: Option<Duration>,
    /// Whether that session can still carry packets.
    pub live: bool,
    /// State according to gossip.
    pub gossip: GossipState,
    /// Time since its last request, response or healthy session; `None` if there was none since
    /// startup.
    pub last_seen: Option<Duration>,
    /// Whether it still lacks both a handshake with us and two vouching members.
    pub provisional: bool,
    /// Whether it was removed from the tunnel after 30 days without contact.
    pub dormant: bool,
    /// Duration and cause of an outage; `None` while it is reachable.
    pub unreachable: Option<Unreachable>,
    /// Its enforcement of the operator's decisions.
    pub enforcement: Enforcement,
}

/// A member's enforcement of the operator's decisions, according to its latest record.
#[derive(Debug, Clone, Copy, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub enum Enforcement {
    /// The member's release ignores the decisions.
    Ignores,
    /// The member's release keeps the highest sequence of each kind and name, and does not report
    /// its state.
    Legacy,
    /// The member enforces a different state, possibly because updates are still propagating.
    Differs,
    /// The member enforces the same state as this node.
    Agrees,
}

/// The status of one anchor.
#[derive(Debug, Clone)]
pub struct AnchorReport {
    /// The anchor as configured.
    pub anchor: Anchor,
    /// Resolved addresses.
    pub addresses: Vec<SocketAddr>,
    /// Result of contacting it.
    pub state: AnchorState,
}

/// The result of contacting an anchor.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum AnchorState {
    /// The anchor's name has not resolved to an address.
    Unresolved,
    /// The anchor was not contacted yet, or its first response may still arrive.
    Pending,
    /// The anchor is not contacted, because it shares no address family with this node.
    OtherFamily,
    /// The anchor has not responded in the last minute.
    Unresponsive,
    /// The anchor does not respond, the master has moved, and no member has this address.
    Obsolete,
    /// The anchor responds.
    Responsive,
    /// The anchor is this node.
    ThisNode,
}

/// Event counters since startup.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Counters {
    /// Datagrams received.
    pub received: u64,
    /// Datagrams sent.
    pub sent: u64,
    /// Datagrams under another key id.
    pub foreign_key: u64,
    /// Datagrams with our key ID that fail to decrypt: another key with the same ID, or corruption.
    pub undecryptable: u64,
    /// Datagrams that decrypt but cannot be parsed.
    pub malformed: u64,
    /// HELLO or SYNC seen before.
    pub replayed: u64,
    /// TOKEN or SYNC messages that match no request of ours.
    pub unsolicited: u64,
    /// HELLOs with an invalid token.
    pub bad_token: u64,
    /// Messages dropped by a rate or size limit.
    pub limited: u64,
    /// Our own messages that came back to us.
    pub own: u64,
    /// New or newer records stored.
    pub records: u64,
    /// Records refused for their form or signature.
    pub records_bad: u64,
    /// Records refused for another identity, key or name.
    pub records_refused: u64,
    /// Statements refused.
    pub statements_refused: u64,
    /// Handshakes requested from the tunnel.
    pub handshakes: u64,
}

impl Core {
    /// Returns a copy of the state.
    pub fn report(&self, now: Instant) -> Report {
        let own = self.store.own().content();
        let overlay = self.store.own_overlay();
        Report {
            own: own.clone(),
            fingerprint: fingerprint(&own.identity),
            addresses: vec![overlay.v4.into(), overlay.v6.into()],
            members: self
                .store
                .entries()
                .map(|entry| self.member(entry, now))
                .collect(),
            anchors: self.anchors.report(
                |address| self.is_own_endpoint(address),
                |address| self.lacks_family(address, now),
                |addresses| self.is_obsolete_anchor(addresses, now),
                now,
            ),
            observed: self.endpoints.observed(now),
            symmetric_nat: self.endpoints.symmetric_nat(now).is_some(),
            holders: self
                .store
                .trust()
                .view()
                .holders
                .iter()
                .map(|(name, (holder, _))| (name.clone(), *holder))
                .collect(),
            conflicts: self.conflicts(now),
            is_revoked: self.is_revoked(),
            closed: self.store.trust().is_closed(),
            is_operator: self.is_operator(),
            rotation: self.rotation(now),
            applicants: self.applicants.list(now),
            facts: self.facts(now),
            counters: self.counters,
        }
    }

    fn member(&self, entry: &peer_store::Entry, now: Instant) -> Member {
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
                .map(|established| now.saturating_duration_since(established)),
            live: state.is_some_and(|state| state.is_live(now)),
            gossip: state
                .map(|state| self.membership.gossip_state(&state.peer))
                .unwrap_or_default(),
            last_seen: entry.last_seen.map(|at| now.saturating_duration_since(at)),
            provisional: !entry.is_confirmed(),
            dormant: state.is_none(),
            unreachable: self.unreachable(entry, now),
            enforcement: match &entry.record {
                record if !record.supports_rotation() => Enforcement::Ignores,
                record if !record.merges() => Enforcement::Legacy,
                _ if self.agrees(entry) => Enforcement::Agrees,
                _ => Enforcement::Differs,
            },
        }
    }
}
