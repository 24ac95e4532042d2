//! Makes the record and the PersistentVolumes agree again.

use std::time::Duration;

use super::context::Context;
use crate::core::checks::by_primary;
use crate::core::placement::World;
use crate::model::{Assignment, Destination, OperationKind, Phase, RestorePoint, Step};

/// The watches of PersistentVolumes and of records may lag behind each other.
const MISPLACEMENT_DELAY: Duration = Duration::from_secs(5);

/// Starts an operation for volumes that were adopted in the middle of one, or whose
/// PersistentVolumes are not where their data is. Returns whether the record has changed.
pub fn run(context: &mut Context) -> bool {
    let World { view, now, .. } = context.world;
    let all = context.old.assignments();
    let is_in_place = |assignment: &&Assignment| {
        let task = assignment.restore.as_ref();
        task.is_some_and(|task| task.destination == Destination::InPlace)
    };
    let restoring: Vec<_> = all.clone().filter(is_in_place).collect();
    let tasks = restoring
        .iter()
        .filter_map(|volume| Some((volume.id(), volume.restore.as_ref()?)));
    let path = tasks.clone().find_map(|(_, task)| task.path.clone());
    let points = tasks.map(|(id, task)| {
        let point = RestorePoint {
            source: task.source,
            ..RestorePoint::new(&task.from, &task.snapshot)
        };
        (id, point)
    });
    if let Some(kind) = OperationKind::restore(points.collect(), path, false) {
        context.start(kind, Step::Restore, &restoring);
        return true;
    }
    let closed = all
        .clone()
        .filter(|assignment| assignment.version.phase != Phase::Active);
    if let Some((_, group)) = by_primary(closed).pop_first() {
        context.start(OperationKind::Repair, Step::Reopen, &group);
        return true;
    }
    if follow_repointed(context) {
        return true;
    }
    let is_misplaced = |assignment: &&Assignment| {
        let has_manifest = context.old.volumes[&assignment.id()].manifest.is_some();
        // An administrator may re-point or replace the PersistentVolume of an excluded claim.
        let is_included = assignment.interval.is_some() && !view.is_excluded(assignment.id());
        let is_managed = has_manifest && view.exists(assignment.id()) && is_included;
        is_managed && view.attached_to(assignment.id()) != Some(&assignment.primary)
    };
    let Some((_, group)) = by_primary(all.filter(is_misplaced)).pop_first() else {
        context.timers.misplaced = None;
        return false;
    };
    let is_due = now.boot >= *context.timers.misplaced.get_or_insert(now.boot) + MISPLACEMENT_DELAY;
    if is_due {
        context.start(OperationKind::Repair, Step::Attach, &group);
    }
    is_due
}

/// Follows the PersistentVolumes that an administrator has pointed to another directory, so that
/// backups hold what the pods write. Only the node of an excluded claim is theirs to change.
fn follow_repointed(context: &mut Context) -> bool {
    let view = context.world.view;
    let mut notes = Vec::new();
    for (id, entry) in &mut context.record.volumes {
        let assignment = &mut entry.assignment;
        if let Some(found) = view.found.get(id)
            && let Some(node) = &found.node
            && (found.volume.path != assignment.volume.path
                || (*node != assignment.primary && view.is_excluded(*id)))
        {
            entry.manifest.clone_from(&found.manifest);
            assignment.volume = found.volume.clone();
            assignment.primary = node.clone();
            assignment.version.generation += 1;
            assignment.version.epoch += 1;
            assignment.may_adopt = true;
            assignment.handover = None;
            assignment.has_backup = false;
            assignment.is_replicated = false;
            assignment.is_lease_confirmed = false;
            let path = found.volume.path.display();
            notes.push((*id, format!("the volume is now {path} on {node}")));
        }
    }
    for (id, note) in &notes {
        context.publish(*id, false, "VolumeRepointed", note);
    }
    !notes.is_empty()
}
