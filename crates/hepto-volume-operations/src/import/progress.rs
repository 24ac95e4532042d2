//! Recognizes what an earlier run of an import has done.

use hepto_volume::model::{Record, TaskId};

/// The operations of one import have IDs that differ only in this many low bits.
const ATTEMPT_BITS: u32 = 16;

/// Returns the import's operation, unless it has failed.
pub fn operation(record: &Record, import: TaskId) -> Option<TaskId> {
    let running = record.operation.iter().map(|operation| operation.id);
    let succeeded = record.finished.iter().filter(|done| done.error.is_none());
    let mut ids = running.chain(succeeded.map(|done| done.id));
    ids.find(|id| (id.0 ^ import.0) >> ATTEMPT_BITS == 0)
}

/// Returns the ID for a new operation of the import.
pub fn attempt(import: TaskId, random: u64) -> TaskId {
    TaskId(import.0 ^ (random >> (u64::BITS - ATTEMPT_BITS)))
}

#[cfg(test)]
mod tests {
    use hepto_diagnostic::diagnostic;
    use hepto_volume::model::{Finished, Operation, OperationKind};

    use super::*;

    #[test]
    fn only_a_failed_or_different_import_runs_again() {
        let import = TaskId(7 << 40);
        let id = attempt(import, u64::MAX);
        let mut record = Record::default();
        record.finished.push(Finished {
            id: attempt(import, 0),
            error: Some(diagnostic!(E_VOLUME_CANCELLED)),
        });
        assert_eq!(operation(&record, import), None);
        record.operation = Some(Operation::new(id, OperationKind::Repair, [].into()));
        assert_eq!(operation(&record, import), Some(id));
        record.operation = None;
        record.finished.push(Finished { id, error: None });
        assert_eq!(operation(&record, import), Some(id));
        assert_eq!(operation(&record, TaskId(8 << 40)), None);
    }
}
