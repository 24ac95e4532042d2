//! Reconciles an application in which no operation is in progress.

use std::collections::BTreeMap;
use std::time::Duration;

use hepto_diagnostic::diagnostic;

use super::context::Context;
use super::deleted;
use crate::core::checks::Group;
use crate::core::placement::World;
use crate::model::{
    Assignment, Branch, Destination, Entry, Lifecycle, LocalState, OperationKind, Phase,
    RestorePoint, Source, Step,
};

/// The watches of PersistentVolumes and of records may lag behind each other.
const MISPLACEMENT_DELAY: Duration = Duration::from_secs(5);

/// Returns how long after the last grant a primary is certainly fenced: the lease time, with
/// margins for a slower clock and for the time that freezing takes.
pub fn fence_time(lease: Duration) -> Duration {
    lease + lease / 10 + Duration::from_secs(2)
}

pub fn run(context: &mut Context, recipient: Option<&str>) {
    if repair(context) || fail_over(context) {
        return;
    }
    add_volumes(context);
    let (world, before) = (context.world, context.record.clone());
    let is_included = |it: &&Assignment| {
        let found = world.view.found.get(&it.id());
        found.is_some_and(|found| found.policy.interval.is_some())
    };
    let mut placements = BTreeMap::new();
    for (primary, group) in by_primary(before.assignments().filter(is_included)) {
        let nodes = world.backup_nodes(primary, &group);
        placements.extend(group.iter().map(|it| (it.id(), nodes.clone())));
    }
    for (id, entry) in &mut context.record.volumes {
        if let Some(found) = world.view.found.get(id) {
            entry.manifest.clone_from(&found.manifest);
        }
        let assignment = &mut entry.assignment;
        // A stale record must not overtake a change of the lease that only the primary knows of.
        if assignment.lease().is_none() || world.peers.report(&assignment.primary).is_some() {
            update_lifecycle(assignment, world);
            update_policy(assignment, world, placements.remove(id));
            update_from_reports(assignment, world);
            assignment.recipient = recipient.map(str::to_owned);
        }
    }
    deleted::purge(&mut context.record, world);
    let is_gone = |it: &Assignment| it.is_purged() && world.peers.holders(it.id()).next().is_none();
    let is_known = |node: &str| world.peers.report(node).is_some() || world.is_lost(node);
    context.record.volumes.retain(|id, entry| {
        let old = context.old.volumes.get(id).map(|it| &it.assignment);
        !old.is_some_and(|it| is_gone(it) && entry.assignment.participants().all(is_known))
    });
    publish_changes(context);
}

fn by_primary<'a>(
    assignments: impl Iterator<Item = &'a Assignment>,
) -> BTreeMap<&'a str, Vec<&'a Assignment>> {
    let mut groups = BTreeMap::<_, Vec<_>>::new();
    for assignment in assignments {
        let group = groups.entry(assignment.primary.as_str());
        group.or_default().push(assignment);
    }
    groups
}

/// Starts an operation for volumes that were adopted in the middle of one, or whose
/// PersistentVolumes are not where their data is.
fn repair(context: &mut Context) -> bool {
    let (World { view, now, .. }, all) = (context.world, context.old.assignments());
    let is_in_place = |it: &&Assignment| {
        let task = it.restore.as_ref();
        task.is_some_and(|task| task.destination == Destination::InPlace)
    };
    if let Some(assignment) = all.clone().find(is_in_place)
        && let Some(task) = &assignment.restore
    {
        let kind = OperationKind::Restore {
            point: RestorePoint::new(&task.from, &task.snapshot),
            path: task.path.clone(),
            is_rollback: false,
        };
        context.start(kind, Step::Restore, &[assignment]);
        return true;
    }
    let closed = all.clone().filter(|it| it.version.phase != Phase::Active);
    if let Some((_, group)) = by_primary(closed).pop_first() {
        context.start(OperationKind::Repair, Step::Reopen, &group);
        return true;
    }
    let is_misplaced = |it: &&Assignment| {
        let has_manifest = context.old.volumes[&it.id()].manifest.is_some();
        // An administrator may re-point or replace the PersistentVolume of an excluded claim.
        let is_managed = has_manifest && view.exists(it.id()) && !view.is_excluded(it.id());
        is_managed && view.attached_to(it.id()) != Some(&it.primary)
    };
    let Some((_, group)) = by_primary(all.filter(is_misplaced)).pop_first() else {
        context.timers.misplaced = None;
        return false;
    };
    let is_due = now.boot >= *context.timers.misplaced.get_or_insert(now.boot) + MISPLACEMENT_DELAY;
    if is_due {
        context.start(OperationKind::Repair, Step::Attach, &group);
    }
    is_due
}

/// Starts an automatic failover early enough that the lease has run out when the delay has passed.
fn fail_over(context: &mut Context) -> bool {
    let world = context.world;
    let is_included = |it: &&Assignment| it.lifecycle == Lifecycle::Bound && it.interval.is_some();
    for (primary, volumes) in by_primary(context.old.assignments().filter(is_included)) {
        let peer = world.peers.0.get(primary).filter(|it| !it.is_refusing);
        let last_contact = peer.and_then(|it| it.failing_since.and(it.last_contact));
        let unreadable = volumes
            .iter()
            .filter_map(|it| peer?.unreadable_since.get(&it.id()).copied());
        let last_healthy = unreadable.chain(last_contact).min();
        let is_due = |it: &&Assignment| match (last_healthy, it.failover_delay.zip(it.lease())) {
            (Some(contact), Some((delay, lease))) if it.is_lease_confirmed => {
                world.now.boot + fence_time(lease) >= contact + delay
            }
            _ => false,
        };
        let group = Group {
            world,
            volumes: &volumes,
        };
        // The pods of one namespace may depend on each other, so all its volumes must agree.
        if !volumes.iter().all(is_due) || group.check_failover(false).is_err() {
            continue;
        }
        let Some(pods) = context.pods() else {
            return true;
        };
        let (reason, note) = match group.failover_plan(None, false, pods) {
            Ok(_) if last_contact.is_none() => {
                let note = format!("{primary} cannot read a volume's directory");
                ("FailoverStarted", note)
            }
            Ok(_) => ("FailoverStarted", format!("{primary} is unreachable")),
            Err(error) => ("FailoverBlocked", error.message()),
        };
        let is_possible = reason == "FailoverStarted";
        if is_possible || context.timers.published.insert(note.clone()) {
            context.publish(volumes[0].id(), true, reason, &note);
        }
        if is_possible {
            let kind = OperationKind::Failover {
                to: None,
                force: false,
                is_automatic: true,
            };
            context.start(kind, Step::Start, &volumes);
            return true;
        }
    }
    false
}

fn add_volumes(context: &mut Context) {
    let World { view, peers, .. } = context.world;
    for (id, found) in &view.found {
        // The primary's report comes first, since the volume may have to be adopted instead.
        if !context.record.volumes.contains_key(id)
            && found.volume.application() == context.application
            && found.policy.interval.is_some()
            && let Some(node) = &found.node
            && peers.is_reachable(node)
            && peers.volume(node, *id).is_none()
        {
            let entry = Entry {
                assignment: Assignment::new(found.volume.clone(), node),
                manifest: None,
            };
            context.record.volumes.insert(*id, entry);
        }
    }
}

fn update_lifecycle(assignment: &mut Assignment, World { view, peers, now }: World) {
    // This master's clock alone must not shorten the retention.
    let has_passed = |time| time <= now.wall && peers.has_passed(assignment, time);
    let last_backup = peers
        .newest(assignment.id())
        .map_or(now.wall, |newest| newest.time);
    let is_node_gone = matches!(&assignment.volume.source,
        Source::Directory { node } if !view.cluster.nodes.contains_key(node));
    assignment.lifecycle = match assignment.lifecycle {
        purged if assignment.is_purged() => purged,
        _ if view.exists(assignment.id()) => Lifecycle::Bound,
        Lifecycle::Bound if is_node_gone => Lifecycle::Orphaned,
        Lifecycle::Bound => Lifecycle::Deleted(now.wall.max(last_backup)),
        _ if assignment.expiry().is_some_and(has_passed) => Lifecycle::Expired,
        unchanged => unchanged,
    };
}

fn update_policy(assignment: &mut Assignment, world: World, nodes: Option<Vec<String>>) {
    let mut delay = assignment.failover_delay;
    if let Some(found) = world.view.found.get(&assignment.id()) {
        (assignment.interval, delay) = (found.policy.interval, found.policy.failover_delay);
    } else if world.view.is_excluded(assignment.id()) {
        (assignment.interval, delay) = (None, None);
    } else if assignment.lifecycle != Lifecycle::Bound {
        delay = None;
    }
    let nodes = nodes.unwrap_or_else(|| assignment.backup_nodes.clone());
    // Without a backup node there is nothing to fail over to, and a fence would only do harm.
    let delay = delay.filter(|_| !nodes.is_empty());
    let peers = world.peers;
    if nodes == assignment.backup_nodes && delay == assignment.failover_delay {
        let report = peers.confirmed(&assignment.primary, assignment);
        let is_enforced = report.is_some_and(|it| it.state == LocalState::Open);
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
        (assignment.backup_nodes, assignment.failover_delay) = (nodes, delay);
    }
}

fn update_from_reports(assignment: &mut Assignment, World { peers, .. }: World) {
    let id = assignment.id();
    let report = peers.confirmed(&assignment.primary, assignment);
    if report.is_some_and(|it| matches!(it.state, LocalState::Open | LocalState::Fenced)) {
        assignment.may_adopt = false;
    }
    let has_backup = |node: &String| {
        let newest = peers.volume(node, id).and_then(|it| it.newest().first());
        newest.is_some_and(|it| {
            it.epoch == assignment.version.epoch && it.primary == assignment.primary
        })
    };
    let count = assignment
        .backup_nodes
        .iter()
        .filter(|it| has_backup(it))
        .count();
    assignment.has_backup |= count > 0;
    assignment.is_replicated |= count > 0 && count == assignment.backup_nodes.len();
    for (node, report) in peers.holders(id) {
        let directories = report.diverged.iter().map(|epoch| (node, *epoch));
        let snapshots = report.facts.repository.iter().flat_map(|it| &it.diverged);
        let snapshots = snapshots.map(|it| (it.primary.as_str(), it.epoch));
        // The limits keep a faulty node from inflating the record.
        let branches = directories.chain(snapshots).filter(|it| it.0.len() < 64);
        for (node, epoch) in branches.take(16) {
            let node = node.into();
            let branch = Branch { node, epoch };
            if !assignment.discarded.contains(&branch) && assignment.diverged.len() < 64 {
                assignment.diverged.insert(branch);
            }
        }
    }
    // Left over from an adopted assignment.
    (assignment.backup, assignment.restore) = (None, None);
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
            let problem = diagnostic!(W_VOLUME_DIVERGED, volume = assignment.volume.name(), node);
            events.push((*id, true, "VolumeDiverged", problem.message()));
        }
    }
    for (id, found) in &context.world.view.found {
        for note in found.policy.problems.iter().map(|it| it.message()) {
            let is_own = found.volume.application() == context.application;
            if is_own && context.timers.published.insert(note.clone()) {
                events.push((*id, true, "InvalidBackupPolicy", note));
            }
        }
    }
    for (id, is_warning, reason, note) in events {
        context.publish(id, is_warning, reason, &note);
    }
}
