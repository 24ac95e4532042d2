//! The claims that have had one name. Flux, Argo CD and Helm recreate a deleted claim, empty, before
//! anybody restores it, so a history belongs to the name.

use std::cmp::Reverse;

use hepto_base::Timestamp;
use hepto_diagnostic::{Diagnostic, diagnostic};

use super::placement::World;
use super::view::View;
use crate::cloudnative_pg::Instance;
use crate::history::rfc3339;
use crate::model::{Assignment, Entry, Epoch, Lifecycle, Snapshot, VolumeId};

/// Starts the name of a PersistentVolume that a restore has created, and that of its directory.
pub const RESTORED_PREFIX: &str = "pvc-restored-";

/// A claim that is this many times as large as an earlier one was more than a fresh installation.
const GROWTH_FACTOR: u64 = 2;

/// The volumes of one `NAMESPACE/CLAIM`.
pub struct Generations<'a> {
    world: World<'a>,
    /// The claim that has the name now. It may have no entry yet.
    pub present: Option<VolumeId>,
    /// Newest first.
    pub entries: Vec<&'a Entry>,
}

impl Entry {
    /// Returns the epoch since which the volume has had data from a backup of an earlier claim.
    fn restored_since(&self) -> Option<Epoch> {
        let directory = self.assignment.volume.path.file_name().unwrap_or_default();
        let is_created = directory.to_string_lossy().starts_with(RESTORED_PREFIX);
        self.restored_epoch.or(is_created.then_some(0))
    }

    /// Returns whether a snapshot is from after that restore, if there was one.
    pub fn is_current(&self, snapshot: &Snapshot) -> bool {
        Some(snapshot.epoch) >= self.restored_epoch
    }

    /// Sort key: oldest first.
    fn recency(&self, view: &View) -> (bool, Timestamp) {
        let time = match self.assignment.lifecycle {
            Lifecycle::Deleted(time) => time,
            Lifecycle::Orphaned => self.orphaned_at.unwrap_or(Timestamp::EPOCH),
            _ => Timestamp::MAX,
        };
        (view.exists(self.assignment.id()), time)
    }
}

/// Returns the matching entries whose backups are not purged.
fn newest_first<'a>(
    view: &'a View,
    application: &str,
    is_match: &dyn Fn(&Entry) -> bool,
) -> Vec<&'a Entry> {
    let record = view.records.get(application).into_iter();
    let mut entries: Vec<_> = record.flat_map(|record| record.volumes.values()).collect();
    entries.retain(|entry| !entry.assignment.is_purged() && is_match(entry));
    entries.sort_by_key(|entry| Reverse(entry.recency(view)));
    entries
}

impl<'a> Generations<'a> {
    /// `name` may also be that of a directory in `backup.include`, which has one volume.
    pub fn of(world: World<'a>, application: &str, name: &str) -> Generations<'a> {
        let view = world.view;
        let entries = newest_first(view, application, &|entry| {
            entry.assignment.volume.name() == name
        });
        let mut claims = view.claims.iter();
        let claim =
            claims.find(|(_, claim)| name.split_once('/') == Some((&claim.namespace, &claim.name)));
        let known = entries.first().map(|entry| entry.assignment.id());
        let present = claim.map(|(id, _)| *id);
        Generations {
            world,
            present: present.or(known.filter(|id| view.exists(*id))),
            entries,
        }
    }

    /// Returns the volumes that have held one part of a database, in any of its instances. The present
    /// one is that of the primary instance.
    pub fn of_database(world: World<'a>, application: &str, instance: Instance) -> Generations<'a> {
        let view = world.view;
        let entries = newest_first(view, application, &|entry| {
            Instance::of(&entry.template).is_some_and(|other| other.is_same_part(instance))
        });
        let mut members = view.members(application, instance.database);
        members.retain(|member| member.instance.is_same_part(instance));
        let present = members
            .into_iter()
            .max_by_key(|member| (member.instance.is_primary, member.instance.is_initialized));
        Generations {
            world,
            present: present.map(|member| member.id),
            entries,
        }
    }

    /// Returns the volume whose backups a restore uses by default.
    pub fn latest(&self) -> Option<&'a Entry> {
        let mut entries = self.entries.iter().copied();
        match self.present {
            Some(id) => entries.find(|entry| entry.assignment.id() == id),
            None => self.deleted().next().or(entries.next()),
        }
    }

    /// Returns the deleted claims whose data no restore has brought back yet, newest first.
    pub fn unrestored(&self) -> Vec<&'a Entry> {
        let mut entries = Vec::new();
        if self.present.is_some() && self.is_restored() {
            return entries;
        }
        for entry in self.deleted().filter(|entry| !entry.is_superseded) {
            entries.push(entry);
            // It has continued the claims before it.
            if entry.restored_since().is_some() {
                break;
            }
        }
        entries
    }

    /// Returns the one of [`Generations::unrestored`] that a warning names.
    ///
    /// Of several, that is the oldest, which expires first, unless a later one has far more data. A
    /// restore does not rely on this choice: it lists them.
    pub fn predecessor(&self) -> Option<&'a Entry> {
        let mut candidates = Vec::new();
        for entry in self.unrestored() {
            let newest = self.world.peers.newest(entry.assignment.id());
            if newest.is_none_or(|newest| newest.files > 0) {
                candidates.push((newest.map(|newest| newest.size), entry));
            }
        }
        let (_, entry) = candidates.into_iter().rev().reduce(|older, newer| {
            let sizes = older.0.zip(newer.0);
            let has_more = sizes.is_some_and(|(older, newer)| newer / GROWTH_FACTOR > older);
            if has_more { newer } else { older }
        })?;
        Some(entry).filter(|entry| Some(*entry) != self.latest())
    }

    fn is_restored(&self) -> bool {
        let claim = self.present.and_then(|id| self.world.view.claims.get(&id));
        let volume = claim.and_then(|claim| claim.volume_name.as_ref());
        volume.is_some_and(|name| name.starts_with(RESTORED_PREFIX))
            || self.latest().and_then(Entry::restored_since).is_some()
    }

    /// Returns the deleted claims that have a backup of their last data, or may have one on a node
    /// that has not responded. A replica's data is not lost with its claim.
    fn deleted(&self) -> impl Iterator<Item = &'a Entry> {
        let World { view, peers, .. } = self.world;
        self.entries.iter().copied().filter(move |entry| {
            let assignment = &entry.assignment;
            let mut nodes = assignment.backup_nodes.iter();
            let has_backup = match peers.newest(assignment.id()) {
                Some(newest) => entry.is_current(newest),
                None => assignment.has_backup && nodes.any(|node| peers.report(node).is_none()),
            };
            let is_replica =
                Instance::of(&entry.template).is_some_and(|instance| !instance.is_primary);
            has_backup && !is_replica && !view.exists(assignment.id())
        })
    }
}

/// Returns the deleted claims whose successors have started without their data.
pub fn predecessors<'a>(world: World<'a>, application: &str) -> Vec<&'a Assignment> {
    let record = world.view.records.get(application);
    if record.is_none_or(|record| record.volumes.keys().all(|id| world.view.exists(*id))) {
        return Vec::new();
    }
    let claims = world.view.claims.iter();
    let claims = claims
        .filter(|(id, claim)| claim.namespace == application && !world.view.is_excluded(**id));
    let entries = claims.filter_map(|(id, claim)| {
        let generations = match Instance::of(&claim.template) {
            Some(instance) => Generations::of_database(world, application, instance),
            None => Generations::of(world, application, &format!("{application}/{}", claim.name)),
        };
        if generations.present != Some(*id) {
            return None;
        }
        generations.predecessor()
    });
    entries.map(|entry| &entry.assignment).collect()
}

/// Reports a predecessor.
pub fn problem(world: World, predecessor: &Assignment) -> Diagnostic {
    let volume = predecessor.volume.name();
    let id = predecessor.id();
    match super::retention::expiry(world, predecessor).map(rfc3339) {
        Some(time) => diagnostic!(W_VOLUME_RECREATED::expiring, volume, id, time),
        None => diagnostic!(W_VOLUME_RECREATED::kept, volume, id),
    }
}

#[cfg(test)]
mod tests;
