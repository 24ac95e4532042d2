//! Combines the summaries into the status of the cluster.

use std::collections::{BTreeMap, BTreeSet};

use hepto_diagnostic::{Diagnostic, Exit, diagnostic};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::inventory::Inventory;
use crate::join;
use crate::node::{Node, NodeState};
use crate::summary::Problem;

/// The output of `hepto-node cluster status --json`.
#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
pub struct ClusterStatus {
    /// The cluster's name.
    pub cluster: String,
    /// The node whose view this is.
    pub node: String,
    /// All members, sorted by name.
    pub nodes: Vec<Node>,
    /// Sorted by name.
    pub homes: Vec<Home>,
    /// Applications and sites; `null` until a master has reported them.
    pub inventory: Option<Inventory>,
    /// Nodes that are offline, not ready or behind. The nodes' own problems are in their summaries.
    pub problems: Vec<Problem>,
}

/// Nodes that fail together.
#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
pub struct Home {
    /// Its Kubernetes zone, or else the name of its first node.
    pub name: String,
    /// The names of its nodes.
    pub nodes: Vec<String>,
    /// The effects of losing it, in addition to the nodes that are already offline.
    pub if_lost: Vec<Problem>,
}

impl ClusterStatus {
    /// Builds the status from the members, each with its state and last summary.
    pub fn new(cluster: &str, node: &str, mut nodes: Vec<Node>) -> ClusterStatus {
        let inventory = take_inventory(&mut nodes);
        let empty = Inventory::default();
        let known = inventory.as_ref().unwrap_or(&empty);
        // A node without a zone gets that of another node at its address.
        let mut zones = BTreeMap::new();
        let zone = |node: &Node| known.zones.get(&node.name).cloned();
        zones.extend(
            nodes
                .iter()
                .filter_map(|node| Some((node.home.clone(), zone(node)?))),
        );
        let mut homes = BTreeMap::<String, Vec<String>>::new();
        for node in &mut nodes {
            if let Some(zone) = zone(node).or_else(|| zones.get(&node.home).cloned()) {
                node.home = zone;
            }
            node.k3s_version = known.k3s_versions.get(&node.name).cloned();
            homes
                .entry(node.home.clone())
                .or_default()
                .push(node.name.clone());
        }
        let mut problems: Vec<_> = nodes.iter().filter_map(Node::problem).collect();
        problems.extend(mark_outdated(&mut nodes));
        let home = |(name, members): (String, Vec<String>)| Home {
            if_lost: crate::home_loss::predict(&members, &nodes, known),
            nodes: members,
            name,
        };
        ClusterStatus {
            cluster: cluster.into(),
            node: node.into(),
            homes: homes.into_iter().map(home).collect(),
            problems: problems.iter().map(Problem::from).collect(),
            nodes,
            inventory,
        }
    }

    /// Returns the nodes whose problems count. A paused node may stay switched off for long.
    pub(crate) fn reporting_nodes(&self) -> impl Iterator<Item = &Node> {
        let nodes = self.nodes.iter();
        nodes.filter(|node| node.is_online() || node.problem().is_some())
    }

    /// Returns each problem once, then each hint.
    pub(crate) fn distinct_problems(&self) -> Vec<&Problem> {
        let mut nodes: Vec<&Node> = self.reporting_nodes().collect();
        // A current report comes before a last known one.
        nodes.sort_by_key(|node| !node.is_online());
        let mut all: Vec<&Problem> = self.problems.iter().collect();
        for summary in nodes.iter().flat_map(|node| &node.summary) {
            let earlier = all.len();
            for problem in &summary.problems {
                let is_repeated = all[..earlier].iter().any(|other| other.is_same(problem))
                    || all[earlier..].contains(&problem);
                if !is_repeated {
                    all.push(problem);
                }
            }
        }
        all.sort_by_key(|problem| problem.hint);
        all
    }

    /// Whether the inventory is only the last known one.
    pub fn is_inventory_stale(&self) -> bool {
        let is_source = |node: &Node| node.master && node.is_ready();
        !self.nodes.iter().any(is_source) || self.inventory.iter().any(Inventory::is_stale)
    }

    /// Whether one of these nodes does not respond. The inventory may not show that yet.
    pub fn has_offline_node(&self, names: &BTreeSet<String>) -> bool {
        self.nodes
            .iter()
            .any(|node| !node.is_online() && names.contains(&node.name))
    }

    /// Returns the exit code of a failed `--check`.
    pub fn check(&self) -> Option<Exit> {
        let failing = || self.nodes.iter().filter(|node| node.problem().is_some());
        if failing().any(|node| !node.is_online()) {
            Some(Exit::Unreached)
        } else if failing().next().is_some() {
            Some(Exit::NotReady)
        } else {
            let has_problem = self.distinct_problems().iter().any(|problem| !problem.hint);
            has_problem.then_some(Exit::Problem)
        }
    }
}

/// Selects the best of the masters' inventories. The backup nodes may know newer backups.
fn take_inventory(nodes: &mut [Node]) -> Option<Inventory> {
    let inventories = nodes.iter_mut().filter_map(|node| {
        let mut inventory = node.summary.as_mut()?.inventory.take()?;
        inventory.advance(node.summary_age_s?);
        node.master.then(|| (node.is_ready(), inventory))
    });
    let (_, mut best) =
        inventories.min_by_key(|(is_ready, inventory)| (!is_ready, inventory.age_s))?;
    for volume in best.volumes_mut() {
        for node in &*nodes {
            if let Some(age) = volume.backups.get_mut(&node.name)
                && let Some((summary, elapsed)) = node.summary.as_ref().zip(node.summary_age_s)
                && let Some(reported) = summary.backups.get(&volume.name)
            {
                *age = reported.saturating_add(elapsed).min(*age);
            }
        }
    }
    Some(best)
}

/// Marks the nodes whose hepto-node or k3s is older than another node's.
fn mark_outdated(nodes: &mut [Node]) -> Vec<Diagnostic> {
    let mut mark = |version: fn(&Node) -> Option<&str>| {
        let versions = nodes.iter().filter_map(version);
        let newest = versions.max_by_key(|version| numbers(version))?.to_owned();
        let mut names = Vec::new();
        for node in &mut *nodes {
            if version(node).is_some_and(|version| numbers(version) < numbers(&newest)) {
                node.behind = true;
                names.push(node.name.clone());
            }
        }
        (!names.is_empty()).then(|| (join(&names), newest))
    };
    let own = mark(|node| {
        node.version()
            .or((node.state == NodeState::OlderRelease).then_some("0"))
    });
    let own = own.map(|(nodes, _)| diagnostic!(W_CLUSTER_BEHIND::hepto_node, nodes));
    let k3s = mark(|node| node.k3s_version.as_deref());
    let k3s = k3s.map(|(nodes, version)| diagnostic!(W_CLUSTER_BEHIND::k3s, nodes, version));
    own.into_iter().chain(k3s).collect()
}

/// Sort key: `v1.36.3+k3s2` has 1, 36, 3 and 2. It ends at a part such as `rc1`.
fn numbers(version: &str) -> Vec<u64> {
    let parts = version.trim_start_matches('v').split(['.', '+', '-']);
    parts
        .map_while(|part| part.trim_start_matches("k3s").parse().ok())
        .collect()
}
