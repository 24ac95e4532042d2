//! A file loses its last copy only by a fault, or because a person has discarded it.
//!
//! This compares the disks with the ledger, and uses nothing that a node or a master believes.

use std::time::Duration;

use crate::model::{OperationKind, VolumeId};
use crate::sim::data::Data;
use crate::sim::machine::Disk;
use crate::sim::{TICK, World, time_of};

/// A replica that lacks more of a backup than this is stale, rather than lagging. It covers the
/// detection of an outage, a backup interval and the clock skew.
const MAX_REPLICA_LAG: Duration = Duration::from_secs(75);

/// Returns numbers of which one falls whenever a file or a snapshot is deleted.
fn counts(disk: &Disk) -> [usize; 3] {
    [
        disk.live.as_ref().map_or(0, Data::file_count),
        disk.copies.values().map(Data::file_count).sum(),
        disk.repository.len(),
    ]
}

impl World {
    /// Returns the volumes that may have this one's files: all instances of a database, or itself.
    fn related_volumes(&self, volume: VolumeId) -> Vec<VolumeId> {
        if self.database.volumes.contains(&volume) {
            self.database.volumes.clone()
        } else {
            vec![volume]
        }
    }

    pub fn disks_of(&self, volume: VolumeId) -> impl Iterator<Item = &Disk> + Clone {
        self.machines
            .iter()
            .map(move |machine| &machine.disks[&volume])
    }

    /// Runs after every event. Most events delete nothing, and a search for every file is slow.
    pub fn check_for_deletions(&mut self) {
        let mut has_shrunk = false;
        for machine in &mut self.machines {
            for disk in machine.disks.values_mut() {
                let new = counts(disk);
                let old = std::mem::replace(&mut disk.checked_counts, new);
                has_shrunk |= new != old && new.iter().zip(old).any(|(new, old)| *new < old);
            }
        }
        if has_shrunk {
            self.check_last_copies();
        }
    }

    /// A staging directory is no copy, since it is deleted without a check.
    pub fn check_last_copies(&self) {
        for (volume, history) in &self.ledger.volumes {
            let related = self.related_volumes(*volume);
            let disks = related.iter().flat_map(|id| self.disks_of(*id));
            let directories = disks.clone().flat_map(Disk::directories);
            let snapshots = disks.flat_map(|disk| disk.repository.iter().rev());
            let mut lost: Vec<_> = history.writes.iter().copied().collect();
            for data in directories.chain(snapshots.map(|(_, data)| data)) {
                lost.retain(|file| !data.contains(*file));
            }
            let time = self.time;
            assert!(
                lost.is_empty(),
                "the last copy of {lost:?} was deleted at {time:?}"
            );
        }
    }

    /// Allows these files to disappear.
    pub fn release(&mut self, volume: VolumeId, files: &[u64]) {
        for id in self.related_volumes(volume) {
            let history = self.ledger.volumes.entry(id).or_default();
            for file in files {
                history.writes.remove(file);
            }
        }
    }

    /// Releases the files that are in no live directory.
    pub fn release_unless_live(&mut self, volume: VolumeId, data: &Data) {
        let mut files: Vec<_> = data.contents().collect();
        for live in self.disks_of(volume).flat_map(|disk| &disk.live) {
            files.retain(|file| !live.contains(*file));
        }
        self.release(volume, &files);
    }

    /// Returns whether a person has discarded the node's data since it was written.
    pub fn is_discarded(&self, volume: VolumeId, node: &str, data: &Data) -> bool {
        let discard = self.ledger.discards.get(&(volume, node.to_owned()));
        discard.is_some_and(|time| data.contents().all(|file| time_of(file) <= *time))
    }

    /// The backups of a deleted instance expire. So unless a person has chosen older data, the
    /// remaining instances must have about as much as its newest backup.
    pub fn check_instance_removal(&self, volume: VolumeId) {
        let Some(operation) = &self.api.data.record.operation else {
            return;
        };
        let is_chosen = match operation.kind {
            OperationKind::Failover { force, .. } => force && !operation.volumes.contains(&volume),
            OperationKind::Replace { force } => force,
            _ => true,
        };
        if is_chosen {
            return;
        }
        let snapshots = self
            .disks_of(volume)
            .flat_map(|disk| disk.repository.last());
        let newest = snapshots.max_by_key(|(snapshot, data)| (snapshot.epoch, data.writes.last()));
        let mut lacking = newest.map_or(Vec::new(), |(_, data)| data.writes.clone());
        let histories = self.ledger.volumes.values();
        lacking.retain(|write| {
            histories
                .clone()
                .any(|history| history.writes.contains(write))
        });
        for instance in &self.database.instances {
            for live in self.disks_of(instance.volume).flat_map(|disk| &disk.live) {
                lacking.retain(|write| !live.contains(*write));
            }
        }
        let lag = lacking.len() as u32 * TICK;
        assert!(
            lag <= MAX_REPLICA_LAG,
            "a stale instance wins over a backup that is {lag:?} newer"
        );
    }
}
