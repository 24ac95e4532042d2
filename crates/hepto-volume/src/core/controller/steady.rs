//! Reconciles an application in which no operation is in progress.

#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::time::Duration;

use hepto_diagnostic::{Diagnostic, diagnostic};

use super::context::Context;
use super::{automatic_failover, lost_replicas, record_size, repair, replication, usage};
use crate::core::architecture;
use crate::core::checks::by_primary;
use crate::core::placement::World;
use crate::core::readiness::shortfalls;
use crate::core::recovery;
use crate::core::retention;
use crate::model::{Assignment, Branch, Entry, Lifecycle, LocalState, Source, VolumeId};

/// Between checks of the pods that an operation has left not Ready.
const READINESS_INTERVAL: Duration = Duration::from_secs(15);
/// Selecting backup nodes may visit every volume in the cluster. So only this many unchanged
/// applications repeat it per second.
const SELECTIONS_PER_SECOND: u64 = 10;

pub fn run(context: &mut Context, recipient: Option<&str>) {
    if repair::run(context) || automatic_failover::run(context) || lost_replicas::run(context) {
        return;
    }
    update_unready(context);
    replication::check_pods(context);
    if context.plan.needs_pods {
        return;
    }
    if record_size::check_record_size(&context.record, context.application).is_ok() {
        add_volumes(context);
    }
    let world = context.world;
    let mut placements = select_backup_nodes(context);
    for (id, entry) in &mut context.record.volumes {
        if let Some(found) = world.view.found.get(id) {
            entry.manifest.clone_from(&found.manifest);
        }
        if let Some(claim) = world.view.claims.get(id) {
            entry.template.clone_from(&claim.template);
        }
        if world.peers.report(&entry.assignment.primary).is_some() {
            entry.has_unsaved_data = world.peers.has_unsaved_data(&entry.assignment);
        }
        architecture::track(entry, world);
        let assignment = &mut entry.assignment;
        let check = context.timers.target_checks.get(&assignment.primary);
        let can_leave = check.is_none_or(|check| !check.is_tied_to_primary);
        // A stale record must not overtake a change of the lease that only the primary knows of.
        if assignment.lease().is_none() || world.peers.report(&assignment.primary).is_some() {
            update_lifecycle(assignment, world);
            update_policy(assignment, world, placements.remove(id), can_leave);
            update_from_reports(assignment, world);
            assignment.recipient = recipient.map(str::to_owned);
        }
    }
    usage::track(context);
    record_size::purge(&mut context.record, world);
    let is_gone = |assignment: &Assignment| {
        assignment.is_purged() && world.peers.holders(assignment.id()).next().is_none()
    };
    let is_known = |node: &str| world.peers.report(node).is_some() || world.is_lost(node);
    context.record.volumes.retain(|id, entry| {
        let old = context.old.volumes.get(id).map(|stored| &stored.assignment);
        !old.is_some_and(|old| is_gone(old) && entry.assignment.participants().all(is_known))
    });
    publish_changes(context);
}

/// A volume without an entry keeps its backup nodes.
fn select_backup_nodes(context: &mut Context) -> BTreeMap<VolumeId, Vec<String>> {
    let world = context.world;
    let is_included = |volume: &&Assignment| {
        let found = world.view.found.get(&volume.id());
        found.is_some_and(|found| found.policy.interval.is_some())
    };
    let included = context.record.assignments().filter(is_included);
    let versions: Vec<_> = included.clone().map(|volume| volume.version).collect();
    let mut changes = BTreeMap::new();
    if let Some((checked, until)) = &context.timers.backup_nodes_checked
        && *checked == versions
        && world.now.boot < *until
    {
        return changes;
    }
    for (primary, group) in by_primary(included) {
        let nodes = world.backup_nodes(primary, &group);
        let changed = group.iter().filter(|volume| volume.backup_nodes != nodes);
        changes.extend(changed.map(|volume| (volume.id(), nodes.clone())));
    }
    let interval = Duration::from_secs(world.view.records.len() as u64 / SELECTIONS_PER_SECOND);
    context.timers.backup_nodes_checked = changes
        .is_empty()
        .then_some((versions, world.now.boot + interval));
    changes
}

fn update_unready(context: &mut Context) {
    let World { view, now, .. } = context.world;
    if context.record.unready.is_some()
        && now.boot >= context.timers.next_readiness_check
        && let Some(pods) = context.pods()
        && let Some(mut unready) = context.record.unready.take()
    {
        context.timers.next_readiness_check = now.boot + READINESS_INTERVAL;
        let exists = context.old.volumes.keys().any(|id| view.exists(*id));
        if exists && let Some(worst) = shortfalls(&unready.expected, &pods.workloads).first() {
            unready.cause = worst.describe();
            context.record.unready = Some(unready);
        }
    }
}

fn add_volumes(context: &mut Context) {
    let World { view, peers, .. } = context.world;
    for found in view.found_in(context.application) {
        let id = &found.volume.id;
        // The primary's report comes first, since the volume may have to be adopted instead.
        if !context.record.volumes.contains_key(id)
            && found.policy.interval.is_some()
            && let Some(node) = &found.node
            && peers.is_reachable(node)
            && peers.volume(node, *id).is_none()
        {
            let entry = Entry::new(Assignment::new(found.volume.clone(), node), None);
            context.record.volumes.insert(*id, entry);
        }
    }
}

fn update_lifecycle(assignment: &mut Assignment, world: World) {
    let World { view, peers, now } = world;
    retention::undo_early_expiry(world, assignment);
    // This master's clock alone must not shorten the retention.
    let has_passed = |time| time <= now.wall && peers.has_passed(assignment, time);
    let last_backup = peers
        .newest(assignment.id())
        .map_or(now.wall, |newest| newest.time);
    let is_node_gone = matches!(&assignment.volume.source,
        Source::Directory { node } if !view.cluster.nodes.contains_key(node));
    // Nobody has removed a directory from `backup.include` if its node is now another machine.
    let report = peers.volume(&assignment.primary, assignment.id());
    let is_lost =
        assignment.volume.claim().is_none() && report.is_none_or(|report| !report.holds_data);
    assignment.lifecycle = match assignment.lifecycle {
        purged if assignment.is_purged() => purged,
        _ if view.exists(assignment.id()) => Lifecycle::Bound,
        Lifecycle::Bound if is_node_gone => Lifecycle::Orphaned,
        Lifecycle::Bound if is_lost && report.is_none() => Lifecycle::Bound,
        Lifecycle::Bound if is_lost && assignment.has_backup => Lifecycle::Orphaned,
        Lifecycle::Bound => Lifecycle::Deleted(now.wall.max(last_backup)),
        _ if retention::expiry(world, assignment).is_some_and(has_passed) => Lifecycle::Expired,
        unchanged => unchanged,
    };
}

fn update_policy(
    assignment: &mut Assignment,
    world: World,
    nodes: Option<Vec<String>>,
    can_leave: bool,
) {
    let mut delay = assignment.failover_delay;
    if let Some(found) = world.view.found.get(&assignment.id()) {
        assignment.interval = found.policy.interval;
        delay = found.policy.failover_delay;
    } else if world.view.is_excluded(assignment.id()) {
        assignment.interval = None;
        delay = None;
    } else if assignment.lifecycle != Lifecycle::Bound {
        delay = None;
    }
    let nodes = nodes.unwrap_or_else(|| assignment.backup_nodes.clone());
    if !can_leave || !World::allows_lease(&assignment.primary, &nodes) {
        delay = None;
    }
    let peers = world.peers;
    if nodes == assignment.backup_nodes && delay == assignment.failover_delay {
        let report = peers.confirmed(&assignment.primary, assignment);
        let is_enforced = report.is_some_and(|report| report.state == LocalState::Open);
        assignment.is_lease_confirmed |= delay.is_some() && is_enforced;
        return;
    }
    // The terms of a lease change only after a backup node knows that they no longer hold. Any
    // automatic failover has to contact that node, even with a record from an old snapshot.
    let mut old_nodes = assignment.backup_nodes.iter();
    let is_announced = old_nodes.clone().all(|node| world.is_lost(node))
        || old_nodes.any(|node| peers.confirmed(node, assignment).is_some());
    let was_confirmed = std::mem::take(&mut assignment.is_lease_confirmed);
    if assignment.failover_delay.is_none() || (!was_confirmed && is_announced) {
        assignment.is_replicated &= nodes == assignment.backup_nodes;
        assignment.backup_nodes = nodes;
        assignment.failover_delay = delay;
    }
}

fn update_from_reports(assignment: &mut Assignment, world: World) {
    let World { view, peers, .. } = world;
    let id = assignment.id();
    let report = peers.confirmed(&assignment.primary, assignment);
    if report.is_some_and(|report| matches!(report.state, LocalState::Open | LocalState::Fenced)) {
        assignment.may_adopt = false;
    }
    let has_backup = |node: &String| {
        let newest = peers
            .volume(node, id)
            .and_then(|report| report.newest().first());
        newest.is_some_and(|snapshot| {
            snapshot.epoch == assignment.version.epoch && snapshot.primary == assignment.primary
        })
    };
    let count = assignment
        .backup_nodes
        .iter()
        .filter(|node| has_backup(node))
        .count();
    assignment.has_backup |= count > 0;
    // A large volume arrives days after the others. Until then, only a former backup node has a capture of all.
    let is_awaited = |other: &Assignment| {
        let lacks = |node: &String| {
            peers
                .volume(node, other.id())
                .is_none_or(|report| report.newest().is_empty())
        };
        other.primary == assignment.primary
            && (other.has_backup || other.origin.is_some())
            && assignment.backup_nodes.iter().any(lacks)
    };
    let is_last = || {
        !recovery::parts(world, &assignment.volume.application())
            .into_iter()
            .flatten()
            .any(is_awaited)
    };
    // A node that is assigned again may have only the backups of weeks ago.
    let are_current = || {
        let mut nodes = assignment.backup_nodes.iter();
        nodes.all(|node| world.has_current_backup(node, assignment))
    };
    assignment.is_replicated = assignment.is_replicated
        || (count > 0 && count == assignment.backup_nodes.len() && are_current() && is_last());
    // A former backup node must keep the last copy outside the primary's home.
    assignment.is_replicated &= world.has_intact_backup_node(assignment);
    // A node that a typo has dropped must keep its history, however long the correction takes.
    assignment.is_replicated &= view
        .restriction_error(&assignment.volume.application())
        .is_none();
    for (node, report) in peers.holders(id) {
        let directories = report.diverged.iter().map(|epoch| (node, *epoch));
        let snapshots = report
            .facts
            .repository
            .iter()
            .flat_map(|repository| &repository.diverged);
        let snapshots = snapshots.map(|snapshot| (snapshot.primary.as_str(), snapshot.epoch));
        // The limits keep a faulty node from inflating the record.
        let branches = directories
            .chain(snapshots)
            .filter(|(name, _)| name.len() < 64);
        for (node, epoch) in branches.take(16) {
            let node = node.into();
            let branch = Branch { node, epoch };
            if !assignment.discarded.contains(&branch) && assignment.diverged.len() < 64 {
                assignment.diverged.insert(branch);
            }
        }
    }
    // Left over from an adopted assignment.
    assignment.backup = None;
    assignment.restore = None;
}

fn publish_changes(context: &mut Context) {
    let mut events = Vec::new();
    for (id, Entry { assignment, .. }) in &context.record.volumes {
        let old = context.old.volumes.get(id).map(|entry| &entry.assignment);
        if old.map_or(&[][..], |old| &old.backup_nodes) != assignment.backup_nodes {
            let note = format!("backup nodes: [{}]", assignment.backup_nodes.join(", "));
            events.push((*id, false, "BackupNodesChanged", note));
        }
        let is_new = |branch: &&Branch| old.is_none_or(|old| !old.diverged.contains(branch));
        for Branch { node, .. } in assignment.diverged.iter().filter(is_new) {
            let problem = diagnostic!(
                W_VOLUME_DIVERGED,
                volume = assignment.volume.name(),
                node,
                selector = id
            );
            events.push((*id, true, "VolumeDiverged", problem.message()));
        }
    }
    for found in context.world.view.found_in(context.application) {
        let error = context.world.view.restriction_error(context.application);
        for note in found
            .policy
            .problems
            .iter()
            .chain(error)
            .map(Diagnostic::message)
        {
            if context.timers.published.insert(note.clone()) {
                events.push((found.volume.id, true, "InvalidBackupPolicy", note));
            }
        }
    }
    for (id, is_warning, reason, note) in events {
        context.publish(id, is_warning, reason, &note);
    }
}
