//! A node's copy of the list: when to exchange it, and whom it admits. It does no I/O.
//!
//! A master must not act on a copy that may lack a removal. So one of several masters needs a
//! quorum, and one that has lost its copy needs that of every member.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use hepto_base::name::NodeName;
use hepto_base::{Backoff, Timestamp};
use hepto_diagnostic::{Diagnostic, diagnostic};
use hepto_rpc::{SyncPolicy, SyncSchedule};

use crate::list::{Entry, Grant, GrantId, List};
use crate::{Authority, expiry};

const RETRY_INTERVAL: Duration = Duration::from_secs(15);
const SYNC_POLICY: SyncPolicy = SyncPolicy {
    refresh: Duration::from_secs(3600),
    retry: Backoff::new(RETRY_INTERVAL, RETRY_INTERVAL),
};
/// The time for a restored master to learn of members that are newer than its snapshot.
const DISCOVERY_TIME: Duration = Duration::from_secs(10);
/// A node that is shutting down refuses requests too, but not for this long.
const UNSUPPORTED_TIME: Duration = Duration::from_secs(600);
const DAY: Duration = Duration::from_hours(24);
/// The exchanges with another node.
struct Peer {
    is_live: bool,
    /// Each change of the list resets it.
    schedule: SyncSchedule<(), Instant>,
    last_start: Option<Instant>,
    first_response: Option<Instant>,
    /// Since when it has been online without the service, as an earlier release is.
    unsupported_since: Option<Instant>,
    /// It has responded since it was last offline.
    is_current: bool,
}

impl Default for Peer {
    fn default() -> Peer {
        Peer {
            is_live: false,
            schedule: SyncSchedule::new(SYNC_POLICY),
            last_start: None,
            first_response: None,
            unsupported_since: None,
            is_current: false,
        }
    }
}

pub struct Replica {
    node: NodeName,
    masters: Vec<NodeName>,
    pub list: List,
    /// Set while a master rebuilds its lost list: the grants that it has issued since the loss.
    pub recovery: Option<Vec<GrantId>>,
    pub needs_save: bool,
    first_poll: Option<Instant>,
    peers: BTreeMap<NodeName, Peer>,
}

impl Replica {
    pub fn new(
        node: NodeName,
        masters: Vec<NodeName>,
        list: List,
        recovery: Option<Vec<GrantId>>,
    ) -> Replica {
        Replica {
            node,
            masters,
            list,
            recovery,
            needs_save: false,
            first_poll: None,
            peers: BTreeMap::new(),
        }
    }

    /// Replaces the other members, each with whether the mesh reaches it.
    pub fn set_members(&mut self, members: Vec<(NodeName, bool)>) {
        let mut known = std::mem::take(&mut self.peers);
        for (name, is_live) in members {
            let mut peer = known.remove(&name).unwrap_or_default();
            peer.is_live = is_live;
            if !is_live {
                peer.schedule.reset();
                peer.unsupported_since = None;
                peer.is_current = false;
            }
            self.peers.insert(name, peer);
        }
    }

    pub fn is_live(&self, node: &NodeName) -> bool {
        *node == self.node || self.peers.get(node).is_some_and(|peer| peer.is_live)
    }

    pub fn merge(&mut self, entries: Vec<Entry>, authority: Option<&Authority>) {
        if self.list.merge(entries, authority) {
            self.needs_save = true;
            self.peers
                .values_mut()
                .for_each(|peer| peer.schedule.reset());
        }
    }

    /// Schedules an exchange with a master that seems to have another list.
    pub fn resync(&mut self, node: &NodeName) {
        if let Some(peer) = self.peers.get_mut(node) {
            peer.schedule.reset();
        }
    }

    /// Returns the nodes to exchange the list with now, and ends a recovery that is complete.
    pub fn poll(&mut self, now: Instant) -> Vec<NodeName> {
        let has_settled = |peer: &Peer| {
            peer.first_response
                .is_some_and(|at| at + DISCOVERY_TIME <= now)
                || peer
                    .unsupported_since
                    .is_some_and(|at| at + UNSUPPORTED_TIME <= now)
        };
        let has_discovered = *self.first_poll.get_or_insert(now) + DISCOVERY_TIME <= now;
        if has_discovered && self.peers.values().all(has_settled) {
            self.needs_save |= self.recovery.take().is_some();
        }
        let mut due = Vec::new();
        for (name, peer) in &mut self.peers {
            let has_master = self.masters.contains(&self.node) || self.masters.contains(name);
            if has_master && peer.is_live && peer.schedule.is_due(&(), now) {
                peer.schedule.start((), now);
                peer.last_start = Some(now);
                due.push(name.clone());
            }
        }
        due
    }

    /// Records the response to the exchange that `poll` started at `started`, after its entries
    /// were merged. A node retries a failed write itself.
    pub fn on_response(&mut self, node: &NodeName, started: Instant) {
        let Some(peer) = self.peers.get_mut(node) else {
            return;
        };
        peer.first_response.get_or_insert(started);
        peer.is_current = peer.is_live;
        // Otherwise a later exchange has a newer list.
        if peer.last_start == Some(started) {
            peer.schedule.on_success(started);
        }
    }

    /// Records that a node is online, but does not keep the list.
    pub fn on_unsupported(&mut self, node: &NodeName, now: Instant) {
        if let Some(peer) = self.peers.get_mut(node) {
            peer.unsupported_since.get_or_insert(now);
            peer.schedule.postpone(now + 4 * RETRY_INTERVAL);
        }
    }

    /// Returns the grants for which this node is a gateway at the Unix time `now`.
    pub fn clients(&self, now: Timestamp) -> impl Iterator<Item = &Grant> {
        let grants = self.list.grants();
        grants.filter(move |grant| now < grant.expires_at && grant.gateways.contains(&self.node))
    }

    /// Returns the grant if this master admits it at the Unix time `now`.
    pub fn admit(&self, id: GrantId, now: Timestamp) -> Option<&Grant> {
        let grant = self.list.grant(id)?;
        (now < grant.expires_at && self.suspension(grant, now).is_none()).then_some(grant)
    }

    /// Returns why this master cannot determine whether a grant is valid.
    fn suspension(&self, grant: &Grant, now: Timestamp) -> Option<Diagnostic> {
        if now + DAY < grant.added_at {
            return Some(diagnostic!(W_ADMIN_SUSPENDED::clock));
        }
        let others = self.masters.iter().filter_map(|name| self.peers.get(name));
        if others.filter(|peer| peer.is_current).count() < self.masters.len() / 2 {
            return Some(diagnostic!(W_ADMIN_SUSPENDED::quorum));
        }
        self.recovery
            .as_ref()
            .filter(|issued| !issued.contains(&grant.id))?;
        Some(diagnostic!(W_ADMIN_SUSPENDED::recovery))
    }

    /// Returns a master's problems at the Unix time `now`.
    pub fn problems(&self, now: Timestamp) -> Vec<Diagnostic> {
        let valid = || self.list.grants().filter(|grant| now < grant.expires_at);
        let mut problems = Vec::new();
        problems.extend(valid().find_map(|grant| self.suspension(grant, now)));
        problems.extend(valid().filter_map(|grant| expiry::warning(grant, now)));
        problems
    }
}

#[cfg(test)]
mod tests {
    use hepto_diagnostic::Code;

    use super::*;
    use crate::testing::{NOW, YEAR, grant_entry, name, removal_entry};

    fn replica(node: &str, masters: &[&str], recovery: Option<Vec<GrantId>>) -> Replica {
        let masters = masters.iter().copied().map(name).collect();
        let mut replica = Replica::new(name(node), masters, List::default(), recovery);
        replica.merge((1..=3).map(grant_entry).collect(), None);
        replica
    }

    fn set_live(replica: &mut Replica, venus: bool, pluto: bool) {
        replica.set_members(vec![(name("venus"), venus), (name("pluto"), pluto)]);
    }

    fn admitted(replica: &Replica) -> Vec<GrantId> {
        (1..=4)
            .filter(|id| replica.admit(*id, NOW).is_some())
            .collect()
    }

    #[test]
    fn grant_needs_a_plausible_clock_and_warns_before_it_expires() {
        let master = replica("mars", &["mars"], None);
        for (now, is_admitted, code) in [
            (Timestamp::EPOCH, false, Some(Code::W_ADMIN_SUSPENDED)),
            (NOW - Duration::from_mins(1), true, None),
            (
                NOW + YEAR - Duration::from_secs(1),
                true,
                Some(Code::W_ADMIN_EXPIRY),
            ),
            (NOW + YEAR, false, None),
        ] {
            assert_eq!(master.admit(1, now).is_some(), is_admitted, "{now}");
            assert_eq!(master.problems(now).first().map(Diagnostic::code), code);
        }
        let gateway = replica("venus", &["mars"], None);
        assert_eq!(
            [NOW, NOW + YEAR].map(|now| gateway.clients(now).count()),
            [3, 0]
        );
        assert_eq!(master.clients(NOW).count(), 0);
    }

    #[test]
    fn master_that_was_offline_admits_nobody_before_an_exchange() {
        let mut master = replica("mars", &["mars", "venus", "pluto"], None);
        for _ in 0..2 {
            set_live(&mut master, true, false);
            assert!(admitted(&master).is_empty());
            master.on_response(&name("venus"), Instant::now());
            assert_eq!(admitted(&master), [1, 2, 3]);
            set_live(&mut master, false, false);
            assert!(admitted(&master).is_empty());
        }
    }

    #[test]
    fn restored_master_waits_for_every_member() {
        let mut master = replica("mars", &["mars"], Some(vec![3]));
        let start = Instant::now();
        master.poll(start);
        set_live(&mut master, true, false);
        master.on_response(&name("venus"), start);
        let later = start + SYNC_POLICY.refresh;
        master.poll(later);
        assert_eq!(admitted(&master), [3]);
        set_live(&mut master, false, true);
        master.merge(vec![removal_entry(1)], None);
        master.on_response(&name("pluto"), later);
        master.poll(later);
        assert_eq!(admitted(&master), [3]);
        master.poll(later + DISCOVERY_TIME);
        assert_eq!(admitted(&master), [2, 3]);
    }

    #[test]
    fn recovery_ends_when_the_last_offline_nodes_are_forgotten() {
        let mut master = replica("mars", &["mars"], Some(Vec::new()));
        let start = Instant::now();
        set_live(&mut master, false, false);
        master.poll(start);
        master.set_members(Vec::new());
        master.poll(start + DISCOVERY_TIME);
        assert_eq!(admitted(&master), [1, 2, 3]);
    }

    #[test]
    fn only_a_lasting_refusal_means_that_a_node_has_no_list() {
        let mut master = replica("mars", &["mars"], Some(Vec::new()));
        let start = Instant::now();
        for (stays_online, expected) in [(false, 0), (true, 3)] {
            set_live(&mut master, true, true);
            master.on_response(&name("venus"), start);
            master.on_unsupported(&name("pluto"), start);
            master.poll(start + DISCOVERY_TIME);
            set_live(&mut master, true, stays_online);
            master.poll(start + UNSUPPORTED_TIME);
            assert_eq!(admitted(&master).len(), expected);
        }
    }

    #[test]
    fn agent_retries_until_its_master_has_the_latest_list() {
        let mut agent = replica("mars", &["venus"], None);
        let start = Instant::now();
        let master = [name("venus")];
        let second = start + Duration::from_secs(1);
        set_live(&mut agent, true, true);
        assert_eq!(agent.poll(start), master);
        assert!(agent.poll(second).is_empty());
        agent.merge(vec![removal_entry(1)], None);
        assert_eq!(agent.poll(second), master);
        // Only the exchange without the removal succeeds.
        agent.on_response(&master[0], start);
        assert_eq!(agent.poll(second + RETRY_INTERVAL), master);
        agent.on_response(&master[0], second + RETRY_INTERVAL);
        assert!(agent.poll(start + SYNC_POLICY.refresh).is_empty());
    }
}
