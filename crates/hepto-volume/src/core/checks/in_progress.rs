//! What the operations in progress will take on their targets.

use super::Group;
use crate::core::placement::World;
use crate::model::{Assignment, Operation, OperationKind, Step};

/// Returns the node on which an operation puts a volume, or a copy of it.
pub fn destination<'a>(operation: &'a Operation, volume: &'a Assignment) -> Option<&'a str> {
    if !operation.volumes.contains(&volume.id()) {
        return None;
    }
    let node = match &operation.kind {
        OperationKind::Backup { .. }
        | OperationKind::Discard { .. }
        | OperationKind::Replace { .. } => return None,
        _ if operation.error.is_some() => &volume.primary,
        OperationKind::Move { to } | OperationKind::RestoreInto { node: to, .. } => to,
        OperationKind::RestoreClaims { nodes, .. } => nodes.get(&volume.id())?,
        OperationKind::Failover { to, .. } => match operation.step {
            Step::Start | Step::Fence => to.as_ref().or(operation.planned_target.as_ref())?,
            Step::Restore => &volume.restore.as_ref()?.node,
            _ => &volume.primary,
        },
        // Its pods stop, and need their room again.
        OperationKind::Restore { .. } | OperationKind::Repair => &volume.primary,
    };
    Some(node)
}

/// Returns whether the controller has found room for the operation.
pub fn is_admitted(operation: &Operation) -> bool {
    operation.step != Step::Start
        || operation.planned_target.is_some()
        || operation.undo_cause.is_some()
}

/// Returns the bytes of a volume that the node's free space does not reflect yet.
pub fn unwritten_bytes(
    world: World,
    operation: &Operation,
    volume: &Assignment,
    node: &str,
) -> u64 {
    let is_copying = match operation.kind {
        OperationKind::Move { .. } => {
            operation.step <= Step::Prefetch && operation.repetitions == 0
        }
        OperationKind::Restore { .. } | OperationKind::Repair => false,
        _ => matches!(operation.step, Step::Start | Step::Fence | Step::Restore),
    };
    let report = world.peers.volume(node, volume.id());
    let task = volume
        .restore_on(node)
        .and_then(|task| report?.task(task.id));
    if !is_copying || task.is_some_and(|task| task.is_done) {
        return 0;
    }
    let progress = report
        .and_then(|report| report.facts.progress)
        .unwrap_or_default();
    world
        .size_beyond_standby(node, &[volume])
        .saturating_sub(progress.done)
}

impl<'a> Group<'a> {
    /// Returns the application's operation in progress.
    pub fn operation(&self) -> Option<&'a Operation> {
        let application = self.volumes[0].volume.application();
        self.world
            .view
            .records
            .get(&application)?
            .operation
            .as_ref()
    }

    /// Returns the node on which a failover in progress has its room. Later operations count it.
    pub(super) fn admitted_target(&self) -> Option<&'a str> {
        let operation = self.operation()?;
        if !is_admitted(operation) || !matches!(operation.kind, OperationKind::Failover { .. }) {
            return None;
        }
        destination(operation, self.volumes[0])
    }
}
