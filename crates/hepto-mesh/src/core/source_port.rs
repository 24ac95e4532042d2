//! Another port, when nobody answers any more.
//!
//! When a home gets another public address, some routers go on sending under the old one what passed through them before, for as
//! long as any of it does. They know it by its ports. So a node that has lost everybody speaks from another port; later it goes
//! back to its own, which its router may forward.
//!
//! A Linux router without a firewall takes calls that nobody inside has asked for, and then gives the node another port towards
//! the callers. When all who see the node are such callers, none can tell the others of the port that they would reach it at. From
//! a port that nobody has called, all see the same one.

use std::time::{Duration, Instant};

use super::{Core, Output};

/// How long all others are missed at first: those that are elsewhere are found in less.
const MISSED: Duration = Duration::from_secs(15);
/// How long each port is tried. A router forgets most of what is silent for a minute.
const TRIED: Duration = Duration::from_secs(60);
/// Changes after which the cause is another one.
const TRIES: u32 = 4;
/// How long the own port rests before it is taken again. Routers forget what is silent for three minutes, but for a few.
const REST: Duration = Duration::from_secs(600);
/// How long a peer is reached through a relay alone, while others see the node at different ports, until it speaks from another.
const RELAYED: Duration = Duration::from_secs(120);
/// When that is tried again: behind a symmetric NAT it changes nothing.
const RELAYED_AGAIN: Duration = Duration::from_secs(24 * 3600);

/// Which port the node speaks from.
#[derive(Debug, Default)]
pub(super) struct SourcePort {
    /// Not the configured one, since then.
    other: Option<Instant>,
    /// When everybody was lost, and how often the port was changed since.
    alone: Option<(Instant, u32)>,
    /// When it was last changed for the sake of peers that are reached through a relay. It stays so: no router forwards a port at
    /// which others do not see the node.
    relayed: Option<Instant>,
}

impl SourcePort {
    /// Follows whether anybody is reached.
    pub fn update(&mut self, had_peers: bool, has_peers: bool, now: Instant) {
        if has_peers {
            self.alone = None;
        } else if had_peers {
            self.alone = Some((now, 0));
        }
    }

    fn is_alone(&self) -> bool {
        self.alone.is_some()
    }

    /// When the port is to be changed next.
    pub fn due(&self) -> Option<Instant> {
        match self.alone {
            Some((_, TRIES..)) => None,
            Some((since, tries)) => Some(since + MISSED + tries * TRIED),
            None => {
                let left = self.other.filter(|_| self.other != self.relayed);
                left.map(|since| since + REST)
            }
        }
    }

    /// Changes it for the sake of peers that are reached through a relay, unless that was done of late.
    fn change_for_relayed(&mut self, now: Instant) -> bool {
        let lately = |at: Instant| now.saturating_duration_since(at) < RELAYED_AGAIN;
        let changes = self.other.is_none() && !self.relayed.is_some_and(lately);
        if changes {
            (self.other, self.relayed) = (Some(now), Some(now));
        }
        changes
    }

    /// Changes it if it is time. Says whether the configured one is to be taken.
    fn change(&mut self, now: Instant) -> Option<bool> {
        self.due().filter(|due| *due <= now)?;
        if let Some((_, tries)) = &mut self.alone {
            *tries += 1;
        }
        let own = self.other.is_some();
        self.other = (!own).then_some(now);
        Some(own)
    }
}

impl Core {
    /// When to speak from another port. An anchor stays where everybody looks for it. Who reaches others goes back to its own only
    /// while an anchor can tell them what port the router gives it then: they may be closed to any other.
    pub(super) fn port_due(&self) -> Option<Instant> {
        let due = self.source_port.due().filter(|_| !self.is_anchor());
        due.filter(|_| self.source_port.is_alone() || self.anchors.any_answers(self.now))
    }

    /// Speaks from another port if it is time.
    pub(super) fn change_port(&mut self, now: Instant) {
        if self.port_due().is_some()
            && let Some(own) = self.source_port.change(now)
        {
            self.outputs.push_back(Output::SourcePort { own });
        }
    }

    /// Others see this node at different ports: speaks from another one if a peer is reached through a relay alone.
    pub(super) fn change_port_for_relayed(&mut self, now: Instant) {
        let relayed = |time| time >= RELAYED;
        let mut peers = self.membership.live(now);
        if !self.is_anchor()
            && peers.any(|state| state.relayed_for(now).is_some_and(relayed))
            && self.source_port.change_for_relayed(now)
        {
            self.outputs.push_back(Output::SourcePort { own: false });
        }
    }

    /// The node speaks from this port now.
    pub(super) fn set_port(&mut self, port: u16, now: Instant) {
        if self.endpoints.set_port(port) {
            self.republish(now);
            self.schedule.call_everyone();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn who_has_lost_everybody_tries_another_port_and_goes_back_to_its_own() {
        let start = crate::core::testing::now();
        let mut port = SourcePort::default();
        port.update(false, false, start);
        assert_eq!(port.due(), None, "nobody was ever reached");
        port.update(true, false, start);
        let changes = (0..1000u64).filter_map(|second| {
            let own = port.change(start + Duration::from_secs(second))?;
            Some((second, own))
        });
        let changes: Vec<_> = changes.collect();
        assert_eq!(
            changes,
            [(15, false), (75, true), (135, false), (195, true)]
        );

        port.update(true, false, start);
        let changed = start + MISSED;
        assert_eq!(port.change(changed), Some(false));
        port.update(false, true, changed);
        assert_eq!(port.due(), Some(changed + REST));
        assert_eq!(port.change(changed + REST), Some(true));
        assert_eq!(port.due(), None);
    }

    #[test]
    fn who_is_seen_at_different_ports_leaves_its_own_for_good() {
        let now = crate::core::testing::now();
        let mut port = SourcePort::default();
        assert!(port.change_for_relayed(now));
        assert_eq!(port.due(), None);
        assert!(!port.change_for_relayed(now + RELAYED_AGAIN));

        port.update(true, false, now);
        assert_eq!(port.change(now + MISSED), Some(true));
        port.update(false, true, now + MISSED);
        assert!(!port.change_for_relayed(now + RELAYED));
        assert!(port.change_for_relayed(now + RELAYED_AGAIN));
    }
}
