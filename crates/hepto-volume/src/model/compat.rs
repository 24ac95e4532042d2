//! Keeps records in format 1 where possible, so that masters of earlier releases can use them.

use super::assignment::Assignment;
use super::operation::{Operation, OperationKind, Step};
use super::record::Record;

impl Record {
    /// Returns 1, except during an operation that a controller of that format would get wrong.
    pub(crate) fn lowest_format(&self) -> u32 {
        if self
            .operation
            .as_ref()
            .is_some_and(Operation::needs_format_4)
        {
            return 4;
        }
        if let Some(operation) = &self.operation
            && (operation.objects.is_some()
                || operation.parent.is_some()
                || matches!(operation.kind, OperationKind::RestoreClaims { .. }))
        {
            return 3;
        }
        let is_extended = self.operation.as_ref().is_some_and(|operation| {
            let mut volumes: Vec<_> = self.assignments().collect();
            volumes.retain(|volume| operation.volumes.contains(&volume.id()));
            let is_restore = matches!(operation.kind, OperationKind::Restore { .. });
            operation.kind.needs_format_2(&volumes)
                || (is_restore && operation.step == Step::Backup)
        });
        1 + u32::from(is_extended)
    }
}

impl Operation {
    /// In format 3, a restore reads each volume's own repository, changes the whole namespace, and
    /// knows no replicas.
    fn needs_format_4(&self) -> bool {
        let mut objects = self.objects.iter();
        self.kind.reads_earlier_claim()
            || !self.instances.is_empty()
            || matches!(self.kind, OperationKind::Replace { .. })
            || objects.any(|objects| objects.scope.is_some())
            || self
                .parent
                .as_deref()
                .is_some_and(Operation::needs_format_4)
    }
}

impl OperationKind {
    /// Returns whether it restores a backup of an earlier claim in place.
    pub fn reads_earlier_claim(&self) -> bool {
        match self {
            OperationKind::Restore { points, .. }
            | OperationKind::RestoreClaims {
                in_place: points, ..
            } => points.values().any(|point| point.source.is_some()),
            _ => false,
        }
    }

    /// In format 1, a restore has one volume, and every operation has one primary.
    pub(crate) fn needs_format_2(&self, volumes: &[&Assignment]) -> bool {
        match self {
            OperationKind::Restore { .. } => volumes.len() > 1,
            OperationKind::RestoreClaims { .. } => true,
            _ => volumes
                .iter()
                .any(|other| other.primary != volumes[0].primary),
        }
    }
}
