//! Schedules messages, heartbeats and their retries.

use std::time::Duration;

use hepto_base::{Backoff, Timestamp};
use serde::{Deserialize, Serialize};

use super::alerts::{Alert, Phase, is_outage};
use super::paragraphs::paragraphs;
use super::{Action, Notifier};
use crate::message::{Message, sanitize};
use crate::settings::{HEARTBEAT, Target};

/// The time after a start or an outage in which the other senders report their deliveries.
const SYNC_DELAY: Duration = Duration::from_secs(60);
/// The time that each online sender has for a delivery before the next one tries.
const FAILOVER_DELAY: Duration = Duration::from_secs(90);
const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(600);
const BACKOFF: Backoff = Backoff::from_secs(30, 600);
const MAX_RETRY_AFTER: Duration = Duration::from_hours(6);
const MAX_ERROR_BYTES: usize = 200;

/// One attempt to reach a target.
pub struct Delivery {
    /// The destination.
    pub target: Target,
    /// A heartbeat ignores it.
    pub message: Message,
    /// The key and version of each alert in the message.
    alerts: Vec<(String, (u64, Phase))>,
}

/// How a target has accepted a message.
#[derive(Debug, PartialEq, Eq)]
pub enum Receipt {
    /// Every reader can read it.
    Complete,
    /// Some readers lack it, or it is hard to read. A retry would only repeat it for the others.
    Flawed(String),
}

/// Why an attempt failed.
#[derive(Debug)]
pub struct Failure {
    /// Contains no secret.
    pub error: String,
    /// The server's `Retry-After`, or zero.
    pub retry_after: Duration,
    /// The server works, and does not accept this URL.
    pub is_rejection: bool,
}

impl Failure {
    /// Creates a failure from untrusted text.
    pub fn new(error: impl ToString) -> Failure {
        Failure {
            error: sanitize(&error.to_string(), MAX_ERROR_BYTES),
            retry_after: Duration::ZERO,
            is_rejection: false,
        }
    }

    pub(crate) fn rejection(error: impl ToString) -> Failure {
        Failure {
            is_rejection: true,
            ..Failure::new(error)
        }
    }
}

/// The backoff of a target that fails.
#[derive(Clone, Default, Serialize, Deserialize)]
pub struct Retry {
    pub error: String,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_rejection: bool,
    count: u32,
    at: Timestamp,
}

impl Notifier {
    pub(super) fn deliver(&mut self, now: Timestamp, actions: &mut Vec<Action>) {
        for target in &self.state.settings.targets {
            let name = &target.name;
            let mut pending = Vec::new();
            let mut is_due = now >= self.next_heartbeat_at && !self.is_undeliverable();
            if name != HEARTBEAT {
                pending = self.state.alerts.pending(name);
                let delay = self.rank(&pending) * FAILOVER_DELAY;
                // A change of masters reloads every node, just before the quorum is most at risk.
                let is_urgent = pending.iter().any(|(_, alert)| alert.is_quorum_loss());
                is_due = (is_urgent || now >= self.connected_at + SYNC_DELAY + delay)
                    && pending.iter().any(|(_, alert)| alert.age(now) >= delay);
                if pending.is_empty() {
                    self.state.retries.remove(name);
                }
            }
            let may_retry = self
                .state
                .retries
                .get(name)
                .is_none_or(|retry| now >= retry.at);
            if is_due && may_retry && self.in_flight.insert(name.clone()) {
                let applications = self.inputs.status.applications();
                let paragraphs = paragraphs(&pending, applications, target.french, now);
                let versions = pending
                    .iter()
                    .map(|(key, alert)| (key.to_string(), (alert.revision, alert.phase)));
                actions.push(Action::Deliver(Delivery {
                    target: target.clone(),
                    message: Message::new(&self.inputs.status.cluster, &paragraphs, target.french),
                    alerts: versions.collect(),
                }));
            }
        }
    }

    /// Whether there is something to report, and no target accepts it. The heartbeat then stops, because its
    /// monitor is the only one left to report that.
    pub(super) fn is_undeliverable(&self) -> bool {
        let is_failing = |target: &Target| {
            self.has_probe_failed || self.state.retries.contains_key(&target.name)
        };
        let mut targets = self.state.settings.message_targets().peekable();
        targets.peek().is_some() && targets.all(is_failing)
    }

    /// Records whether a message or a test has reached all readers of a target.
    pub(crate) fn on_receipt(&mut self, target: &str, receipt: &Receipt) {
        let flaws = &mut self.state.flaws;
        let has_changed = match receipt {
            Receipt::Complete => flaws.remove(target).is_some(),
            Receipt::Flawed(flaw) => {
                flaws.insert(target.into(), flaw.clone()).as_ref() != Some(flaw)
            }
        };
        self.retry_changes += u64::from(has_changed);
    }

    /// Returns how many online senders try before this one. Those in a home with an outage come
    /// last: they may lose their connection before they confirm a delivery.
    fn rank(&self, pending: &[(&String, &Alert)]) -> u32 {
        let home = |name: &str| self.inputs.node(name).map(|node| node.home.clone());
        let is_unstable = |name: &str| {
            let mut keys = pending.iter().map(|(key, _)| key.as_str());
            keys.any(|key| is_outage(key) && home(key) == home(name))
        };
        let own = (is_unstable(&self.name), self.name.as_str());
        let mut senders = self.senders();
        senders
            .retain(|name| self.inputs.is_online(name) && (is_unstable(name), name.as_str()) < own);
        senders.len() as u32
    }

    fn back_off(&mut self, target: &str, failure: Failure, now: Timestamp) {
        let retry = self.state.retries.entry(target.into()).or_default();
        let backoff = BACKOFF.delay(retry.count);
        *retry = Retry {
            error: failure.error,
            is_rejection: failure.is_rejection,
            count: retry.count + 1,
            at: now + failure.retry_after.clamp(backoff, MAX_RETRY_AFTER),
        };
        self.retry_changes += 1;
    }

    /// Reports the result of an [`Action::Deliver`].
    pub fn on_delivered(
        &mut self,
        delivery: Delivery,
        result: Result<Receipt, Failure>,
        now: Timestamp,
    ) {
        let name = &delivery.target.name;
        self.in_flight.remove(name);
        if !self.state.settings.targets.contains(&delivery.target) {
            return;
        }
        match result {
            Ok(receipt) => self.on_receipt(name, &receipt),
            Err(failure) => return self.back_off(name, failure, now),
        }
        self.retry_changes += u64::from(self.state.retries.remove(name).is_some());
        if name == HEARTBEAT {
            self.next_heartbeat_at = now + HEARTBEAT_INTERVAL;
        }
        for (key, version) in delivery.alerts {
            let alert = self.state.alerts.0.get_mut(&key);
            if let Some(alert) = alert.filter(|alert| (alert.revision, alert.phase) == version) {
                alert.delivered.insert(name.clone());
                self.generation += 1;
            }
        }
    }
}
