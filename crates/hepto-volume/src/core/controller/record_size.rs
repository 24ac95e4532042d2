//! Limits the deleted claims in a record, which must fit into a ConfigMap of 1 MiB. Whoever can
//! create claims must not be able to displace a history, so a full record takes no new claim instead.

use std::time::Duration;

use hepto_diagnostic::{Diagnostic, diagnostic};

use crate::core::placement::World;
use crate::model::{Assignment, Lifecycle, Record};

/// An entry takes a few kilobytes.
pub(super) const MAX_DELETED: usize = 128;
/// A claim may only seem deleted while its watch lags, and a purge is final.
const GRACE_PERIOD: Duration = Duration::from_secs(60);

/// Fails if the record has no room for another claim.
pub fn check_record_size(record: &Record, application: &str) -> Result<(), Diagnostic> {
    let is_deleted = |volume: &&Assignment| matches!(volume.lifecycle, Lifecycle::Deleted(_));
    let count = record.assignments().filter(is_deleted).count();
    if count > MAX_DELETED {
        return Err(diagnostic!(
            W_VOLUME_DELETED_LIMIT,
            application,
            count,
            limit = MAX_DELETED
        ));
    }
    Ok(())
}

/// Purges the deleted claims without a backup.
pub fn purge(record: &mut Record, world: World) {
    for entry in record.volumes.values_mut() {
        let assignment = &mut entry.assignment;
        let Lifecycle::Deleted(time) = assignment.lifecycle else {
            continue;
        };
        if world.now.wall.duration_since(time) < GRACE_PERIOD || !assignment.diverged.is_empty() {
            continue;
        }
        let is_confirmed = |node| world.peers.confirmed(node, assignment).is_some();
        if !has_history(assignment, world) && assignment.participants().all(is_confirmed) {
            // Unlike `Discarded`, this spares a snapshot that was committed after the last report.
            assignment.lifecycle = Lifecycle::Expired;
        }
    }
}

fn has_history(assignment: &Assignment, world: World) -> bool {
    // A change of the primary resets `has_backup`.
    assignment.has_backup
        || assignment.origin.is_some()
        || world.peers.newest(assignment.id()).is_some()
}
