//! Decides whether a step has rewound the application's data.

use super::Run;
use crate::model::{OperationKind, Rewind, Step, TaskId};

impl Run<'_, '_> {
    /// Call it after the step has edited the record, so that one write stores both changes.
    pub(super) fn record_rewind(&mut self) {
        let Some(claim_name) = self.group.volumes[0].volume.claim() else {
            return;
        };
        let Some(next) = &self.context.record.operation else {
            return;
        };
        let has_restored = self.operation.step == Step::Restore && next.step != Step::Restore;
        let has_succeeded = has_restored && next.error.is_none();
        match &self.operation.kind {
            OperationKind::Failover { .. } if has_succeeded || self.has_selected_primary() => {
                self.set_rewind(self.operation.id, true);
            }
            // A failed restore counts too. One that undoes another has the same operation ID.
            OperationKind::Restore { .. } if has_restored && !self.is_rolled_back() => {
                let id = self.context.ids.next();
                self.set_rewind(id, true);
            }
            OperationKind::RestoreInto { claim, .. } if has_succeeded => {
                self.set_rewind(self.operation.id, claim == claim_name);
            }
            // Otherwise it is a rehearsal, or a restore in place follows.
            OperationKind::RestoreClaims {
                namespace,
                in_place,
                ..
            } if has_succeeded && namespace == self.context.application && in_place.is_empty() => {
                self.set_rewind(self.operation.id, true);
            }
            _ => {}
        }
    }

    /// Returns whether a failover has just made the primary its target. The volumes are still
    /// attached to that node, so a pod can start as soon as the data is installed.
    fn has_selected_primary(&self) -> bool {
        self.group.volumes.iter().any(|old| {
            let task = &self.context.record.volumes[&old.id()].assignment.restore;
            *task != old.restore && task.as_ref().is_some_and(|task| task.node == old.primary)
        })
    }

    /// Returns whether all volumes have the data again that their pods had left.
    fn is_rolled_back(&self) -> bool {
        let has_safety = self.operation.safety_points.len() == self.operation.volumes.len();
        self.is_rollback() && has_safety && self.is_restored()
    }

    fn set_rewind(&mut self, id: TaskId, restarts_readers: bool) {
        let earlier = self.context.record.rewind.take();
        let is_restart_pending = earlier.is_some_and(|earlier| earlier.restarts_readers);
        self.context.timers.rewind = Default::default();
        self.context.record.rewind = Some(Rewind {
            id,
            restarts_readers: restarts_readers || is_restart_pending,
            problem: None,
        });
    }
}
