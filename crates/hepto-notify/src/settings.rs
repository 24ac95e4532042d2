//! The cluster's targets and senders.

use std::collections::BTreeMap;

use hepto_diagnostic::{Diagnostic, diagnostic};
use hmac::{Hmac, KeyInit, Mac};
use serde::{Deserialize, Serialize};
use sha2::Sha256;

/// The name of the target that receives heartbeats instead of messages.
pub const HEARTBEAT: &str = "heartbeat";
const MAX_TARGETS: usize = 8;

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

/// What administrators have configured. The latest change replaces all of it.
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
}

impl Settings {
    /// Adds a target, or updates the one with its URL. A heartbeat replaces the previous one.
    pub(crate) fn add(&mut self, mut target: Target) -> Result<(), Diagnostic> {
        let is_same = |old: &&mut Target| {
            old.name.starts_with(&target.name) && (old.url == target.url || old.name == HEARTBEAT)
        };
        if let Some(old) = self.targets.iter_mut().find(is_same) {
            (old.url, old.french) = (target.url, target.french);
            return Ok(());
        }
        if self.targets.len() >= MAX_TARGETS {
            return Err(diagnostic!(E_NOTIFY_TARGET::limit, max = MAX_TARGETS));
        }
        let (protocol, mut number) = (target.name.clone(), 1);
        while self.targets.iter().any(|old| old.name == target.name) {
            number += 1;
            target.name = format!("{protocol}-{number}");
        }
        self.targets.push(target);
        Ok(())
    }

    pub(crate) fn message_targets(&self) -> impl Iterator<Item = &Target> {
        (self.targets.iter()).filter(|target| target.name != HEARTBEAT)
    }

    /// The MAC breaks a tie between two masters.
    pub(crate) fn supersedes(&self, other: &Settings) -> bool {
        (self.version, &self.mac) > (other.version, &other.mac)
    }

    /// Makes this the next version.
    pub(crate) fn sign(&mut self, key: &[u8], now: u64) {
        self.version = self.version.saturating_add(1).max(now);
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
        let targets = Vec::from_iter(targets.map(|target| (&*target.name, &*target.url)));
        assert_eq!(targets, [("ntfy", "0"), (HEARTBEAT, "6"), ("ntfy-2", "1")]);
    }
}
