//! The parts of a restore that differ from a move: its safety backups, its tasks and its rollback.

use std::collections::BTreeMap;

use hepto_diagnostic::Diagnostic;

use super::Run;
use crate::core::checks::Group;
use crate::core::controller::transitions::Outcome;
use crate::model::{Destination, OperationKind, RestorePoints, RestoreTask, SnapshotKind};

impl Run<'_, '_> {
    pub(super) fn start_restore(&mut self, points: &RestorePoints) -> Result<(), Diagnostic> {
        if self.group.volumes[0].volume.claim().is_none() {
            return self.request_safety_backup(points, Outcome::IsDirectory);
        }
        // If the safety backup may fail or take long, that must show while the pods still run.
        let is_doubtful = |part: Group| {
            part.safety_node(points)
                .is_ok_and(|node| part.is_backup_doubtful(node))
        };
        if self.group.parts().any(is_doubtful) {
            return self.request_safety_backup(points, Outcome::BackupsAreFailing);
        }
        // By this empty task, the primary marks a backup that falls due from now on as triggered.
        self.request_backup(SnapshotKind::Safety, Outcome::Done, |_| Vec::new());
        Ok(())
    }

    /// Requests a backup of each volume that still has its directory.
    pub(super) fn request_safety_backup(
        &mut self,
        points: &RestorePoints,
        outcome: Outcome,
    ) -> Result<(), Diagnostic> {
        let peers = self.peers;
        let mut nodes = BTreeMap::new();
        for part in self.group.parts() {
            nodes.insert(part.primary(), part.safety_node(points)?.to_owned());
        }
        self.request_backup(SnapshotKind::Safety, outcome, |volume| {
            match nodes.get(volume.primary.as_str()) {
                Some(node) if !peers.is_missing(volume) => vec![node.clone()],
                _ => Vec::new(),
            }
        });
        Ok(())
    }

    /// Requests the restores that `kind` describes.
    pub(super) fn request_named_restore(&mut self, kind: &OperationKind, outcome: Outcome) {
        let mut tasks = BTreeMap::new();
        for assignment in self.group.volumes {
            let volume = assignment.id();
            let (point, path) = match kind {
                OperationKind::Restore { points, path, .. } => (points.get(&volume), path),
                OperationKind::RestoreInto { point, path, .. } => (Some(point), path),
                OperationKind::RestoreClaims { points, .. } => (points.get(&volume), &None),
                _ => continue,
            };
            let (node, destination) = match self.new_claim(assignment) {
                Some(claim) => (claim.node, Destination::NewDirectory(claim.path)),
                None => (assignment.primary.clone(), Destination::InPlace),
            };
            let task = point.map(|point| RestoreTask {
                // A node names the draft of a new directory after it.
                id: self.context.ids.next(),
                node,
                from: point.node.clone(),
                snapshot: point.snapshot.clone(),
                source: point.source,
                path: path.clone(),
                destination,
            });
            tasks.extend(task.map(|task| (volume, task)));
        }
        self.context
            .edit_volumes(|assignment| assignment.restore = tasks.remove(&assignment.id()));
        self.context.advance(outcome);
    }

    /// Only a permanent error fails a rollback: the application would start on a mix of old and new
    /// files, and whatever interrupted the restore usually interrupts the rollback too. The node
    /// keeps retrying, and `status` reports it.
    pub(super) fn await_rollback(&mut self) -> Result<bool, Diagnostic> {
        if self.is_restored() {
            return Ok(true);
        }
        for assignment in self.group.volumes {
            let Some(task) = &assignment.restore else {
                continue;
            };
            self.note_if_failing(&task.from);
            let report = self.peers.confirmed(&task.node, assignment);
            match self.wait_for_job(&task.node) {
                Err(error) if report.is_some_and(|report| report.is_failure_permanent) => {
                    return Err(error);
                }
                Err(_) if !self.peers.is_failing(&task.from) => {
                    let node = task.node.clone();
                    self.context
                        .edit_operation(|operation| operation.waiting_for.extend([node]));
                }
                _ => {}
            }
        }
        Ok(false)
    }
}
