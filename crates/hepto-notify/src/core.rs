//! The state machine of one sender. Times are on a clock that never goes back, and no two
//! nodes' clocks need to agree.

mod alerts;
mod compat;
mod conditions;
mod debounce;
mod delivery;
mod inputs;
mod keys;
mod mutes;
mod outage;
mod paragraphs;
mod replication;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use hepto_base::Timestamp;
use hepto_cluster_status::{Node, Summary};
use hepto_diagnostic::{Diagnostic, diagnostic};
use serde::{Deserialize, Serialize};

use self::alerts::{Alert, Alerts};
use self::conditions::{Conditions, Selection};
use self::debounce::Debouncer;
pub use self::delivery::{Delivery, Failure, Receipt};
pub use self::inputs::{Inputs, Reachability};
use self::keys::{Keys, restore_older_keys};
use self::mutes::Mutes;
pub use self::replication::Push;
use crate::settings::{HEARTBEAT, Settings, Target};

/// The time between an isolated sender's checks of its own Internet connection.
const PROBE_INTERVAL: Duration = Duration::from_secs(60);

/// What survives a restart.
#[derive(Clone, Default, Serialize, Deserialize)]
pub struct State {
    pub(crate) settings: Settings,
    pub(crate) alerts: Alerts,
    pub(crate) saved_at: Timestamp,
    retries: BTreeMap<String, delivery::Retry>,
    /// By target: what was wrong with the last message that it accepted.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    flaws: BTreeMap<String, String>,
    #[serde(default, skip_serializing_if = "Mutes::is_empty")]
    pub(crate) mutes: Mutes,
}

/// I/O whose result the caller must report.
pub enum Action {
    /// Sends the state to a member.
    Push(String, Push),
    /// Sends a message or a heartbeat.
    Deliver(Delivery),
    /// Checks whether any of these accepts a TCP connection.
    Probe(Vec<Target>),
}

/// The decisions of one node.
#[derive(Default)]
pub struct Notifier {
    /// The caller keeps these current.
    pub inputs: Inputs,
    pub(crate) name: String,
    pub(crate) masters: Vec<String>,
    pub(crate) key: Vec<u8>,
    pub(crate) state: State,
    /// Counts the changes of the replicated state.
    generation: u64,
    /// Counts the changes of `retries` and `flaws`, which are saved but not replicated.
    retry_changes: u64,
    /// When this node started, or last lacked an Internet connection.
    connected_at: Timestamp,
    downtimes: conditions::Downtimes,
    debouncer: Debouncer,
    peers: BTreeMap<String, replication::Peer>,
    /// The targets with a delivery in progress.
    in_flight: BTreeSet<String>,
    next_heartbeat_at: Timestamp,
    next_probe_at: Timestamp,
    /// No target has accepted a connection, so this node's own home is offline.
    has_probe_failed: bool,
}

impl Notifier {
    /// Creates a node without settings. `key` is a secret that derives from its identity.
    pub fn new(name: String, masters: Vec<String>, key: Vec<u8>) -> Notifier {
        Notifier {
            name,
            masters,
            key,
            ..Notifier::default()
        }
    }

    /// Continues from the stored state. A former master drops it.
    pub(crate) fn restore(&mut self, state: State, now: Timestamp) {
        self.connected_at = now;
        if self.is_master(&self.name) || state.settings.agents.contains_key(&self.name) {
            self.state = state;
        } else if state.settings.version > 0 {
            // Saving the empty state deletes the file with its secrets.
            self.generation += 1;
        }
    }

    /// Replaces the settings, and retries all targets at once.
    pub fn set_settings(&mut self, settings: Settings) {
        let old = std::mem::replace(&mut self.state.settings, settings).targets;
        let new = &self.state.settings.targets;
        let is_kept = |name: &str| {
            new.iter()
                .any(|target| target.name == name && old.contains(target))
        };
        self.state.flaws.retain(|name, _| is_kept(name));
        self.state.retries.clear();
        self.generation += 1;
        self.next_heartbeat_at = Timestamp::EPOCH;
    }

    /// Replaces the mutes.
    pub(crate) fn set_mutes(&mut self, mutes: Mutes) {
        self.state.mutes = mutes;
        self.generation += 1;
    }

    /// Advances the time.
    pub fn poll(&mut self, now: Timestamp) -> Vec<Action> {
        let mut actions = Vec::new();
        if !self.is_configured() {
            return actions;
        }
        let targets: Vec<_> = self
            .state
            .settings
            .message_targets()
            .map(|target| &*target.name)
            .collect();
        self.state.alerts.prune(&targets, now);
        self.state.mutes.prune(now);
        if !targets.is_empty() {
            self.update_alerts(now, &mut actions);
        }
        self.deliver(now, &mut actions);
        self.replicate(now, &mut actions);
        actions
    }

    fn update_alerts(&mut self, now: Timestamp, actions: &mut Vec<Action>) {
        let has_older_keys = self.has_sender(|summary| !summary.has_subjects);
        if has_older_keys {
            let targets = self.state.settings.message_targets();
            let targets: Vec<_> = targets.map(|target| &*target.name).collect();
            let has_moved = restore_older_keys(&mut self.state.alerts, &targets, now);
            self.generation += u64::from(has_moved);
        }
        let selection = Selection {
            inputs: &self.inputs,
            keys: Keys::new(&self.state.alerts, &self.inputs, has_older_keys, now),
            mutes: &self.state.mutes,
            // Its release sees fewer problems of each code, and does not count the omitted ones.
            has_limited_sender: self.has_sender(|summary| summary.omitted_problems.is_none()),
            now,
        };
        let conditions = Conditions::observe(&selection, &mut self.downtimes);
        if !self.needs_probe(&conditions) {
            self.has_probe_failed = false;
        } else if now >= self.next_probe_at {
            self.next_probe_at = now + PROBE_INTERVAL;
            let targets = self.state.settings.message_targets().cloned().collect();
            actions.push(Action::Probe(targets));
        }
        if self.has_probe_failed {
            // This home is the one that is offline, so its observations are void.
            self.debouncer = Debouncer::default();
            // This alert has no delay, so it may have preceded the probe's result.
            let alerts = &mut self.state.alerts.0;
            alerts.retain(|_, alert| !alert.is_quorum_loss() || !alert.delivered.is_empty());
            self.connected_at = now;
            return;
        }
        let alerts = &mut self.state.alerts;
        if self
            .debouncer
            .update(alerts, &conditions, &self.inputs, now)
        {
            self.generation += 1;
        }
    }

    /// Whether the last summary of any sender meets the condition.
    fn has_sender(&self, condition: fn(&Summary) -> bool) -> bool {
        let mut nodes = self.inputs.status.nodes.iter();
        nodes.any(|node| self.is_sender(&node.name) && node.reports(condition))
    }

    /// Whether to check this node's own Internet connection. A node that reaches no other home cannot
    /// tell which side is offline. That matters only while a condition could still open an alert.
    fn needs_probe(&self, conditions: &Conditions) -> bool {
        let alerts = &self.state.alerts.0;
        let has_open_alert = |key: &String| alerts.get(key).is_some_and(Alert::is_open);
        self.inputs.is_isolated() && !conditions.present.keys().all(has_open_alert)
    }

    /// Reports the result of an [`Action::Probe`].
    pub fn on_probed(&mut self, is_reachable: bool) {
        self.has_probe_failed = !is_reachable;
    }

    /// Reports that an action could not be started. All unfinished ones are repeated.
    pub(crate) fn on_action_lost(&mut self) {
        self.in_flight.clear();
        self.peers.clear();
    }

    /// Returns the problems for this node's status.
    pub fn problems(&self) -> Vec<Diagnostic> {
        let mut problems = Vec::new();
        for (target, retry) in &self.state.retries {
            let error = &retry.error;
            problems.push(match target == HEARTBEAT && retry.is_rejection {
                true => diagnostic!(W_NOTIFY_HEARTBEAT, error),
                false => diagnostic!(W_NOTIFY_DELIVERY::failed, target, error),
            });
        }
        for (target, flaw) in &self.state.flaws {
            problems.push(diagnostic!(W_NOTIFY_INCOMPLETE, target, flaw));
        }
        if self.state.settings.message_targets().next().is_none() {
            return problems;
        }
        if self.has_heartbeat() && self.is_undeliverable() {
            problems.push(diagnostic!(W_NOTIFY_DELIVERY::no_heartbeat));
        }
        if self.has_probe_failed {
            problems.push(diagnostic!(W_NOTIFY_DELIVERY::isolated));
        }
        for (node, peer) in self.peers.iter().filter(|(node, _)| self.is_sender(node)) {
            if let Some(error) = &peer.error {
                problems.push(diagnostic!(W_NOTIFY_SYNC, node, error));
            }
        }
        let is_one_home = self.inputs.is_one_home();
        problems.extend(self.suggested_sender().map(|node| match is_one_home {
            true => diagnostic!(W_NOTIFY_ONE_HOME::sender, node),
            false => diagnostic!(W_NOTIFY_SENDERS, node),
        }));
        if is_one_home && !self.has_heartbeat() {
            problems.push(diagnostic!(W_NOTIFY_ONE_HOME::heartbeat));
        }
        problems
    }

    fn has_heartbeat(&self) -> bool {
        let mut targets = self.state.settings.targets.iter();
        targets.any(|target| target.name == HEARTBEAT)
    }

    /// Returns an agent to approve, if no other sender would report this one's outage. It is in
    /// another home if there is one.
    pub(crate) fn suggested_sender(&self) -> Option<String> {
        let mut nodes: Vec<_> = self.inputs.remote_nodes().collect();
        if nodes.is_empty() {
            let all = self.inputs.status.nodes.iter();
            nodes.extend(all.filter(|node| node.name != self.name));
        }
        if nodes.iter().any(|node| self.is_sender(&node.name)) {
            return None;
        }
        // A node without a summary runs an older release.
        let rank = |node: &&Node| (node.summary.is_none(), !self.inputs.is_online(&node.name));
        Some(nodes.into_iter().min_by_key(rank)?.name.clone())
    }

    /// Increases whenever the state must be saved.
    pub(crate) fn change_count(&self) -> u64 {
        self.generation + self.retry_changes
    }

    pub(crate) fn is_configured(&self) -> bool {
        self.state.settings.version > 0
    }

    pub(crate) fn is_master(&self, name: &str) -> bool {
        self.masters.iter().any(|master| master == name)
    }

    /// An approval does not pass to another machine with the same name.
    fn is_sender(&self, name: &str) -> bool {
        let approved = self.state.settings.agents.get(name);
        let member = self.inputs.members.get(name);
        member.is_some_and(|(identity, _)| self.is_master(name) || approved == Some(identity))
    }

    pub(crate) fn senders(&self) -> Vec<String> {
        let names = self.inputs.members.keys();
        names.filter(|name| self.is_sender(name)).cloned().collect()
    }
}
