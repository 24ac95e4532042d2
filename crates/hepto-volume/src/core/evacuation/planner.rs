//! Assigns the targets of a plan, one application after another.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use hepto_base::Timestamp;
use hepto_diagnostic::{Diagnostic, diagnostic};
use hepto_kube::storage::{Scheduler, Workloads};

use super::estimate::Transfer;
use super::{Goal, Item, Outcome, Target};
use crate::core::checks::{Candidates, Capacity, Group, Pods, destination};
use crate::core::placement::World;
use crate::model::OperationKind;

/// Small applications that are spread out may leave no node with room for a large one. Each retry
/// starts with those that did not fit.
const MAX_RETRIES: usize = 2;
/// Sizes are compared by powers of two, and all below this one are equal.
const MIN_SIZE_CLASS_BYTES: u64 = 64 << 20;

pub struct Planner<'a> {
    goal: Goal<'a>,
    /// Before the plan.
    capacity: Capacity,
    workloads: BTreeMap<String, Workloads>,
    /// Those of the current application.
    pods: Pods,
}

#[derive(Clone)]
struct Candidate<'a> {
    group: Group<'a>,
    application: String,
    priority: i32,
    bytes: u64,
    /// An automatic failover does not leave its room to one that nobody may start.
    is_manual: bool,
    /// Its possible targets, best first, or the outcome without any.
    nodes: Result<Vec<&'a str>, Box<Outcome>>,
}

impl Candidate<'_> {
    fn rank(&self) -> (Reverse<i32>, bool) {
        (Reverse(self.priority), self.is_manual)
    }

    fn lacks_room(&self) -> bool {
        self.nodes
            .as_ref()
            .is_err_and(|outcome| matches!(**outcome, Outcome::NoRoom(_)))
    }
}

/// Returns the importance of each candidate that lacks room, highest first. Less is better.
fn shortfall(candidates: &[Candidate]) -> Vec<(i32, bool)> {
    let lacking = candidates.iter().filter(|candidate| candidate.lacks_room());
    lacking
        .map(|candidate| (candidate.priority, !candidate.is_manual))
        .collect()
}

/// Returns the node to which a move or a failover is taking the volumes.
fn current_target(group: Group<'_>) -> Option<&str> {
    let operation = group.operation()?;
    let relocates = matches!(
        operation.kind,
        OperationKind::Move { .. } | OperationKind::Failover { .. }
    );
    let node = destination(operation, group.volumes[0])?;
    (relocates && node != group.primary()).then_some(node)
}

impl<'a> Planner<'a> {
    pub fn new(
        world: World,
        goal: Goal<'a>,
        scheduler: &Scheduler,
        known: &BTreeMap<String, Workloads>,
    ) -> Planner<'a> {
        let mut workloads = known.clone();
        for (namespace, pod) in scheduler.namespaced_pods() {
            if !known.contains_key(namespace) {
                workloads
                    .entry(namespace.into())
                    .or_default()
                    .pods
                    .push(pod);
            }
        }
        let nodes = world.view.cluster.nodes.keys().map(String::as_str);
        let emptied: BTreeSet<_> = nodes.filter(|node| goal.empties(world, node)).collect();
        let mut capacity = Capacity::new(world, scheduler, None);
        capacity.reschedule_stateless(world.view, scheduler, &emptied);
        let pods = Pods {
            scheduler: scheduler.clone(),
            ..Pods::default()
        };
        Planner {
            goal,
            capacity,
            workloads,
            pods,
        }
    }

    pub fn plan(mut self, groups: impl Iterator<Item = Group<'a>>) -> Vec<Item> {
        let mut attempt: Vec<_> = groups.map(|group| self.candidate(group)).collect();
        // The sizes change with every backup, which must not reshuffle the targets.
        attempt.sort_by_key(|candidate| {
            (
                candidate.rank(),
                (candidate.bytes / MIN_SIZE_CLASS_BYTES).checked_ilog2(),
            )
        });
        self.assign(&mut attempt);
        let mut best = attempt.clone();
        for _ in 0..MAX_RETRIES {
            if shortfall(&best).is_empty() {
                break;
            }
            attempt.sort_by_key(|candidate| (candidate.rank(), !candidate.lacks_room()));
            self.assign(&mut attempt);
            if shortfall(&attempt) < shortfall(&best) {
                best.clone_from(&attempt);
            }
        }
        best.sort_by_cached_key(|candidate| {
            (
                Reverse(candidate.priority),
                candidate.bytes,
                candidate.application.clone(),
            )
        });
        self.schedule(best)
    }

    fn candidate(&self, group: Group<'a>) -> Candidate<'a> {
        let application = group.volumes[0].volume.application();
        Candidate {
            group,
            priority: self.pods.scheduler.priority(&application),
            application,
            bytes: group.world.size(group.volumes),
            is_manual: self.goal.is_move() || group.volumes[0].failover_delay.is_none(),
            nodes: Ok(Vec::new()),
        }
    }

    fn assign(&mut self, candidates: &mut [Candidate<'a>]) {
        let mut capacity = self.capacity.clone();
        for candidate in candidates {
            self.pods.workloads = self
                .workloads
                .get(&candidate.application)
                .cloned()
                .unwrap_or_default();
            candidate.nodes = self.place(candidate.group, &mut capacity);
        }
    }

    fn place(
        &self,
        group: Group<'a>,
        capacity: &mut Capacity,
    ) -> Result<Vec<&'a str>, Box<Outcome>> {
        if let Some(node) = current_target(group) {
            if !matches!(self.goal, Goal::HomeLoss { .. }) {
                return Ok(vec![node]);
            }
            // It has its room, but the loss would end a move.
            let nodes = self.targets(group, &Capacity::default());
            return nodes.map_err(|error| Box::new(Outcome::Blocked(error)));
        }
        if !self.goal.needs_target(group.world, group.volumes[0].id()) {
            return Err(Box::new(Outcome::Replica));
        }
        let nodes = self.targets(group, capacity).map_err(|error| {
            Box::new(match self.targets(group, &Capacity::default()) {
                Ok(_) => Outcome::NoRoom(error),
                Err(_) => Outcome::Blocked(error),
            })
        })?;
        capacity.reserve(group, nodes[0]);
        Ok(nodes)
    }

    fn targets(&self, group: Group<'a>, capacity: &Capacity) -> Result<Vec<&'a str>, Diagnostic> {
        let to = match self.goal {
            Goal::Failover { to, .. } | Goal::Move { to, .. } => to,
            Goal::Failback { to, .. } => Some(to),
            Goal::Outage | Goal::HomeLoss { .. } => None,
        };
        if let Some(name) = to
            && !group.world.view.cluster.nodes.contains_key(name)
        {
            return Err(diagnostic!(E_VOLUME_UNKNOWN::node, name));
        }
        let candidates = match self.goal {
            Goal::Move { .. } | Goal::Failback { .. } => {
                return group.move_targets(to, &self.pods, capacity);
            }
            Goal::Failover { force, .. } => {
                group.check_failover(force)?;
                to.map_or(Candidates::Allowed, Candidates::Node)
            }
            Goal::Outage => Candidates::Allowed,
            Goal::HomeLoss { .. } => Candidates::OtherHomes,
        };
        let (nodes, _) =
            group.recovery_within(candidates, self.is_forced(), &self.pods, capacity)?;
        if self.is_forced() {
            // Only the command for one application overloads a node, after a warning.
            capacity.check(
                group,
                &group.without_replaced_instances(&self.pods),
                nodes[0],
            )?;
        }
        Ok(nodes)
    }

    fn is_forced(&self) -> bool {
        matches!(self.goal, Goal::Failover { force: true, .. })
    }

    /// Adds the estimates to candidates in the order of execution.
    fn schedule(&self, candidates: Vec<Candidate>) -> Vec<Item> {
        let transfer = |group: Group, node: &str| {
            let points = group.best_capture(Some(node), self.is_forced() || self.goal.is_move());
            Transfer::new(group, &points.unwrap_or_default(), node)
        };
        let transfers: Vec<_> = candidates
            .iter()
            .map(|candidate| Some(transfer(candidate.group, candidate.nodes.as_ref().ok()?[0])))
            .collect();
        let mut items = Vec::new();
        for (index, candidate) in candidates.into_iter().enumerate() {
            let group = candidate.group;
            let ahead: Vec<_> = transfers[..index].iter().flatten().collect();
            let behind: Vec<_> = transfers[index + 1..].iter().flatten().collect();
            let estimate = |node: &str| transfer(group, node).estimate(&ahead, &behind);
            let outcome = match candidate.nodes {
                Ok(nodes) => {
                    let target = Target {
                        node: nodes[0].into(),
                        estimate: estimate(nodes[0]),
                        data_time: self.data_time(group, nodes[0]),
                        alternatives: nodes[1..]
                            .iter()
                            .map(|&node| (node.into(), estimate(node)))
                            .collect(),
                    };
                    if current_target(group).is_some() {
                        Outcome::InProgress(target)
                    } else {
                        Outcome::Planned(target)
                    }
                }
                Err(outcome) => *outcome,
            };
            items.push(Item {
                application: candidate.application,
                primary: group.primary().into(),
                volumes: group.volumes.iter().map(|own| own.volume.name()).collect(),
                priority: candidate.priority,
                bytes: candidate.bytes,
                outcome,
            });
        }
        items
    }

    fn data_time(&self, group: Group, node: &str) -> Option<Timestamp> {
        if self.goal.is_move() {
            return None;
        }
        let points = group.best_capture(Some(node), self.is_forced()).ok()?;
        points
            .values()
            .map(|(_, snapshot)| snapshot.data_time())
            .min()
    }
}
