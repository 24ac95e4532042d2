//! Tracks which instances of a database are behind its primary instance, or may be ahead of it.
//!
//! No WAL position is read. A replica counts as replicating while its pod is Ready, and both nodes are online.

use std::time::Duration;

use super::context::Context;
use crate::core::placement::World;
use crate::core::replicas::Member;
use crate::model::{OperationKind, Outage, Replication};

/// A replica is assumed to catch up in this fraction of its outage, within the limits below.
const CATCH_UP_DIVISOR: u64 = 10;
const MIN_CATCH_UP_TIME: Duration = Duration::from_secs(60);
const MAX_CATCH_UP_TIME: Duration = Duration::from_hours(1);
/// How long a stale promotion is still reported after the former primary instance has returned.
const REPORT_PERIOD: Duration = Duration::from_hours(7 * 24);
const POD_CHECK_INTERVAL: Duration = Duration::from_secs(60);
/// Several checks must fit into [`MIN_CATCH_UP_TIME`].
const CATCH_UP_POD_CHECK_INTERVAL: Duration = Duration::from_secs(15);

/// Updates [`Replication::is_pod_down`], if that is due.
pub fn check_pods(context: &mut Context) {
    let world = context.world;
    let ids = context.old.volumes.keys();
    let members = ids.filter_map(|id| world.view.member(*id));
    let replicas: Vec<_> = members
        .filter(|member| member.upstream().is_some())
        .collect();
    let interval = if replicas.iter().any(|replica| replica.is_any_catching_up()) {
        CATCH_UP_POD_CHECK_INTERVAL
    } else {
        POD_CHECK_INTERVAL
    };
    let last_check = context.timers.replicas_checked_at;
    if replicas.is_empty() || last_check.is_some_and(|time| world.now.boot < time + interval) {
        return;
    }
    let Some(pods) = context.pods() else {
        return;
    };
    context.timers.replicas_checked_at = Some(world.now.boot);
    for replica in replicas {
        let entry = context.record.volumes.get_mut(&replica.id);
        let Some(state) = entry.and_then(|entry| entry.replication.as_mut()) else {
            continue;
        };
        if replica.has_ready_pod(&pods.workloads) || !replica.is_online(world) {
            state.is_pod_down = false;
        } else if replica
            .upstream()
            .is_some_and(|primary| primary.has_ready_pod(&pods.workloads))
        {
            state.is_pod_down = true;
        }
    }
}

/// Updates [`crate::model::Entry::replication`].
pub fn track(context: &mut Context) {
    let world = context.world;
    // The restored instance has new backups of old data.
    let has_switched = context.old.operation.as_ref().is_some_and(|operation| {
        matches!(operation.kind, OperationKind::Failover { .. }) && operation.moved_from.is_some()
    });
    if has_switched {
        return;
    }
    for (id, entry) in &mut context.record.volumes {
        if let Some(member) = world.view.member(*id)
            && let Some(primary) = observed_primary(world, member)
        {
            let state = entry.replication.get_or_insert_with(|| Replication {
                source: Some(primary.id),
                may_be_ahead: !member.is_online(world),
                ..Replication::default()
            });
            update(state, world, member, primary);
        }
    }
}

/// Returns the matching claim of the primary instance. Returns `None` if there is nothing to track,
/// while the operator relabels the claims, and until a new leader has polled the nodes.
fn observed_primary<'a>(world: World, member: Member<'a>) -> Option<Member<'a>> {
    let mut all = member.siblings();
    let is_single = all.is_empty() && member.replication().is_none();
    if is_single || member.is_retired() || !member.instance.is_initialized {
        return None;
    }
    all.push(member);
    let assignments = all.iter().filter_map(|other| other.assignment());
    let mut nodes = assignments.flat_map(|assignment| assignment.participants());
    if !nodes.all(|node| world.peers.is_polled_since(node, Duration::ZERO)) {
        return None;
    }
    all.retain(|other| other.instance.is_primary && other.instance.is_same_part(member.instance));
    match all[..] {
        [primary] => Some(primary),
        _ => None,
    }
}

fn update(state: &mut Replication, world: World, member: Member, primary: Member) {
    if let Some(outage) = &mut state.outage
        && let Some(source) = state.source
    {
        let reports = world.peers.holders(source);
        let mut backups = reports.flat_map(|(_, report)| report.newest());
        let has_missed_backup = backups.any(|backup| {
            let time = backup.data_time();
            outage.start < time && outage.end.is_none_or(|end| time <= end)
        });
        outage.has_missed_backup |= has_missed_backup;
    }
    let is_in_sync = if member.instance.is_primary {
        update_primary(state, world, member)
    } else {
        update_replica(state, world, member, primary)
    };
    if is_in_sync {
        *state = Replication {
            source: Some(primary.id),
            ..Replication::default()
        };
    }
}

/// Returns false while the former primary instance has a backup with commits that this one lacks.
fn update_primary(state: &mut Replication, world: World, member: Member) -> bool {
    let Some(former) = state.source.and_then(|id| world.view.member(id)) else {
        return true;
    };
    if state.missed_backup.is_none() {
        // The operator promotes the most advanced instance, and a switchover loses nothing.
        let is_current = |other: Member| other.is_online(world) && !other.is_stale();
        if !state.is_stale() || member.siblings().into_iter().any(is_current) {
            return true;
        }
        state.missed_backup = world
            .peers
            .newest(former.id)
            .map(|backup| backup.id.clone());
        state.resumed_at = None;
    }
    if former.is_online(world) {
        state.resumed_at.get_or_insert(world.now.wall);
    }
    state
        .resumed_at
        .is_some_and(|time| world.now.wall.duration_since(time) >= REPORT_PERIOD)
}

/// Returns whether the replica has had the time to catch up.
fn update_replica(state: &mut Replication, world: World, member: Member, primary: Member) -> bool {
    let now = world.now.wall;
    let was_promoted = state.missed_backup.take().is_some();
    if was_promoted {
        state.outage = None;
    }
    if was_promoted || state.source != Some(primary.id) {
        state.source = Some(primary.id);
        state.may_be_ahead = true;
        state.resumed_at = None;
    }
    let is_online = member.is_online(world) && !state.is_pod_down;
    match &mut state.outage {
        Some(outage) if is_online => outage.end = outage.end.or(Some(now)),
        None if is_online => {}
        Some(outage) if outage.end.is_none() || outage.has_missed_backup => outage.end = None,
        outage => {
            *outage = Some(Outage {
                start: now,
                end: None,
                has_missed_backup: false,
            });
        }
    }
    if !is_online || !primary.is_online(world) {
        state.resumed_at = None;
        return false;
    }
    if state.outage.is_none() && !state.may_be_ahead {
        return true;
    }
    let resumed_at = *state.resumed_at.get_or_insert(now);
    let interruption = state.outage.map_or(Duration::ZERO, |outage| {
        resumed_at.duration_since(outage.start)
    });
    let needed = Duration::from_secs(interruption.as_secs() / CATCH_UP_DIVISOR)
        .clamp(MIN_CATCH_UP_TIME, MAX_CATCH_UP_TIME);
    // A clock that was ahead must not prolong the wait.
    state.resumed_at = Some(resumed_at.min(now));
    now.duration_since(resumed_at) >= needed
}
