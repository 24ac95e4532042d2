//! Turns the plan of `core::evacuation` into failovers or moves, and adds what that leaves out.

use std::collections::{BTreeMap, BTreeSet};

use hepto_diagnostic::diagnostic;
use hepto_kube::storage::{Scheduler, Workloads};

use super::{Action, Item, Request, State, unready, volumes_of};
use crate::command::{Command, planning};
use crate::core::checks::{Group, Pods};
use crate::core::evacuation::{self, Goal, Outcome};
use crate::core::placement::World;
use crate::model::{Assignment, Lifecycle, Record, VolumeId};

pub(super) fn plan(
    world: World,
    request: &Request,
    scheduler: &Scheduler,
    workloads: &BTreeMap<String, Workloads>,
) -> Vec<Item> {
    let mut concerned = BTreeSet::new();
    for record in world.view.records.values() {
        let volumes = record
            .assignments()
            .filter(|volume| request.concerns(record, volume));
        concerned.extend(volumes.map(Assignment::id));
    }
    let node = request.node.as_str();
    let goal = match &request.action {
        Action::Failover { to, force } => Goal::Failover {
            from: node,
            to: to.as_deref(),
            force: *force,
        },
        Action::Move { to } => Goal::Move {
            from: node,
            to: to.as_deref(),
        },
        _ => Goal::Failback {
            to: node,
            volumes: &concerned,
        },
    };
    let is_selected = |name: &str| !request.except.contains(name);
    let placements = evacuation::plan_selected(world, goal, scheduler, workloads, &is_selected);

    let mut pods = Pods {
        scheduler: scheduler.clone(),
        ..Pods::default()
    };
    let mut items = Vec::new();
    for placement in &placements {
        pods.workloads = workloads
            .get(&placement.application)
            .cloned()
            .unwrap_or_default();
        items.push(convert(world, request, placement, &pods));
    }
    for (application, record) in &world.view.records {
        if let Some(item) = unfinished(request, application, record)
            && !items.iter().any(|other| other.state == item.state)
        {
            items.push(item);
        }
    }
    let stranded = stranded(world, request, &concerned, &items);
    items.extend(stranded);
    items
}

fn convert(world: World, request: &Request, placement: &evacuation::Item, pods: &Pods) -> Item {
    let record = &world.view.records[&placement.application];
    let volumes: &Vec<_> = &record
        .assignments()
        .filter(|volume| {
            volume.lifecycle == Lifecycle::Bound
                && placement.volumes.contains(&volume.volume.name())
        })
        .collect();
    let group = Group { world, volumes };
    let running = request.running(record).filter(|operation| {
        volumes
            .iter()
            .any(|volume| operation.volumes.contains(&volume.id()))
    });
    let state = match (running, &placement.outcome) {
        (Some(operation), _) => State::Running(operation.id),
        (_, Outcome::Replica) => replicas(group),
        (_, Outcome::Blocked(_)) if is_intact(group, request) => {
            State::Skipped(diagnostic!(E_VOLUME_BATCH::intact, node = request.node))
        }
        (_, Outcome::NoRoom(error) | Outcome::Blocked(error)) => State::Blocked(error.clone()),
        (_, Outcome::Planned(target) | Outcome::InProgress(target)) => {
            let name = placement.volumes[0].clone();
            let to = target.node.clone();
            let command = match request.action {
                Action::Failover { force, .. } => Command::Failover {
                    name,
                    to: Some(to),
                    force,
                },
                _ => Command::Move { name, to },
            };
            let mut plan = planning::plan(world, &command, pods);
            if let Ok(plan) = &mut plan {
                plan.is_temporary = matches!(request.action, Action::Move { .. });
            }
            State::from_plan(plan)
        }
    };
    let mut item = Item::new(&placement.application, placement.volumes.clone(), state);
    if item.state.is_pending()
        && let Some(target) = placement.target()
    {
        item.target = Some(target.node.clone());
        item.data_time = target.data_time;
        item.estimate = Some(target.estimate);
    }
    if let State::Planned(plan) = &item.state {
        item.data_time = plan.backup_times.map(|(oldest, _)| oldest);
        let newcomers = volumes
            .iter()
            .filter(|volume| !request.concerns(record, volume));
        item.newcomers = newcomers
            .map(|assignment| assignment.volume.name())
            .collect();
    }
    item
}

/// Returns whether a failover is about a failed disk that these volumes do not use.
fn is_intact(group: Group, request: &Request) -> bool {
    let report = group.world.peers.report(&request.node);
    matches!(request.action, Action::Failover { force: false, .. })
        && report.is_some_and(|report| !report.disk_failures.is_empty())
        && group.is_primary_healthy()
}

/// A database continues on its other instances. Replacing one deletes its claim, so a person must name it.
fn replicas(group: Group) -> State {
    for member in group.members() {
        let mut siblings = member.siblings().into_iter();
        if !siblings.any(|other| other.is_alive(group.world) && !other.is_stale_replica())
            && let Err(error) = member.check_failover(group.world)
        {
            return State::Blocked(error);
        }
    }
    let volume = group.volumes[0].volume.name();
    State::Skipped(diagnostic!(E_VOLUME_BATCH::replica, volume))
}

/// Returns what an earlier run has left unfinished, even if the volumes have their new primary.
fn unfinished(request: &Request, application: &str, record: &Record) -> Option<Item> {
    if let Some(operation) = request.running(record) {
        let names = volumes_of(record, operation).map(|assignment| assignment.volume.name());
        return Some(Item {
            target: operation
                .kind
                .nodes()
                .first()
                .map(|node| (*node).to_owned()),
            ..Item::new(application, names.collect(), State::Running(operation.id))
        });
    }
    if record.unready.as_ref()?.operation != request.action.name() {
        return None;
    }
    let displaced = record
        .assignments()
        .filter(|volume| record.is_displaced_from(volume.id(), &request.node));
    let names: Vec<_> = displaced
        .map(|assignment| assignment.volume.name())
        .collect();
    let state = State::Failed(unready(record, application)?);
    (!names.is_empty()).then(|| Item::new(application, names, state))
}

/// Returns the claims that no operation can take, because they have no backups.
fn stranded(
    world: World,
    request: &Request,
    concerned: &BTreeSet<VolumeId>,
    items: &[Item],
) -> Vec<Item> {
    let view = world.view;
    let mut stranded = Vec::new();
    for (id, found) in &view.found {
        let (Some(node), Some(_)) = (&found.node, found.volume.claim()) else {
            continue;
        };
        let application = found.volume.application();
        let volume = found.volume.name();
        let is_meant = match request.action {
            Action::Failback => concerned.contains(id),
            _ => *node == request.node,
        };
        if !is_meant
            || view.unreadable.contains(&application)
            || items.iter().any(|item| item.volumes.contains(&volume))
        {
            continue;
        }
        let error = match found.policy.interval {
            Some(_) => diagnostic!(E_VOLUME_REFUSED::no_backup_node, volume),
            None => diagnostic!(E_VOLUME_BATCH::excluded, node),
        };
        // A cache or a replica is excluded on purpose, and the application has data elsewhere.
        let mut others = view.found_in(&application);
        let is_dispensable = found.policy.interval.is_none()
            && others.any(|other| other.policy.interval.is_some() || other.node != found.node);
        let state = if is_dispensable {
            State::Skipped(error)
        } else {
            State::Blocked(error)
        };
        stranded.push(Item::new(&application, vec![volume], state));
    }
    stranded.sort_by(|one, other| one.volumes.cmp(&other.volumes));
    stranded
}
