//! Decides which of the requested standby copies a node has room for. The store does not know of
//! them, so they never make it refuse a backup: they are deleted instead.

use super::Node;
use super::job::Job;
use super::state::{Entry, Staging};
use crate::model::{Snapshot, Space, Standby, VolumeId};

/// The percentage of the disk that a copy leaves free above the kubelet's eviction threshold. By
/// default, that is more than the store needs.
pub const STANDBY_RESERVE_PERCENT: u64 = 2;
/// The percentage of the offer that a copy leaves for the next backups.
const OFFER_RESERVE_PERCENT: u64 = 10;

impl Node {
    pub(super) fn request_standby(&mut self, volume: VolumeId, is_wanted: bool) {
        if let Some(entry) = self.saved.volumes.get_mut(&volume)
            && is_wanted == (entry.standby == Standby::Off)
        {
            entry.standby = if is_wanted {
                Standby::Pending
            } else {
                Standby::Off
            };
            self.is_unsaved = true;
        }
    }

    /// Starts and gives up standby copies according to the assignments and the facts.
    pub fn reconcile_standby(&mut self) {
        for id in self.saved.volumes.keys().copied().collect::<Vec<_>>() {
            let standby = self.next_standby(&self.saved.volumes[&id]);
            let entry = self.saved.volumes.get_mut(&id).expect("it is a key");
            // After an aborted move, the directory must stop counting as that move's restore.
            if standby.size().is_some() && entry.assignment.restore_on(&self.name).is_none() {
                self.is_unsaved |= entry.staging != Staging::Partial;
                entry.staging = Staging::Partial;
            }
            if standby.size().is_none() {
                self.failures
                    .retain(|failure| failure.job != Job::UpdateStandby(id));
            }
            self.is_unsaved |= entry.standby != standby;
            entry.standby = standby;
        }
    }

    fn next_standby(&self, entry: &Entry) -> Standby {
        if entry.standby == Standby::Off || !entry.assignment.allows_standby_on(&self.name) {
            return Standby::Off;
        }
        let newest = self
            .standby_source(entry.assignment.id())
            .map(Snapshot::restored_size);
        let space = self.facts.space_for(&entry.assignment.volume);
        match (newest.zip(space), entry.staging) {
            (Some((size, space)), _) if !self.has_room(entry, size, space) => Standby::NoSpace,
            (Some((size, _)), Staging::None) => Standby::Creating(size),
            _ => entry.standby.clone(),
        }
    }

    fn has_room(&self, own: &Entry, size: u64, space: Space) -> bool {
        let Space {
            available,
            capacity,
        } = space;
        let facts = &self.facts;
        let is_bulk = |entry: &Entry| facts.uses_bulk_disk(&entry.assignment.volume);
        let mut total = facts.used.saturating_add(size);
        let mut unwritten = size;
        for (id, entry) in &self.saved.volumes {
            let is_full = facts.volumes.get(id).is_some_and(|volume| volume.is_full);
            if is_full && entry.assignment.allows_standby_on(&self.name) {
                return false;
            }
            if *id != own.assignment.id()
                && let Some(other) = entry.standby.size()
            {
                total = total.saturating_add(other);
                if entry.standby.snapshot().is_none() && is_bulk(entry) == is_bulk(own) {
                    unwritten = unwritten.saturating_add(other);
                }
            }
        }
        let offer_reserve = facts.offered / 100 * OFFER_RESERVE_PERCENT;
        let disk_reserve = capacity / 100 * STANDBY_RESERVE_PERCENT;
        if own.standby.size().is_some() {
            return total <= facts.offered - offer_reserve && available >= disk_reserve;
        }
        // Hysteresis: a copy that barely fits would be deleted and restored over and over.
        total <= facts.offered - offer_reserve * 3 / 2
            && available >= unwritten.saturating_add(disk_reserve * 3 / 2)
    }

    /// Returns the snapshot that [`Job::UpdateStandby`] restores.
    pub fn standby_source(&self, volume: VolumeId) -> Option<&Snapshot> {
        let repository = self.facts.volumes.get(&volume)?.repository.as_ref()?;
        repository.newest.first()
    }

    /// Returns the job for a staging directory that no operation uses.
    pub(super) fn staging_job(&self, entry: &Entry) -> Option<Job> {
        let id = entry.assignment.id();
        if entry.standby.size().is_none() {
            return (entry.staging != Staging::None).then_some(Job::DeleteStaging(id));
        }
        let newest = self.standby_source(id)?;
        let is_behind = entry
            .standby
            .snapshot()
            .is_none_or(|old| old.id != newest.id);
        (is_behind && self.password(id).is_some()).then_some(Job::UpdateStandby(id))
    }
}
