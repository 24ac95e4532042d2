//! During a rotation: which key this node uses with each peer, and whom the earlier key admits.
//!
//! Revoked nodes know the earlier key, so it admits only members whose identity is already known.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use super::refusal::Refusal;
use super::{Core, Output};
use crate::record::{Content, Record, Unverified};
use hepto_base::name::NodeName;

/// Time for all statements of a rotation to arrive. After it, nodes that joined under the earlier
/// key and got no share are dropped: an attacker may have reached a node that was offline before
/// the rotation did.
const SHARE_TIMEOUT: Duration = Duration::from_secs(60);

/// Progress of a key rotation.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Rotation {
    /// Time until the earlier key stops admitting members.
    pub remaining: Duration,
    /// Members that do not have the new one yet.
    pub lacking: Vec<NodeName>,
    /// The subset of `lacking` whose release does not support rotation.
    pub outdated: Vec<NodeName>,
}

impl Core {
    /// Starts the wait after which members without a share of the current key are dropped.
    pub(super) fn expect_shares(&mut self, now: Instant) {
        self.drop_unkeyed_at = self.keyring.is_rotating().then(|| now + SHARE_TIMEOUT);
    }

    /// Drops nodes that got no share, expires earlier keys, and switches gossip to the new key.
    pub(super) fn update_keys(&mut self, now: Instant) {
        if self.drop_unkeyed_at.take_if(|at| *at <= now).is_some() {
            let is_unkeyed = |record: &Record| {
                let content = record.content();
                !self.has_newest(record)
                    && !self.store.trust().accepts(&content.name, &content.identity)
                    && self.store.trust().share(&content.name).is_none()
            };
            let unkeyed = self.store.entries().map(|entry| &entry.record);
            let unkeyed = unkeyed.filter(|record| is_unkeyed(record));
            let unkeyed: Vec<NodeName> = unkeyed.map(|record| record.name().clone()).collect();
            self.store_changed |= !unkeyed.is_empty();
            unkeyed.iter().for_each(|name| self.store.remove(name));
        }
        if self.keys.leave_void_at.is_some_and(|at| at <= now) {
            self.apply_rotation(now);
        }
        let expired = self.keyring.expire(now);
        let has_newest = |name| {
            self.store
                .get(name)
                .is_some_and(|entry| self.has_newest(&entry.record))
        };
        let all_have_key = self.keyring.gossip_uses_previous_key()
            && self
                .membership
                .live(now)
                .all(|state| has_newest(&state.peer.name));
        if self.keyring.promote_gossip_key(all_have_key, now) || expired {
            self.keys_changed(now);
        }
    }

    /// Returns the next deadline for [`Core::update_keys`].
    pub(super) fn keys_due(&self) -> Option<Instant> {
        let leave_void_at = self.keys.leave_void_at.filter(|at| *at > self.now);
        [self.keyring.due(), self.drop_unkeyed_at, leave_void_at]
            .into_iter()
            .flatten()
            .min()
    }

    pub(super) fn keys_changed(&mut self, now: Instant) {
        self.republish(now);
        self.outputs.push_back(Output::OverlayKeys);
    }

    pub(super) fn has_newest(&self, record: &Record) -> bool {
        let newest = self.keyring.newest().key_id;
        record.content().key_ids.contains(&newest)
    }

    /// Returns the key IDs to use for `to`: that of the request being handled, or else the newest
    /// that the node there has, or all of them if the node is unknown.
    pub(super) fn keys_for(&self, to: SocketAddr) -> Vec<u8> {
        if !self.keyring.is_rotating() {
            return vec![self.keyring.newest().key_id];
        }
        if let Some((_, id)) = self.current_request.filter(|(from, _)| *from == to) {
            return vec![id];
        }
        match self.node_at(to) {
            Some(content) => {
                let mut ids = vec![self.keyring.common(content.key_ids).key_id];
                // Two machines that ran as one master may have rotated to keys with the same ID.
                let may_collide = self.has_restored_master() || self.generation.stop_at.is_some();
                let previous = self
                    .keyring
                    .ids()
                    .find(|id| *id == content.key_ids[1] && *id != ids[0]);
                if may_collide {
                    ids.extend(previous);
                }
                ids
            }
            None => self.keyring.ids().collect(),
        }
    }

    /// Returns the record of the node that is known to be at `address`.
    fn node_at(&self, address: SocketAddr) -> Option<&Content> {
        let mut peers = self.membership.peers.values();
        let peer = peers.find(|state| state.endpoint == Some(address) && state.relay().is_none());
        let peer = peer.and_then(|state| self.store.get(&state.peer.name));
        let by_record = || {
            let mut entries = self.store.entries();
            entries.find(|entry| entry.record.content().has_endpoint(address))
        };
        Some(peer.or_else(by_record)?.record.content())
    }

    /// Checks that the sender of this record may use the message's key. Only known or accepted
    /// members may use an earlier key.
    ///
    /// # Errors
    /// Returns the reason for the refusal.
    pub(super) fn check_key(&self, record: &Unverified<'_>) -> Result<(), Refusal> {
        let newest = self.keyring.newest().key_id;
        let content = record.content();
        if self.current_request.is_none_or(|(_, id)| id == newest)
            || content.name == self.settings.node
            || self.is_known(content)
        {
            return Ok(());
        }
        let record = record.clone().verify(&self.settings.cluster)?;
        self.store.trust().check_member(record.content(), false)?;
        let name = record.name().clone();
        Err(Refusal::EarlierKey { name })
    }

    fn is_known(&self, content: &Content) -> bool {
        let entry = self.store.get(&content.name);
        entry.is_some_and(|entry| entry.is_confirmed())
            || self.store.trust().accepts(&content.name, &content.identity)
    }

    /// Whether a record is of a new node that lacks the current key. Such a record is refused.
    pub(super) fn is_new_with_old_key(&self, content: &Content) -> bool {
        self.keyring.is_rotating()
            && content.name != self.settings.node
            && self.store.get(&content.name).is_none()
            && !content.key_ids.contains(&self.keyring.newest().key_id)
            && !(self.store.trust()).accepts(&content.name, &content.identity)
    }

    /// Returns the progress of the rotation; `None` if no earlier key is accepted.
    pub(super) fn rotation(&self, now: Instant) -> Option<Rotation> {
        let (_, remaining) = self.keyring.earlier(now).next()?;
        let members = self.store.entries().filter(|entry| entry.is_confirmed());
        let lacking = members.map(|entry| &entry.record);
        let lacking: Vec<&Record> = lacking.filter(|record| !self.has_newest(record)).collect();
        let names =
            |records: &[&Record]| records.iter().map(|record| record.name().clone()).collect();
        let outdated: Vec<&Record> = lacking
            .iter()
            .copied()
            .filter(|record| !record.supports_rotation())
            .collect();
        Some(Rotation {
            remaining,
            lacking: names(&lacking),
            outdated: names(&outdated),
        })
    }
}
