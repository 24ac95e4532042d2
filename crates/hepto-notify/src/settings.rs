//! The cluster's targets and senders.

use std::collections::BTreeMap;

use hepto_base::Timestamp;
use hepto_diagnostic::{Diagnostic, diagnostic};
use hmac::{Hmac, KeyInit, Mac};
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

/// The name of the target that receives heartbeats instead of messages.
pub const HEARTBEAT: &str = "heartbeat";
const MAX_TARGETS: usize = 8;
/// The key of the list of agents in a [`History`].
const AGENTS: &str = "agents";
const MAX_HISTORY: usize = 64;

/// A destination. It has no `Debug`, because its URL is a secret.
#[derive(Clone, PartialEq, Serialize, Deserialize)]
pub struct Target {
    /// Its protocol, with a number if that is not unique.
    pub name: String,
    /// See [`Endpoint`](crate::Endpoint).
    pub url: String,
    /// Whether its messages are in French.
    pub french: bool,
}

/// What administrators have configured. The latest version replaces an earlier one, except that masters
/// merge what they have changed independently.
#[derive(Clone, Default, Serialize, Deserialize)]
pub struct Settings {
    /// Increases with each change; 0 if there was none.
    pub version: u64,
    /// Includes the heartbeat.
    pub targets: Vec<Target>,
    /// The approved agents, with the fingerprints of their identities.
    pub agents: BTreeMap<String, String>,
    /// Lets the master that wrote the settings accept them from an agent, after a takeover.
    pub mac: Vec<u8>,
    /// `None` after a change by an earlier release. The MAC does not cover it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub history: Option<History>,
}

/// When each target, and the list of agents, was last added, changed or removed.
#[derive(Clone, Default, Serialize, Deserialize)]
pub struct History {
    /// The version for everything that `versions` lacks.
    since: u64,
    /// By [`Target::key`], or [`AGENTS`].
    versions: BTreeMap<String, u64>,
}

impl Target {
    /// Identifies it on every master, and does not reveal its URL after a removal.
    fn key(&self) -> String {
        match &*self.name {
            HEARTBEAT => HEARTBEAT.into(),
            _ => Sha256::digest(&self.url)
                .iter()
                .map(|byte| format!("{byte:02x}"))
                .collect(),
        }
    }
}

impl Settings {
    /// Adds a target, or updates the one with its URL. A heartbeat replaces the previous one.
    pub(crate) fn add(&mut self, target: Target) -> Result<(), Diagnostic> {
        let is_same = |old: &&mut Target| old.key() == target.key();
        if let Some(old) = self.targets.iter_mut().find(is_same) {
            old.url = target.url;
            old.french = target.french;
            return Ok(());
        }
        if self.targets.len() >= MAX_TARGETS {
            return Err(diagnostic!(E_NOTIFY_TARGET::limit, max = MAX_TARGETS));
        }
        self.insert(target);
        Ok(())
    }

    /// Numbers its name if that is taken.
    fn insert(&mut self, mut target: Target) {
        let protocol = target.name.split('-').next().unwrap_or_default().to_owned();
        let mut number = 1;
        while self.targets.iter().any(|old| old.name == target.name) {
            number += 1;
            target.name = format!("{protocol}-{number}");
        }
        self.targets.push(target);
    }

    pub(crate) fn message_targets(&self) -> impl Iterator<Item = &Target> {
        self.targets
            .iter()
            .filter(|target| target.name != HEARTBEAT)
    }

    /// The MAC breaks a tie between two masters.
    pub(crate) fn supersedes(&self, other: &Settings) -> bool {
        (self.version, &self.mac) > (other.version, &other.mac)
    }

    fn target(&self, key: &str) -> Option<&Target> {
        self.targets.iter().find(|target| target.key() == key)
    }

    fn history(&self) -> History {
        self.history.clone().unwrap_or(History {
            since: self.version,
            versions: BTreeMap::new(),
        })
    }

    /// Makes this the version after `previous`, and records what differs from that.
    pub(crate) fn revise(&mut self, previous: &Settings, key: &[u8], now: Timestamp) {
        self.sign(key, now);
        let mut history = previous.history();
        let mut keys: Vec<_> = self
            .targets
            .iter()
            .chain(&previous.targets)
            .map(Target::key)
            .collect();
        keys.retain(|key| self.target(key) != previous.target(key));
        if self.agents != previous.agents {
            keys.push(AGENTS.into());
        }
        history
            .versions
            .extend(keys.into_iter().map(|key| (key, self.version)));
        while history.versions.len() > MAX_HISTORY {
            history.since = history.versions.values().copied().min().unwrap_or_default();
            history
                .versions
                .retain(|_, version| *version > history.since);
        }
        self.history = Some(history);
    }

    /// Returns the next version, if these settings lack changes that the `older` ones have.
    pub(crate) fn merge(&self, older: &Settings, key: &[u8], now: Timestamp) -> Option<Settings> {
        let mut history = self.history();
        let mut missing = older.history().versions;
        missing
            .retain(|key, version| *version > *history.versions.get(key).unwrap_or(&history.since));
        if missing.is_empty() {
            return None;
        }
        let mut merged = self.clone();
        merged
            .targets
            .retain(|target| !missing.contains_key(&target.key()));
        for target in missing.keys().filter_map(|key| older.target(key)) {
            merged.insert(target.clone());
        }
        if missing.contains_key(AGENTS) {
            merged.agents.clone_from(&older.agents);
        }
        history.versions.extend(missing);
        merged.history = Some(history);
        merged.sign(key, now);
        Some(merged)
    }

    fn sign(&mut self, key: &[u8], now: Timestamp) {
        self.version = self.version.saturating_add(1).max(now.0);
        self.mac = self.hmac(key).finalize().into_bytes().to_vec();
    }

    pub(crate) fn is_signed_with(&self, key: &[u8]) -> bool {
        self.hmac(key).verify_slice(&self.mac).is_ok()
    }

    fn hmac(&self, key: &[u8]) -> Hmac<Sha256> {
        let content = serde_json::to_vec(&(self.version, &self.targets, &self.agents));
        let hmac = Hmac::<Sha256>::new_from_slice(key).expect("HMAC accepts any key length");
        hmac.chain_update(content.expect("all keys are strings"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn edited(previous: &Settings, now: Timestamp, edit: impl FnOnce(&mut Settings)) -> Settings {
        let mut settings = previous.clone();
        edit(&mut settings);
        settings.revise(previous, b"key", now);
        settings
    }

    fn add(url: &str) -> impl FnOnce(&mut Settings) {
        let target = Target {
            name: "ntfy".into(),
            url: url.into(),
            french: false,
        };
        |settings| settings.add(target).unwrap()
    }

    #[test]
    fn independent_changes_are_merged_unless_an_earlier_release_made_the_later_one() {
        let mut start = edited(&Settings::default(), Timestamp(1), add("old"));
        start.agents.insert("pluto".into(), "identity".into());
        let first = edited(&start, Timestamp(2), |settings| {
            settings.targets.clear();
            settings.agents.clear();
            add("first")(settings);
        });
        let mut second = edited(&start, Timestamp(3), add("second"));
        let merged = second.merge(&first, b"key", Timestamp(3)).unwrap();
        let targets: Vec<_> = merged
            .targets
            .iter()
            .map(|target| (&*target.name, &*target.url))
            .collect();
        assert_eq!(targets, [("ntfy-2", "second"), ("ntfy", "first")]);
        assert!(merged.agents.is_empty() && merged.supersedes(&second));
        for older in [&start, &first, &second] {
            assert!(merged.merge(older, b"key", Timestamp(4)).is_none());
        }
        second.history = None;
        assert!(second.merge(&first, b"key", Timestamp(4)).is_none());
    }

    #[test]
    fn targets_are_unique_and_limited() {
        let mut settings = Settings::default();
        let mut add = |name: &str, url: usize| {
            settings.add(Target {
                name: name.into(),
                url: url.to_string(),
                french: false,
            })
        };
        for url in [0, 0, 1, 1, 2, 3, 4, 5, 6] {
            add("ntfy", url).unwrap();
            add(HEARTBEAT, url).unwrap();
        }
        assert!(add("ntfy", 7).is_err());
        let targets = settings.targets.iter().take(3);
        let targets: Vec<_> = targets
            .map(|target| (&*target.name, &*target.url))
            .collect();
        assert_eq!(targets, [("ntfy", "0"), (HEARTBEAT, "6"), ("ntfy-2", "1")]);
    }
}
