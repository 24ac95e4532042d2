//! The state machine: observations and the elapsed time go in, and at most one request comes out.
//!
//! The caller stores the state before it sends the request. Requests are repeated until the node's
//! report shows their effect, so any master can continue from the stored state.

use std::collections::BTreeSet;
use std::time::Duration;

use hepto_base::Seconds;
use hepto_diagnostic::{Diagnostic, diagnostic};
use serde::{Deserialize, Serialize};

use crate::Version;
use crate::health::Health;
use crate::node::{Node, Response, Status, minor, rank};

/// Agents reconnect to a restarted master within this time.
const RECONNECT_TIMEOUT: Duration = Duration::from_secs(30);
/// A download may be slow, so exceeding this only causes a warning.
const STALL_TIMEOUT: Duration = Duration::from_secs(3600);
const MAX_MESSAGE_CHARS: usize = 1000;

/// The state of a whole rollout.
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Phase {
    /// Nodes are being upgraded.
    Running,
    /// The remaining nodes are unavailable, or need their owner.
    Waiting,
    /// No node remains. One that joins with an older version resumes the rollout.
    Complete,
    /// A node has failed. No other one is upgraded.
    Stopped,
    /// Like `Stopped`, at an administrator's request.
    Cancelled,
}

/// The stored state.
#[derive(Clone, PartialEq, Serialize, Deserialize)]
pub struct Rollout {
    /// The target.
    pub version: Version,
    /// For how long a node and the applications must stay healthy.
    pub min_ready_s: Seconds,
    /// For how long in total they may be unhealthy.
    pub health_timeout_s: Seconds,
    /// The nodes that the plan has yet to downgrade. No other one is, even after a restore.
    pub downgrades: BTreeSet<String>,
    /// The overall state.
    pub phase: Phase,
    /// The progress, the awaited nodes, or the reason for the stop.
    pub message: String,
    /// The one node that is being upgraded or rolled back.
    pub step: Option<Step>,
}

#[derive(Clone, PartialEq, Serialize, Deserialize)]
pub struct Step {
    pub(crate) node: String,
    previous: Version,
    /// The workloads that were unhealthy before, and are not awaited.
    ignored: BTreeSet<String>,
    /// The revisions that the step can break. Without it, as from an earlier release, all count.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    watched: Option<BTreeSet<String>>,
    /// A cancellation does not prevent the rollback that a stop has begun.
    has_failed: bool,
}

/// What this leader has observed of the current step. The next leader starts from zero.
#[derive(Default)]
pub struct Timers {
    installing: Duration,
    /// Without interruption. Between steps: for how long a node has been eligible.
    healthy: Option<Duration>,
    /// In total, so that a crash loop reaches the timeout.
    unhealthy: Duration,
    /// The time since the last observation, if this master did not lead meanwhile.
    pub(crate) outage: Option<Duration>,
}

impl Rollout {
    /// Creates a rollout that replaces `current`. A retry continues with the node that had failed.
    pub fn new(
        version: &Version,
        nodes: &[Node],
        current: Option<Rollout>,
        min_ready: Duration,
        health_timeout: Duration,
    ) -> Rollout {
        let newer = nodes.iter().filter(|node| node.is_newer_than(version));
        let retried = current.filter(|old| old.version == *version && old.phase == Phase::Stopped);
        Rollout {
            version: version.clone(),
            min_ready_s: min_ready.into(),
            health_timeout_s: health_timeout.into(),
            downgrades: newer.map(|node| node.name.clone()).collect(),
            phase: Phase::Running,
            message: "started; it continues if you interrupt this command".into(),
            step: retried.and_then(|old| old.step),
        }
    }

    /// Returns the node that must be sent a version, if any. `elapsed` is the time since the last call.
    pub fn advance<'a>(
        &mut self,
        timers: &mut Timers,
        nodes: &'a [Node],
        health: &Health,
        elapsed: Duration,
    ) -> Option<(&'a str, Version)> {
        let masters = nodes.iter().filter(|node| node.is_master).count();
        match timers.outage.take() {
            Some(_) if masters > 1 => *timers = Timers::default(),
            // The only master was down, and not for its installation.
            Some(outage) if timers.healthy.take().is_some() => timers.unhealthy += outage,
            _ => {}
        }
        let Some(step) = self.step.clone() else {
            if !self.is_aborted() {
                self.select(timers, nodes, health, elapsed);
            }
            return None;
        };
        let node = nodes.iter().find(|node| node.name == step.node);
        let Some(node) = node.filter(|node| !matches!(node.response, Response::OptedOut)) else {
            self.stop(&format!("{} was removed, or has opted out", step.node));
            self.step = None;
            return None;
        };
        let version = if self.is_aborted() {
            self.roll_back(node, step, masters)
        } else {
            let broken = match &step.watched {
                Some(watched) => health.broken(node, watched),
                None => health.unhealthy(),
            };
            self.supervise(timers, node, &broken - &step.ignored, elapsed)
        };
        Some((&node.name, version?))
    }

    /// Whether no further node will be upgraded.
    pub fn is_aborted(&self) -> bool {
        matches!(self.phase, Phase::Stopped | Phase::Cancelled)
    }

    /// Stops the rollout. The first reason stays.
    pub(crate) fn stop(&mut self, reason: &str) {
        if !self.is_aborted() {
            self.set(Phase::Stopped, reason);
            if let Some(step) = &mut self.step {
                step.has_failed = true;
            }
        }
    }

    /// Returns the message for `status`.
    pub fn problem(&self, timers: &Timers) -> Option<Diagnostic> {
        let version = &self.version;
        let message = &self.message;
        Some(match (self.phase, &self.step) {
            (Phase::Stopped, _) => diagnostic!(E_UPGRADE_STOPPED, version, reason = message),
            (Phase::Waiting, _) => diagnostic!(W_UPGRADE_PENDING, version, nodes = message),
            (Phase::Running, Some(step)) if timers.installing > STALL_TIMEOUT => {
                diagnostic!(W_UPGRADE_STALLED, node = step.node, version)
            }
            _ => return None,
        })
    }

    fn set(&mut self, phase: Phase, message: &str) {
        // It may quote another node, and is printed on a terminal.
        let plain = hepto_base::plain_text(message);
        self.phase = phase;
        self.message = plain.chars().take(MAX_MESSAGE_CHARS).collect();
    }

    /// Starts the next step, if a node is eligible.
    fn select(&mut self, timers: &mut Timers, nodes: &[Node], health: &Health, elapsed: Duration) {
        let status = |node: &Node| {
            let stays = node.is_newer_than(&self.version) && !self.downgrades.contains(&node.name);
            if stays {
                Status::Done
            } else {
                node.status(&self.version)
            }
        };
        let waited = timers
            .healthy
            .take()
            .map_or(Duration::ZERO, |time| time + elapsed);
        let upgradable = nodes
            .iter()
            .filter(|node| status(node) == Status::Upgradable);
        let next = upgradable.min_by_key(|node| (!node.is_master, &node.name));
        // Every master counts for the quorum, and no kubelet may be newer than an API server.
        let is_blocking = |master: &&Node| {
            let is_behind = minor(master.running()) < minor(&self.version);
            let blocks = |next: &Node| !master.is_available() || (is_behind && !next.is_master);
            master.is_master && next.is_some_and(blocks)
        };
        let mut awaited: Vec<_> = nodes.iter().filter(is_blocking).collect();
        if awaited.is_empty() {
            if let Some(node) = next
                && let Some(report) = node.report()
            {
                let unhealthy = health.unhealthy();
                // The pods of a node that has just returned would be ignored for the whole step.
                if !unhealthy.is_empty() && waited < self.min_ready_s.duration() {
                    timers.healthy = Some(waited);
                    return self.set(Phase::Running, "waiting for pods that are not Ready");
                }
                self.step = Some(Step {
                    node: node.name.clone(),
                    previous: report.running.clone(),
                    ignored: unhealthy,
                    watched: Some(health.dependents(node)),
                    has_failed: false,
                });
                *timers = Timers::default();
                return self.set(Phase::Running, &format!("{}: installing", node.name));
            }
            awaited.extend(nodes.iter().filter(|node| status(node) != Status::Done));
        }
        timers.unhealthy += elapsed;
        let may_reconnect =
            self.phase == Phase::Running && awaited.iter().any(|node| !node.is_available());
        let names: Vec<_> = awaited.iter().map(|node| node.name.as_str()).collect();
        if names.is_empty() {
            self.set(Phase::Complete, "the upgrade is complete");
        } else if !may_reconnect || timers.unhealthy >= RECONNECT_TIMEOUT {
            self.set(Phase::Waiting, &names.join(", "));
        }
    }

    /// Waits until the node runs the version, and it and the applications have stayed healthy.
    fn supervise(
        &mut self,
        timers: &mut Timers,
        node: &Node,
        unhealthy: BTreeSet<String>,
        elapsed: Duration,
    ) -> Option<Version> {
        let name = &node.name;
        let healthy = timers.healthy.take();
        let obstacle = match node.report() {
            None => "it does not respond".into(),
            Some(report) if report.desired != self.version => return Some(self.version.clone()),
            Some(report) if report.failure.is_some() => {
                self.stop(&format!("{name}: {}", report.failure.as_ref()?));
                return None;
            }
            Some(report) if report.is_installing => {
                timers.installing += elapsed;
                return None;
            }
            Some(_) if !node.is_available() => "k3s is not ready".into(),
            Some(_) if !unhealthy.is_empty() => {
                let workloads: Vec<String> = unhealthy.into_iter().collect();
                format!("not ready: {}", workloads.join(", "))
            }
            Some(_) if Seconds::from(timers.unhealthy) > self.health_timeout_s => {
                "the API server keeps failing".into()
            }
            Some(_) => {
                timers.healthy = Some(healthy.map_or(Duration::ZERO, |time| time + elapsed));
                self.message = format!("{name}: checking that it stays healthy");
                if timers.healthy >= Some(self.min_ready_s.duration()) {
                    self.step = None;
                    *timers = Timers::default();
                    self.downgrades.remove(name);
                    self.message = format!("{name}: done");
                }
                return None;
            }
        };
        timers.unhealthy += elapsed;
        self.set(Phase::Running, &format!("{name}: {obstacle}"));
        if Seconds::from(timers.unhealthy) > self.health_timeout_s {
            *timers = Timers::default();
            self.stop(&self.message.clone());
        }
        None
    }

    /// Returns the node to its previous version where that is safe, and ends the step.
    fn roll_back(&mut self, node: &Node, step: Step, masters: usize) -> Option<Version> {
        let report = node.report()?;
        let previous = step.previous;
        // A new minor version migrates objects, and even a patch release may upgrade etcd's data.
        let is_data_compatible = masters == 1 && minor(&previous) == minor(&self.version);
        let is_safe = !node.is_master || (is_data_compatible && report.failure.is_none());
        let is_needed = report.running != self.version || (step.has_failed && is_safe);
        let is_allowed = rank(&report.configured) <= rank(&previous);
        if report.desired == self.version && is_needed && is_allowed {
            return Some(previous);
        }
        if !report.is_installing {
            self.message += &format!("; {} runs {}", node.name, report.running);
            self.step = None;
        }
        None
    }
}
