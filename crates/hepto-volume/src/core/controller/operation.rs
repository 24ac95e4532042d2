//! Edits of the operation in progress and of its volumes.

use hepto_diagnostic::{Code, Diagnostic, diagnostic};

use super::context::Context;
use super::transitions::{self, Outcome};
use crate::cloudnative_pg::Instance;
use crate::model::{
    Assignment, Cancel, Finished, Operation, OperationKind, SafetyBackup, Step, VolumeId,
};

const MAX_FINISHED: usize = 8;

impl Context<'_> {
    /// Starts an operation of the controller's own.
    pub fn start(&mut self, kind: OperationKind, step: Step, volumes: &[&Assignment]) {
        let volumes = volumes.iter().map(|volume| volume.id()).collect();
        let operation = Operation::new(self.ids.next(), kind, volumes);
        self.record.operation = Some(Operation { step, ..operation });
    }

    pub fn edit_operation(&mut self, edit: impl FnOnce(&mut Operation)) {
        if let Some(operation) = &mut self.record.operation {
            edit(operation);
        }
    }

    /// Continues with the step that the operation's table has for this outcome of the current one.
    pub fn advance(&mut self, outcome: Outcome) {
        let Some(Operation { kind, step, .. }) = &self.record.operation else {
            return;
        };
        let next = transitions::next(kind, *step, outcome);
        debug_assert!(
            next.is_some(),
            "{kind:?} has no transition from {step:?} on {outcome:?}"
        );
        let Some(step) = next else {
            return self.finish(Some(diagnostic!(E_VOLUME_FAILED::outdated)));
        };
        self.edit_operation(|operation| {
            operation.step = step;
            operation.waiting_for.clear();
            operation.waiting_for_pods = None;
            operation.waited_s = None;
        });
    }

    /// Edits the assignment of each of the operation's volumes.
    pub fn edit_volumes(&mut self, mut edit: impl FnMut(&mut Assignment)) {
        for id in self
            .record
            .operation
            .iter()
            .flat_map(|operation| &operation.volumes)
        {
            if let Some(entry) = self.record.volumes.get_mut(id) {
                edit(&mut entry.assignment);
            }
        }
    }

    /// Removes the operation, and records its result. An earlier error takes precedence.
    pub fn finish(&mut self, error: Option<Diagnostic>) {
        let Some(operation) = self.record.operation.take() else {
            return;
        };
        self.record_safety_backup(&operation);
        self.record.record_displacement(&operation);
        let undone =
            operation
                .undo_cause
                .map(|cause| match operation.error.as_ref().or(error.as_ref()) {
                    Some(error) if error.code() == Code::E_VOLUME_CANCELLED => error.clone(),
                    Some(error) => {
                        diagnostic!(E_VOLUME_FAILED::not_undone, cause, error = error.message())
                    }
                    None => diagnostic!(
                        E_VOLUME_FAILED::undone,
                        cause,
                        operation = operation.kind.name()
                    ),
                });
        let error = undone.or(operation.error).or(error);
        let name = operation.kind.name();
        // After the safety backup, a restore that has not become a rollback has put its data in place.
        let is_kept = !operation.safety_points.is_empty() && operation.cancel != Cancel::Forced;
        if error.is_none() || is_kept {
            self.record_restored_claims(&operation.kind);
            self.record_restored_databases(&operation.kind);
        }
        for id in operation.volumes {
            self.publish_result(id, name, error.as_ref());
        }
        if let Some(parent) = operation.parent {
            self.record.operation = Some(Operation { error, ..*parent });
            return;
        }
        let id = operation.id;
        let finished = &mut self.record.finished;
        finished.push(Finished { id, error });
        finished.drain(..finished.len().saturating_sub(MAX_FINISHED));
    }

    /// Records what undoes a restore, unless the controller has undone it itself.
    fn record_safety_backup(&mut self, operation: &Operation) {
        let is_restore = matches!(
            operation.kind,
            OperationKind::Restore {
                is_rollback: false,
                ..
            }
        );
        if !is_restore || operation.undo_cause.is_some() || operation.safety_points.is_empty() {
            return;
        }
        let points = operation.safety_points.iter();
        let epochs = points
            .clone()
            .filter_map(|(id, _)| Some((*id, self.old.volumes.get(id)?.restored_epoch?)));
        let restored_epochs = epochs.collect();
        let backups = &mut self.record.safety_backups;
        backups.push(SafetyBackup {
            operation: operation.id,
            restored_epochs,
            snapshots: points
                .map(|(id, point)| (*id, point.snapshot.clone()))
                .collect(),
        });
        backups.drain(..backups.len().saturating_sub(MAX_FINISHED));
    }

    /// Marks the claims that now have the data of an earlier claim. An undo removes the mark, so that
    /// this data is reported again before it expires.
    fn record_restored_claims(&mut self, kind: &OperationKind) {
        let OperationKind::Restore {
            points, path: None, ..
        } = kind
        else {
            return;
        };
        for (id, entry) in &mut self.record.volumes {
            let Some(point) = points.get(id) else {
                continue;
            };
            let mut backups = self.record.safety_backups.iter();
            let undone = backups.find(|backup| backup.snapshots.get(id) == Some(&point.snapshot));
            if point.source.is_some() {
                entry.restored_epoch = Some(entry.assignment.version.epoch);
            } else if let Some(backup) = undone {
                entry.restored_epoch = backup.restored_epochs.get(id).copied();
            }
        }
    }

    /// Marks the deleted claims of the databases that now have the data of one of them.
    fn record_restored_databases(&mut self, kind: &OperationKind) {
        let points = match kind {
            OperationKind::Restore {
                points, path: None, ..
            } => points,
            OperationKind::RestoreClaims {
                points, namespace, ..
            } if namespace == self.application => points,
            _ => return,
        };
        let view = self.world.view;
        let sources = points.iter().map(|(id, point)| point.source.unwrap_or(*id));
        let deleted = sources.filter(|id| !view.exists(*id));
        for source in deleted.filter_map(|id| Instance::of(&self.old.volumes.get(&id)?.template)) {
            for (id, entry) in &mut self.record.volumes {
                let is_same = Instance::of(&entry.template)
                    .is_some_and(|instance| instance.is_same_part(source));
                entry.is_superseded |= is_same && !view.exists(*id);
            }
        }
    }

    fn publish_result(&mut self, volume: VolumeId, name: &str, error: Option<&Diagnostic>) {
        let Some(entry) = self.record.volumes.get(&volume) else {
            return;
        };
        let (reason, result) = match error {
            None => ("VolumeOperationSucceeded", "succeeded".into()),
            Some(error) => (
                "VolumeOperationFailed",
                format!("failed: {}", error.message()),
            ),
        };
        let note = format!(
            "{name} {result}; the volume is on {}",
            entry.assignment.primary
        );
        self.publish(volume, error.is_some(), reason, &note);
    }
}
