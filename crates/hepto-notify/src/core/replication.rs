//! Copies the settings, the alerts and the mutes between senders.

use std::time::Duration;

use hepto_base::{Backoff, Timestamp};
use hepto_rpc::{Reason, Rejection, Request, SyncPolicy, SyncSchedule, access};
use serde::{Deserialize, Serialize};

use super::alerts::Alerts;
use super::mutes::Mutes;
use super::{Action, Notifier, State};
use crate::settings::Settings;

const SYNC_POLICY: SyncPolicy = SyncPolicy {
    refresh: Duration::from_hours(6),
    retry: Backoff::from_secs(5, 900),
};
const MAX_PUSHES_PER_POLL: usize = 8;

/// A sender's whole state. Other members get only the version, which erases older settings.
#[derive(Default, Serialize, Deserialize)]
pub struct Push {
    settings: Settings,
    alerts: Alerts,
    #[serde(default, skip_serializing_if = "Mutes::is_empty")]
    mutes: Mutes,
    sent_at: Timestamp,
    /// Requests a push in return, after a restart or a reconnection.
    is_first: bool,
}

impl Request for Push {
    const RULE: access::Rule = access::NOTIFY_PUSH;
    type Response = ();
}

/// What a push carries.
#[derive(PartialEq)]
struct Revision {
    /// Of the settings.
    version: u64,
    /// Of the alerts; 0 for a member that is not a sender.
    generation: u64,
    /// Of the mutes; 0 for such a member too.
    mutes: u64,
}

/// The progress of replication to an online member.
pub struct Peer {
    schedule: SyncSchedule<Revision, Duration>,
    is_acknowledged: bool,
    is_in_flight: bool,
    pub error: Option<String>,
}

impl Default for Peer {
    fn default() -> Peer {
        Peer {
            schedule: SyncSchedule::new(SYNC_POLICY),
            is_acknowledged: false,
            is_in_flight: false,
            error: None,
        }
    }
}

impl Notifier {
    pub(super) fn replicate(&mut self, now: Timestamp, actions: &mut Vec<Action>) {
        self.peers.retain(|name, _| self.inputs.is_online(name));
        let version = self.state.settings.version;
        let limit = actions.len() + MAX_PUSHES_PER_POLL;
        let senders = self.senders();
        let mut recipients: Vec<&String> = senders.iter().collect();
        if self.is_master(&self.name) {
            // Any other member may be a former sender, which must erase its settings.
            recipients.extend(self.inputs.members.keys());
        }
        for name in recipients {
            if *name == self.name || !self.inputs.is_online(name) || actions.len() == limit {
                continue;
            }
            let is_sender = senders.contains(name);
            let peer = self.peers.entry(name.clone()).or_default();
            let generation = if is_sender { self.generation } else { 0 };
            let revision = Revision {
                version,
                generation,
                mutes: if is_sender {
                    self.state.mutes.revision()
                } else {
                    0
                },
            };
            let time = now.duration_since(Timestamp::EPOCH);
            if peer.is_in_flight || !peer.schedule.is_due(&revision, time) {
                continue;
            }
            peer.schedule.start(revision, time);
            peer.is_in_flight = true;
            let mut push = Push::default();
            push.settings.version = version;
            push.sent_at = now;
            push.is_first = !peer.is_acknowledged;
            if is_sender {
                push.settings = self.state.settings.clone();
                push.alerts = self.state.alerts.clone();
                push.mutes = self.state.mutes.clone();
            }
            actions.push(Action::Push(name.clone(), push));
        }
    }

    /// Reports the result of an [`Action::Push`].
    pub fn on_pushed(&mut self, name: &str, result: Result<(), hepto_rpc::Error>, now: Timestamp) {
        // An older release has nothing to erase.
        let error = result
            .err()
            .filter(|error| self.is_sender(name) || !error.is_unsupported());
        let Some(peer) = self.peers.get_mut(name) else {
            return;
        };
        peer.is_in_flight = false;
        peer.error = error.map(|error| error.to_string());
        if peer.error.is_some() {
            peer.schedule
                .on_failure(now.duration_since(Timestamp::EPOCH));
        } else {
            peer.schedule
                .on_success(now.duration_since(Timestamp::EPOCH));
            peer.is_acknowledged = true;
        }
    }

    /// Handles a push from any member.
    ///
    /// # Errors
    /// If this node discards the settings only because it does not know yet that it is a sender, as
    /// before the reload that promotes it. Without settings it sends no push, so it cannot request
    /// them later.
    pub fn on_push(&mut self, from: &str, mut push: Push, now: Timestamp) -> Result<(), Rejection> {
        let has_settings = !push.settings.mac.is_empty();
        if !self.is_master(from) {
            push.settings.history = None;
        } else if self.is_master(&self.name) && has_settings {
            let own = &self.state.settings;
            let merged = match push.settings.supersedes(own) {
                true => push.settings.merge(own, &self.key, now),
                false => own.merge(&push.settings, &self.key, now),
            };
            if let Some(merged) = merged {
                self.set_settings(merged);
            }
        }
        let is_trusted = self.is_master(from) || push.settings.is_signed_with(&self.key);
        if is_trusted && push.settings.supersedes(&self.state.settings) {
            if self.is_master(&self.name) || push.settings.agents.contains_key(&self.name) {
                // A master that does not know of this node's promotion sends only the version.
                if has_settings {
                    self.set_settings(push.settings);
                }
            } else if self.is_configured() {
                self.state = State::default();
                self.set_settings(Settings::default());
            }
        }
        if self.is_configured() && self.is_sender(from) {
            self.generation += u64::from(self.state.alerts.merge(push.alerts, push.sent_at, now));
            self.generation += u64::from(self.state.mutes.merge(push.mutes, push.sent_at, now));
        }
        if push.is_first
            && let Some(peer) = self.peers.get_mut(from)
        {
            peer.schedule.reset();
        }
        if has_settings && !self.is_configured() && !self.is_master(&self.name) {
            return Err(Reason::Failed.with("it does not know yet that it is a sender"));
        }
        Ok(())
    }

    /// Whether a sender is known to have the current settings and mutes.
    pub(crate) fn is_synced(&self, name: &str) -> bool {
        let is_current = |peer: &Peer| {
            let is_current = |sent: &Revision| {
                sent.version == self.state.settings.version
                    && sent.mutes == self.state.mutes.revision()
            };
            peer.schedule.sent().is_some_and(is_current)
                && !peer.is_in_flight
                && peer.error.is_none()
        };
        name == self.name || self.peers.get(name).is_some_and(is_current)
    }
}
