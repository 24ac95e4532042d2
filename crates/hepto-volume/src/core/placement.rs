//! Selects backup nodes.
//!
//! A volume has up to two in other homes. While none of them protects it, it also has *fallback
//! nodes*: its previous backup nodes, or its primary.

mod former_nodes;
mod space;
#[cfg(test)]
mod tests;

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::time::Duration;

use hepto_diagnostic::{Diagnostic, diagnostic};

pub(crate) use self::space::reserve;
use super::peers::Peers;
use super::view::View;
use crate::model::{Assignment, Now};

const BACKUP_NODES: usize = 2;
/// A backup node that is unreachable for this long is replaced. A new first copy is expensive.
const REPLACEMENT_DELAY: Duration = Duration::from_secs(24 * 3600);
/// A backup node that is full for this long is replaced. Until then, a prune may make room.
const FULL_REPLACEMENT_DELAY: Duration = Duration::from_secs(3600);
/// The primary stores the backups once the other nodes have been full for this long.
const FULL_FALLBACK_DELAY: Duration = Duration::from_secs(30);
/// The same for unreachable nodes. It outlasts a reboot.
const OFFLINE_FALLBACK_DELAY: Duration = Duration::from_secs(15 * 60);
/// A node's backup is current if the newest one arrived at most two intervals and this much later.
const MAX_EXTRA_LAG: Duration = Duration::from_secs(120);

/// Everything that a decision may depend on.
#[derive(Clone, Copy)]
pub struct World<'a> {
    /// What Kubernetes has.
    pub view: &'a View,
    /// What the nodes have reported.
    pub peers: &'a Peers,
    /// The time of the decision.
    pub now: Now,
}

impl<'a> World<'a> {
    /// Returns whether the node is not expected to return.
    pub fn is_lost(&self, node: &str) -> bool {
        self.view.cluster.removed.contains(node)
            || self.peers.downtime(node, self.now.boot) >= REPLACEMENT_DELAY
    }

    /// The node's own report decides, because a new Node object has no annotations yet.
    fn has_withdrawn(&self, node: &str) -> bool {
        self.view.cluster.removed.contains(node)
            || self
                .peers
                .report(node)
                .is_some_and(|report| report.offered == 0)
    }

    /// Returns whether the node has had no room for one of these volumes for at least `delay`.
    fn is_full(&self, node: &str, group: &[&Assignment], delay: Duration) -> bool {
        let Some(peer) = self.peers.0.get(node) else {
            return false;
        };
        let mut times = group
            .iter()
            .filter_map(|volume| peer.full_since.get(&volume.id()));
        times.any(|since| self.now.boot >= *since + delay)
    }

    fn needs_replacement(&self, node: &str, group: &[&Assignment]) -> bool {
        self.is_lost(node) || self.is_full(node, group, FULL_REPLACEMENT_DELAY)
    }

    /// The primary has the data anyway.
    fn is_allowed(&self, node: &str, primary: &str, group: &[&Assignment]) -> bool {
        let mut applications = group.iter().map(|volume| volume.volume.application());
        node == primary || applications.all(|name| self.view.allows_backups(&name, node))
    }

    /// Returns the bytes in the newest backups of these volumes, without the holes of sparse files.
    pub fn size(&self, group: &[&Assignment]) -> u64 {
        let newest = group
            .iter()
            .filter_map(|assignment| self.peers.newest(assignment.id()));
        newest.fold(0, |sum, snapshot| sum.saturating_add(snapshot.data_bytes()))
    }

    /// Returns the backup nodes for the volumes of one application on `primary`. They share them,
    /// so that one backup node has a capture of all. Existing ones are kept where possible.
    pub fn backup_nodes(&self, primary: &str, group: &[&Assignment]) -> Vec<String> {
        let current: BTreeSet<&str> = group
            .iter()
            .flat_map(|volume| &volume.backup_nodes)
            .map(String::as_str)
            .filter(|node| !self.has_withdrawn(node) && self.is_allowed(node, primary, group))
            .collect();
        let mut nodes = self.nodes_in_other_homes(primary, group, &current);
        let is_protected = nodes.iter().any(|node| self.protects(node, group));
        // After a takeover, the primary may be in the home of the backup that replaces it.
        let awaits_restore = |node: &str| {
            self.view.is_same_home(node, primary)
                && group.iter().any(|volume| {
                    volume.primary == primary
                        && volume.is_backup_node(node)
                        && !self.peers.has_directory(volume)
                })
        };
        for node in current {
            let is_useful = node == primary || !self.needs_replacement(node, group);
            if (!is_protected && is_useful) || awaits_restore(node) {
                nodes.insert(node);
            }
        }
        if !nodes.contains(primary)
            && nodes.iter().all(|node| self.is_interrupted(node, group))
            && self.can_store_locally(primary, group)
        {
            nodes.insert(primary);
        }
        nodes.into_iter().map(String::from).collect()
    }

    /// Returns a warning if fewer homes would have backups after a move to `node`.
    pub fn move_warning(&self, node: &str, group: &[&Assignment]) -> Option<Diagnostic> {
        let count = |nodes: &[String], primary: &str| {
            nodes
                .iter()
                .filter(|other| !self.view.is_same_home(other, primary))
                .count()
        };
        let first = group.first()?;
        let before = count(&first.backup_nodes, &first.primary);
        let after = count(&self.backup_nodes(node, group), node);
        let application = first.volume.application();
        (after < before)
            .then(|| diagnostic!(W_VOLUME_FEWER_BACKUPS, application, node, before, after))
    }

    /// Returns whether a volume with these backup nodes may have a lease. A primary among them would
    /// renew its own, and where no failover can follow, a fence would only do harm.
    pub fn allows_lease(primary: &str, nodes: &[String]) -> bool {
        !nodes.is_empty() && nodes.iter().all(|node| node != primary)
    }

    /// Returns whether the node has reported a backup that is about as good as the newest one.
    pub fn has_current_backup(&self, node: &str, volume: &Assignment) -> bool {
        let Some(report) = self.peers.volume(node, volume.id()) else {
            return false;
        };
        let Some((own, best)) = report.newest().first().zip(self.peers.newest(volume.id())) else {
            return false;
        };
        let max_lag = volume.interval.unwrap_or_default() * 2 + MAX_EXTRA_LAG;
        let primary = self.peers.volume(&volume.primary, volume.id());
        let is_importing = own.capture != best.capture
            && primary.is_some_and(|primary| primary.facts.first_backups.contains_key(node));
        let is_consistent = report
            .newest()
            .iter()
            .any(|snapshot| snapshot.is_consistent);
        best.time.duration_since(own.time) <= max_lag
            && (own.size > 0 || best.size == 0)
            && (is_consistent || !best.is_consistent)
            && !is_importing
            && !report.facts.is_damaged
    }

    /// Returns whether the node is known to have a complete backup, and to accept the next one.
    fn protects(&self, node: &str, group: &[&Assignment]) -> bool {
        self.peers.is_reachable(node)
            && !self.is_full(node, group, Duration::ZERO)
            && group
                .iter()
                .all(|volume| self.has_current_backup(node, volume))
    }

    /// Returns whether the node is known to accept no backups, or to need a first one of volumes
    /// that had backups before. That can take days.
    fn is_interrupted(&self, node: &str, group: &[&Assignment]) -> bool {
        let had_backup = |volume: &&Assignment| volume.has_backup || volume.origin.is_some();
        let lacks_backup = |volume: &&Assignment| {
            let report = self.peers.volume(node, volume.id());
            report.is_none_or(|report| report.newest().is_empty())
        };
        let starts_over = self.peers.is_reachable(node)
            && group.iter().any(had_backup)
            && group.iter().all(lacks_backup);
        // The terms of a lease cannot change until a backup node knows of it, or all are lost.
        let offline_delay = if group.iter().any(|volume| volume.lease().is_some()) {
            REPLACEMENT_DELAY
        } else {
            OFFLINE_FALLBACK_DELAY
        };
        starts_over
            || self.is_full(node, group, FULL_FALLBACK_DELAY)
            || self.peers.downtime(node, self.now.boot) >= offline_delay
    }

    /// Until the nodes have been polled, every volume seems empty and every offer unused.
    fn are_sizes_known(&self, primary: &str) -> bool {
        let mut offering = self
            .view
            .cluster
            .nodes
            .iter()
            .filter(|(_, node)| node.offer.space > 0);
        self.peers.report(primary).is_some()
            && offering.all(|(name, _)| self.peers.is_polled_since(name, Duration::ZERO))
    }

    fn can_store_locally(&self, primary: &str, group: &[&Assignment]) -> bool {
        let is_missing =
            |volume: &&Assignment| volume.primary == primary && self.peers.is_missing(volume);
        self.peers.is_reachable(primary)
            && self.are_sizes_known(primary)
            && !group.iter().all(is_missing)
            && self.room(primary, group).is_some()
    }

    /// Returns up to [`BACKUP_NODES`] nodes, each in a home of its own. A full or lost one stays
    /// until another has room.
    fn nodes_in_other_homes(
        &self,
        primary: &str,
        group: &[&Assignment],
        current: &BTreeSet<&'a str>,
    ) -> BTreeSet<&'a str> {
        let has_vacancy = |nodes: &BTreeSet<&str>, node: &str| {
            let is_apart = |other: &str| !self.view.is_same_home(node, other);
            nodes.len() < BACKUP_NODES && is_apart(primary) && nodes.iter().copied().all(is_apart)
        };
        let (mut failed, mut working): (Vec<&str>, Vec<&str>) = current
            .iter()
            .copied()
            .partition(|node| self.needs_replacement(node, group));
        working.sort_by_key(|node| !self.protects(node, group));
        failed.sort_by_key(|node| self.is_lost(node));
        let mut nodes = BTreeSet::new();
        for node in working {
            if has_vacancy(&nodes, node) {
                nodes.insert(node);
            }
        }
        let mut candidates = Vec::new();
        for node in self.view.cluster.nodes.keys().map(String::as_str) {
            if has_vacancy(&nodes, node)
                && self.is_candidate(node, primary, group)
                && let Some(room) = self.room(node, group)
            {
                let mut reports = group
                    .iter()
                    .filter_map(|volume| self.peers.volume(node, volume.id()));
                let has_history = reports.any(|report| !report.newest().is_empty());
                candidates.push((Reverse((has_history, room)), node));
            }
        }
        candidates.sort_unstable();
        for node in candidates.into_iter().map(|(_, node)| node).chain(failed) {
            if has_vacancy(&nodes, node) {
                nodes.insert(node);
            }
        }
        nodes
    }

    /// Returns whether `node` could become a backup node, if it has room.
    fn is_candidate(&self, node: &str, primary: &str, group: &[&Assignment]) -> bool {
        let are_homes_known = self.view.zone(node).is_some() && self.view.zone(primary).is_some();
        are_homes_known
            && self.view.is_ready(node)
            && self.peers.is_reachable(node)
            && !self.has_withdrawn(node)
            && !self.is_full(node, group, Duration::ZERO)
            && self.is_allowed(node, primary, group)
            && self.are_sizes_known(primary)
    }
}
