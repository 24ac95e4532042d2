//! Estimates how much of a node's offer remains once all its assigned volumes have arrived.

use std::time::Duration;

use hepto_diagnostic::{Diagnostic, diagnostic};
use hepto_restic::{Share, store_has_room};

use super::World;
use crate::core::peers::Peers;
use crate::import::Import;
use crate::model::{Assignment, Now, Record};
use crate::repository::claimed_bytes;

/// Longer than a watch needs to deliver a record that this master has written.
const RESERVATION_TIME: Duration = Duration::from_secs(60);
/// Nodes publish their own offers. This keeps the sums from overflowing.
const MAX_OFFER: u64 = 1 << 60;

/// Reserves space on the backup nodes that `new` adds. The next application may be reconciled with
/// a view that still has `old`.
pub(crate) fn reserve(peers: &mut Peers, old: &Record, new: &Record, now: Now) {
    for assignment in new.assignments() {
        let previous = old.volumes.get(&assignment.id());
        for node in &assignment.backup_nodes {
            if previous.is_none_or(|entry| !entry.assignment.is_backup_node(node))
                && let Some(peer) = peers.0.get_mut(node)
            {
                peer.reserved_until.retain(|_, until| now.boot < *until);
                peer.reserved_until
                    .insert(assignment.id(), now.boot + RESERVATION_TIME);
            }
        }
    }
}

impl World<'_> {
    /// Returns the bytes that the node's other volumes leave, or `None` if `group` does not fit.
    pub(super) fn room(&self, node: &str, group: &[&Assignment]) -> Option<u64> {
        self.room_with(node, group, None)
    }

    /// Returns a warning unless a node in another home could back up an import into `primary`.
    pub fn import_warning(&self, import: &Import, primary: &str) -> Option<Diagnostic> {
        let view = self.view;
        let namespace = &import.namespace;
        let group: Vec<_> = view
            .assignments()
            .filter(|own| own.volume.application() == *namespace && own.is_backed_up_from(primary))
            .collect();
        // The history keeps the files that the import replaces.
        let imported = Share {
            used: import.bytes,
            claim: import.bytes,
            quota: None,
        };
        let has_room = |node: &str| self.room_with(node, &group, Some(imported)).is_some();
        let mut remote = view
            .cluster
            .nodes
            .iter()
            .filter(|(name, node)| node.offer.space > 0 && !view.is_same_home(name, primary));
        let has_remote_offer = remote.clone().next().is_some();
        if remote.any(|(name, _)| view.allows_backups(namespace, name) && has_room(name)) {
            return None;
        }
        let volume = import.volume();
        let needed = import.bytes.div_ceil(1 << 20);
        if !has_room(primary) {
            return Some(diagnostic!(W_IMPORT_NO_BACKUP::no_room, needed, volume));
        }
        // In a single home, `status` reports that of every volume, whatever its size.
        has_remote_offer.then(|| {
            diagnostic!(
                W_IMPORT_NO_BACKUP::only_primary,
                needed,
                volume,
                node = primary
            )
        })
    }

    /// Like [`World::room`], if data that no volume has yet must fit too.
    fn room_with(&self, node: &str, group: &[&Assignment], extra: Option<Share>) -> Option<u64> {
        let peer = self.peers.0.get(node)?;
        let report = peer.report.as_ref()?;
        let published = self.view.cluster.nodes.get(node)?.offer.space;
        let on_disk = report
            .used
            .saturating_add(report.backup_available.unwrap_or(u64::MAX));
        let offered = published.min(report.offered).min(on_disk).min(MAX_OFFER);
        if offered == 0 {
            return None;
        }
        let share = |volume: &Assignment, used| Share {
            used,
            claim: claimed_bytes(volume),
            quota: None,
        };
        let mut others = Vec::new();
        // What the node uses for volumes without a record.
        let mut unlisted = report.used;
        for volume in self.view.assignments() {
            let stored = self.stored_bytes(node, volume);
            unlisted = unlisted.saturating_sub(stored);
            if group.iter().any(|own| own.id() == volume.id()) {
                continue;
            }
            let reservation = peer.reserved_until.get(&volume.id());
            let is_assigned = volume.is_backup_node(node)
                || reservation.is_some_and(|until| self.now.boot < *until);
            if is_assigned && volume.is_backed_up_from(&volume.primary) {
                others.push(share(volume, self.expected_bytes(node, volume)));
            } else if stored > 0 {
                others.push(share(volume, stored));
            }
        }
        let added: Vec<Share> = group
            .iter()
            .map(|volume| share(volume, self.expected_bytes(node, volume)))
            .chain(extra)
            .collect();
        let offered = offered.saturating_sub(unlisted);
        let room = others
            .iter()
            .map(|other| other.used)
            .fold(offered, u64::saturating_sub);
        store_has_room(offered, &others, &added).then_some(room)
    }

    fn stored_bytes(&self, node: &str, volume: &Assignment) -> u64 {
        let report = self.peers.volume(node, volume.id());
        let repository = report.and_then(|report| report.facts.repository.as_ref());
        repository.map_or(0, |repository| repository.size)
    }

    /// Returns the size of the node's repository once it has the volume's present data.
    fn expected_bytes(&self, node: &str, volume: &Assignment) -> u64 {
        let holders = self.peers.holders(volume.id());
        let sizes = holders.map(|(holder, _)| self.stored_bytes(holder, volume));
        let largest = sizes.max().unwrap_or(0);
        let stored = self.stored_bytes(node, volume);
        let expected = match self.peers.newest(volume.id()) {
            // Its data may compress well.
            Some(newest) if newest.size > 0 => newest.data_bytes().min(largest),
            // An unfinished upload is the only sign of its size.
            _ => largest,
        };
        expected.max(stored)
    }
}
