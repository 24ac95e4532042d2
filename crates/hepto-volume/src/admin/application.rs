//! Selects a backup of a whole application, and prepares its restore.

use std::collections::{BTreeMap, BTreeSet};

use hepto_diagnostic::{Diagnostic, diagnostic};
use hepto_kube::storage::retained_volume;

use super::command::check_masters;
use super::{Admin, Command, History, Plan, all_nodes, fast_target};
use crate::core::objects::{destinations, holders};
use crate::core::placement::World;
use crate::core::view::View;
use crate::history::{Selection, Selector, select};
use crate::model::{
    Assignment, ExportId, ObjectRestore, RestorePoint, RestorePoints, Snapshot, SnapshotKind,
    StoredExport, VolumeId,
};
use crate::objects::apply::Restore;
use crate::objects::exporter::{Outcome, export_now};
use crate::objects::remote::{Remote, all_ids, nodes_with};
use crate::objects::{Export, Preview};
use crate::system::now;

/// What a restore does with the objects.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ObjectMode {
    /// Nothing.
    Skip,
    /// It creates those that are missing.
    Missing,
    /// It also reverts those that differ, and deletes newer ones.
    Revert,
}

/// The volumes and the objects of one instant.
#[derive(Debug)]
pub struct ApplicationBackup {
    /// Never empty.
    pub points: RestorePoints,
    /// The same, with the neighbouring backups.
    pub selection: Selection,
    /// `None` if no reachable node has one.
    pub export: Option<Export>,
    /// Where that is.
    pub stored: Option<StoredExport>,
    /// The backup precedes every export, so the first one stands in.
    pub is_export_later: bool,
    /// The deleted claims that are not in this backup, each with its newest snapshot.
    pub left_out: BTreeMap<String, Snapshot>,
    /// The backup nodes that have not responded.
    pub unreachable: BTreeSet<String>,
}

/// A volume that a backup may contain.
struct Candidate<'a> {
    assignment: &'a Assignment,
    exists: bool,
    history: History,
}

impl Candidate<'_> {
    /// Returns the newest snapshot that the selector allows.
    fn newest(&self, selector: &Selector) -> Option<&Snapshot> {
        let mut snapshots = self.history.snapshots.iter().map(|(_, snapshot)| snapshot);
        snapshots.find(|snapshot| match selector {
            Selector::Id(id) => snapshot.id.starts_with(&id.trim().to_lowercase()),
            Selector::At(time) if snapshot.time > *time => false,
            _ => snapshot.kind == SnapshotKind::Regular,
        })
    }
}

/// Returns the existing volumes. If none has a matching backup, it adds the deleted ones of the
/// last capture that matches: several generations of claims may have had the same names.
fn initial_volumes(candidates: &[Candidate], selector: &Selector) -> BTreeSet<VolumeId> {
    let matches = candidates
        .iter()
        .filter_map(|volume| Some((volume.exists, volume.newest(selector)?)));
    let anchor = matches.max_by_key(|(exists, snapshot)| (*exists, snapshot.time));
    let is_selected = |volume: &&Candidate| {
        let mut snapshots = volume.history.snapshots.iter();
        volume.exists
            || anchor.is_none_or(|(exists, anchor)| {
                !exists && snapshots.any(|(_, other)| other.capture == anchor.capture)
            })
    };
    candidates
        .iter()
        .filter(is_selected)
        .map(|volume| volume.assignment.id())
        .collect()
}

fn select_points(
    candidates: &[Candidate],
    ids: &BTreeSet<VolumeId>,
    selector: &Selector,
) -> Result<(RestorePoints, Selection), Diagnostic> {
    let volumes = candidates
        .iter()
        .filter(|volume| ids.contains(&volume.assignment.id()));
    let histories = volumes.clone().map(|volume| {
        (
            volume.assignment.volume.name(),
            volume.history.snapshots.clone(),
        )
    });
    let (selection, mut points) = (
        select(&Vec::from_iter(histories), selector)?,
        RestorePoints::new(),
    );
    for (volume, point) in volumes.zip(&selection.points) {
        if let Some((node, snapshot)) = point {
            points.insert(
                volume.assignment.id(),
                RestorePoint::new(node, &snapshot.id),
            );
        } else if let Some(node) = volume.history.unreachable.last() {
            // It may have the backup without which this volume would be left out.
            return Err(diagnostic!(E_VOLUME_REFUSED::unreachable, node));
        }
    }
    Ok((points, selection))
}

/// Returns the node for a deleted claim: that of the existing claims, its own, or its backup's.
fn home<'a>(
    world: World,
    volume: &'a Assignment,
    existing: Option<&'a str>,
    point: &'a RestorePoint,
) -> &'a str {
    let is_usable = |node: &&str| {
        let object = world.view.cluster.nodes.get(*node);
        world.peers.is_reachable(node)
            && object.is_some_and(|node| node.is_ready && !node.is_cordoned)
    };
    existing
        .into_iter()
        .chain([&*volume.primary])
        .find(is_usable)
        .unwrap_or(&point.node)
}

/// Describes the PersistentVolumes that have outlived these deleted claims.
fn released_volumes(view: &View, deleted: &[&Assignment]) -> Vec<String> {
    let descriptions = view.cluster.volumes.iter().filter_map(|(uid, local)| {
        let id = VolumeId::of_claim(uid);
        let claim = deleted.iter().find(|it| it.id() == id)?.volume.name();
        let name = retained_volume(&local.manifest)?;
        Some(format!("{name} ({claim}, on {})", local.node.as_ref()?))
    });
    descriptions.collect()
}

impl Admin {
    /// Selects the snapshots of a namespace's volumes, deleted ones too, and reads its objects.
    pub async fn application_backup(
        &self,
        namespace: &str,
        selector: &Selector,
    ) -> Result<ApplicationBackup, Diagnostic> {
        self.select_backup(namespace, selector, ObjectMode::Missing)
            .await
    }

    /// Like [`Admin::application_backup`], but reads no objects if `mode` skips them.
    pub async fn select_backup(
        &self,
        namespace: &str,
        selector: &Selector,
        mode: ObjectMode,
    ) -> Result<ApplicationBackup, Diagnostic> {
        let view = &self.view().await?;
        let peers = &self.reports(all_nodes(view)).await;
        let (world, mut candidates) = (
            World {
                view,
                peers,
                now: now(),
            },
            Vec::new(),
        );
        for assignment in view
            .records
            .get(namespace)
            .into_iter()
            .flat_map(|record| record.assignments())
        {
            let exists = view.exists(assignment.id());
            if !assignment.is_purged() && assignment.interval.is_some() {
                let history = self
                    .history_of(view, assignment, &|node| peers.is_reachable(node))
                    .await;
                candidates.push(Candidate {
                    assignment,
                    exists,
                    history,
                });
            }
        }
        if candidates.is_empty() {
            return Err(diagnostic!(
                E_VOLUME_REFUSED::no_backup_node,
                volume = namespace
            ));
        }
        candidates.sort_by_cached_key(|volume| volume.assignment.volume.name());
        let mut ids = initial_volumes(&candidates, selector);
        // The export names the other claims of that time, and they may change the selection.
        let mut backup = loop {
            let (points, selection) = select_points(&candidates, &ids, selector)?;
            let mut backup = ApplicationBackup {
                points,
                selection,
                export: None,
                stored: None,
                is_export_later: false,
                left_out: BTreeMap::new(),
                unreachable: candidates
                    .iter()
                    .flat_map(|volume| volume.history.unreachable.clone())
                    .collect(),
            };
            if mode != ObjectMode::Skip {
                self.add_export(world, namespace, &mut backup).await?;
            }
            let is_taken = |name: &str| {
                let mut selected = candidates
                    .iter()
                    .filter(|volume| backup.points.contains_key(&volume.assignment.id()));
                selected.any(|volume| volume.assignment.volume.claim() == Some(name))
            };
            let is_known =
                |id: VolumeId| candidates.iter().any(|volume| volume.assignment.id() == id);
            let claims = backup.export.iter().flat_map(|export| &export.claims);
            let more = Vec::from_iter(
                claims
                    .filter(|(name, id)| is_known(**id) && !ids.contains(id) && !is_taken(name))
                    .map(|(_, id)| *id),
            );
            if more.is_empty() {
                break backup;
            }
            ids.extend(more);
        };
        let names = BTreeSet::from_iter(
            backup
                .selection
                .alternatives
                .iter()
                .map(|volume| volume.volume.clone()),
        );
        for volume in &candidates {
            let name = volume.assignment.volume.name();
            if let Some(newest) = volume
                .newest(&Selector::Newest)
                .filter(|_| !names.contains(&name))
                && backup
                    .left_out
                    .get(&name)
                    .is_none_or(|other| other.time < newest.time)
            {
                backup.left_out.insert(name, newest.clone());
            }
        }
        Ok(backup)
    }

    async fn add_export(
        &self,
        world: World<'_>,
        application: &str,
        backup: &mut ApplicationBackup,
    ) -> Result<(), Diagnostic> {
        let (remote, volumes) = (
            self.remote(application)?,
            backup.points.keys().copied().collect(),
        );
        let points = backup.selection.points.iter().flatten();
        let Some((source, snapshot)) = points.max_by_key(|(_, snapshot)| snapshot.time) else {
            return Ok(());
        };
        let lists = remote
            .list(&holders(world, &volumes), Some(&snapshot.id))
            .await;
        if let Some(Err(_)) = lists.get(source) {
            return Err(diagnostic!(E_VOLUME_REFUSED::unreachable, node = source));
        }
        let captured = lists
            .get(source)
            .and_then(|list| list.as_ref().ok()?.captured);
        let time = captured.unwrap_or(snapshot.time).min(snapshot.time);
        let Some(id) = ExportId::at(&all_ids(&lists), time) else {
            return Ok(());
        };
        let nodes = nodes_with(&lists, id);
        let stored = StoredExport { id, nodes, volumes };
        backup.export = Some(remote.read(&stored).await?);
        (backup.stored, backup.is_export_later) = (Some(stored), id.since > time);
        Ok(())
    }

    /// Checks the restore of a backup, and returns what it would do. `to` gets the deleted claims.
    pub async fn prepare_restore(
        &self,
        application: &str,
        backup: &ApplicationBackup,
        mode: ObjectMode,
        to: Option<&str>,
    ) -> Result<(Plan, Preview), Diagnostic> {
        let view = &self.view().await?;
        let peers = &self.reports(all_nodes(view)).await;
        let (world, reverts) = (
            World {
                view,
                peers,
                now: now(),
            },
            mode == ObjectMode::Revert,
        );
        let volumes = view
            .assignments()
            .filter(|volume| backup.points.contains_key(&volume.id()));
        let (existing, deleted): (Vec<_>, Vec<_>) =
            volumes.partition(|volume| view.exists(volume.id()));
        // Later objects are better than none, but only for an application that is gone.
        let export = backup
            .export
            .as_ref()
            .filter(|_| !backup.is_export_later || (!reverts && existing.is_empty()));
        let mut preview = match export {
            Some(export) => {
                let claims = Vec::from_iter(
                    deleted
                        .iter()
                        .filter_map(|assignment| assignment.volume.claim()),
                );
                Restore::new(&self.storage, export, reverts)
                    .await?
                    .preview(&claims)
                    .await?
            }
            None if reverts
                || (existing.is_empty() && !view.cluster.namespaces.contains_key(application)) =>
            {
                return Err(diagnostic!(E_OBJECTS_REFUSED::no_export, application));
            }
            None => Preview::default(),
        };
        preview.released_volumes = released_volumes(view, &deleted);
        let overwrites = !preview.reverted.is_empty() || !preview.deleted.is_empty();
        if reverts && overwrites && !deleted.is_empty() {
            return Err(diagnostic!(E_OBJECTS_REFUSED::partly_deleted, application));
        }
        let to = match export.filter(|_| to.is_none() && existing.is_empty()) {
            Some(export) => {
                fast_target::find(&self.storage, world, export, &deleted, &backup.points).await
            }
            None => to,
        };
        let mut plan: Option<Plan> = None;
        for command in commands(world, backup, (&existing, &deleted), to)? {
            let mut next = Box::pin(self.prepare(command)).await?;
            next.unready
                .extend(plan.into_iter().flat_map(|in_place| in_place.unready));
            plan = Some(next);
        }
        let mut plan = plan.ok_or_else(|| diagnostic!(E_VOLUME_FAILED::outdated))?;
        if let Some(export) = backup.stored.clone().filter(|_| preview.has_changes()) {
            check_masters(world)?;
            let expected = preview.expected.clone();
            plan.objects = Some(ObjectRestore {
                export,
                reverts,
                safety: None,
                expected,
                skipped_kinds: preview.skipped_kinds.clone(),
            });
            plan.is_unchanged = false;
        }
        Ok((plan, preview))
    }

    /// Exports the objects as they are now, for the backups that the operation takes. Returns why a
    /// backup node does not have them. It fails only if the operation would overwrite them.
    pub async fn export_before(&self, plan: &mut Plan) -> Result<Option<Diagnostic>, Diagnostic> {
        let (view, application) = (&self.view().await?, &plan.application);
        let nodes = view
            .records
            .get(application)
            .into_iter()
            .flat_map(|record| record.assignments());
        let nodes = nodes
            .flat_map(|volume| &volume.backup_nodes)
            .filter(|node| view.is_ready(node));
        let peers = &self.reports(nodes.map(String::as_str).collect()).await;
        let holders = destinations(
            World {
                view,
                peers,
                now: now(),
            },
            application,
        );
        let has_volumes = view
            .found
            .values()
            .any(|found| found.volume.application() == *application);
        let reverting = plan
            .objects
            .as_mut()
            .filter(|objects| objects.reverts && has_volumes);
        if (holders.is_empty() || !has_volumes) && reverting.is_none() {
            return Ok(None);
        }
        let outcome =
            async { export_now(&self.storage, self.remote(application)?, &holders).await }.await;
        let Some(objects) = reverting else {
            return Ok(outcome.map_or_else(Some, |outcome| outcome.error));
        };
        let Outcome { stored, error } = outcome?;
        if stored.nodes.is_empty() {
            return Err(
                error.unwrap_or_else(|| diagnostic!(E_OBJECTS_EXPORT::no_node, application))
            );
        }
        objects.safety = Some(stored);
        Ok(error)
    }

    fn remote<'a>(&'a self, application: &'a str) -> Result<Remote<'a>, Diagnostic> {
        Ok(Remote {
            members: &self.members,
            keys: self.keys()?,
            application,
        })
    }
}

/// Returns the commands to check. The last one includes the other.
fn commands(
    world: World,
    backup: &ApplicationBackup,
    (existing, deleted): (&[&Assignment], &[&Assignment]),
    to: Option<&str>,
) -> Result<Vec<Command>, Diagnostic> {
    let Some(application) = existing
        .iter()
        .chain(deleted)
        .next()
        .map(|first| first.volume.application())
    else {
        return Ok(Vec::new());
    };
    let points = |volumes: &[&Assignment]| -> RestorePoints {
        volumes
            .iter()
            .map(|volume| (volume.id(), backup.points[&volume.id()].clone()))
            .collect()
    };
    // Replicas of a database must not end up in one home.
    let primaries = BTreeSet::from_iter(existing.iter().map(|volume| &*volume.primary));
    let common = primaries.first().copied().filter(|_| primaries.len() == 1);
    let mut nodes = BTreeMap::new();
    for assignment in deleted {
        let (id, volume) = (assignment.id(), assignment.volume.name());
        let point = &backup.points[&id];
        if world.view.claims.values().any(|claim| {
            claim.namespace == application && assignment.volume.claim() == Some(&claim.name)
        }) {
            let snapshot = format!("{:.8}", point.snapshot);
            return Err(diagnostic!(
                E_OBJECTS_REFUSED::claim_replaced,
                volume,
                application,
                snapshot,
                id
            ));
        }
        nodes.insert(
            id,
            to.unwrap_or_else(|| home(world, assignment, common, point))
                .to_owned(),
        );
    }
    if to.is_some() && deleted.is_empty() {
        return Err(diagnostic!(E_OBJECTS_REFUSED::nothing_deleted, application));
    }
    let restore = (!existing.is_empty()).then(|| Command::Restore {
        name: application.clone(),
        points: points(existing),
        path: None,
        into: None,
    });
    let undelete = (!deleted.is_empty()).then(|| Command::Undelete {
        name: application,
        points: points(deleted),
        nodes,
        in_place: points(existing),
    });
    Ok(restore.into_iter().chain(undelete).collect())
}
