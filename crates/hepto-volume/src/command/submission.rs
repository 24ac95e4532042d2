//! The changes that a command makes to a record.

use hepto_diagnostic::{Diagnostic, diagnostic};

use super::Plan;
use crate::model::{Cancel, Operation, Record, TaskId};

/// Fails while an operation is in progress.
pub fn check_idle(record: &Record, application: &str) -> Result<(), Diagnostic> {
    match record
        .operation
        .as_ref()
        .map(|operation| operation.kind.name())
    {
        Some(operation) => Err(diagnostic!(E_VOLUME_BUSY, application, operation)),
        None => Ok(()),
    }
}

/// Adds the operation to the record, unless the plan is out of date.
pub fn submit_to(record: &mut Record, plan: &Plan, id: TaskId) -> Result<(), Diagnostic> {
    // A request that was retried may have succeeded the first time.
    let known = record.operation.iter().map(|operation| operation.id);
    if known
        .chain(record.finished.iter().map(|finished| finished.id))
        .any(|other| other == id)
    {
        return Ok(());
    }
    check_idle(record, &plan.application)?;
    let primary = |id| {
        record
            .volumes
            .get(id)
            .map(|entry| &entry.assignment.primary)
    };
    if plan
        .primaries
        .iter()
        .any(|(id, node)| primary(id) != Some(node))
    {
        let application = &plan.application;
        let operation = "move";
        return Err(diagnostic!(E_VOLUME_BUSY, application, operation));
    }
    record.operation = Some(Operation {
        objects: plan.objects.clone(),
        backup_name: plan.backup_name.clone(),
        instances: plan.instances.clone(),
        is_temporary: plan.is_temporary,
        ..Operation::new(
            id,
            plan.kind.clone(),
            plan.primaries.keys().copied().collect(),
        )
    });
    Ok(())
}

/// Marks the operation as cancelled, and returns its id.
pub fn cancel_in(record: &mut Record, application: &str) -> Result<TaskId, Diagnostic> {
    let nothing = || diagnostic!(E_VOLUME_REFUSED::nothing_to_cancel, application);
    let operation = record.operation.as_mut().ok_or_else(nothing)?;
    operation.cancel = match operation.cancel {
        Cancel::No => Cancel::Requested,
        Cancel::Requested | Cancel::Forced => Cancel::Forced,
    };
    Ok(operation.id)
}
