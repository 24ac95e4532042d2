//! Replaces the lost replicas of databases whose failover is automatic.

use super::context::Context;
use crate::core::checks::{Group, by_primary};
use crate::core::placement::World;
use crate::model::{Assignment, OperationKind, Step};

/// Starts a replacement if one is due. Returns whether the reconciliation ends.
pub fn run(context: &mut Context) -> bool {
    let world = context.world;
    let due = context
        .old
        .assignments()
        .filter(|assignment| is_due(world, assignment));
    for volumes in by_primary(due).values() {
        let group = Group { world, volumes };
        if group.is_primary_healthy() {
            continue;
        }
        let Some(pods) = context.pods() else {
            return true;
        };
        let members = volumes
            .iter()
            .filter_map(|volume| world.view.member(volume.id()));
        let mut sources = members.filter_map(|member| member.upstream());
        if sources.all(|source| source.has_ready_pod(&pods.workloads)) {
            let note = format!("{} is unreachable", group.primary());
            context.publish(volumes[0].id(), true, "ReplacementStarted", &note);
            context.start(
                OperationKind::Replace { force: false },
                Step::Start,
                volumes,
            );
            return true;
        }
    }
    false
}

/// Without a free home, the lost replica is worth more: it catches up if it returns.
fn is_due(world: World, volume: &Assignment) -> bool {
    let World { view, peers, now } = world;
    let Some(member) = view.member(volume.id()) else {
        return false;
    };
    let delay = view
        .policy(volume.id())
        .and_then(|policy| policy.failover_delay);
    delay.is_some_and(|delay| peers.downtime(&volume.primary, now.boot) >= delay)
        && !view.is_ready(&volume.primary)
        && !member.claim.is_terminating
        && member.check_replacement(world).is_ok()
        && member.has_free_home(world)
}
