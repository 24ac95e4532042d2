//! Restarts the application where its data is, after a failure, a cancellation or a restore.

use hepto_diagnostic::{Diagnostic, diagnostic};

use super::Run;
use crate::core::controller::transitions::Outcome;
use crate::model::{Assignment, Cancel, Destination, ObjectRestore, OperationKind, Phase, Step};

impl Run<'_, '_> {
    /// Returns whether the remaining steps only start the application.
    pub(super) fn is_past_return(&self) -> bool {
        match self.operation.step {
            Step::Install | Step::Reopen | Step::Attach => true,
            Step::Detach | Step::StopPods => self.is_failover(),
            Step::Objects => self.is_restoring_claims(),
            _ => false,
        }
    }

    pub(super) fn is_rollback(&self) -> bool {
        matches!(self.operation.kind, OperationKind::Restore { is_rollback, .. } if is_rollback)
    }

    pub(super) fn is_cancelled(&self) -> bool {
        let is_requested = self.operation.cancel != Cancel::No && !self.is_past_return();
        is_requested && (self.is_forced() || !self.is_rollback())
    }

    pub(super) fn abort(&mut self, error: Diagnostic) {
        let operation = self.operation;
        self.context.plan.effects.clear();
        self.release_directories();
        // A rollback reverts the objects only if the restore may have changed them.
        let has_reverted = operation.step == Step::Objects && self.reverts_objects();
        let inverse = if has_reverted {
            operation.objects.as_ref().and_then(ObjectRestore::inverse)
        } else {
            None
        };
        // The first error counts, but a failed undo matters more than the cancellation that began it.
        let error = match &operation.error {
            Some(first) if operation.undo_cause.is_none() => first.clone(),
            _ => error,
        };
        let cause = error.message();
        self.context.edit_operation(|operation| {
            operation.error = Some(error);
            operation.objects = None;
        });
        let is_in_place = matches!(operation.kind, OperationKind::Restore { .. });
        // The pods of a directory of `node.data` keep running, so a rollback would erase whatever
        // they have written since the safety backup.
        let is_stopped = self.group.volumes[0].volume.claim().is_some();
        let rollback = OperationKind::restore(operation.safety_points.clone(), None, true);
        // A missing directory of a claim is restored completely or not at all.
        let is_partial = |volume: &&&Assignment| !is_stopped || !self.peers.is_missing(volume);
        let partial = self.group.volumes.iter().filter(is_partial);
        let partial: Vec<_> = partial.map(|assignment| assignment.volume.name()).collect();
        match (operation.step, rollback) {
            (Step::Install, _) => self.context.advance(Outcome::Done),
            (step, Some(kind))
                if is_stopped
                    && (step == Step::Restore || has_reverted)
                    && !self.is_rollback()
                    && !self.is_forced() =>
            {
                self.request_named_restore(&kind, Outcome::MustRollBack);
                self.context.edit_operation(|operation| {
                    operation.kind = kind;
                    operation.objects = inverse;
                });
            }
            (Step::Restore, _) if is_in_place && !partial.is_empty() => {
                let volumes = partial.join(", ");
                let error = diagnostic!(E_VOLUME_FAILED::partial, volumes, cause);
                self.context
                    .edit_operation(|operation| operation.error = Some(error));
                self.restart();
            }
            _ if has_reverted && is_in_place => {
                let application = self.context.application;
                let error = diagnostic!(E_OBJECTS_FAILED::mixed, application, error = cause);
                self.context
                    .edit_operation(|operation| operation.error = Some(error));
                self.restart();
            }
            _ => self.restart(),
        }
    }

    /// Continues with the steps that undo what the operation has stopped.
    pub(super) fn restart(&mut self) {
        let mut volumes = self.group.volumes.iter();
        if !self.is_restoring_claims()
            && volumes.any(|volume| volume.version.phase != Phase::Active)
        {
            return self.context.advance(Outcome::MustReopen);
        }
        let was_forced = self.operation.kind == OperationKind::Backup { force: true };
        self.context.edit_volumes(|assignment| {
            assignment.backup = None;
            assignment.restore = None;
            assignment.may_adopt &= !was_forced;
        });
        match (self.operation.step, &self.operation.undo_cause) {
            (Step::Detach | Step::StopPods, _) => self.context.advance(Outcome::WasAborted),
            (_, Some(cause)) => self.give_up_on_pods(cause.clone()),
            _ => self.context.finish(None),
        }
    }

    /// Gives the same primary a new epoch.
    ///
    /// If the record is from an old snapshot, the operation may in fact have switched. Its target
    /// would know. So would a backup node, if a later failover has revoked the epoch.
    pub(super) fn reopen(&mut self) {
        let world = self.group.world;
        let is_unknown = |node: &&str| {
            world.peers.report(node).is_none() && !world.view.cluster.removed.contains(*node)
        };
        let mut unknown = Vec::new();
        for assignment in self.group.volumes {
            let restore = assignment.restore.iter();
            let targets = restore.filter(|task| task.destination == Destination::Staging);
            unknown.extend(targets.map(|task| task.node.as_str()).filter(is_unknown));
            let nodes = assignment.backup_nodes.iter().map(String::as_str);
            if assignment.version.phase == Phase::Revoked
                || nodes.clone().all(|node| is_unknown(&node))
            {
                unknown.extend(nodes.filter(is_unknown));
            }
        }
        if !unknown.is_empty() && !self.is_forced() {
            return unknown.iter().for_each(|node| self.note_if_failing(node));
        }
        self.context.edit_volumes(|assignment| {
            assignment.version.epoch += 1;
            assignment.version.phase = Phase::Active;
            assignment.backup = None;
            assignment.restore = None;
            assignment.is_lease_confirmed = false;
        });
        self.context.advance(Outcome::Done);
    }
}
