//! Diagnoses why another node is unreachable, from the evidence available locally.

use std::net::{IpAddr, SocketAddr};
use std::time::{Duration, Instant};

use super::endpoint::is_private;
use super::event::GossipState;
use super::peer_state::PeerState;
use super::peer_store::Entry;
use super::timers::ANCHOR_TIMEOUT;
use super::{Core, Effect, Output};
use crate::record::Endpoint;
use crate::seal::relay::RelayStatus;
use hepto_base::name::NodeName;

/// Time before a diagnosis is given. Nodes normally reconnect sooner.
const DIAGNOSIS_DELAY: Duration = Duration::from_secs(60);
/// Time for which gossip may still list a failed node as alive.
const GOSSIP_DETECTION_TIME: Duration = Duration::from_secs(600);
/// Time for the uplink's addresses to appear, allowing for router advertisements and duplicate
/// address detection.
const AUTOCONF_DELAY: Duration = Duration::from_secs(10);
/// Interval between egress probes, and the maximum number of their destinations.
const EGRESS_PROBE_INTERVAL: Duration = Duration::from_secs(300);
const MAX_EGRESS_TARGETS: usize = 4;
/// Period in which a response counts as recent. A peer without a session is contacted more often.
const RESPONSE_LIFETIME: Duration = Duration::from_secs(30);

/// A node without a session.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Unreachable {
    /// Time since the last session, including earlier runs, or else since the node became known.
    pub time: Duration,
    /// The most likely cause.
    pub reason: UnreachableReason,
    /// A member that reaches the node but has relaying disabled.
    pub refused_by: Option<NodeName>,
}

/// The cause of a node being unreachable.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum UnreachableReason {
    /// Connection attempts are in progress, and it is too early for a diagnosis.
    Connecting,
    /// This node has no address on its uplink.
    Offline,
    /// No other node is reachable either, so the cause may be local.
    Isolated,
    /// The peer responds to HELLOs, but no session is established.
    NoSession,
    /// The peer has only one address family, and this node only the other.
    NoCommonFamily {
        /// Whether the peer is the one with IPv6.
        ipv6: bool,
    },
    /// Other nodes reach the peer, so the two routers block each other's packets.
    Blocked,
    /// No node reaches the peer. It is powered off, or its Internet connection is down.
    PeerOffline,
    /// The peer is unreachable from here, and it is unknown whether others reach it.
    Unknown,
}

/// The observations about a node without a session.
#[derive(Debug, Clone, Copy)]
struct Evidence {
    /// Duration of connection attempts from our current addresses.
    connecting_for: Duration,
    /// Whether our uplink has an address.
    online: bool,
    /// Whether there is a session with any other node.
    has_peers: bool,
    /// Whether the peer responded recently.
    responds: bool,
    /// Whether other nodes reach the peer; `None` if unknown.
    seen_elsewhere: Option<bool>,
    /// Set if there is no common address family; `true` if the peer has IPv6.
    other_family: Option<bool>,
}

impl Evidence {
    /// Checks the most certain causes first. A peer that is offline is reported as such, because
    /// fixing other obstacles would not help.
    fn reason(self) -> UnreachableReason {
        match self {
            Self { online: false, .. } => UnreachableReason::Offline,
            Self { connecting_for, .. } if connecting_for < DIAGNOSIS_DELAY => {
                UnreachableReason::Connecting
            }
            Self { responds: true, .. } => UnreachableReason::NoSession,
            Self {
                has_peers: false, ..
            } => UnreachableReason::Isolated,
            Self {
                seen_elsewhere: Some(false),
                ..
            } => UnreachableReason::PeerOffline,
            Self {
                other_family: Some(ipv6),
                ..
            } => UnreachableReason::NoCommonFamily { ipv6 },
            Self {
                seen_elsewhere: Some(true),
                ..
            } => UnreachableReason::Blocked,
            Self {
                seen_elsewhere: None,
                ..
            } => UnreachableReason::Unknown,
        }
    }
}

impl Core {
    /// Whether the uplink lacks the family of `address`, even after the time for autoconfiguration.
    pub(super) fn lacks_family(&self, address: SocketAddr, now: Instant) -> bool {
        let settled = now.saturating_duration_since(self.addresses_changed_at) >= AUTOCONF_DELAY;
        settled && self.endpoints.is_up() && !self.endpoints.has_family(address)
    }

    /// Returns the duration and cause of the node's outage; `None` while it is reachable.
    pub(super) fn unreachable(&self, entry: &Entry, now: Instant) -> Option<Unreachable> {
        let state = self.membership.peers.get(&entry.record.content().wireguard);
        if state.is_some_and(|state| state.is_live(now)) {
            return None;
        }
        let recent = |at: Instant| now.saturating_duration_since(at) < RESPONSE_LIFETIME;
        // A dormant node has already been contacted for a month.
        let connecting_for = state.map_or(DIAGNOSIS_DELAY, |state| {
            now.saturating_duration_since(state.lost_at.max(self.addresses_changed_at))
        });
        let endpoints = &entry.record.content().endpoints;
        let evidence = Evidence {
            connecting_for,
            online: self.endpoints.is_up(),
            has_peers: self.membership.live(now).next().is_some(),
            responds: entry.last_seen.is_some_and(recent),
            seen_elsewhere: self.seen_elsewhere(state, now),
            other_family: other_family(self.endpoints.interface(), endpoints),
        };
        Some(Unreachable {
            time: entry.unreachable(now),
            reason: evidence.reason(),
            refused_by: state.and_then(|state| self.refused_by(state)),
        })
    }

    /// Requests periodic egress probes while no node responds. This needs no timer of its own,
    /// because an isolated node runs every two seconds.
    pub(super) fn probe_egress(&mut self, now: Instant) {
        let has_peers = self.membership.live(now).next().is_some();
        if has_peers || self.anchors.any_responsive(now) {
            self.egress_probe_at = None;
            return;
        }
        let at = *self.egress_probe_at.get_or_insert(now + ANCHOR_TIMEOUT);
        if now >= at {
            self.egress_probe_at = Some(now + EGRESS_PROBE_INTERVAL);
            let targets = self.egress_targets();
            if !targets.is_empty() {
                self.outputs
                    .push_back(Output::Effect(Effect::ProbeEgress(targets)));
            }
        }
    }

    /// Returns public addresses of other nodes: the anchors first, then those from members'
    /// records.
    fn egress_targets(&self) -> Vec<SocketAddr> {
        let records = self.store.entries().map(|entry| entry.record.content());
        let published =
            records.flat_map(|content| content.endpoints.iter().map(|endpoint| endpoint.address));
        let mut targets: Vec<SocketAddr> = Vec::new();
        for address in self.anchors.addresses().chain(published) {
            let is_other = self.endpoints.is_reachable(address) && !self.is_own_endpoint(address);
            let is_new = targets.iter().all(|known| known.ip() != address.ip());
            if is_other && is_new && !is_private(address.ip()) && targets.len() < MAX_EGRESS_TARGETS
            {
                targets.push(address);
            }
        }
        targets
    }

    /// Whether other nodes reach the node; `None` if unknown. Gossip probes indirectly through all
    /// members, but slowly. So the responses to relay requests count instead while the loss is
    /// recent, and if gossip sees nobody.
    fn seen_elsewhere(&self, state: Option<&PeerState>, now: Instant) -> Option<bool> {
        let is_alive =
            |state: &PeerState| self.membership.gossip_state(&state.peer) == GossipState::Alive;
        let is_seen = state.is_some_and(is_alive);
        let by_relays = state.and_then(|state| {
            let statuses = state.relay_statuses();
            statuses
                .map(|(_, status)| status != RelayStatus::Unreachable)
                .max()
        });
        let is_recent = |state: &PeerState| now < state.lost_at + GOSSIP_DETECTION_TIME;
        if is_seen && state.is_some_and(is_recent) {
            by_relays.or(Some(true))
        } else if is_seen || self.membership.live(now).any(is_alive) {
            Some(is_seen)
        } else {
            by_relays
        }
    }

    fn refused_by(&self, state: &PeerState) -> Option<NodeName> {
        // A member that has gone offline since could not relay anyway.
        state
            .relay_statuses()
            .filter(|(_, status)| *status == RelayStatus::Disabled)
            .filter_map(|(key, _)| self.membership.peers.get(key))
            .find(|member| member.is_live(self.now))
            .map(|member| member.peer.name.clone())
    }
}

/// Returns `Some(true)` if the peer has only IPv6 and we only IPv4, and `Some(false)` for the
/// reverse. Returns `None` if there is a common family or one side has no address.
fn other_family(ours: &[IpAddr], theirs: &[Endpoint]) -> Option<bool> {
    let ours = families(ours.iter().copied());
    let theirs = families(theirs.iter().map(|endpoint| endpoint.address.ip()));
    match (ours, theirs) {
        ([true, false], [false, true]) => Some(true),
        ([false, true], [true, false]) => Some(false),
        _ => None,
    }
}

/// Whether there is a usable IPv4 and a usable IPv6 address. Unique local addresses do not count,
/// because routers do not translate them.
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

    /// A peer that has been unresponsive for long, while another node is connected and gossip
    /// works.
    const PEER_OFFLINE: Evidence = Evidence {
        connecting_for: DIAGNOSIS_DELAY,
        online: true,
        has_peers: true,
        responds: false,
        seen_elsewhere: Some(false),
        other_family: None,
    };

    #[test]
    fn each_reason_has_its_evidence() {
        let seen = Evidence {
            seen_elsewhere: Some(true),
            ..PEER_OFFLINE
        };
        let unknown = Evidence {
            seen_elsewhere: None,
            ..PEER_OFFLINE
        };
        let without_common_family = |evidence| Evidence {
            other_family: Some(true),
            ..evidence
        };
        let family = UnreachableReason::NoCommonFamily { ipv6: true };
        for (evidence, reason) in [
            (PEER_OFFLINE, UnreachableReason::PeerOffline),
            (seen, UnreachableReason::Blocked),
            (unknown, UnreachableReason::Unknown),
            (without_common_family(seen), family),
            (without_common_family(unknown), family),
            (
                without_common_family(PEER_OFFLINE),
                UnreachableReason::PeerOffline,
            ),
        ] {
            assert_eq!(evidence.reason(), reason, "{evidence:?}");
            let responds = Evidence {
                responds: true,
                ..evidence
            };
            assert_eq!(responds.reason(), UnreachableReason::NoSession);
            let isolated = Evidence {
                has_peers: false,
                ..evidence
            };
            assert_eq!(isolated.reason(), UnreachableReason::Isolated);
            let connecting_for = DIAGNOSIS_DELAY - Duration::from_secs(1);
            assert_eq!(
                Evidence {
                    connecting_for,
                    ..isolated
                }
                .reason(),
                UnreachableReason::Connecting
            );
            let offline = Evidence {
                online: false,
                ..isolated
            };
            assert_eq!(offline.reason(), UnreachableReason::Offline);
        }
    }

    #[test]
    fn common_family_ignores_unique_local_addresses() {
        let v4 = "192.168.1.2";
        let v6 = "2001:db8::2";
        let own = "fd00::2";
        let address = |text: &&str| text.parse::<IpAddr>().expect("valid address");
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
        assert_eq!(compare(&[v4], &[]), None, "the peer has no uplink");
    }
}
