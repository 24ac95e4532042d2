//! Protection shrinks only by a fault, or because a person has configured that.

use std::collections::BTreeSet;

use crate::model::{Assignment, Lifecycle, Record, VolumeId};
use crate::sim::data::Data;
use crate::sim::{NAMES, SECOND, World, index};

/// How many other homes should have a backup.
const BACKUP_HOMES: usize = 2;

impl World {
    /// A backup leaves out only what an annotation has excluded. A node may not know the newest one.
    pub fn check_exclusions(&self, data: &Data, excluded: &[String]) {
        for directory in excluded {
            let mut annotations = self.api.annotation_history.iter();
            let is_requested = annotations.any(|(name, value)| match name.as_str() {
                "backup-exclude" => value.contains(directory),
                "backup-caches" => value == "false" && data.tags.contains(directory.as_str()),
                _ => false,
            });
            assert!(
                is_requested,
                "a backup omits {directory}, which nobody has excluded"
            );
        }
    }

    fn has_backup(&self, node: &str, volume: VolumeId) -> bool {
        let disk = self.machines[index(node)].disks.get(&volume);
        disk.is_some_and(|disk| !disk.repository.is_empty())
    }

    /// Returns whether a backup node has a backup, and accepts more.
    fn is_protecting(&self, node: &str, volume: VolumeId) -> bool {
        let machine = &self.machines[index(node)];
        self.has_backup(node, volume)
            && self.reaches_api(index(node))
            && !self.api.data.cluster.removed.contains(node)
            && machine.offer > 0
            && machine.disks.values().all(|disk| !disk.is_full)
    }

    /// Returns how well backups on these nodes protect: 0 without any, 1 for the primary's home,
    /// and one more for each other home.
    fn protection_level<'a>(
        &self,
        primary: &str,
        nodes: impl Iterator<Item = &'a String>,
    ) -> usize {
        let mut homes: BTreeSet<_> = nodes.map(|node| self.home(node)).collect();
        if homes.is_empty() {
            return 0;
        }
        homes.remove(&self.home(primary));
        1 + homes.len().min(BACKUP_HOMES)
    }

    /// Runs after every change of a record.
    pub fn check_protection(&self, old: &Record, new: &Record) {
        let mut annotations = self.api.annotation_history.iter();
        let is_restricted = annotations.any(|(name, _)| name.starts_with("backup-node"));
        if is_restricted || self.ledger.was_restored {
            return;
        }
        for before in old.assignments() {
            if let Some(entry) = new.volumes.get(&before.id())
                && entry.assignment.lifecycle == Lifecycle::Bound
                && entry.assignment.backup_nodes != before.backup_nodes
            {
                self.check_backup_nodes(before, &entry.assignment);
            }
        }
    }

    fn check_backup_nodes(&self, before: &Assignment, after: &Assignment) {
        let id = before.id();
        let old = &before.backup_nodes;
        let new = &after.backup_nodes;
        let working = old.iter().filter(|node| self.is_protecting(node, id));
        let complete = new.iter().filter(|node| self.has_backup(node, id));
        assert!(
            self.protection_level(&after.primary, complete)
                >= self.protection_level(&after.primary, working),
            "protection has shrunk: the backup nodes of {} on {} went from {old:?} to {new:?}",
            after.volume.name(),
            after.primary
        );
    }

    /// Checks that every claim gets another backup. No fault may be in progress.
    pub fn check_backups_continue(&mut self) {
        let start = self.time;
        let starved = |world: &World| {
            let mut uids = world.api.data.cluster.volumes.keys();
            let starved = uids.find(|uid| {
                let mut disks = world.disks_of(VolumeId::of_claim(uid));
                disks.all(|disk| disk.last_commit <= start)
            });
            starved.cloned()
        };
        self.run_until(120 * SECOND, |world| starved(world).is_none());
        assert_eq!(starved(self), None, "a volume gets no more backups");
    }

    /// Checks that no node was assigned more than it offers. No volume may have grown.
    pub fn check_offers_suffice(&self) {
        for (machine, name) in self.machines.iter().zip(NAMES) {
            let is_exceeded = machine.disks.values().any(|disk| disk.has_exceeded_offer);
            assert!(!is_exceeded, "{name} was assigned more than it offers");
        }
    }
}
