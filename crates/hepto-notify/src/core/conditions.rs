//! Selects the conditions in the cluster's status that deserve an alert.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use hepto_base::Timestamp;
use hepto_cluster_status::{Cause, ClusterStatus, Node, Problem};
use hepto_diagnostic::{Code, diagnostic};

use super::alerts::{DAY, HOUR, is_failure_of};
use super::inputs::{Inputs, Reachability};
use super::mutes::Mutes;
use super::outage::{dependents, offline};
use crate::settings::HEARTBEAT;

/// The time after an outage or a pause in which pods start and backups catch up.
const RECOVERY_PERIOD: Duration = Duration::from_secs(300);
/// For each node, so that one cause cannot fill the table of alerts.
const MAX_PER_CODE: usize = 64;
/// A sender of an earlier release sees no more, and would report the others as resolved.
const COMPAT_MAX_PER_CODE: usize = 12;
/// These always lead to another alert: an offline node, a late backup, or one master's lost quorum.
const REDUNDANT: [Code; 3] = [
    Code::W_MESH_ALONE,
    Code::W_BACKUP_FAILED,
    Code::W_K3S_QUORUM,
];
/// No other message would reveal that this protection has ended.
const SENT_HINTS: [Code; 1] = [Code::W_NOTIFY_SENDERS];
/// Any offline node can cause these, and they do not name it.
const CAUSED_BY_ANY_NODE: [Code; 3] = [
    Code::E_MESH_ANCHORS,
    Code::W_SNAPSHOT_COPIES,
    Code::W_VOLUME_CAPACITY,
];

// The remaining lists hold the starts of codes, without the severity.

/// Problems that follow when the Kubernetes API is unavailable.
const CAUSED_BY_API: &str = "K3S-DEGRADED K3S-SLOW K3S-BACKOFF K3S-MASTER K3S-DNS K3S-HOMES K3S-DEPARTED \
    K3S-BALANCER INGRESS-SYNC OBJECTS VOLUME-FENCED CLUSTER-INVENTORY";
/// Problems that an outage explains if they name its node, applications or sites.
const CAUSED_BY_NAMED: &str = "VOLUME SITE WORKLOAD OBJECTS IMAGE INGRESS K3S-MASTER \
    MESH-FAMILY NOTIFY-SYNC";
/// Problems that several nodes may report about the same thing.
const CLUSTER_WIDE: &str = "VOLUME SITE WORKLOAD OBJECTS IMAGE PULL ADMIN UPGRADE MESH NOTIFY \
    INGRESS-CERTIFICATE INGRESS-DNS INGRESS-HELM INGRESS-OUTDATED";
/// Problems whose wording changes as they get worse. Their subject contains a slash or a dot.
const KEYED_BY_SUBJECT: &str = "VOLUME-LATE WORKLOAD INGRESS-CERTIFICATE";

/// Each node's current series of outages and pauses.
pub type Downtimes = BTreeMap<String, Downtime>;

/// When a node was first and last seen offline or paused.
pub struct Downtime {
    first: Timestamp,
    last: Timestamp,
}

/// The conditions at one instant.
#[derive(Default)]
pub struct Conditions {
    /// Each with its node, by a key that is the same on all senders.
    pub present: BTreeMap<String, (String, Problem)>,
    /// The keys of the conditions that exist, but are muted or exceed a limit.
    pub muted: BTreeSet<String>,
    /// Nodes that are offline, paused or recovering, with their applications and sites, and the
    /// applications on failed disks.
    affected: BTreeSet<String>,
    /// The reasons why online nodes cannot start pods.
    failed_sandboxes: Vec<Cause>,
    /// Whether more failovers are about to be reported.
    pub is_failing_over: bool,
    has_older_sender: bool,
    is_any_node_down: bool,
    is_api_down: bool,
}

impl Conditions {
    pub fn observe(
        inputs: &Inputs,
        has_older_sender: bool,
        downtimes: &mut Downtimes,
        now: Timestamp,
    ) -> Conditions {
        let status = &inputs.status;
        let mut conditions = Conditions {
            has_older_sender,
            ..Conditions::default()
        };
        let down = down_nodes(inputs, downtimes, now);
        conditions.is_any_node_down = !down.is_empty();
        for node in &down {
            conditions.affected.extend(dependents(status, &node.name));
            conditions.affected.insert(node.name.clone());
        }
        for node in &status.nodes {
            conditions.affected.extend(stopped_by_disk(status, node));
            if inputs.reachability(&node.name) == Reachability::Online {
                let problems = node.summary.iter().flat_map(|summary| &summary.problems);
                let causes = problems.filter_map(Cause::failed_sandbox);
                conditions.failed_sandboxes.extend(causes);
            }
        }
        let is_voter = |node: &Node| node.is_voter(&status.nodes);
        let voters = status.nodes.iter().filter(|node| is_voter(node)).count();
        conditions.is_api_down = 2 * down.iter().filter(|node| is_voter(node)).count() >= voters;
        conditions.add_quorum_loss(inputs);
        for node in &status.nodes {
            match inputs.reachability(&node.name) {
                Reachability::Online => conditions.add_problems(node, node.name == status.node),
                // Its owner may have paused it in order to turn it off.
                Reachability::Offline if !is_paused(node) || node.offline_s > Some(DAY.into()) => {
                    let condition = (node.name.clone(), offline(status, node));
                    conditions.present.insert(node.name.clone(), condition);
                }
                _ => {}
            }
        }
        conditions
    }

    /// An event is sent regardless: it may report lost writes, and is not repeated.
    pub fn mute(&mut self, mutes: &Mutes, inputs: &Inputs, now: Timestamp) {
        self.present.retain(|key, (node, problem)| {
            // A cluster-wide problem has only the first of the nodes that report it.
            let node = (!key.starts_with('*')).then_some(&**node);
            let is_muted = !is_event(problem) && mutes.covers(node, problem, inputs, now);
            if is_muted {
                self.muted.insert(key.clone());
            }
            !is_muted
        });
    }

    /// Every node reports it, and no outage explains it: its fix is a command of its own.
    fn add_quorum_loss(&mut self, inputs: &Inputs) {
        let mut masters =
            inputs.status.nodes.iter().filter(|node| {
                node.master && inputs.reachability(&node.name) == Reachability::Online
            });
        let Some(node) = masters.next() else {
            return;
        };
        let mut problems = node.summary.iter().flat_map(|summary| &summary.problems);
        if let Some(problem) = problems.find(|problem| problem.has_code(Code::W_K3S_QUORUM)) {
            let condition = (node.name.clone(), problem.clone());
            self.present.insert(key(&node.name, problem), condition);
        }
    }

    fn add_problems(&mut self, node: &Node, is_own: bool) {
        self.is_failing_over |= node.reports(|summary| summary.failing_over);
        let max = if self.has_older_sender {
            COMPAT_MAX_PER_CODE
        } else {
            MAX_PER_CODE
        };
        let mut counts = BTreeMap::<&str, usize>::new();
        for problem in node.summary.iter().flat_map(|summary| &summary.problems) {
            let count = counts.entry(&problem.code).or_default();
            *count += 1;
            if *count > max && !is_event(problem) {
                // Its alert, if it has one, stays open.
                self.muted.insert(key(&node.name, problem));
                continue;
            }
            // The hints of other nodes may be outdated. A paused node still stores backups.
            let is_relevant = (!problem.hint || (is_own && has_code(problem, &SENT_HINTS)))
                && (!is_paused(node) || is_listed(problem, "BACKUP NOTIFY VOLUME-DISK"))
                && !has_code(problem, &REDUNDANT)
                // Its monitor reports that.
                && !is_failure_of(problem, HEARTBEAT)
                && !self.is_consequence(problem);
            if is_relevant || is_event(problem) {
                let entry = self.present.entry(key(&node.name, problem));
                entry.or_insert_with(|| (node.name.clone(), problem.clone()));
            }
        }
    }

    fn is_consequence(&self, problem: &Problem) -> bool {
        if has_code(problem, &[Code::E_VOLUME_DISK]) {
            return false;
        }
        let is_affected = |name| self.affected.contains(name);
        (has_code(problem, &CAUSED_BY_ANY_NODE) && self.is_any_node_down)
            || (is_listed(problem, CAUSED_BY_API) && self.is_api_down)
            || (is_listed(problem, CAUSED_BY_NAMED) && names(&problem.what).any(is_affected))
            || self
                .failed_sandboxes
                .iter()
                .any(|cause| cause.explains(problem))
    }

    /// Returns the text that resolves an absent condition, unless it may only be hidden.
    pub fn resolution(&self, inputs: &Inputs, node: &str, problem: &Problem) -> Option<Problem> {
        if is_event(problem) {
            return None;
        }
        let Some(member) = inputs.node(node) else {
            return Some(Problem::from(&diagnostic!(
                I_NOTIFY_RESOLVED::removed,
                node
            )));
        };
        if inputs.reachability(node) != Reachability::Online {
            return None;
        }
        if has_code(problem, &[Code::W_NOTIFY_OFFLINE]) {
            return Some(Problem::from(&diagnostic!(I_NOTIFY_RESOLVED::online, node)));
        }
        let is_ready = member.summary.as_ref()?.ready && !is_paused(member);
        let is_current = !problem.hint || node == inputs.status.node;
        (is_ready && is_current && !self.is_consequence(problem)).then(|| problem.clone())
    }
}

/// Returns the node's applications that the message about a failed disk names.
fn stopped_by_disk(status: &ClusterStatus, node: &Node) -> Vec<String> {
    let problems = node.summary.iter().flat_map(|summary| &summary.problems);
    let disks = problems.filter(|problem| has_code(problem, &[Code::E_VOLUME_DISK]));
    let named: Vec<_> = disks.flat_map(|problem| names(&problem.what)).collect();
    let mut applications = dependents(status, &node.name);
    applications.retain(|application| named.contains(&application.as_str()));
    applications
}

/// Returns the nodes that are offline, paused or recovering. Outages that are too short for an
/// alert hide their consequences for one day at most.
fn down_nodes<'a>(inputs: &'a Inputs, downtimes: &mut Downtimes, now: Timestamp) -> Vec<&'a Node> {
    downtimes.retain(|_, series| now < series.last + HOUR);
    let is_down = |node: &&Node| {
        if inputs.reachability(&node.name) == Reachability::Offline || is_paused(node) {
            let is_lasting = is_paused(node) || node.offline_s >= Some(RECOVERY_PERIOD.into());
            let first = match downtimes.get(&node.name) {
                Some(series) if !is_lasting => series.first,
                _ => now,
            };
            downtimes.insert(node.name.clone(), Downtime { first, last: now });
        }
        let series = downtimes.get(&node.name);
        series.is_some_and(|series| now < series.first + DAY && now < series.last + RECOVERY_PERIOD)
    };
    inputs.status.nodes.iter().filter(is_down).collect()
}

/// Returns the words that may be names. That excludes the noun in "the site", and the second part
/// of `namespace/name`.
fn names(text: &str) -> impl Iterator<Item = &str> {
    let words = text.split(' ');
    let pairs = [""].into_iter().chain(words.clone()).zip(words);
    let pairs = pairs.filter(|(before, _)| !["a", "the", "this", "no", "newest"].contains(before));
    pairs.filter_map(|(_, word)| word.split(['/', ',', ':', ';', ')']).next())
}

/// Contains a space, unlike the key of an offline node, which is its name.
fn key(node: &str, problem: &Problem) -> String {
    if !is_listed(problem, CLUSTER_WIDE) {
        return format!("{node} {}", problem.code);
    }
    // The cause after the colon may change while the problem lasts.
    let summary = problem.what.split(": ").next().unwrap_or_default();
    let mut stable = problem.clone();
    stable.what = match problem.subject() {
        Some(subject) if is_listed(problem, KEYED_BY_SUBJECT) => subject.into(),
        _ => summary.into(),
    };
    format!("* {}", stable.key())
}

/// Whether a hint reports the past. It is sent once, and never resolved.
pub fn is_event(problem: &Problem) -> bool {
    has_code(problem, &[Code::W_VOLUME_FAILED_OVER])
}

fn has_code(problem: &Problem, codes: &[Code]) -> bool {
    codes.iter().any(|code| code.as_str() == problem.code)
}

fn is_listed(problem: &Problem, prefixes: &str) -> bool {
    let code = problem.code.get(2..).unwrap_or_default();
    prefixes.split(' ').any(|prefix| code.starts_with(prefix))
}

fn is_paused(node: &Node) -> bool {
    node.summary.as_ref().is_some_and(|summary| summary.paused)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nouns_are_not_names() {
        let names: Vec<_> = names("the site a.test: the Service blog/web").collect();
        assert_eq!(names, ["the", "a.test", "the", "blog"]);
    }

    #[test]
    fn every_listed_prefix_matches_a_code() {
        for prefix in [
            CAUSED_BY_API,
            CAUSED_BY_NAMED,
            CLUSTER_WIDE,
            KEYED_BY_SUBJECT,
        ]
        .join(" ")
        .split(' ')
        {
            let matches = |code: &Code| code.as_str()[2..].starts_with(prefix);
            assert!(
                !prefix.is_empty() && Code::ALL.iter().any(matches),
                "{prefix}"
            );
        }
    }
}
