//! Whether a change of masters is safe, what it does, and when it is complete. Does no I/O.

use std::collections::BTreeMap;

use hepto_base::name::NodeName;
use hepto_diagnostic::{Diagnostic, diagnostic};
use hepto_k3s_settings::KubernetesVersion;
use serde::{Deserialize, Serialize};

use crate::history::MAX_LIST_LEN;

/// The cluster as one node sees it.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Survey {
    /// That node.
    pub own: NodeName,
    /// Its latest list.
    pub masters: Vec<NodeName>,
    /// Every member, including `own`.
    pub nodes: BTreeMap<NodeName, Peer>,
    /// The k3s versions that the kubelets have reported.
    pub k3s_versions: BTreeMap<String, String>,
}

/// The result of querying a member.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub enum Peer {
    /// It has responded.
    Online(Box<NodeState>),
    /// It is unreachable.
    Offline,
    /// Its release takes the masters only from its config.
    OldRelease,
}

/// What a node reports about its role.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct NodeState {
    /// The version of its latest list.
    pub version: u64,
    /// The masters in that list.
    pub listed: Vec<NodeName>,
    /// The masters with which it runs. They follow `listed` after a reload.
    pub running: Vec<NodeName>,
    /// The nodes that only earlier lists have.
    pub former: Vec<NodeName>,
    /// Whether it is in `running`.
    pub is_master: bool,
    /// Whether its k3s is ready, possibly still in the previous role.
    pub is_ready: bool,
    /// Whether it has etcd data.
    pub has_etcd: bool,
    /// Whether its owner has run `master accept`.
    pub has_consent: bool,
    /// Whether it has received the cluster key.
    pub has_grant: bool,
    /// Whether it has a `snapshot.recipient`.
    pub takes_snapshots: bool,
    /// Its server flags that a new master does not inherit.
    pub unshared_flags: Vec<String>,
    /// Why it cannot become a master or, if it is one, have others.
    pub obstacle: Option<Diagnostic>,
    /// Why it cannot follow the latest list.
    pub error: Option<Diagnostic>,
}

impl Survey {
    /// Returns the state of a node that has responded.
    pub fn state(&self, node: &NodeName) -> Option<&NodeState> {
        match self.nodes.get(node)? {
            Peer::Online(state) => Some(state),
            Peer::Offline | Peer::OldRelease => None,
        }
    }

    /// Whether the node has responded, and meets the condition.
    pub fn reports(&self, node: &NodeName, condition: impl FnOnce(&NodeState) -> bool) -> bool {
        self.state(node).is_some_and(condition)
    }

    /// Returns the nodes of `masters` that need the cluster key, or have not yet reloaded with it.
    pub(crate) fn candidates(&self, masters: &[NodeName]) -> Vec<NodeName> {
        select(masters, |name| {
            !self.masters.contains(name) || self.reports(name, |state| !state.is_master)
        })
    }

    /// Whether the change migrates this node's datastore.
    pub(crate) fn migrates(&self, masters: &[NodeName]) -> bool {
        self.masters.len() == 1
            && masters.len() > 1
            && self.reports(&self.own, |state| !state.has_etcd)
    }

    fn serves(&self, node: &NodeName) -> bool {
        // Only the first master can have the data in SQLite.
        let is_first = self.masters.first() == Some(node);
        self.reports(node, |state| {
            state.is_master && state.is_ready && (state.has_etcd || is_first)
        })
    }
}

pub(crate) fn select<'a>(
    names: impl IntoIterator<Item = &'a NodeName>,
    keep: impl Fn(&NodeName) -> bool,
) -> Vec<NodeName> {
    names
        .into_iter()
        .filter(|name| keep(name))
        .cloned()
        .collect()
}

/// Checks that the cluster can change to `masters`, or continue that change.
pub fn check(survey: &Survey, masters: &[NodeName]) -> Result<(), Diagnostic> {
    if survey.masters != masters {
        check_quorum(survey, masters)?;
        let outdated = select(survey.nodes.keys(), |name| {
            matches!(survey.nodes[name], Peer::OldRelease)
        });
        if !outdated.is_empty() {
            return Err(diagnostic!(
                E_MASTERS_OLD_RELEASE,
                nodes = outdated.join(", ")
            ));
        }
        for node in masters.iter().filter(|name| !survey.masters.contains(name)) {
            check_candidate(survey, node)?;
        }
    }
    let mut missing = survey.candidates(masters);
    missing.retain(|name| !survey.reports(name, |state| state.has_consent));
    if !missing.is_empty() {
        return Err(diagnostic!(
            E_MASTERS_CONSENT::missing,
            nodes = missing.join(", ")
        ));
    }
    Ok(())
}

/// Every remaining master must serve, because each restarts during the change.
fn check_quorum(survey: &Survey, masters: &[NodeName]) -> Result<(), Diagnostic> {
    let node = &survey.own;
    if !survey.masters.contains(node) {
        return Err(diagnostic!(
            E_MASTERS_AGENT,
            node,
            masters = survey.masters.join(" or ")
        ));
    }
    if masters.len() > MAX_LIST_LEN {
        return Err(diagnostic!(
            E_MASTERS_COUNT::too_many,
            count = masters.len()
        ));
    }
    let remaining = select(masters, |name| survey.masters.contains(name));
    if remaining.is_empty() {
        return Err(diagnostic!(E_MASTERS_COUNT::none));
    }
    if !survey.serves(node) {
        return Err(diagnostic!(E_MASTERS_QUORUM::no_api, node));
    }
    let unavailable = select(&remaining, |name| {
        !survey.serves(name) && !matches!(survey.nodes.get(name), Some(Peer::OldRelease))
    });
    if !unavailable.is_empty() {
        return Err(diagnostic!(
            E_MASTERS_QUORUM::unavailable,
            nodes = unavailable.join(" ")
        ));
    }
    Ok(())
}

fn check_candidate(survey: &Survey, node: &NodeName) -> Result<(), Diagnostic> {
    if !survey.nodes.contains_key(node) {
        return Err(diagnostic!(E_MASTERS_CANDIDATE::unknown, node));
    }
    let obstacle = |name: &NodeName| survey.state(name)?.obstacle.clone();
    if let Some(obstacle) = obstacle(&survey.own).or_else(|| obstacle(node)) {
        return Err(obstacle);
    }
    if !survey.reports(node, |state| state.is_ready) {
        return Err(diagnostic!(E_MASTERS_CANDIDATE::not_ready, node));
    }
    let minor = |version: &str| KubernetesVersion::parse(version)?.minor();
    if let Some(version) = survey.k3s_versions.get(node.as_str())
        && let Some(expected) = survey.k3s_versions.get(survey.own.as_str())
        && minor(version) != minor(expected)
    {
        return Err(diagnostic!(
            E_MASTERS_CANDIDATE::version,
            node,
            version,
            expected
        ));
    }
    Ok(())
}

/// Describes the change to `masters`, one sentence each.
pub fn describe(survey: &Survey, masters: &[NodeName]) -> Vec<String> {
    let names = masters.join(", ");
    if survey.masters == masters {
        return vec![format!(
            "The list of masters is already {names}. Any remaining steps are completed."
        )];
    }
    let own = &survey.own;
    let state = survey.state(own).cloned().unwrap_or_default();
    let mut lines = vec![format!(
        "The masters change from {} to {names}.",
        survey.masters.join(", ")
    )];
    let added = select(masters, |name| !survey.masters.contains(name));
    for node in &added {
        lines.push(format!("{node} receives the cluster key and all Secrets."));
    }
    if !added.is_empty() && !state.has_etcd {
        lines.push(if state.takes_snapshots {
            format!("{own} takes a snapshot, and migrates from SQLite to etcd permanently.")
        } else {
            format!("{own} migrates from SQLite to etcd permanently, WITHOUT a snapshot: it has no snapshot.recipient.")
        });
    }
    if !added.is_empty() && !state.unshared_flags.is_empty() {
        lines.push(format!(
            "These k3s.args of {own} are not copied: --{}.",
            state.unshared_flags.join(", --")
        ));
    }
    for node in select(&survey.masters, |name| !masters.contains(name)) {
        lines.push(format!("{node} leaves etcd and becomes an agent. Its disk keeps the cluster key and today's Secrets."));
    }
    match masters.len() {
        1 => lines.push(format!(
            "While {names} is offline, the Kubernetes API will be unavailable."
        )),
        2 => lines.push(
            "With two masters, the outage of EITHER stops the Kubernetes API. Use one or three."
                .into(),
        ),
        _ => {}
    }
    for node in select(survey.nodes.keys(), |name| survey.state(name).is_none()) {
        lines.push(format!(
            "{node} is offline. It follows when it returns, unless its hepto-node needs an upgrade."
        ));
    }
    lines.push("Every node reloads its config and its installed hepto-node. Pods keep running; the API may be unavailable for some minutes.".into());
    lines
}

/// Returns the steps that are not complete. `start` is a survey from before the wait.
pub(crate) fn pending(start: &Survey, now: &Survey, masters: &[NodeName]) -> Vec<String> {
    let mut steps = Vec::new();
    let others = select(start.nodes.keys(), |name| !masters.contains(name));
    for node in masters.iter().chain(&others) {
        let is_listed = masters.contains(node);
        let is_leaving =
            !is_listed && start.reports(node, |state| state.is_master || state.has_etcd);
        let is_involved = is_listed || is_leaving;
        let step = match now.state(node) {
            None if is_leaving => "does not respond (if it stays offline, run this command again)",
            None if is_listed => "does not respond",
            None => continue,
            // An agent that cannot follow is reported at the end.
            Some(state) if !is_involved && state.error.is_some() => continue,
            Some(NodeState {
                error: Some(error),
                running,
                ..
            }) if running != masters => {
                steps.push(format!("{node} reports: {}", error.message()));
                continue;
            }
            Some(state) if state.running != masters => "reloads",
            Some(state) if is_listed && masters.len() > 1 && !state.has_etcd => "joins etcd",
            Some(state) if is_leaving && state.has_etcd => "leaves etcd",
            Some(state) if is_involved && !state.is_ready => "starts k3s",
            Some(_) => continue,
        };
        steps.push(format!("{node} {step}"));
    }
    steps
}

#[cfg(test)]
mod tests;
