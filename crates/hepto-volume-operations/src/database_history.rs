//! The history of a database: the snapshots of whichever instance was the primary one at the time.

use std::collections::{BTreeMap, BTreeSet};

use hepto_base::Timestamp;
use hepto_diagnostic::Diagnostic;
use hepto_volume::cloudnative_pg::Instance;
use hepto_volume::core::objects::holders;
use hepto_volume::core::placement::World;
use hepto_volume::history::Selector;
use hepto_volume::model::{ExportId, Snapshot, SnapshotKind, StoredExport, VolumeId};
use hepto_volume::object::Object;
use hepto_volume_objects::Export;
use hepto_volume_objects::remote::{Lists, Remote, all_ids, nodes_with};

use crate::{Admin, History};

/// Older snapshots are dropped unseen, since each may need another export.
const MAX_ACCEPTED: usize = 8;

/// What an instance was at the time of a snapshot.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum State {
    /// Its data directory was still being created.
    Incomplete,
    /// It may have lagged, or stopped replicating long before.
    Replica,
    Primary,
}

type States = BTreeMap<VolumeId, State>;

impl State {
    fn of(instance: Instance) -> State {
        match (instance.is_initialized, instance.is_primary) {
            (false, _) => State::Incomplete,
            (true, false) => State::Replica,
            (true, true) => State::Primary,
        }
    }
}

fn exported_states(export: &Export) -> States {
    let states = export.objects.iter().filter_map(|claim| {
        let state = State::of(Instance::of_object(claim)?);
        Some((*export.claims.get(claim.name())?, state))
    });
    states.collect()
}

/// Returns the snapshot of a database that a person has selected by its ID. A name does not count,
/// since the replicas' snapshots have it too.
fn named_snapshot(histories: &[History], selector: &Selector) -> Option<Snapshot> {
    let databases = histories
        .iter()
        .filter(|history| history.database.is_some());
    let mut snapshots = databases.filter_map(|history| history.newest(selector));
    snapshots
        .next()
        .filter(|snapshot| matches!(selector, Selector::Id(id) if !snapshot.has_name(id)))
}

/// The states of a database's instances over time, from the exports of its objects.
struct Timeline<'a> {
    remote: Remote<'a>,
    volumes: BTreeSet<VolumeId>,
    lists: Lists,
    /// They stand in for an export that is missing or unreadable.
    last_known: States,
    exported: BTreeMap<ExportId, States>,
}

impl<'a> Timeline<'a> {
    async fn open(remote: Remote<'a>, world: World<'_>, history: &History) -> Timeline<'a> {
        let volumes: BTreeSet<_> = history
            .entries
            .iter()
            .map(|entry| entry.assignment.id())
            .collect();
        let last_known = history.entries.iter().filter_map(|entry| {
            let state = State::of(Instance::of(&entry.template)?);
            Some((entry.assignment.id(), state))
        });
        Timeline {
            remote,
            lists: remote.list(&holders(world, &volumes), None).await,
            volumes,
            last_known: last_known.collect(),
            exported: BTreeMap::new(),
        }
    }

    /// Returns `None` if that needs another export and `may_read` is false.
    async fn at(&mut self, time: Timestamp, may_read: bool) -> Option<&States> {
        let Some(id) = ExportId::at(&all_ids(&self.lists), time) else {
            return Some(&self.last_known);
        };
        if may_read && !self.exported.contains_key(&id) {
            let stored = StoredExport {
                id,
                nodes: nodes_with(&self.lists, id),
                volumes: self.volumes.clone(),
            };
            let states = match self.remote.read(&stored).await {
                Ok(export) => exported_states(&export),
                Err(_) => self.last_known.clone(),
            };
            self.exported.insert(id, states);
        }
        self.exported.get(&id)
    }
}

impl Admin {
    /// Removes the snapshots of replicas from those that the selector could choose.
    pub(super) async fn drop_replica_snapshots(
        &self,
        world: World<'_>,
        application: &str,
        histories: &mut [History],
        selector: &Selector,
    ) -> Result<(), Diagnostic> {
        let named = named_snapshot(histories, selector);
        let time = match selector {
            Selector::At(time) => Some(*time),
            Selector::Id(_) => histories
                .iter()
                .find_map(|history| Some(history.newest(selector)?.time)),
            Selector::Newest | Selector::BeforeDeletion => None,
        };
        for history in histories
            .iter_mut()
            .filter(|history| history.database.is_some())
        {
            let remote = self.remote(application)?;
            let mut timeline = Timeline::open(remote, world, history).await;
            let mut accepted = 0;
            for (_, snapshot) in history.candidates(selector).1 {
                let is_late = time.is_some_and(|time| snapshot.time > time);
                if is_late && matches!(selector, Selector::At(_)) {
                    continue;
                }
                let required = match &named {
                    Some(named) if named.capture == snapshot.capture => State::Replica,
                    _ => State::Primary,
                };
                let may_read = accepted < MAX_ACCEPTED || snapshot.is_requested();
                let states = timeline.at(snapshot.data_time(), may_read).await;
                let state = states.and_then(|states| states.get(&history.volume_of(&snapshot)));
                if state < Some(&required) {
                    history
                        .snapshots
                        .retain(|(_, other)| other.id != snapshot.id);
                } else if !is_late
                    && snapshot.kind == SnapshotKind::Regular
                    && !snapshot.is_triggered()
                {
                    accepted += 1;
                }
            }
        }
        Ok(())
    }
}
