//! The plan for all applications of a node or a home: targets, order and estimates.
//!
//! Commands, automatic failovers and predictions share it. Each application passes the checks of its
//! own operation, beside the room that the others take.

mod estimate;
mod planner;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use hepto_base::Timestamp;
use hepto_diagnostic::Diagnostic;
use hepto_kube::storage::{Scheduler, Workloads};

use self::planner::Planner;
use super::checks::{Group, by_primary};
use super::placement::World;
use super::replicas::may_fail_over;
use super::view::View;
use crate::model::{Assignment, Lifecycle, VolumeId};

/// What to plan.
#[derive(Debug, Clone, Copy)]
#[allow(missing_docs, reason = "the fields are the command's options")]
pub enum Goal<'a> {
    /// Starts a node's applications from their backups.
    Failover {
        from: &'a str,
        to: Option<&'a str>,
        force: bool,
    },
    /// Moves a node's applications with nothing lost.
    Move { from: &'a str, to: Option<&'a str> },
    /// Moves these volumes, each with its application's others on the same node.
    Failback {
        to: &'a str,
        volumes: &'a BTreeSet<VolumeId>,
    },
    /// Fails over all volumes whose primaries are unhealthy. The caller checks that each may start.
    Outage,
    /// Predicts the failovers after the loss of this node's home.
    HomeLoss { node: &'a str },
}

/// The volumes of one operation.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Item {
    /// The namespace.
    pub application: String,
    /// Their node.
    pub primary: String,
    /// Their names. Never empty.
    pub volumes: Vec<String>,
    /// The highest of the application's pods with claims.
    pub priority: i32,
    /// In their newest backups.
    pub bytes: u64,
    /// What happens to them.
    pub outcome: Outcome,
}

/// What a plan does with an [`Item`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Outcome {
    /// Its operation can start.
    Planned(Target),
    /// Its move or failover has started.
    InProgress(Target),
    /// Other instances of its database survive, so it needs no target.
    Replica,
    /// Only the load of the nodes prevents it.
    NoRoom(Diagnostic),
    /// Something else prevents it.
    Blocked(Diagnostic),
}

/// Where and when an application runs again.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Target {
    /// The new primary.
    pub node: String,
    /// From the start of the plan, including the wait for other applications.
    pub estimate: Duration,
    /// For a failover: later writes are given up.
    pub data_time: Option<Timestamp>,
    /// The other nodes that could take it, best first, each with its estimate.
    pub alternatives: Vec<(String, Duration)>,
}

impl Item {
    /// Returns its target, if it has one.
    pub fn target(&self) -> Option<&Target> {
        match &self.outcome {
            Outcome::Planned(target) | Outcome::InProgress(target) => Some(target),
            Outcome::Replica | Outcome::NoRoom(_) | Outcome::Blocked(_) => None,
        }
    }
}

impl Goal<'_> {
    fn is_move(self) -> bool {
        matches!(self, Goal::Move { .. } | Goal::Failback { .. })
    }

    fn includes(self, group: Group) -> bool {
        let primary = group.primary();
        match self {
            Goal::Failover { from, .. } | Goal::Move { from, .. } => primary == from,
            Goal::Failback { to, volumes } => {
                primary != to && group.volumes.iter().any(|own| volumes.contains(&own.id()))
            }
            Goal::Outage => {
                group.world.peers.is_polled_since(primary, Duration::ZERO)
                    && !group.is_primary_healthy()
            }
            Goal::HomeLoss { node } => group.world.view.is_same_home(node, primary),
        }
    }

    /// Returns whether the node's pods without claims need other nodes too.
    fn empties(self, world: World, name: &str) -> bool {
        match self {
            Goal::Move { from, .. } => name == from,
            Goal::Failback { .. } => false,
            Goal::Failover { .. } | Goal::Outage => world.peers.is_failing(name),
            Goal::HomeLoss { node } => world.view.is_same_home(node, name),
        }
    }

    fn needs_target(self, world: World, volume: VolumeId) -> bool {
        match self {
            Goal::Move { .. } | Goal::Failback { .. } => true,
            Goal::Failover { .. } | Goal::Outage => may_fail_over(world, volume),
            Goal::HomeLoss { .. } => needs_backup(world.view, volume),
        }
    }
}

/// Returns the claims that have an assignment and are not excluded, grouped by primary.
pub fn parts<'a>(world: World<'a>, application: &str) -> Vec<Vec<&'a Assignment>> {
    let record = world.view.records.get(application).into_iter();
    let included = record
        .flat_map(|record| record.assignments())
        .filter(|volume| {
            volume.lifecycle == Lifecycle::Bound
                && volume.interval.is_some()
                && volume.volume.claim().is_some()
        });
    by_primary(included).into_values().collect()
}

/// Returns whether the volume would come back from its backup after the loss of its home.
pub(super) fn needs_backup(view: &View, id: VolumeId) -> bool {
    let member = view.member(id);
    member.is_none_or(|member| member.successors().is_empty() && member.upstream().is_none())
}

/// Returns the plan in the order of execution: by priority, then smallest first. The pods of a
/// namespace that `workloads` lacks are taken from `scheduler`.
pub fn plan(
    world: World,
    goal: Goal,
    scheduler: &Scheduler,
    workloads: &BTreeMap<String, Workloads>,
) -> Vec<Item> {
    plan_selected(world, goal, scheduler, workloads, &|_| true)
}

/// Like [`plan`], for some applications. The others take no room.
pub fn plan_selected(
    world: World,
    goal: Goal,
    scheduler: &Scheduler,
    workloads: &BTreeMap<String, Workloads>,
    is_selected: &dyn Fn(&str) -> bool,
) -> Vec<Item> {
    let mut selected = Vec::new();
    for application in world.view.records.keys().filter(|name| is_selected(name)) {
        for volumes in &parts(world, application) {
            if goal.includes(Group { world, volumes }) {
                let (restored, replicas): (Vec<&Assignment>, Vec<&Assignment>) = volumes
                    .iter()
                    .copied()
                    .partition(|volume| goal.needs_target(world, volume.id()));
                selected.extend([restored, replicas]);
            }
        }
    }
    selected.retain(|volumes| !volumes.is_empty());
    let groups = selected.iter().map(|volumes| Group { world, volumes });
    Planner::new(world, goal, scheduler, workloads).plan(groups)
}
