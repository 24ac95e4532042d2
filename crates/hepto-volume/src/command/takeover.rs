//! What each application needs next, after its master is back without its volumes.
//!
//! Each action follows from the records and the reports, so an interrupted run can be repeated.

use std::time::Duration;

pub mod operators;
pub mod outcome;

use hepto_diagnostic::{Diagnostic, diagnostic};

use super::{Command, Plan, plan, select};
use crate::core::checks::{Group, Pods};
use crate::core::evacuation::{Item, Outcome};
use crate::core::placement::World;
use crate::core::replicas::may_fail_over;
use crate::model::{Assignment, Cancel, Entry, Lifecycle, Operation, Step};

/// An older orphan is from an earlier restore, and its application may have been deleted since.
const MAX_ORPHAN_AGE: Duration = Duration::from_hours(24);

/// What an application needs next.
#[derive(Debug, PartialEq, Eq)]
pub enum Action<'a> {
    /// The record is from before the master's own assignments, so nothing follows from it.
    AwaitAdoption,
    /// The controller or a backup node is not ready.
    Wait,
    /// An operation is in progress.
    Follow(&'a Operation),
    /// The operation in progress must be cancelled first.
    Cancel,
    /// Of this volume, and the others on the master.
    Failover(String),
    /// All its claims are newer than the master snapshot.
    Restore,
    /// It runs again, and its first backups are in progress.
    AwaitBackup,
    /// Nothing remains to do.
    Done,
}

/// Returns whether the node responds, and is Ready.
pub fn is_online(world: World, node: &str) -> bool {
    world.peers.is_reachable(node) && world.view.is_ready(node)
}

/// The master keeps the last assignment that names it, also after the failover.
pub fn was_on(world: World, master: &str, volume: &Assignment) -> bool {
    let report = world.peers.volume(master, volume.id());
    report.map_or(volume, |report| &report.assignment).primary == master
        || volume.primary == master
        || world.view.attached_to(volume.id()) == Some(master)
}

/// Returns whether this takeover has found the volume without its claim.
pub fn is_recent_orphan(world: World, entry: &Entry) -> bool {
    let age = entry.orphaned_at.map(|time| time.abs_diff(world.now.wall));
    age.is_some_and(|age| age < MAX_ORPHAN_AGE)
}

/// Returns the Nodes that a recovery from pulled copies must delete first. Until then, their pods
/// count as running, and may keep others from being scheduled.
///
/// # Errors
/// Fails without the master's report, since only the master has backups.
pub fn lost_nodes<'a>(world: World<'a>, master: &str) -> Result<Vec<&'a str>, Diagnostic> {
    if world.peers.is_failing(master) {
        return Err(diagnostic!(E_VOLUME_REFUSED::unreachable, node = master));
    }
    let names = world.view.cluster.nodes.keys().map(String::as_str);
    let lost = names.filter(|name| *name != master && !world.peers.is_reachable(name));
    Ok(lost.collect())
}

/// Returns whether the master has data in an epoch that the record lacks, as after an import of
/// pulled copies.
fn awaits_adoption(world: World, master: &str, application: &str) -> bool {
    let record = world.view.records.get(application);
    world.peers.volumes().any(|(node, report)| {
        let reported = &report.assignment;
        let entry = record.and_then(|record| record.volumes.get(&reported.id()));
        node == master
            && reported.volume.application() == application
            && report.holds_data
            && !reported.is_purged()
            && entry.is_none_or(|entry| entry.assignment.version.epoch < reported.version.epoch)
    })
}

/// Returns what the application needs next.
pub fn next_action<'a>(
    world: World<'a>,
    master: &str,
    application: &str,
    may_wait: bool,
) -> Action<'a> {
    if awaits_adoption(world, master, application) {
        return Action::AwaitAdoption;
    }
    let World { view, peers, .. } = world;
    let record = world.view.records.get(application);
    let all = record.into_iter().flat_map(|record| record.assignments());
    let own = all.clone().filter(|volume| {
        volume.volume.claim().is_some()
            && volume.interval.is_some()
            && was_on(world, master, volume)
    });
    let bound = own.clone().filter(|volume| view.exists(volume.id()));
    let mut lost = bound.clone().filter(|volume| {
        // A replica that has not reconnected yet may have newer data, so a person must decide.
        let member = view.member(volume.id());
        volume.primary == master
            && !peers.has_directory(volume)
            && !member.is_some_and(|member| member.has_other_copy(world))
            && may_fail_over(world, volume.id())
    });
    if let Some(operation) = record.and_then(|record| record.operation.as_ref())
        && own.clone().next().is_some()
    {
        // Neither the pods nor a move's final backup can succeed without the directory.
        let is_futile = (operation.waiting_for_pods.is_some() || operation.step == Step::Prefetch)
            && lost.any(|volume| operation.volumes.contains(&volume.id()));
        return if is_futile && operation.cancel == Cancel::No {
            Action::Cancel
        } else {
            Action::Follow(operation)
        };
    }
    let is_outdated = peers.volumes().any(|(_, report)| {
        let reported = &report.assignment;
        let known = all.clone().find(|volume| volume.id() == reported.id());
        reported.volume.application() == application
            && known.map_or(report.holds_data && !reported.is_purged(), |known| {
                known.version < reported.version
            })
    });
    let is_pending = bound.clone().any(|volume| {
        view.attached_to(volume.id()) != Some(&volume.primary)
            || peers.volume(&volume.primary, volume.id()).is_none()
    });
    let lacks_node = |volume: &Assignment| {
        !volume
            .backup_nodes
            .iter()
            .all(|node| is_online(world, node))
    };
    if may_wait && (is_outdated || is_pending || lost.clone().any(lacks_node)) {
        return Action::Wait;
    }
    let has_backup = |volume: &Assignment| peers.newest(volume.id()).is_some();
    if let Some(volume) = lost.find(|volume| has_backup(volume) || lacks_node(volume)) {
        return Action::Failover(volume.volume.name());
    }
    // A restore would discard the later writes of a volume on another node.
    let mut orphans = all.filter(|volume| volume.lifecycle == Lifecycle::Orphaned);
    let is_new = !view
        .claims
        .values()
        .any(|claim| claim.namespace == application)
        && orphans
            .clone()
            .all(|volume| volume.primary == master && volume.volume.claim().is_some());
    let mut entries = record.iter().flat_map(|record| record.volumes.values());
    let is_recent = entries.any(|entry| is_recent_orphan(world, entry));
    let is_backing_up = |volume: &Assignment| {
        let nodes = volume.backup_nodes.iter();
        let mut reports = nodes.filter_map(|node| peers.volume(node, volume.id()));
        volume.primary != master
            && reports.any(|report| {
                let newest = report.newest().first();
                newest.is_none_or(|newest| newest.epoch < volume.version.epoch)
            })
    };
    if is_new && is_recent && orphans.any(has_backup) {
        Action::Restore
    } else if may_wait && bound.clone().any(is_backing_up) {
        Action::AwaitBackup
    } else {
        Action::Done
    }
}

/// Unlike in `volume failover`, `force` only overrides an unreachable backup node.
/// `placements` is the plan for all lost applications.
pub fn plan_failover(
    world: World,
    name: &str,
    force: bool,
    pods: &Pods,
    placements: &[Item],
) -> Result<Plan, Diagnostic> {
    let command = |to, force| Command::Failover {
        name: name.into(),
        to,
        force,
    };
    let volumes = &select(world, &command(None, false))?;
    let group = Group { world, volumes };
    let force = force && group.check_failover(false).is_err();
    group.check_failover(force)?;
    group.check_no_host_data(pods)?;
    let first = volumes[0].volume.name();
    let placement = placements.iter().find(|item| item.volumes.contains(&first));
    let planned = match placement.map(|item| &item.outcome) {
        Some(Outcome::Planned(target)) => Some(target.node.as_str()),
        Some(Outcome::NoRoom(error)) => return Err(error.clone()),
        _ => None,
    };
    let (to, _) = group.failover_plan(planned, false, pods)?;
    plan(world, &command(Some(to.into()), force), pods)
}
