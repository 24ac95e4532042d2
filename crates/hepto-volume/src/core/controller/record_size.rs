//! Limits the deleted claims in a record, which must fit into a ConfigMap of 1 MiB.

use crate::core::generations::predecessors;
use crate::core::placement::World;
use crate::model::{Assignment, Lifecycle, Record};

/// An entry takes a few kilobytes.
pub(super) const MAX_DELETED: usize = 128;
/// In seconds. A claim may only seem deleted while its watch lags, and a purge is final.
const GRACE_PERIOD: u64 = 60;

/// Purges the deleted claims without a backup, and the oldest ones above [`MAX_DELETED`].
pub fn purge(record: &mut Record, world: World, application: &str) {
    // A controller that keeps reinstalling an application must not displace its last real data.
    let predecessors = predecessors(world, application);
    let mut kept = Vec::new();
    for entry in record.volumes.values_mut() {
        let assignment = &mut entry.assignment;
        let Lifecycle::Deleted(time) = assignment.lifecycle else {
            continue;
        };
        if time.until(world.now.wall) < GRACE_PERIOD || !assignment.diverged.is_empty() {
            continue;
        }
        let has_history = has_history(assignment, world);
        let is_confirmed = |node| world.peers.confirmed(node, assignment).is_some();
        if !has_history && assignment.participants().all(is_confirmed) {
            // Unlike `Discarded`, this spares a snapshot that was committed after the last report.
            assignment.lifecycle = Lifecycle::Expired;
        } else {
            let is_predecessor = predecessors.iter().any(|it| it.id() == assignment.id());
            kept.push(((has_history, is_predecessor, time), assignment));
        }
    }
    kept.sort_by_key(|(key, _)| *key);
    let excess = kept.len().saturating_sub(MAX_DELETED);
    for (_, assignment) in kept.into_iter().take(excess) {
        assignment.lifecycle = Lifecycle::Discarded;
    }
}

fn has_history(assignment: &Assignment, world: World) -> bool {
    // A change of the primary resets `has_backup`.
    assignment.has_backup
        || assignment.origin.is_some()
        || world.peers.newest(assignment.id()).is_some()
}
