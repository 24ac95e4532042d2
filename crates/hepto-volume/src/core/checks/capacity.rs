//! Adds up what each node must hold once the operations in progress and the planned ones are done.
//!
//! On each node, a namespace takes the larger of its pods' requests and their measured usage.

use std::collections::{BTreeMap, BTreeSet};

use hepto_diagnostic::{Diagnostic, diagnostic};
use hepto_kube::storage::{Demand, Resources, Scheduler};

use super::in_progress::{destination, is_admitted, unwritten_bytes};
use super::{Group, Pods};
use crate::core::placement::World;
use crate::core::view::View;
use crate::model::{Assignment, Lifecycle, Operation, OperationKind};

/// The share of the only master's allocatable resources that pods may really use.
const MAX_MASTER_USAGE_PERCENT: u64 = 90;
/// What each application that is about to start adds to a node's score. A full node has 1000.
const ARRIVAL_SCORE: u64 = 50;
/// The same for one that runs there, however little it uses.
const RESIDENT_SCORE: u64 = 10;
const ONLY_MASTER_SCORE: u64 = 75;

/// The load of all nodes. The default has room for anything.
#[derive(Debug, Clone, Default)]
pub struct Capacity {
    nodes: BTreeMap<String, Node>,
    /// By namespace.
    pods: BTreeMap<String, Vec<Demand>>,
    /// The future node of each pod that follows its volumes, by UID.
    relocated: BTreeMap<String, String>,
    only_master: Option<String>,
}

#[derive(Debug, Clone, Default)]
struct Node {
    allocatable: Option<Resources>,
    /// By namespace.
    usage: BTreeMap<String, Resources>,
    residents: BTreeSet<String>,
    arrivals: BTreeSet<String>,
    /// The usage of the pods that operations have stopped, and that do not exist again yet.
    stopped: Resources,
    incoming: Incoming,
}

/// The bytes that operations have yet to write to a node.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Incoming {
    pub main: u64,
    pub bulk: u64,
}

/// Sums over one node.
#[derive(Default)]
struct Load {
    needed: Resources,
    used: Resources,
    /// The requests of the pods that the scheduler would evict for the new ones.
    preemptible: Resources,
}

fn only_master(view: &View) -> Option<String> {
    let mut masters = view.cluster.nodes.iter().filter(|(_, node)| node.is_master);
    let (first, _) = masters.next()?;
    masters.next().is_none().then(|| first.clone())
}

impl Capacity {
    /// Counts the operations in progress, except that of the application `own`.
    pub fn new(world: World, scheduler: &Scheduler, own: Option<&str>) -> Capacity {
        let view = world.view;
        let mut capacity = Capacity {
            pods: scheduler.demands(),
            only_master: only_master(view),
            ..Capacity::default()
        };
        for (name, allocatable) in scheduler.allocatable() {
            let node = capacity.node(&name);
            node.allocatable = Some(allocatable);
            if let Some(report) = world.peers.report(&name) {
                node.usage.clone_from(&report.usage);
            }
        }
        // Two operations that wait for admission must not refuse each other.
        let is_submitted = own
            .and_then(|name| view.records.get(name))
            .is_some_and(|record| record.operation.is_some());
        for (application, record) in &view.records {
            for entry in record.volumes.values() {
                let volume = &entry.assignment;
                if volume.lifecycle == Lifecycle::Bound && world.peers.has_directory(volume) {
                    let node = capacity.node(&volume.primary);
                    node.residents.insert(application.clone());
                    // Just after an operation, the report does not show the pods yet.
                    let usage = node.usage.entry(application.clone()).or_default();
                    *usage = usage.max(entry.usage);
                }
            }
            if let Some(operation) = &record.operation
                && own != Some(application.as_str())
                && (!is_submitted || is_admitted(operation))
            {
                capacity.add_operation(world, operation, record.assignments());
            }
        }
        capacity
    }

    fn add_operation<'a>(
        &mut self,
        world: World,
        operation: &'a Operation,
        volumes: impl Iterator<Item = &'a Assignment>,
    ) {
        let mut targets = BTreeMap::<&str, Vec<&Assignment>>::new();
        for volume in volumes {
            if let Some(node) = destination(operation, volume) {
                self.add_bytes(
                    node,
                    volume,
                    unwritten_bytes(world, operation, volume, node),
                );
                targets.entry(node).or_default().push(volume);
            }
        }
        // No pod follows a copy.
        if !matches!(
            operation.kind,
            OperationKind::RestoreInto { .. } | OperationKind::RestoreClaims { .. }
        ) {
            for (node, volumes) in &targets {
                let group = Group { world, volumes };
                self.add_pods(group, node);
                if !operation.expected.is_empty() && self.users(group).is_empty() {
                    self.node(node).stopped += group.usage();
                }
            }
        }
    }

    /// Reserves room for a planned move or failover.
    pub fn reserve(&mut self, group: Group, node: &str) {
        for &volume in group.volumes {
            self.add_bytes(
                node,
                volume,
                group.world.size_beyond_standby(node, &[volume]),
            );
        }
        self.add_pods(group, node);
    }

    fn node(&mut self, name: &str) -> &mut Node {
        self.nodes.entry(name.into()).or_default()
    }

    fn add_bytes(&mut self, node: &str, volume: &Assignment, bytes: u64) {
        let incoming = &mut self.node(node).incoming;
        let sum = if volume.volume.is_bulk() {
            &mut incoming.bulk
        } else {
            &mut incoming.main
        };
        *sum = sum.saturating_add(bytes);
    }

    fn add_pods(&mut self, group: Group, name: &str) {
        let application = group.volumes[0].volume.application();
        for pod in self.pods.get(&application).into_iter().flatten() {
            if group.is_needed_by(pod) {
                self.relocated.insert(pod.uid.clone(), name.into());
            }
        }
        let node = self.node(name);
        let usage = node.usage.entry(application.clone()).or_default();
        *usage = group.usage_on(name, *usage);
        node.arrivals.insert(application);
    }

    /// Puts each pod without claims of the `lost` nodes on the least loaded node that accepts it.
    /// Kubernetes does not wait for the failovers.
    pub fn reschedule_stateless(
        &mut self,
        view: &View,
        scheduler: &Scheduler,
        lost: &BTreeSet<&str>,
    ) {
        for (namespace, pods) in self.pods.clone() {
            for (index, pod) in pods.iter().enumerate() {
                if let Some(from) = pod.node.as_deref()
                    && lost.contains(from)
                    && pod.is_stateless()
                    && let Some(to) = self.least_loaded(pod, |node| {
                        !lost.contains(node)
                            && view.is_ready(node)
                            && scheduler.accepts(&pod.uid, node)
                    })
                {
                    // Otherwise the usage follows the volumes.
                    if pods
                        .iter()
                        .all(|other| other.claims.is_empty() || other.node != pod.node)
                    {
                        let usage = self.node(from).usage.remove(&namespace).unwrap_or_default();
                        *self.node(&to).usage.entry(namespace.clone()).or_default() += usage;
                    }
                    self.pods
                        .entry(namespace.clone())
                        .and_modify(|pods| pods[index].node = Some(to));
                }
            }
        }
    }

    fn least_loaded(&self, pod: &Demand, is_usable: impl Fn(&str) -> bool) -> Option<String> {
        let nodes = self.nodes.iter().filter_map(|(name, node)| {
            let mut needed = self.load(name, None).needed;
            needed += pod.requests;
            let share = needed.permille_of(node.allocatable?);
            (share <= 1000 && is_usable(name)).then_some((share, name))
        });
        nodes.min().map(|(_, name)| name.clone())
    }

    fn users(&self, group: Group) -> Vec<&Demand> {
        let pods = self.pods.get(&group.volumes[0].volume.application());
        pods.into_iter()
            .flatten()
            .filter(|pod| group.is_needed_by(pod))
            .collect()
    }

    /// Returns the load of a node, with the pods of `added` on it.
    fn load(&self, name: &str, added: Option<(Group, &Pods)>) -> Load {
        let application = added.map(|(group, _)| group.volumes[0].volume.application());
        let users = added
            .map(|(group, _)| self.users(group))
            .unwrap_or_default();
        let priority = users
            .iter()
            .map(|pod| pod.may_preempt.then_some(pod.priority))
            .min()
            .flatten();
        let stopped = self
            .nodes
            .get(name)
            .map(|node| node.stopped)
            .unwrap_or_default();
        let mut load = Load {
            needed: stopped,
            used: stopped,
            ..Load::default()
        };
        for (namespace, pods) in &self.pods {
            let own = if application.as_ref() == Some(namespace) {
                added
            } else {
                None
            };
            let mut requests = None::<Resources>;
            let mut usage = Resources::default();
            for pod in pods {
                let future = self.relocated.get(&pod.uid);
                let is_there = future.or(pod.node.as_ref()).is_some_and(|node| node == name)
                    // A failover deletes the other instances of a database.
                    && own.is_none_or(|(_, pods)| pods.scheduler.has_pod(&pod.uid));
                if is_there || own.is_some_and(|(group, _)| group.is_needed_by(pod)) {
                    *requests.get_or_insert_default() += pod.requests;
                }
                if is_there {
                    let measured = self
                        .nodes
                        .get(name)
                        .and_then(|node| node.usage.get(namespace));
                    usage = measured.copied().unwrap_or_default();
                }
                if is_there && future.is_none() && Some(pod.priority) < priority {
                    load.preemptible += pod.requests;
                }
            }
            if let Some(requests) = requests {
                let usage = own.map_or(usage, |(group, _)| group.usage_on(name, usage));
                load.needed += requests.max(usage);
                load.used += usage;
            }
        }
        load
    }

    pub(super) fn is_only_master(&self, node: &str) -> bool {
        self.only_master.as_deref() == Some(node)
    }

    pub(super) fn incoming(&self, node: &str) -> Incoming {
        self.nodes
            .get(node)
            .map(|node| node.incoming)
            .unwrap_or_default()
    }

    /// Returns how busy the node would be with these volumes. Lower is better.
    pub(super) fn score(&self, group: Group, pods: &Pods, name: &str) -> u64 {
        let mut score = 0;
        if self.is_only_master(name) {
            score += ONLY_MASTER_SCORE;
        }
        if let Some(node) = self.nodes.get(name) {
            score += ARRIVAL_SCORE * node.arrivals.len() as u64;
            score += RESIDENT_SCORE * node.residents.len() as u64;
        }
        score.saturating_add(self.permille(group, pods, name))
    }

    /// Returns how full the node would be. Above 1000, pods are preempted or short of CPU.
    pub(super) fn permille(&self, group: Group, pods: &Pods, name: &str) -> u64 {
        let allocatable = self.nodes.get(name).and_then(|node| node.allocatable);
        allocatable.map_or(0, |total| {
            self.load(name, Some((group, pods)))
                .needed
                .permille_of(total)
        })
    }

    /// Checks that the pods fit on the node beside all others.
    pub fn check(&self, group: Group, pods: &Pods, node: &str) -> Result<(), Diagnostic> {
        self.check_resources(group, pods, node)?;
        let users = group.users_to_replace(pods);
        // This covers CPU requests, the number of pods, host ports and anti-affinities. What holds
        // without the other operations is left to `check_pods`, which --force skips.
        if !self.relocated.is_empty()
            && let Some((user, obstacle)) =
                pods.scheduler.obstacle_after(&users, node, &self.relocated)
            && pods.scheduler.obstacle(&users, node).is_none()
        {
            let pod = group.qualified_name(user);
            return Err(diagnostic!(E_VOLUME_REFUSED::taken, pod, node, obstacle));
        }
        Ok(())
    }

    fn check_resources(&self, group: Group, pods: &Pods, node: &str) -> Result<(), Diagnostic> {
        let Some(total) = self.nodes.get(node).and_then(|node| node.allocatable) else {
            return Ok(());
        };
        let users = self.users(group);
        if users.is_empty() {
            return Ok(());
        }
        let mut requests = Resources::default();
        for pod in users {
            requests += pod.requests;
        }
        let own = requests.max(group.usage());
        let application = group.volumes[0].volume.application();
        let load = self.load(node, Some((group, pods)));
        // Only requests cause a preemption.
        let freed = load.preemptible.memory.min(requests.memory);
        if load.needed.memory.saturating_sub(freed) > total.memory {
            let needed = own.memory.div_ceil(1 << 20);
            return Err(diagnostic!(
                E_VOLUME_REFUSED::no_memory,
                application,
                needed,
                node
            ));
        }
        // Elsewhere, pods that are short of CPU are slow, which is better than stopped.
        let is_excessive = |used: u64, total: u64| used > total / 100 * MAX_MASTER_USAGE_PERCENT;
        let is_overloaded = load.needed.memory > total.memory
            || is_excessive(load.used.memory, total.memory)
            || (group.usage().cpu > 0 && is_excessive(load.used.cpu, total.cpu));
        if is_overloaded && self.is_only_master(node) {
            return Err(diagnostic!(
                E_VOLUME_REFUSED::only_master,
                application,
                node
            ));
        }
        Ok(())
    }
}

impl Group<'_> {
    /// Returns the load of the nodes, with the other applications' operations.
    pub(super) fn capacity(&self, pods: &Pods) -> Capacity {
        let application = self.volumes[0].volume.application();
        Capacity::new(self.world, &pods.scheduler, Some(&application))
    }

    /// Checks that the pods fit on `node` beside those of the operations in progress.
    pub fn check_room(&self, node: &str, pods: &Pods) -> Result<(), Diagnostic> {
        self.capacity(pods).check(*self, pods, node)
    }

    fn is_needed_by(&self, pod: &Demand) -> bool {
        let mut claims = self.volumes.iter().filter_map(|own| own.volume.claim());
        claims.any(|claim| pod.claims.contains(claim))
    }

    /// Returns what the namespace's pods have last used on the primary.
    fn usage(&self) -> Resources {
        let application = self.volumes[0].volume.application();
        let record = self.world.view.records.get(&application);
        let entries = self
            .volumes
            .iter()
            .filter_map(|own| record?.volumes.get(&own.id()));
        let report = self.world.peers.current_report(self.primary());
        let reported = report.and_then(|report| report.usage.get(&application).copied());
        entries
            .map(|entry| entry.usage)
            .fold(reported.unwrap_or_default(), Resources::max)
    }

    /// Returns the namespace's usage on `node` once these volumes are there.
    fn usage_on(&self, node: &str, mut present: Resources) -> Resources {
        if node == self.primary() {
            return present.max(self.usage());
        }
        present += self.usage();
        present
    }
}
