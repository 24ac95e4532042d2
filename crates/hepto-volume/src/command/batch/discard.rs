//! Selects one node's diverged copies. Other nodes' copies, the history of deleted claims, and
//! excluded paths that have not returned to their volume are only ever discarded by name.

use std::collections::{BTreeMap, BTreeSet};

use hepto_diagnostic::{Diagnostic, diagnostic};

use super::{Item, Request, State};
use crate::command::planning::plan_operation;
use crate::command::submission::check_idle;
use crate::core::checks::{Group, Pods};
use crate::core::exclusions::describe_branches;
use crate::core::placement::World;
use crate::model::{Assignment, Branch, Epoch, Lifecycle, OperationKind, Record};

pub(super) fn plan(world: World, request: &Request) -> Vec<Item> {
    let mut items = Vec::new();
    for (application, record) in &world.view.records {
        // An operation discards the same branches of all its volumes.
        let mut groups = BTreeMap::<_, Vec<_>>::new();
        for volume in record.assignments() {
            let all = volume.diverged.iter();
            let branches: BTreeSet<_> = all
                .filter(|branch| branch.node == request.node)
                .cloned()
                .collect();
            if let Some(state) = obstacle(world, &request.node, volume, &branches) {
                items.push(Item::new(application, vec![volume.volume.name()], state));
            } else if !branches.is_empty() {
                groups
                    .entry((&volume.primary, branches))
                    .or_default()
                    .push(volume);
            }
        }
        for ((_, branches), volumes) in &groups {
            let excluded: Vec<_> = volumes
                .iter()
                .filter_map(|volume| {
                    describe_branches(world.peers, volume, |branch| branches.contains(branch))
                })
                .collect();
            let kind = OperationKind::Discard {
                branches: branches.clone(),
            };
            let mut plan = plan_operation(Group { world, volumes }, kind, &Pods::default());
            if let Ok(plan) = &mut plan {
                plan.excluded = (!excluded.is_empty()).then(|| excluded.join("; "));
            }
            if request.running(record).is_none() {
                plan = check_idle(record, application)
                    .and(check_recovered(world, record, volumes))
                    .and(plan);
            }
            let names = volumes
                .iter()
                .map(|assignment| assignment.volume.name())
                .collect();
            let mut item = Item::new(application, names, State::from_plan(plan));
            request.refresh(&mut item, record);
            items.push(item);
        }
    }
    items
}

/// While an application is down, its diverged copies may be its only working data.
fn check_recovered(
    world: World,
    record: &Record,
    volumes: &[&Assignment],
) -> Result<(), Diagnostic> {
    for assignment in volumes {
        let is_lost = assignment.lifecycle == Lifecycle::Bound
            && !Group {
                world,
                volumes: &[*assignment],
            }
            .is_primary_healthy();
        if is_lost || record.unready.is_some() {
            let volume = assignment.volume.name();
            return Err(diagnostic!(E_VOLUME_BATCH::not_recovered, volume));
        }
    }
    Ok(())
}

/// Returns why the node keeps its data of a volume. `branches` are its diverged copies.
fn obstacle(
    world: World,
    node: &str,
    assignment: &Assignment,
    branches: &BTreeSet<Branch>,
) -> Option<State> {
    let is_unreported = match world.peers.volume(node, assignment.id()) {
        Some(report) => {
            let is_known = |epoch: &Epoch| {
                let mut known = branches.iter().chain(&assignment.discarded);
                known.any(|branch| branch.node == node && branch.epoch == *epoch)
            };
            (report.assignment.primary == node && assignment.primary != node)
                || !report.diverged.iter().all(is_known)
        }
        // Only the node knows which excluded paths its copies have.
        None => {
            !branches.is_empty()
                && !world.peers.is_reachable(node)
                && world.view.cluster.nodes.contains_key(node)
                && !world.view.cluster.removed.contains(node)
        }
    };
    if is_unreported {
        return Some(State::Blocked(diagnostic!(
            E_VOLUME_BATCH::unreported,
            node
        )));
    }
    if assignment.primary == node {
        return None;
    }
    let paths = describe_branches(world.peers, assignment, |branch| {
        branches.contains(branch) || (branches.is_empty() && branch.node == node)
    })?;
    let volume = assignment.volume.name();
    let reason = diagnostic!(E_VOLUME_BATCH::left_behind, volume, paths);
    Some(if branches.is_empty() {
        State::Skipped(reason)
    } else {
        State::Blocked(reason)
    })
}
