//! Whether a change of masters is safe, what it does, and when it is complete. Does no I/O.

use hepto_base::name::NodeName;
use hepto_diagnostic::{Diagnostic, diagnostic, text};
use hepto_k3s_settings::KubernetesVersion;

use crate::history::MAX_LIST_LEN;
use crate::quorum;
use crate::survey::{Etcd, NodeState, Survey, select};

/// More lists than a master can adopt without passing any on.
const UNSEEN_VERSIONS: u64 = 100;

impl Survey {
    /// Returns the version of a new list. It must prevail over those that only an offline master has.
    pub(crate) fn next_version(&self) -> u64 {
        let version = self.state(&self.own).map_or(0, |state| state.version);
        let all_respond = self.masters.iter().all(|node| self.state(node).is_some());
        version.saturating_add(if all_respond { 1 } else { UNSEEN_VERSIONS })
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
}

/// Checks that the cluster can change to `masters`, or continue that change.
pub fn check(survey: &Survey, masters: &[NodeName]) -> Result<(), Diagnostic> {
    if survey.masters != masters {
        check_quorum(survey, masters)?;
        let outdated = select(survey.nodes.keys(), |name| survey.is_old_release(name));
        if !outdated.is_empty() {
            return Err(diagnostic!(
                E_MASTERS_OLD_RELEASE,
                nodes = outdated.join(", ")
            ));
        }
        for node in masters.iter().filter(|name| !survey.masters.contains(name)) {
            check_candidate(survey, node)?;
        }
    } else if let Some(own) = survey.state(&survey.own)
        && let Some(obstacle) = own.migration_error.as_ref().and(own.obstacle.as_ref())
    {
        return Err(reverted_migration(obstacle, &survey.own, masters));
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

/// Every remaining master must serve, because each may restart. Only the removal of masters that do
/// not serve is always safe, so that is the fix.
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
        let error = diagnostic!(E_MASTERS_QUORUM::no_api, node);
        return Err(quorum::with_next_step(error, survey));
    }
    let removed = select(&survey.masters, |name| !masters.contains(name));
    if remaining == masters && !removed.iter().any(|name| survey.serves(name)) {
        return Ok(());
    }
    let unavailable = select(&remaining, |name| {
        !survey.serves(name) && !survey.is_old_release(name)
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
    // One that is still leaving would stop a master with SQLite.
    if !survey.reports(node, |state| state.is_ready && !state.has_etcd) {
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

/// Describes a migration that `master` has given up for this `cause`.
pub(crate) fn reverted_migration(
    cause: &Diagnostic,
    master: &NodeName,
    masters: &[NodeName],
) -> Diagnostic {
    let remedy = cause.fix_text().cloned();
    diagnostic!(
        E_MASTERS_MIGRATION::reverted,
        node = master,
        cause = cause.message_text(),
        remedy = remedy.unwrap_or_else(|| text!(k3s_check_log)),
        candidates = select(masters, |name| name != master).join(" ")
    )
}

/// Fails once the first master serves from SQLite again.
pub(crate) fn check_migration(survey: &Survey) -> Result<(), Diagnostic> {
    let first = survey.masters.first().and_then(|node| survey.state(node));
    let reverted = first.filter(|state| state.is_ready && state.running == survey.masters);
    reverted
        .and_then(|state| state.migration_error.clone())
        .map_or(Ok(()), Err)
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
    if !added.is_empty() && survey.masters.len() == 1 && masters.len() > 2 {
        lines.push("The masters join one at a time. While there are two, the outage of EITHER stops the API; if that one never returns, run `hepto-node master recover` on the other.".into());
    }
    if !added.is_empty() && !state.unshared_flags.is_empty() {
        lines.push(format!(
            "These k3s.args of {own} are not copied: --{}.",
            state.unshared_flags.join(", --")
        ));
    }
    for node in select(&survey.masters, |name| !masters.contains(name)) {
        lines.push(format!("{node} leaves etcd and becomes an agent. Its disk keeps the cluster key and today's Secrets."));
        if survey.ingress.contains(node.as_str()) {
            lines.push(format!("{node} then STOPS serving websites, unless it was approved as an agent. `hepto-node ingress enable` approves it."));
        }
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
        let step = if masters.contains(node) {
            step_of_master(start, now, node, masters)
        } else {
            step_of_agent(start, now, node, masters)
        };
        steps.extend(step.map(|step| format!("{node} {step}")));
    }
    // Every master has its own copy of the list, which may be some seconds old.
    let lists = now.states().filter_map(|(node, state)| {
        let is_source = masters.contains(node) || *node == now.own;
        state
            .etcd
            .as_ref()
            .filter(|etcd| etcd.has_quorum && is_source)
    });
    let differences = lists.map(|etcd| differences(etcd, masters));
    steps.extend(differences.max_by_key(Vec::len).unwrap_or_default());
    steps
}

fn differences(etcd: &Etcd, masters: &[NodeName]) -> Vec<String> {
    let joining = masters.iter().filter(|node| !etcd.has_voter(node));
    let mut steps: Vec<_> = joining.map(|node| format!("{node} has no vote")).collect();
    for member in &etcd.members {
        match &member.node {
            Some(node) if masters.contains(node) => {}
            Some(node) => steps.push(format!("etcd removes {node}")),
            None => steps.push("etcd removes a member that never started".into()),
        }
    }
    steps
}

fn step_of_master(
    start: &Survey,
    now: &Survey,
    node: &NodeName,
    masters: &[NodeName],
) -> Option<String> {
    // A voter that was already down is no part of this change, as long as others serve.
    let had_vote = start
        .current_etcd()
        .is_some_and(|etcd| etcd.has_voter(node));
    let is_served = masters.iter().any(|node| now.serves(node));
    if had_vote && start.is_down(node) && now.is_down(node) && is_served {
        return None;
    }
    let step = match now.state(node) {
        None => "does not respond",
        Some(state) if state.running != masters => return Some(reload_step(state)),
        Some(state) if state.is_paused => "is paused",
        Some(state) if masters.len() > 1 && state.has_sqlite => "migrates to etcd",
        Some(state) if masters.len() > 1 && !state.has_etcd => "joins etcd",
        Some(_) if !now.serves(node) => "starts k3s",
        Some(_) => return None,
    };
    Some(step.into())
}

/// A demoted master that is offline or broken does not delay the change.
fn step_of_agent(
    start: &Survey,
    now: &Survey,
    node: &NodeName,
    masters: &[NodeName],
) -> Option<String> {
    let state = now.state(node)?;
    let was_working = start.reports(node, |state| {
        state.is_ready && (state.is_master || state.has_etcd)
    });
    let step = match state {
        // An agent that cannot follow is reported at the end.
        NodeState { error: Some(_), .. } if !state.is_in_quorum() => return None,
        _ if state.running != masters => return Some(reload_step(state)),
        _ if state.has_etcd => "leaves etcd",
        _ if was_working && !state.is_ready && !state.is_paused => "starts k3s",
        _ => return None,
    };
    Some(step.into())
}

fn reload_step(state: &NodeState) -> String {
    match &state.error {
        Some(error) => format!("reports: {}", error.message()),
        None => "reloads".into(),
    }
}

#[cfg(test)]
mod tests;
