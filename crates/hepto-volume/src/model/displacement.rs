//! Which volumes `volume failback` returns to a node.

use super::assignment::Lifecycle;
use super::operation::{Operation, OperationKind};
use super::record::Record;
use super::volume::VolumeId;

impl Record {
    /// Returns whether a failover or `volume move --all-from` has taken the volume from `node`, and
    /// no person has chosen its place since.
    pub fn is_displaced_from(&self, volume: VolumeId, node: &str) -> bool {
        let Some(entry) = self.volumes.get(&volume) else {
            return false;
        };
        let assignment = &entry.assignment;
        if assignment.primary == node || assignment.lifecycle != Lifecycle::Bound {
            return false;
        }
        match (&entry.displaced_from, &self.last_failover) {
            (Some(nodes), _) => nodes.iter().any(|former| former == node),
            // A master of an earlier release has written the record.
            (None, Some(last)) => {
                assignment.origin.is_some() && last.from == node && last.to == assignment.primary
            }
            (None, None) => false,
        }
    }

    /// Call it when the operation ends. A move that was undone changes nothing.
    pub(crate) fn record_displacement(&mut self, operation: &Operation) {
        let (Some(from), None) = (&operation.moved_from, &operation.undo_cause) else {
            return;
        };
        let is_temporary =
            operation.is_temporary || matches!(operation.kind, OperationKind::Failover { .. });
        for id in &operation.volumes {
            let Some(entry) = self.volumes.get_mut(id) else {
                continue;
            };
            let to = &entry.assignment.primary;
            let nodes = entry.displaced_from.get_or_insert_default();
            if let Some(index) = nodes.iter().position(|former| former == to) {
                nodes.truncate(index);
            } else if !is_temporary {
                nodes.clear();
            } else if from != to && !nodes.contains(from) {
                nodes.push(from.clone());
            }
        }
    }
}
