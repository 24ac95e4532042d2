//! Starts automatic failovers, and finds out beforehand what would prevent one.

use std::time::Duration;

use hepto_base::Timestamp;
use hepto_diagnostic::{Diagnostic, diagnostic};

use super::context::{Context, TargetCheck};
use crate::core::checks::{Candidates, Group, Points, by_primary};
use crate::core::placement::World;
use crate::core::recovery;
use crate::model::{Assignment, Lifecycle, OperationKind, Step, fence_time};

/// Between checks of the targets, unless the failover delay is shorter.
const CHECK_INTERVAL: Duration = Duration::from_secs(300);
/// The same after a check has failed, so that the warning ends soon after its cause.
const RECHECK_INTERVAL: Duration = Duration::from_secs(30);

/// Returns whether a backup is from before `oldest`.
pub fn is_too_old(points: &Points, oldest: Option<Timestamp>) -> bool {
    points
        .values()
        .any(|(_, snapshot)| Some(snapshot.time) < oldest)
}

/// Starts a failover, or updates the record's problems. Returns whether the reconciliation ends.
pub fn run(context: &mut Context) -> bool {
    let world = context.world;
    let mut problems = Vec::new();
    let is_included = |volume: &&Assignment| {
        volume.lifecycle == Lifecycle::Bound
            && volume.interval.is_some()
            && !world.view.is_replicated(volume.id())
    };
    for (primary, volumes) in by_primary(context.old.assignments().filter(is_included)) {
        let group = Group {
            world,
            volumes: &volumes,
        };
        let found = world.view.found.get(&volumes[0].id());
        let Some(delay) = found.map_or(volumes[0].failover_delay, |found| {
            found.policy.failover_delay
        }) else {
            continue;
        };
        let oldest = oldest_backup(context, group);
        let result = if is_due(group) && !group.is_primary_healthy() {
            start(context, group, oldest)
        } else {
            let target = check_target(context, group, delay);
            check_backups(group, oldest)
                .and(target)
                .and(check_layout(group))
        };
        if context.plan.needs_pods || context.record.operation.is_some() {
            return true;
        }
        if let Err(error) = result
            && world.peers.is_polled_since(primary, Duration::ZERO)
        {
            // In this form it equals the one that is read back from the record.
            let problem = error.to_received();
            if !context.old.failover_problems.contains(&problem) {
                context.publish(volumes[0].id(), true, "FailoverBlocked", &problem.message());
            }
            problems.push(problem);
        }
    }
    // Every part of a split application reports the split.
    problems.dedup();
    context.record.failover_problems = problems;
    false
}

/// Returns since when the primary is unreachable, or cannot read a volume.
fn failing_since(group: Group) -> Option<Duration> {
    let peer = group
        .world
        .peers
        .0
        .get(group.primary())
        .filter(|peer| !peer.is_refusing)?;
    let unreadable = group
        .volumes
        .iter()
        .filter_map(|volume| peer.unreadable_since.get(&volume.id()));
    unreadable
        .copied()
        .chain(peer.failing_since.and(peer.last_contact))
        .min()
}

/// A failover starts early enough that the lease has run out when the delay has passed. The pods of
/// one namespace may depend on each other, so all its volumes must agree.
fn is_due(group: Group) -> bool {
    let since = failing_since(group);
    let now = group.world.now.boot;
    group.volumes.iter().all(
        |volume| match (since, volume.failover_delay, volume.lease()) {
            (Some(since), Some(delay), Some(lease)) if volume.is_lease_confirmed => {
                now + fence_time(lease) >= since + delay
            }
            _ => false,
        },
    )
}

fn max_age(group: Group) -> Duration {
    let policies = group
        .volumes
        .iter()
        .filter_map(|volume| group.world.view.policy(volume.id()));
    policies
        .map(|policy| policy.failover_max_age)
        .min()
        .unwrap_or_default()
}

/// Returns the time of the oldest backup that is acceptable. Its age counts until the primary
/// failed, since no write is lost after that.
fn oldest_backup(context: &mut Context, group: Group) -> Timestamp {
    let now = group.world.now;
    let alive_at = context
        .timers
        .alive_at
        .entry(group.primary().into())
        .or_default();
    if group.is_primary_healthy() {
        // It may reach only its backup nodes, whose reports say so for up to a lease time.
        *alive_at = now
            .boot
            .saturating_sub(group.volumes[0].lease().unwrap_or_default());
    }
    let failed_at = failing_since(group).unwrap_or(now.boot).max(*alive_at);
    let age = now.boot.saturating_sub(failed_at) + max_age(group);
    now.wall - age
}

fn start(context: &mut Context, group: Group, oldest: Timestamp) -> Result<(), Diagnostic> {
    check_backups(group, oldest)?;
    group.check_failover(false)?;
    let Some(pods) = context.pods_with_scheduler() else {
        return Ok(());
    };
    let target = context.outage_plan.target(group, pods)?;
    let primary = group.primary();
    let note = if let Err(error) = group.check_disks(primary) {
        error.message()
    } else if group.world.peers.is_failing(primary) {
        format!("{primary} is unreachable")
    } else {
        format!("{primary} cannot read a volume's directory")
    };
    context.publish(group.volumes[0].id(), true, "FailoverStarted", &note);
    let kind = OperationKind::Failover {
        to: None,
        force: false,
        is_automatic: true,
    };
    context.start(kind, Step::Start, group.volumes);
    context.edit_operation(|operation| {
        operation.oldest_backup = Some(oldest);
        operation.planned_target = Some(target);
    });
    Ok(())
}

fn check_backups(group: Group, oldest: Timestamp) -> Result<(), Diagnostic> {
    let peers = group.world.peers;
    if let Some(node) = group
        .remote_backup_nodes()
        .find(|node| peers.is_failing(node))
    {
        return Err(diagnostic!(W_VOLUME_FAILOVER::backup_node, node));
    }
    if group.volumes[0].is_backup_node(group.primary()) {
        return Err(diagnostic!(
            W_VOLUME_FAILOVER::local,
            node = group.primary()
        ));
    }
    // A volume without any backup has a warning of its own.
    if group.has_backups() && is_too_old(&group.best_capture(None, false)?, Some(oldest)) {
        let node = group.primary();
        let max_age = max_age(group);
        return Err(diagnostic!(W_VOLUME_FAILOVER::too_old, node, max_age));
    }
    Ok(())
}

fn check_target(context: &mut Context, group: Group, delay: Duration) -> Result<(), Diagnostic> {
    let World { view, peers, now } = group.world;
    let versions = context.old.assignments().map(|volume| volume.version);
    let inputs = (versions.collect(), group.others().count());
    if let Some(check) = context.timers.target_checks.get(group.primary())
        && check.inputs == inputs
        && now.boot < check.expires_at
    {
        return check.result.clone();
    }
    // A new leader would take the nodes for unreachable.
    let mut nodes = view.cluster.nodes.keys();
    if !nodes.all(|node| peers.is_polled_since(node, Duration::ZERO)) {
        return Ok(());
    }
    let Some(pods) = context.pods_with_scheduler() else {
        return Ok(());
    };
    let staying = group.check_nothing_stays(pods);
    let mut result = staying.clone();
    if group.has_backups() {
        let split = recovery::split(group.world, context.application, pods);
        result = result
            .and(group.recovery(Candidates::OtherHomes, false, pods))
            .and(split.map_or(Ok(()), Err));
    }
    let interval = if result.is_ok() {
        CHECK_INTERVAL
    } else {
        RECHECK_INTERVAL
    };
    let check = TargetCheck {
        inputs,
        expires_at: now.boot + interval.min(delay),
        result: result.clone(),
        is_tied_to_primary: staying.is_err(),
    };
    context
        .timers
        .target_checks
        .insert(group.primary().into(), check);
    result
}

/// Checks that the control plane and the rest of the application would survive the primary's home.
fn check_layout(group: Group) -> Result<(), Diagnostic> {
    let node = group.primary();
    if recovery::holds_quorum(group) {
        return Err(diagnostic!(W_VOLUME_FAILOVER::quorum, node));
    }
    match recovery::excluded_volume(group) {
        Some(volume) => Err(diagnostic!(W_VOLUME_RECOVERY::excluded, volume, node)),
        None => Ok(()),
    }
}
