//! Has the primaries check a restore while the application still runs.

use hepto_diagnostic::{Diagnostic, diagnostic};

use super::command::Command;
use crate::core::placement::World;
use crate::message::{Request, Response, RestoreCheck, Transport};

/// Returns whether the command is a restore that would change nothing.
pub async fn run(
    transport: &impl Transport,
    world: World<'_>,
    command: &Command,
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
        let (node, volume) = (&assignment.primary, assignment.volume.name());
        let point = points.get(&assignment.id());
        // Only a restore into a new claim works without the primary, and it stops nothing.
        let Some(point) = point.filter(|_| world.peers.is_reachable(node)) else {
            continue;
        };
        let request = Request::CheckRestore(RestoreCheck {
            volume: assignment.id(),
            from: point.node.clone(),
            snapshot: point.snapshot.clone(),
            path: path.clone(),
            is_in_place,
        });
        // An older release knows no check, and would overwrite a replaced directory.
        let is_check_required =
            assignment.volume.claim().is_some() && world.peers.is_missing(assignment);
        match transport.call(node, &request).await {
            Ok(Response::RestoreCheck(result)) => is_unchanged &= result?.is_unchanged,
            // A former backup node may admit the primary only once it has the operation.
            Ok(Response::Error(error)) if is_in_place && assignment.is_backup_node(&point.node) => {
                return Err(diagnostic!(
                    E_VOLUME_REFUSED::unchecked,
                    node,
                    volume,
                    error
                ));
            }
            Err(error) if is_in_place && is_check_required => {
                return Err(diagnostic!(
                    E_VOLUME_REFUSED::unchecked,
                    node,
                    volume,
                    error
                ));
            }
            _ => is_unchanged = false,
        }
    }
    Ok(is_unchanged)
}
