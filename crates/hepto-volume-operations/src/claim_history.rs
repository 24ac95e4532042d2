//! The snapshots of all claims that have had one name.

#[cfg(test)]
pub mod tests;

use std::collections::{BTreeMap, BTreeSet};

use futures_util::future::join_all;
use hepto_base::Timestamp;
use hepto_diagnostic::Diagnostic;
use hepto_volume::cloudnative_pg::Instance;
use hepto_volume::core::generations::Generations;
use hepto_volume::core::placement::World;
use hepto_volume::history::{self, Point, Selector};
use hepto_volume::model::{
    Assignment, Entry, Lifecycle, RestorePoint, Snapshot, SnapshotKind, VolumeId,
};
use hepto_volume::requests::HistoryRequest;
use hepto_volume::system::now;
use hepto_volume::{client, command};

use crate::{Admin, all_nodes};

/// The snapshots of a claim and of the earlier claims of its name.
#[derive(Debug, Clone, Default)]
pub struct History {
    /// `NAMESPACE/CLAIM` or `NODE:/PATH`.
    pub name: String,
    /// Each with its backup node, newest first.
    pub snapshots: Vec<Point>,
    /// The backup nodes whose snapshots are missing from the list.
    pub unreachable: BTreeSet<String>,
    /// The volume that has the name now.
    pub present: Option<VolumeId>,
    /// The database of which the claim holds a part.
    pub database: Option<String>,
    /// By snapshot ID.
    volumes: BTreeMap<String, VolumeId>,
    /// Newest first.
    pub(super) entries: Vec<Entry>,
    pub(super) latest: Option<Entry>,
    pub(super) predecessor: Option<Entry>,
    /// One for each deleted claim with data that no restore has brought back, newest first. `None` if
    /// its backup nodes do not respond.
    pub(super) last_backups: Vec<Option<Snapshot>>,
}

impl History {
    /// Returns the volume whose repository has one of the snapshots.
    pub fn volume_of(&self, snapshot: &Snapshot) -> VolumeId {
        self.volumes[&snapshot.id]
    }

    /// Returns the volume of a snapshot, if another claim has had the name since.
    pub fn earlier_claim(&self, snapshot: &Snapshot) -> Option<VolumeId> {
        let latest = self.latest.as_ref().map(|entry| entry.assignment.id());
        Some(self.volume_of(snapshot)).filter(|id| Some(*id) != self.present.or(latest))
    }

    /// Returns whether there is an earlier claim whose data no restore has brought back.
    pub fn has_predecessor(&self) -> bool {
        self.predecessor.is_some()
    }

    /// Returns the name, and the snapshots that the selector may choose from.
    pub fn candidates(&self, selector: &Selector) -> (String, Vec<Point>) {
        let entry = match selector {
            Selector::At(_) | Selector::Id(_) => {
                return (self.name.clone(), self.snapshots.clone());
            }
            Selector::Newest => self.latest.as_ref(),
            Selector::BeforeDeletion if self.present.is_some() => self.predecessor.as_ref(),
            Selector::BeforeDeletion => self.predecessor.as_ref().or(self.latest.as_ref()),
        };
        let points = self.snapshots.iter().filter(|(_, snapshot)| {
            entry.is_some_and(|entry| self.precedes_end_of(entry, snapshot))
        });
        (self.name.clone(), points.cloned().collect())
    }

    /// Returns whether a snapshot shows the claim's data. For a database, that of an earlier primary
    /// instance does too.
    fn precedes_end_of(&self, entry: &Entry, snapshot: &Snapshot) -> bool {
        let id = self.volume_of(snapshot);
        let is_related = id == entry.assignment.id() || self.database.is_some();
        let is_later =
            matches!(entry.assignment.lifecycle, Lifecycle::Deleted(time) if snapshot.time > time);
        let mut entries = self.entries.iter();
        is_related
            && (id == entry.assignment.id() || !is_later)
            && entries.any(|own| own.assignment.id() == id && own.is_current(snapshot))
    }

    /// Returns the names of its claims. Only a database has several.
    pub(super) fn claims(&self) -> BTreeSet<&str> {
        let earlier = self
            .entries
            .iter()
            .filter_map(|entry| entry.assignment.volume.claim());
        earlier
            .chain(self.name.split_once('/').map(|(_, claim)| claim))
            .collect()
    }

    /// Returns the newest snapshot that the selector allows.
    pub(super) fn newest(&self, selector: &Selector) -> Option<Snapshot> {
        let (_, points) = self.candidates(selector);
        let mut snapshots = points.into_iter().map(|(_, snapshot)| snapshot);
        snapshots.find(|snapshot| match selector {
            Selector::Id(id) => snapshot.matches(id),
            Selector::At(time) if snapshot.time > *time => false,
            _ => snapshot.kind == SnapshotKind::Regular,
        })
    }

    /// Keeps only the snapshots of the claim that had the name at `time`, or else of the next one.
    fn narrow_to(&mut self, time: Timestamp) {
        if self.database.is_some() {
            return self.narrow_database_to(time);
        }
        let mut entries = self.entries.iter().rev();
        let alive = entries.find(|entry| match entry.assignment.lifecycle {
            Lifecycle::Deleted(deletion) => deletion >= time,
            _ => entry.orphaned_at.is_none_or(|loss| loss >= time),
        });
        if let Some(id) = alive.map(|entry| entry.assignment.id()).or(self.present) {
            self.snapshots
                .retain(|(_, snapshot)| self.volumes[&snapshot.id] == id);
        }
    }

    /// Drops the snapshots of the databases that had been deleted by `time`.
    fn narrow_database_to(&mut self, time: Timestamp) {
        let deletions = self
            .entries
            .iter()
            .filter_map(|entry| match entry.assignment.lifecycle {
                Lifecycle::Deleted(deletion) if Instance::of(&entry.template)?.is_primary => {
                    Some(deletion)
                }
                _ => None,
            });
        let start = deletions.filter(|deletion| *deletion < time).max();
        self.snapshots
            .retain(|(_, snapshot)| Some(snapshot.time) > start);
    }

    /// Makes a claim that was backed up in one of these captures the predecessor, if there is one.
    fn prefer_captures(&mut self, captures: &BTreeSet<String>) {
        let has_capture = |entry: &&Entry| {
            let id = entry.assignment.id();
            let mut snapshots = self.snapshots.iter().map(|(_, snapshot)| snapshot);
            Some(id) != self.present
                && snapshots.any(|snapshot| {
                    self.volume_of(snapshot) == id && captures.contains(&snapshot.capture)
                })
        };
        let mut entries = self.predecessor.iter().chain(&self.entries);
        let is_open = self.has_predecessor() && self.database.is_none();
        if is_open && let Some(entry) = entries.find(has_capture) {
            self.predecessor = Some(entry.clone());
        }
    }

    /// Returns the volume that a restore of this point changes or brings back, and what it reads.
    pub fn restore_point(&self, (node, snapshot): &Point) -> (VolumeId, RestorePoint) {
        let source = self.volume_of(snapshot);
        let target = self.present.unwrap_or(source);
        let point = RestorePoint {
            source: (source != target).then_some(source),
            ..RestorePoint::new(node, &snapshot.id)
        };
        (target, point)
    }

    /// Records the last backup with data of a claim that no restore has brought back.
    fn add_last_backup(&mut self, assignment: &Assignment) {
        let snapshots = self.snapshots.iter().map(|(_, snapshot)| snapshot);
        let mut own = snapshots
            .filter(|snapshot| self.volume_of(snapshot) == assignment.id())
            .peekable();
        let is_unknown = own.peek().is_none();
        let last = own
            .find(|snapshot| snapshot.kind == SnapshotKind::Regular && snapshot.files > 0)
            .cloned();
        if last.is_some() || is_unknown {
            self.last_backups.push(last);
        }
    }
}

/// Prevents a backup that combines the claims of different installations.
pub(super) fn align(histories: &mut [History], selector: &Selector) {
    let matches = histories.iter().enumerate();
    let matches = matches.filter_map(|(index, history)| Some((index, history.newest(selector)?)));
    match selector {
        Selector::Newest => {}
        Selector::BeforeDeletion => {
            let Some((largest, _)) = matches.max_by_key(|(_, snapshot)| snapshot.size) else {
                return;
            };
            let (_, points) = histories[largest].candidates(selector);
            let captures = points
                .into_iter()
                .map(|(_, snapshot)| snapshot.capture)
                .collect();
            histories
                .iter_mut()
                .for_each(|history| history.prefer_captures(&captures));
        }
        Selector::At(_) | Selector::Id(_) => {
            let Some((anchor, snapshot)) = matches.max_by_key(|(_, snapshot)| snapshot.time) else {
                return;
            };
            let others = histories
                .iter_mut()
                .enumerate()
                .filter(|(index, _)| *index != anchor);
            others.for_each(|(_, history)| history.narrow_to(snapshot.data_time()));
        }
    }
}

impl Admin {
    /// Returns the snapshots on all nodes, including former backup nodes: for a name those of every
    /// claim that has had it, and for an ID only those of that volume.
    pub async fn history(&self, volume: &str) -> Result<History, Diagnostic> {
        let view = &self.view().await?;
        let found = command::find_volume(view, volume)?;
        let application = command::find_application(view, volume)?;
        let peers = &self.reports(all_nodes(view)).await;
        let world = World {
            view,
            peers,
            now: now(),
        };
        let name = found.map_or(volume.into(), |assignment| assignment.volume.name());
        let mut history = self.history_of(world, &application, &name).await;
        if name != volume
            && let Some(id) = found.map(Assignment::id)
        {
            let volumes = &history.volumes;
            history
                .snapshots
                .retain(|(_, snapshot)| volumes[&snapshot.id] == id);
            history.latest = Some(view.records[&application].volumes[&id].clone());
            history.predecessor = None;
            history.last_backups.clear();
        }
        Ok(history)
    }

    async fn history_of(&self, world: World<'_>, application: &str, name: &str) -> History {
        let generations = Generations::of(world, application, name);
        self.read_history(world, name, &generations).await
    }

    pub(super) async fn read_history(
        &self,
        world: World<'_>,
        name: &str,
        generations: &Generations<'_>,
    ) -> History {
        let newest = generations.entries.first();
        let instance = newest.and_then(|entry| Instance::of(&entry.template));
        let mut history = History {
            name: name.into(),
            database: instance.map(|instance| instance.database.into()),
            present: generations.present,
            entries: generations.entries.iter().copied().cloned().collect(),
            latest: generations.latest().cloned(),
            predecessor: generations.predecessor().cloned(),
            ..History::default()
        };
        for entry in &generations.entries {
            self.add_snapshots(world, &entry.assignment, &mut history)
                .await;
        }
        for entry in generations.unrestored() {
            history.add_last_backup(&entry.assignment);
        }
        history
    }

    async fn add_snapshots(
        &self,
        world: World<'_>,
        assignment: &Assignment,
        history: &mut History,
    ) {
        let nodes = all_nodes(world.view);
        let request = &HistoryRequest(assignment.id());
        let call = |node| async move {
            if !world.peers.is_reachable(node) {
                return None;
            }
            client::call(&self.members, node, request).await.ok()
        };
        let responses = join_all(nodes.iter().copied().map(call)).await;
        let mut lists = Vec::new();
        for (node, response) in nodes.into_iter().zip(responses) {
            if let Some(snapshots) = response {
                lists.push((node.to_owned(), snapshots));
            } else if assignment.is_backup_node(node) {
                history.unreachable.insert(node.into());
            }
        }
        for point in history::merge(lists, now().wall) {
            history.volumes.insert(point.1.id.clone(), assignment.id());
            history.snapshots.push(point);
        }
    }
}
