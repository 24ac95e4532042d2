//! Selects the conditions in the cluster's status that deserve an alert.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use hepto_base::Timestamp;
use hepto_cluster_status::{Failures, Node, Problem};
use hepto_diagnostic::{Code, diagnostic};

use super::alerts::{DAY, HOUR, is_cluster_wide, is_failure_of};
use super::inputs::{Inputs, Reachability};
use super::keys::Keys;
use super::mutes::Mutes;
use super::outage::offline;
use crate::settings::HEARTBEAT;

/// The time after an outage or a pause in which pods start and backups catch up.
const RECOVERY_PERIOD: Duration = Duration::from_secs(300);
/// For each node, so that one cause cannot fill the table of alerts.
const MAX_PER_CODE: usize = 64;
/// Of a node's own problems, such as the volumes that its full disk refuses.
const MAX_OWN_PER_CODE: usize = 8;
/// A sender of an earlier release sees no more, and would report the others as resolved.
const COMPAT_MAX_PER_CODE: usize = 12;
/// These always lead to another alert: an offline node, or a late backup.
const REDUNDANT: [Code; 2] = [Code::W_MESH_ALONE, Code::W_BACKUP_FAILED];
/// No other message would reveal that this protection has ended.
const SENT_HINTS: [Code; 1] = [Code::W_NOTIFY_SENDERS];

/// Each node's current series of outages and pauses.
pub type Downtimes = BTreeMap<String, Downtime>;

/// When a node was first and last seen offline or paused.
pub struct Downtime {
    first: Timestamp,
    last: Timestamp,
}

/// What decides which problems become conditions.
pub struct Selection<'a> {
    pub inputs: &'a Inputs,
    pub keys: Keys<'a>,
    pub mutes: &'a Mutes,
    /// Whether a sender sees only [`COMPAT_MAX_PER_CODE`] problems.
    pub has_limited_sender: bool,
    pub now: Timestamp,
}

impl Selection<'_> {
    /// An event is sent regardless: it may report lost writes, and is not repeated.
    fn is_muted(&self, key: &str, node: &str, problem: &Problem) -> bool {
        // A cluster-wide problem has only the first of the nodes that report it.
        let node = (!is_cluster_wide(key)).then_some(node);
        !is_event(problem) && self.mutes.covers(node, problem, self.inputs, self.now)
    }
}

/// The conditions at one instant.
#[derive(Default)]
pub struct Conditions {
    /// Each with its node, by a key that is the same on all senders.
    pub present: BTreeMap<String, (String, Problem)>,
    /// The keys of the conditions that exist, but are muted, follow from a failure or exceed a limit.
    pub hidden: BTreeSet<String>,
    /// Whether more failovers are about to be reported.
    pub is_failing_over: bool,
    /// A node that is recovering counts as down.
    failures: Failures,
}

impl Conditions {
    pub fn observe(selection: &Selection, downtimes: &mut Downtimes) -> Conditions {
        let inputs = selection.inputs;
        let status = &inputs.status;
        let mut conditions = Conditions {
            failures: failures(inputs, downtimes, selection.now),
            ..Conditions::default()
        };
        for node in &status.nodes {
            match inputs.reachability(&node.name) {
                Reachability::Online => conditions.add_problems(node, selection),
                // Its owner may have paused it in order to turn it off.
                Reachability::Offline if !is_paused(node) || node.offline_s > Some(DAY.into()) => {
                    let name = node.name.clone();
                    let problem = offline(status, node);
                    if selection.is_muted(&name, &name, &problem) {
                        conditions.hidden.insert(name);
                    } else {
                        conditions.present.insert(name.clone(), (name, problem));
                    }
                }
                _ => {}
            }
        }
        conditions
    }

    fn add_problems(&mut self, node: &Node, selection: &Selection) {
        self.is_failing_over |= node.reports(|summary| summary.failing_over);
        let is_own = node.name == selection.inputs.status.node;
        let mut counts = BTreeMap::<&str, usize>::new();
        for problem in node.summary.iter().flat_map(|summary| &summary.problems) {
            if !is_relevant(problem, node, is_own) || is_disproved(problem, selection.inputs) {
                continue;
            }
            let Some(key) = selection.keys.of(&node.name, problem) else {
                continue;
            };
            let count = counts.entry(&problem.code).or_default();
            let max = match is_cluster_wide(&key) {
                true if selection.has_limited_sender => COMPAT_MAX_PER_CODE,
                true => MAX_PER_CODE,
                false => MAX_OWN_PER_CODE,
            };
            let is_hidden = (*count >= max && !is_event(problem))
                || self.is_consequence(problem)
                || selection.is_muted(&key, &node.name, problem);
            // What is hidden takes no room from other problems, except in an older summary.
            *count += usize::from(!is_hidden || selection.has_limited_sender);
            if is_hidden {
                // Its alert, if it has one, stays open.
                self.hidden.insert(key);
            } else {
                let entry = self.present.entry(key);
                entry.or_insert_with(|| (node.name.clone(), problem.clone()));
            }
        }
    }

    fn is_consequence(&self, problem: &Problem) -> bool {
        // In `status` it keeps its own fix, because the anchor may only be unreachable from there.
        let is_about_anchors = problem.has_code(Code::E_MESH_ANCHORS);
        self.failures.explains(problem) || (is_about_anchors && !self.failures.down.is_empty())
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
        let may_be_hidden = self.is_consequence(problem) || self.failures.may_hide(problem);
        (is_ready && is_current && !may_be_hidden).then(|| problem.clone())
    }
}

fn is_relevant(problem: &Problem, node: &Node, is_own: bool) -> bool {
    // A paused node still stores backups and sends notifications.
    let outlasts_pause = || {
        matches!(problem.code.split('-').nth(1), Some("BACKUP" | "NOTIFY"))
            || problem.has_code(Code::E_VOLUME_DISK)
    };
    // The hints of other nodes may be outdated.
    let is_relevant = (!problem.hint || (is_own && has_code(problem, &SENT_HINTS)))
        && (!is_paused(node) || outlasts_pause())
        && !has_code(problem, &REDUNDANT)
        // Its monitor reports that.
        && !is_failure_of(problem, HEARTBEAT);
    is_relevant || is_event(problem)
}

/// A node that was cut off still reports a lost quorum for some seconds after its return.
fn is_disproved(problem: &Problem, inputs: &Inputs) -> bool {
    let is_loss = |problem: &Problem| problem.has_code(Code::W_K3S_QUORUM);
    let serves = |node: &Node| {
        node.master
            && inputs.is_online(&node.name)
            && node.reports(|summary| summary.ready && !summary.problems.iter().any(is_loss))
    };
    is_loss(problem) && inputs.status.nodes.iter().any(serves)
}

fn failures(inputs: &Inputs, downtimes: &mut Downtimes, now: Timestamp) -> Failures {
    let status = &inputs.status;
    let down = down_nodes(inputs, downtimes, now);
    let is_voter = |node: &Node| node.is_voter(&status.nodes);
    let voters = status.nodes.iter().filter(|node| is_voter(node)).count();
    let mut failures = Failures {
        down: down.iter().map(|node| node.name.clone()).collect(),
        is_api_down: 2 * down.iter().filter(|node| is_voter(node)).count() >= voters,
        ..Failures::default()
    };
    failures.add_applications(status.applications());
    let online = status
        .nodes
        .iter()
        .filter(|node| inputs.is_online(&node.name));
    for summary in online.flat_map(|node| &node.summary) {
        for problem in &summary.problems {
            failures.add_reported(problem);
        }
    }
    failures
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

/// Whether a hint reports the past. It is sent once, and never resolved.
pub fn is_event(problem: &Problem) -> bool {
    has_code(problem, &[Code::W_VOLUME_FAILED_OVER])
}

fn has_code(problem: &Problem, codes: &[Code]) -> bool {
    codes.iter().any(|code| code.as_str() == problem.code)
}

fn is_paused(node: &Node) -> bool {
    node.summary.as_ref().is_some_and(|summary| summary.paused)
}
