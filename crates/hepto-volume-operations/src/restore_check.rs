//! Has the primaries check a restore while the application still runs.

use hepto_diagnostic::{Diagnostic, diagnostic};
use hepto_rpc::Reason;
use hepto_volume::client;
use hepto_volume::command::Command;
use hepto_volume::core::placement::World;
use hepto_volume::import::uploaded_snapshot;
use hepto_volume::requests::RestoreCheck;

use crate::Admin;
use crate::import::node_error;

/// Returns whether the command is a restore that would change nothing. See also
/// [`RestoreCheck::is_prefetch`].
pub async fn run(
    admin: &Admin,
    world: World<'_>,
    command: &Command,
    is_prefetch: bool,
) -> Result<bool, Diagnostic> {
    let Command::Restore {
        points, path, into, ..
    } = command
    else {
        return Ok(false);
    };
    let is_in_place = into.is_none();
    let mut is_unchanged = is_in_place;
    for assignment in world.view.assignments() {
        let node = &assignment.primary;
        let volume = assignment.volume.name();
        let point = points.get(&assignment.id());
        // Only a restore into a new claim works without the primary, and it stops nothing.
        let is_usable = world.peers.is_reachable(node)
            && world.peers.disk_failure(node, &assignment.volume).is_none();
        if !is_usable {
            continue;
        }
        let Some(point) = point else {
            continue;
        };
        let source = match point.source {
            Some(id) => Some((id, admin.keys()?.password(id))),
            None => None,
        };
        let request = RestoreCheck {
            source,
            volume: assignment.id(),
            from: point.node.clone(),
            snapshot: point.snapshot.clone(),
            path: path.clone(),
            is_in_place,
            is_prefetch,
        };
        let error = match client::call(&admin.members, node, &request).await {
            Ok(verdict) => {
                is_unchanged &= verdict?.is_unchanged;
                continue;
            }
            Err(error) => error,
        };
        if uploaded_snapshot(&point.snapshot).is_some() {
            return Err(node_error(node, &error));
        }
        let is_check_required = if error.is(Reason::Failed) || error.is(Reason::Denied) {
            // A former backup node may admit the primary only once it has the operation.
            // So may one of an earlier claim.
            let mut sources = world.view.assignments();
            match sources.find(|source| Some(source.id()) == point.source) {
                Some(source) => source.participants().any(|other| other == node),
                None => assignment.is_backup_node(&point.node),
            }
        } else {
            // An older release knows no check, and would overwrite a replaced directory.
            assignment.volume.claim().is_some() && world.peers.is_missing(assignment)
        };
        if is_in_place && is_check_required {
            return Err(diagnostic!(
                E_VOLUME_REFUSED::unchecked,
                node,
                volume,
                backup_node = point.node,
                error
            ));
        }
        is_unchanged = false;
    }
    Ok(is_unchanged)
}
