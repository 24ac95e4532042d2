//! Decides when the node uses a fallback port in place of the configured one.
//!
//! After a home gets a new public address, some routers keep translating existing flows to the old
//! one for as long as those flows carry packets. A new source port is a new flow. So a node that
//! has lost all peers probes from a fallback port. A probe lasts only seconds: peers that have no
//! anchor to query can find the node only at its configured port. If a probe reaches a peer and the
//! public address has changed, the node stays on the fallback port until the stale flows have
//! expired. If the address is the same, the outage merely ended during the probe, and the node
//! returns at once.
//!
//! A Linux router without a firewall tracks unsolicited inbound packets as flows of its own, and
//! then maps the node to another external port towards their senders. If all observers of the node
//! are such senders, none can report a port that works for others. From a port that nobody has
//! contacted, all observe the same one.

use std::time::{Duration, Instant};

use super::{Core, Effect, Output};

/// Delay from the loss of the last peer to the first port change. Peers that merely moved are found
/// sooner.
const FIRST_PROBE_DELAY: Duration = Duration::from_secs(15);
/// Time that a probe stays on its fallback port: three rounds of HELLOs.
const PROBE_DURATION: Duration = Duration::from_secs(5);
/// Time on the configured port between two probes, for the first [`FREQUENT_PROBES`] and
/// afterwards.
const PROBE_INTERVAL: Duration = Duration::from_secs(30);
const PROBE_INTERVAL_LATER: Duration = Duration::from_secs(300);
const FREQUENT_PROBES: u32 = 10;
/// Period after a successful probe in which an unchanged public address ends the fallback.
const EARLY_RETURN_WINDOW: Duration = Duration::from_secs(10);
/// Time that the node stays on a fallback port that it needs. Most routers expire an idle flow
/// within three minutes.
const FALLBACK_DURATION: Duration = Duration::from_secs(600);
/// The port is changed after a peer has been relayed for this long while observers disagree on our
/// port.
const RELAYED_CHANGE_DELAY: Duration = Duration::from_secs(120);
/// Minimum interval between such changes. Behind a symmetric NAT they have no effect.
const RELAYED_CHANGE_INTERVAL: Duration = Duration::from_secs(24 * 3600);

/// State of the source port selection.
#[derive(Debug, Default)]
pub(super) struct SourcePort {
    /// Time since which a fallback port is in use.
    fallback: Option<Instant>,
    /// Set while the node has lost all peers.
    isolation: Option<Isolation>,
    /// Time of the last early return. If the node needs a fallback port again soon after, the
    /// configured port itself is blocked.
    returned_early: Option<Instant>,
    /// Time of the last port change for relayed peers. That fallback is permanent: no router
    /// forwards a port at which others do not observe the node.
    relayed: Option<Instant>,
}

#[derive(Debug)]
struct Isolation {
    next_change: Instant,
    /// Probes since the last peer was lost.
    probes: u32,
}

impl SourcePort {
    /// Tracks whether any peer is connected.
    pub fn update(&mut self, had_peers: bool, has_peers: bool, now: Instant) {
        if has_peers {
            self.isolation = None;
        } else if had_peers {
            self.isolation = Some(Isolation {
                next_change: now + FIRST_PROBE_DELAY,
                probes: 0,
            });
        }
    }

    /// Returns the time since which the node is connected on a fallback port that a probe chose.
    fn probed_fallback(&self) -> Option<Instant> {
        if self.isolation.is_some() || self.fallback == self.relayed {
            return None;
        }
        self.fallback
    }

    /// Returns the time of the next port change.
    fn due(&self) -> Option<Instant> {
        match &self.isolation {
            Some(isolation) => Some(isolation.next_change),
            None => Some(self.probed_fallback()? + FALLBACK_DURATION),
        }
    }

    /// Changes the port if that is due. Returns whether the configured one is next.
    fn change(&mut self, now: Instant) -> Option<bool> {
        self.due().filter(|due| *due <= now)?;
        let to_configured = self.fallback.is_some();
        self.fallback = (!to_configured).then_some(now);
        if let Some(isolation) = &mut self.isolation {
            isolation.probes = isolation.probes.saturating_add((!to_configured).into());
            let delay = if !to_configured {
                PROBE_DURATION
            } else if isolation.probes < FREQUENT_PROBES {
                PROBE_INTERVAL
            } else {
                PROBE_INTERVAL_LATER
            };
            isolation.next_change = now + delay;
        }
        Some(to_configured)
    }

    /// Whether a probe has just succeeded, and the configured port is not known to be blocked.
    pub fn may_return_early(&self, now: Instant) -> bool {
        let within = |at: Option<Instant>, time| {
            at.is_some_and(|at| now.saturating_duration_since(at) < time)
        };
        within(self.probed_fallback(), EARLY_RETURN_WINDOW)
            && !within(self.returned_early, FALLBACK_DURATION)
    }

    fn return_early(&mut self, now: Instant) {
        self.fallback = None;
        self.returned_early = Some(now);
    }

    /// Changes the port for the sake of relayed peers, unless that was done recently.
    fn change_for_relayed(&mut self, now: Instant) -> bool {
        let is_recent = |at: Instant| now.saturating_duration_since(at) < RELAYED_CHANGE_INTERVAL;
        let changes = self.fallback.is_none() && !self.relayed.is_some_and(is_recent);
        if changes {
            self.fallback = Some(now);
            self.relayed = Some(now);
        }
        changes
    }
}

impl Core {
    /// Returns the time of the next port change. An anchor never leaves its port. A connected node
    /// returns from a long fallback only while an anchor can report its new external port to peers
    /// whose routers block any other.
    pub(super) fn port_due(&self) -> Option<Instant> {
        let due = self.source_port.due()?;
        if self.is_anchor() {
            return None;
        }
        let may_change =
            self.source_port.isolation.is_some() || self.anchors.any_responsive(self.now);
        may_change.then_some(due)
    }

    /// Changes the port if that is due.
    pub(super) fn change_port(&mut self, now: Instant) {
        if self.source_port.may_return_early(now) && self.endpoints.has_same_public_ips(now) {
            self.source_port.return_early(now);
            self.outputs
                .push_back(Output::Effect(Effect::SourcePort { configured: true }));
        } else if self.port_due().is_some()
            && let Some(configured) = self.source_port.change(now)
        {
            self.outputs
                .push_back(Output::Effect(Effect::SourcePort { configured }));
        }
    }

    /// Observers disagree on this node's port: changes it if a peer is reached only through a
    /// relay.
    pub(super) fn change_port_for_relayed(&mut self, now: Instant) {
        let relayed = |time| time >= RELAYED_CHANGE_DELAY;
        let mut peers = self.membership.live(now);
        if !self.is_anchor()
            && peers.any(|state| state.relayed_for(now).is_some_and(relayed))
            && self.source_port.change_for_relayed(now)
        {
            self.outputs
                .push_back(Output::Effect(Effect::SourcePort { configured: false }));
        }
    }

    /// The tunnel uses this port now.
    pub(super) fn set_port(&mut self, port: u16, now: Instant) {
        if self.endpoints.set_port(port, now) {
            self.republish(now);
            self.schedule.contact_all();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::core::testing;

    /// Loses all peers at `now`, and reconnects during the first probe. Returns when that was.
    fn reconnect_by_probe(port: &mut SourcePort, now: Instant) -> Instant {
        let probe = now + FIRST_PROBE_DELAY;
        port.update(true, false, now);
        assert_eq!(port.change(probe), Some(false));
        assert!(!port.may_return_early(probe), "no peer yet");
        port.update(false, true, probe);
        probe
    }

    #[test]
    fn isolated_node_probes_briefly_and_never_gives_up() {
        let start = testing::now();
        let mut port = SourcePort::default();
        port.update(false, false, start);
        assert_eq!(port.due(), None, "it never had a peer");
        port.update(true, false, start);
        let changes = (0..3600u64).filter_map(|second| {
            let configured = port.change(start + Duration::from_secs(second))?;
            Some((second, configured))
        });
        let changes: Vec<_> = changes.collect();
        assert_eq!(
            changes[..4],
            [(15, false), (20, true), (50, false), (55, true)]
        );
        assert_eq!(
            changes[changes.len() - 3..],
            [(3080, true), (3380, false), (3385, true)]
        );
    }

    #[test]
    fn needed_fallback_lasts_until_stale_flows_have_expired() {
        let mut port = SourcePort::default();
        let probe = reconnect_by_probe(&mut port, testing::now());
        assert!(!port.may_return_early(probe + EARLY_RETURN_WINDOW));
        assert_eq!(port.due(), Some(probe + FALLBACK_DURATION));
        assert_eq!(port.change(probe + FALLBACK_DURATION), Some(true));
        assert_eq!(port.due(), None);
    }

    #[test]
    fn blocked_configured_port_does_not_cause_flapping() {
        let mut port = SourcePort::default();
        let first = reconnect_by_probe(&mut port, testing::now());
        assert!(port.may_return_early(first));
        port.return_early(first);
        assert_eq!(port.due(), None);
        let second = reconnect_by_probe(&mut port, first + Duration::from_secs(13));
        assert!(!port.may_return_early(second));
    }

    #[test]
    fn fallback_for_relayed_peers_is_permanent() {
        let now = testing::now();
        let mut port = SourcePort::default();
        assert!(port.change_for_relayed(now));
        assert_eq!(port.due(), None);
        assert!(!port.may_return_early(now));
        assert!(!port.change_for_relayed(now + RELAYED_CHANGE_INTERVAL));

        port.update(true, false, now);
        assert_eq!(port.change(now + FIRST_PROBE_DELAY), Some(true));
        port.update(false, true, now + FIRST_PROBE_DELAY);
        assert!(!port.change_for_relayed(now + RELAYED_CHANGE_DELAY));
        assert!(port.change_for_relayed(now + RELAYED_CHANGE_INTERVAL));
    }
}
