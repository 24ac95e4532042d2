//! Whether an application can recover from the loss of a home: where, how fast, or why not.
//!
//! [`evacuation::plan`] decides, as it does for the failovers. This module adds what is only reported.

mod databases;
#[cfg(test)]
mod tests;

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::time::Duration;

use hepto_diagnostic::{Code, Diagnostic, diagnostic};
use hepto_kube::storage::{Scheduler, Workloads};
use serde::{Deserialize, Serialize};

use super::checks::{Affinity, Group, Pods};
pub use super::evacuation::parts;
use super::evacuation::{self, Goal, Item, Outcome};
use super::placement::World;
use super::{architecture, exclusions, images, objects};
use crate::model::OperationKind;
use crate::model::rehearsal::LastRehearsal;

/// In one message.
const MAX_NAMES: usize = 8;

/// How one application would recover.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Recovery {
    /// The namespace.
    pub application: String,
    /// One for each primary. Never empty.
    pub parts: Vec<Part>,
    /// What a recovery would lack or need.
    pub warnings: Vec<Diagnostic>,
    /// The obstacles and warnings that `status` does not report otherwise.
    pub problems: Vec<Diagnostic>,
    /// From the namespace's annotation.
    pub rehearsal: Option<LastRehearsal>,
}

/// The volumes of an application that fail over together.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Part {
    /// Their node.
    pub primary: String,
    /// Their names.
    pub volumes: Vec<String>,
    /// The nodes in other homes that could take over, best first, each with the estimated time.
    pub targets: Result<Vec<(String, Duration)>, Diagnostic>,
    /// The targets run other instances of the same database, so no backup is needed.
    #[serde(default)]
    pub is_replicated: bool,
    /// A backup node is offline, or is lost with the primary's home.
    #[serde(default)]
    pub needs_force: bool,
    /// No automatic failover would start, even if it is enabled and has a target.
    #[serde(default)]
    pub needs_command: bool,
}

/// Assesses the applications in `workloads`. Those of one home share the room in the others.
pub fn assess_all(
    world: World,
    scheduler: &Scheduler,
    workloads: &BTreeMap<String, Workloads>,
) -> Vec<Recovery> {
    let mut homes: Vec<&str> = Vec::new();
    for volume in world.view.assignments() {
        if !homes
            .iter()
            .any(|node| world.view.is_same_home(node, &volume.primary))
        {
            homes.push(&volume.primary);
        }
    }
    let mut items = Vec::new();
    let mut shortages = Vec::new();
    let is_selected = |name: &str| workloads.contains_key(name);
    for node in homes {
        let plan = evacuation::plan_selected(
            world,
            Goal::HomeLoss { node },
            scheduler,
            workloads,
            &is_selected,
        );
        shortages.extend(shortage(&plan));
        items.extend(plan);
    }
    let mut pods = Pods {
        scheduler: scheduler.clone(),
        ..Pods::default()
    };
    let mut all = Vec::new();
    for (application, own) in workloads {
        pods.workloads.clone_from(own);
        if let Some(mut recovery) = describe(world, application, &pods, &items) {
            let own = shortages.extract_if(.., |(first, _)| *first == *application);
            recovery.problems.extend(own.map(|(_, problem)| problem));
            all.push(recovery);
        }
    }
    all
}

/// Assesses one application, as if no other needed room. Returns `None` if it has no [`parts`].
pub fn assess(world: World, application: &str, pods: &Pods) -> Option<Recovery> {
    let workloads = BTreeMap::from([(application.to_owned(), pods.workloads.clone())]);
    assess_all(world, &pods.scheduler, &workloads).pop()
}

/// Returns one problem for all applications of a plan that lack room, with the first of them.
fn shortage(plan: &[Item]) -> Option<(String, Diagnostic)> {
    let lacking: BTreeMap<&str, &str> = plan
        .iter()
        .filter(|item| matches!(item.outcome, Outcome::NoRoom(_)))
        .map(|item| (item.application.as_str(), item.primary.as_str()))
        .collect();
    let (&first, &node) = lacking.first_key_value()?;
    let names: Vec<_> = lacking.keys().copied().take(MAX_NAMES).collect();
    let mut applications = names.join(", ");
    if lacking.len() > MAX_NAMES {
        applications += &format!(" (+{})", lacking.len() - MAX_NAMES);
    }
    Some((
        first.into(),
        diagnostic!(W_VOLUME_CAPACITY, node, applications, application = first),
    ))
}

/// `items` are the plans for the loss of each home.
fn describe(world: World, application: &str, pods: &Pods, items: &[Item]) -> Option<Recovery> {
    let view = world.view;
    let record = world.view.records.get(application)?;
    let mut problems: Vec<_> = split(world, application, pods).into_iter().collect();
    problems.extend(objects::problems(world, application));
    problems.extend(images::problems(world, application));
    let parts = parts(world, application);
    for volumes in &parts {
        problems.extend(databases::problems(Group { world, volumes }, pods));
        problems.extend(architecture::replica_problems(view, volumes));
    }
    let mut recovery = Recovery {
        application: application.into(),
        parts: Vec::new(),
        warnings: [
            world.restriction_problems(application),
            problems.clone(),
            record.problems(application),
        ]
        .concat(),
        problems,
        rehearsal: view
            .cluster
            .namespaces
            .get(application)
            .and_then(LastRehearsal::parse),
    };
    for mut volumes in parts {
        recovery.parts.extend(databases::parts(Group {
            world,
            volumes: &volumes,
        }));
        volumes.retain(|volume| evacuation::needs_backup(view, volume.id()));
        if volumes.is_empty() {
            continue;
        }
        let group = Group {
            world,
            volumes: &volumes,
        };
        let node = group.primary();
        let names: Vec<_> = volumes
            .iter()
            .map(|assignment| assignment.volume.name())
            .collect();
        let is_local = volumes.iter().any(|volume| volume.has_only_local_backups());
        let item = items
            .iter()
            .find(|item| item.primary == node && item.volumes == names)?;
        let result = match &item.outcome {
            _ if is_local => Err(diagnostic!(W_VOLUME_NO_SPACE, volumes = names.join(", "))),
            Outcome::Planned(target) | Outcome::InProgress(target) => {
                let mut targets = vec![(target.node.clone(), target.estimate)];
                targets.extend_from_slice(&target.alternatives);
                Ok(targets)
            }
            Outcome::NoRoom(error) | Outcome::Blocked(error) => Err(error.clone()),
            Outcome::Replica => continue,
        };
        match &result {
            Ok(targets) => {
                let problems = architecture::failover_problems(view, &volumes, &targets[0].0);
                recovery.warnings.extend_from_slice(&problems);
                recovery.problems.extend(problems);
                recovery.warnings.extend(caveats(group, pods));
            }
            // The status of the volumes has the same warning.
            Err(_) if is_local => {}
            // The home has one warning for all of these.
            Err(_) if matches!(item.outcome, Outcome::NoRoom(_)) => {}
            // A missing backup and a blocked automatic failover have warnings of their own.
            Err(error) if group.has_backups() && record.failover_problems.is_empty() => {
                let cause = error.message();
                let fix = error.fix_or_default();
                recovery.problems.push(
                    diagnostic!(W_VOLUME_RECOVERY::blocked, application, node, cause, fix)
                        .with_cause(error),
                );
            }
            Err(_) => {}
        }
        let needs_force = missing_backup_node(group).is_some();
        // The other problems leave no target, or let the failover start.
        let mut codes = record.failover_problems.iter().map(Diagnostic::code);
        let needs_command = needs_force || codes.any(|code| code == Code::W_VOLUME_FAILOVER);
        recovery.parts.push(Part {
            primary: node.into(),
            volumes: names,
            targets: result,
            is_replicated: false,
            needs_force,
            needs_command,
        });
    }
    recovery.warnings.dedup();
    (!recovery.parts.is_empty()).then_some(recovery)
}

/// Reports a backup node that would not respond after the loss of the primary's home.
fn missing_backup_node(group: Group) -> Option<Diagnostic> {
    let primary = group.primary();
    for node in group.remote_backup_nodes() {
        if !group.world.peers.is_reachable(node) {
            return Some(diagnostic!(W_VOLUME_RECOVERY::backup_node, node));
        }
        if group.world.view.is_same_home(node, primary) {
            return Some(diagnostic!(W_VOLUME_RECOVERY::same_home, node, primary));
        }
    }
    None
}

fn caveats(group: Group, pods: &Pods) -> Vec<Diagnostic> {
    let node = group.primary();
    let caveats = [
        holds_quorum(group).then(|| diagnostic!(W_VOLUME_RECOVERY::control_plane, node)),
        excluded_volume(group).map(|volume| diagnostic!(W_VOLUME_RECOVERY::excluded, volume, node)),
        exclusions::describe(group.world, group.volumes.iter().copied())
            .map(|paths| diagnostic!(W_VOLUME_RECOVERY::excluded_paths, paths)),
        missing_backup_node(group),
    ];
    let mut caveats: Vec<_> = caveats.into_iter().flatten().collect();
    for data in group.uncovered(pods) {
        let volume = data.name;
        if data.is_external {
            caveats.push(diagnostic!(W_VOLUME_RECOVERY::external, volume));
        } else if data.node.as_deref() == Some(node) {
            caveats.push(diagnostic!(W_VOLUME_RECOVERY::uncovered, volume, node));
        }
    }
    caveats
}

/// Returns whether the control plane goes offline with the primary's home.
pub fn holds_quorum(group: Group) -> bool {
    let view = group.world.view;
    let masters = view.cluster.nodes.iter().filter(|(_, node)| node.is_master);
    let (lost, left): (Vec<_>, Vec<_>) =
        masters.partition(|(name, _)| view.is_same_home(name, group.primary()));
    !lost.is_empty() && lost.len() >= left.len()
}

/// Returns the name of a volume that a failover would leave on the primary.
pub fn excluded_volume(group: Group) -> Option<String> {
    let mut excluded = group
        .others()
        .filter(|found| found.policy.interval.is_none());
    Some(
        excluded
            .find(|found| found.node.as_deref() == Some(group.primary()))?
            .volume
            .name(),
    )
}

/// Reports volumes that belong together but are on several nodes, with the moves that reunite them.
pub fn split(world: World, application: &str, pods: &Pods) -> Option<Diagnostic> {
    let parts = parts(world, application);
    let has = |group: &Group, affinity| group.has_volume(group.primary(), affinity, pods);
    let groups = parts.iter().map(|volumes| Group { world, volumes });
    let groups: Vec<_> = groups
        .filter(|group| has(group, Affinity::Together))
        .collect();
    if groups.len() < 2 {
        return None;
    }
    let nodes = groups
        .iter()
        .map(Group::primary)
        .collect::<Vec<_>>()
        .join(", ");
    let options = groups.iter().filter_map(|target| {
        let to = target.primary();
        let moved = groups.iter().filter(|group| group.primary() != to);
        // A move takes all of the namespace's volumes on a node.
        if moved.clone().any(|group| has(group, Affinity::Apart)) {
            return None;
        }
        let kind = OperationKind::Move { to: to.into() };
        let error = moved
            .clone()
            .find_map(|group| group.check(&kind, pods).err());
        let commands = moved.map(|group| {
            format!(
                "hepto-node volume move {} {to}",
                group.volumes[0].volume.name()
            )
        });
        let rank = (
            error.is_some(),
            !world.view.allows_backups(application, to),
            // In whole GiB: less is quick to move.
            Reverse(world.size(target.volumes) >> 30),
            holds_quorum(*target),
        );
        Some((rank, commands.collect::<Vec<_>>().join(" && "), error))
    });
    Some(match options.min_by_key(|(rank, ..)| *rank) {
        Some((_, command, None)) => {
            diagnostic!(W_VOLUME_SPLIT::movable, application, nodes, command)
        }
        Some((_, command, Some(error))) => {
            diagnostic!(
                W_VOLUME_SPLIT::blocked,
                application,
                nodes,
                command,
                cause = error.message()
            )
        }
        None => diagnostic!(W_VOLUME_SPLIT::replicas, application, nodes),
    })
}
