//! Leases: how a primary holds one, and how a backup node grants one.
//!
//! A lease counts from an instant on the primary's own clock that precedes the grant. So it ends at
//! most one lease time after the last grant, whatever the delays and clock offsets are.

use std::collections::BTreeMap;
use std::time::Duration;

use super::Node;
use super::state::Entry;
use crate::model::{Assignment, Now, Phase};
use crate::requests::Lease;

const MAX_RENEWAL_INTERVAL: Duration = Duration::from_secs(15);

/// The controller's grants keep more than half of the lease time remaining. So backup nodes get
/// requests only while the controller cannot reach the primary.
fn renewal_time(entry: &Entry, lease: Duration) -> Duration {
    entry.lease_end.saturating_sub(lease / 20 * 9)
}

/// Sets the end of the lease for a newer assignment.
pub(super) fn carry_over(entry: &mut Entry, old: Option<&Assignment>, new: &Assignment, now: Now) {
    let full = new.lease().map_or(Duration::ZERO, |lease| now.boot + lease);
    let epoch = |assignment: &Assignment| (assignment.version.generation, assignment.version.epoch);
    let old = old.filter(|old| epoch(old) == epoch(new) && old.lease().is_some());
    entry.lease_end = match old {
        Some(_) => entry.lease_end.min(full),
        // The controller relies on a lease only after this node has reported it, which is later.
        None if !new.is_lease_confirmed => full,
        None => Duration::ZERO,
    };
}

impl Node {
    /// Returns the [`crate::requests::RenewRequest`] requests that are due, by backup node. Send
    /// them concurrently.
    pub fn renewal_requests(&mut self, now: Now) -> BTreeMap<String, Vec<Lease>> {
        let mut requests = BTreeMap::<String, Vec<Lease>>::new();
        if self.next_renewal().is_none_or(|due| now.boot < due) {
            return requests;
        }
        let facts = self.facts.volumes.iter();
        let broken: Vec<String> = facts
            .filter(|(_, facts)| facts.is_unreadable)
            .filter_map(|(id, _)| Some(self.assignment(*id)?.volume.application()))
            .collect();
        let mut interval = MAX_RENEWAL_INTERVAL;
        for (id, entry) in &self.saved.volumes {
            let Some(lease) = entry.lease(&self.name) else {
                continue;
            };
            interval = interval.min(lease / 12);
            // A node that cannot store its state sends no report. If it kept renewing, its backup
            // nodes would report it as alive, which prevents a failover.
            if broken.contains(&entry.assignment.volume.application()) {
                continue;
            }
            for node in &entry.assignment.backup_nodes {
                requests.entry(node.clone()).or_default().push(Lease {
                    volume: *id,
                    epoch: entry.assignment.version.epoch,
                    token: self.token(now),
                });
            }
        }
        self.next_renewal = now.boot + interval;
        requests
    }

    pub(super) fn next_renewal(&self) -> Option<Duration> {
        let entries = self.saved.volumes.values();
        let times = entries.filter_map(|entry| Some(renewal_time(entry, entry.lease(&self.name)?)));
        Some(times.min()?.max(self.next_renewal))
    }

    /// Handles [`crate::requests::RenewRequest`] from `peer`, and returns the grants.
    pub fn renew(&mut self, peer: &str, mut requests: Vec<Lease>, now: Now) -> Vec<Lease> {
        requests.retain(|request| {
            self.assignment(request.volume).is_some_and(|assignment| {
                assignment.primary == peer
                    && assignment.is_backup_node(&self.name)
                    && assignment.version.epoch == request.epoch
                    && assignment.version.phase != Phase::Revoked
            })
        });
        let renewals = requests.iter().map(|request| (request.volume, now.boot));
        self.renewed_at.extend(renewals);
        requests
    }

    /// Handles the grants from `peer`.
    pub fn renewed(&mut self, peer: &str, grants: Vec<Lease>, now: Now) {
        for grant in grants {
            // A failover revokes the epoch only on the current backup nodes.
            let assignment = self.assignment(grant.volume);
            if assignment.is_some_and(|assignment| assignment.is_backup_node(peer)) {
                self.extend_lease(grant, now);
            }
        }
    }

    pub(super) fn extend_lease(&mut self, grant: Lease, now: Now) {
        if let Some(entry) = self.saved.volumes.get_mut(&grant.volume)
            && let Some(lease) = entry.lease(&self.name)
            && grant.epoch == entry.assignment.version.epoch
            && grant.token.session == self.session
            && grant.token.time <= now.boot
            && grant.token.time + lease > entry.lease_end
        {
            entry.lease_end = grant.token.time + lease;
            self.is_unsaved = true;
        }
    }

    /// Only avoids needless failovers. Safety does not depend on it.
    pub(super) fn is_primary_alive(&self, assignment: &Assignment, now: Now) -> bool {
        let renewed_at = self.renewed_at.get(&assignment.id());
        let last = renewed_at.zip(assignment.lease());
        last.is_some_and(|(at, lease)| now.boot < *at + lease / 4 * 3)
    }
}
