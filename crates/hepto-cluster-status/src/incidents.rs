//! Finds the causes in a cluster's status, and groups its problems and predictions by them.

use std::collections::BTreeSet;

use hepto_base::Seconds;
use hepto_diagnostic::{Code, Role, diagnostic};

use crate::grouping::{Cause, Group, group};
use crate::home_loss::rounded;
use crate::impact::{ControlPlane, Impact};
use crate::inventory::Application;
use crate::names::abbreviate;
use crate::node::{Node, NodeState};
use crate::status::{ClusterStatus, Home};
use crate::summary::Problem;

/// After this time, every node has noticed that another one is offline.
const DETECTION_TIME: Seconds = Seconds(180);

impl ClusterStatus {
    /// Returns the last known applications.
    pub fn applications(&self) -> &[Application] {
        match &self.inventory {
            Some(inventory) => &inventory.applications,
            None => &[],
        }
    }

    /// Returns all problems and hints by cause: outages first, and hints last.
    pub fn groups(&self) -> Vec<Group<'_>> {
        let problems = self.distinct_problems();
        let homes = self.homes.iter();
        let mut causes: Vec<Cause> = homes.filter_map(|home| self.outage(home)).collect();
        for node in &self.nodes {
            let Some(summary) = &node.summary else {
                continue;
            };
            if node.is_online() {
                causes.extend(Cause::backup_disk(&node.name, &summary.problems));
            } else if summary.paused {
                let nodes = [node.name.as_str()];
                let paused = diagnostic!(W_CLUSTER_NODE::paused, node = node.name);
                causes.push(Cause::outage(Problem::from(&paused), None, &nodes));
            }
        }
        let mut groups = group(problems, causes, self.applications());
        groups.retain(|group| group.problems().next().is_some());
        groups
    }

    /// Returns the nodes to name as the source of a group. An offline node is named in any case, to
    /// mark its report as the last known one.
    pub fn reporters(&self, group: &Group) -> Vec<&Node> {
        let is_member = |problem: &Problem| {
            let mut members = group.members.iter().copied().chain([&group.headline]);
            members.any(|member| member.is_same(problem))
        };
        self.reporting_nodes()
            .filter(|node| !group.headline.is_about_application() || !node.is_online())
            .filter(|node| node.reports(|summary| summary.problems.iter().any(is_member)))
            .collect()
    }

    fn outage(&self, home: &Home) -> Option<Cause> {
        let nodes: Vec<&Node> = self
            .reporting_nodes()
            .filter(|node| node.home == home.name && !node.is_online())
            .collect();
        let problem = nodes.first()?.problem()?;
        let reported = Problem::from(&problem);
        let lost: Vec<&str> = nodes
            .iter()
            .filter(|node| self.is_lost(node))
            .map(|node| node.name.as_str())
            .collect();
        let impact = Impact::new(self.applications(), &lost);
        let headline = impact.headline(problem, self.control_plane(&lost));
        let names: Vec<&str> = nodes.iter().map(|node| node.name.as_str()).collect();
        Some(Cause::outage(headline, Some(&reported), &names))
    }

    /// Whether to advise on the recovery of a node that does not respond. It may only be slow, or
    /// unreachable from this node alone.
    fn is_lost(&self, node: &Node) -> bool {
        let homes: BTreeSet<&String> = self.reporting_nodes().map(|other| &other.home).collect();
        let online = self.nodes.iter().filter(|other| other.is_online());
        let online_homes: BTreeSet<&String> = online.map(|other| &other.home).collect();
        // If several homes vanish and no other remains, this one has probably lost its connection.
        if online_homes.len() == 1 && homes.len() > 2 {
            return false;
        }
        let has_stopped = |application: &Application| {
            application.nodes.contains(&node.name) && application.ready_pods < application.pods
        };
        if !node.master && self.applications().iter().any(has_stopped) {
            return true;
        }
        let reaches_it = |other: &Node| {
            other.is_online()
                && other.name != self.node
                && other.reports(|summary| !summary.unreachable.contains(&node.name))
        };
        let is_partition =
            node.offline_s > Some(DETECTION_TIME) && self.nodes.iter().any(reaches_it);
        node.state == NodeState::Offline && !is_partition
    }

    fn control_plane(&self, lost: &[&str]) -> ControlPlane {
        let voters = self.nodes.iter().filter(|node| node.is_voter(&self.nodes));
        let masters: Vec<&Node> = voters.collect();
        let runs = |node: &&&Node| node.is_online() && !node.reports(|summary| summary.paused);
        let online = masters.iter().filter(runs).count();
        match masters[..] {
            [only] if lost.contains(&only.name.as_str()) => ControlPlane::OnlyMaster,
            _ if 2 * online > masters.len() => ControlPlane::Available,
            _ => ControlPlane::NoQuorum,
        }
    }

    /// Groups the effects of losing a home, in the order in which to handle them.
    pub fn loss_groups<'a>(&self, home: &'a Home) -> Vec<Group<'a>> {
        let causes = self.failover_of(home).into_iter().collect();
        let mut groups = group(home.if_lost.iter().collect(), causes, self.applications());
        groups.sort_by_key(|group| {
            let mut effects = home.if_lost.iter();
            effects.position(|effect| group.members.contains(&effect))
        });
        groups
    }

    /// Replaces the commands for several applications with one for each node.
    fn failover_of(&self, home: &Home) -> Option<Cause> {
        let mut effects: Vec<&Problem> = home.if_lost.iter().collect();
        effects.retain(|effect| {
            let details = &effect.details;
            effect.has_code(Code::W_LOSS_OUTAGE)
                && (details.is_variant("failover") || details.is_variant("forced_failover"))
        });
        let names: Vec<&str> = effects
            .iter()
            .filter_map(|effect| effect.details.name(Role::Namespace))
            .collect();
        let count = names.len();
        if count < 2 {
            return None;
        }
        let volumes = self
            .applications()
            .iter()
            .filter(|application| names.contains(&application.namespace.as_str()))
            .flat_map(|application| &application.volumes)
            .filter(|volume| home.nodes.contains(&volume.primary) && !volume.stays_behind());
        let needs_force = volumes.clone().any(|volume| volume.needs_force);
        let force = if needs_force { " --force" } else { "" };
        let commands: BTreeSet<String> = volumes
            .clone()
            .map(|volume| &volume.primary)
            .map(|node| format!("`hepto-node volume failover --all-from {node}{force}`"))
            .collect();
        // Each estimate includes its wait for the others.
        let time = rounded(volumes.filter_map(|volume| volume.estimate_s).max()?);
        let headline = diagnostic!(
            W_LOSS_OUTAGE::node_failover,
            count,
            applications = abbreviate(&names),
            commands = crate::join(&commands),
            time
        );
        Some(Cause::new(Problem::from(&headline), &effects))
    }
}
