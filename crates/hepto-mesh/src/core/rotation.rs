//! During a rotation: which key this node uses with each peer, and whom the earlier key admits.
//!
//! The earlier key is known to who was shut out. So it opens the door only to members that are known by their identity.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use super::refusal::Refusal;
use super::{Core, Output};
use crate::name::NodeName;
use crate::record::{Content, Record, Unverified};

/// By then all statements are there that came with a new key. Who was met under the earlier one alone, and was given no new one,
/// is parted from: a thief may have met a home that was off before the operator's word did.
const ALL_SAID: Duration = Duration::from_secs(60);

/// How far a new overlay key has come.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Rotation {
    /// For how long the earlier key still lets members in.
    pub left: Duration,
    /// Members that do not have the new one yet.
    pub lacking: Vec<NodeName>,
    /// Those of them whose program does not take one.
    pub outdated: Vec<NodeName>,
}

impl Core {
    /// Starts the wait after which members without a share of the current key are dropped.
    pub(super) fn expect_shares(&mut self, now: Instant) {
        self.part_at = self.keyring.is_rotating().then(|| now + ALL_SAID);
    }

    /// Parts from those who were given no new key, ends earlier keys that are over, and has gossip follow to the new one.
    pub(super) fn follow_keys(&mut self, now: Instant) {
        if self.part_at.take_if(|at| *at <= now).is_some() {
            let goes = |record: &Record| {
                let content = record.content();
                !self.has_newest(record)
                    && !self.book.trust().accepts(&content.name, &content.identity)
                    && self.book.trust().share(&content.name).is_none()
            };
            let strangers = self.book.entries().map(|entry| &entry.record);
            let strangers = strangers.filter(|record| goes(record));
            let strangers: Vec<NodeName> = strangers.map(|it| it.name().clone()).collect();
            self.book_changed |= !strangers.is_empty();
            strangers.iter().for_each(|name| self.book.part(name));
        }
        if self.keys.leave_void_at.is_some_and(|at| at <= now) {
            self.follow_rotation(now);
        }
        let ended = self.keyring.expire(now);
        let has_newest = |name| {
            self.book
                .get(name)
                .is_some_and(|it| self.has_newest(&it.record))
        };
        let everyone = self.keyring.is_gossip_behind()
            && (self.membership.live(now)).all(|state| has_newest(&state.peer.name));
        if self.keyring.settle_gossip(everyone, now) || ended {
            self.keys_changed(now);
        }
    }

    /// When [`Core::follow_keys`] has something to do.
    pub(super) fn keys_due(&self) -> Option<Instant> {
        let leave_void_at = self.keys.leave_void_at.filter(|at| *at > self.now);
        [self.keyring.due(), self.part_at, leave_void_at]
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

    /// The keys under which to speak to `to`, by their numbers: that of the question which is being answered, else the newest that
    /// the node there has, else all, where nobody knows who is there.
    pub(super) fn keys_for(&self, to: SocketAddr) -> Vec<u8> {
        if !self.keyring.is_rotating() {
            return vec![self.keyring.newest().key_id];
        }
        if let Some((_, id)) = self.answering.filter(|(from, _)| *from == to) {
            return vec![id];
        }
        match self.resident(to) {
            Some(there) => vec![self.keyring.common(there.key_ids).key_id],
            None => self.keyring.ids().collect(),
        }
    }

    /// The node that is at an address, as far as we know.
    fn resident(&self, address: SocketAddr) -> Option<&Content> {
        let mut peers = self.membership.peers.values();
        let peer = peers.find(|state| state.endpoint == Some(address) && state.relay().is_none());
        let peer = peer.and_then(|state| self.book.get(&state.peer.name));
        let says_so = || {
            let mut entries = self.book.entries();
            entries.find(|entry| entry.record.content().is_at(address))
        };
        Some(peer.or_else(says_so)?.record.content())
    }

    /// Whether who presents this record may speak with us: under an earlier key only a member that is known, or accepted.
    ///
    /// # Errors
    /// Why not.
    pub(super) fn expect_key(&self, record: &Unverified<'_>) -> Result<(), Refusal> {
        let newest = self.keyring.newest().key_id;
        let content = record.content();
        if self.answering.is_none_or(|(_, id)| id == newest)
            || content.name == self.settings.node
            || self.is_known(content)
        {
            return Ok(());
        }
        let record = record.clone().verify(&self.settings.cluster)?;
        self.book.trust().judge(record.content(), false)?;
        let name = record.name().clone();
        Err(Refusal::EarlierKey { name })
    }

    fn is_known(&self, content: &Content) -> bool {
        let entry = self.book.get(&content.name);
        entry.is_some_and(|entry| entry.is_confirmed())
            || (self.book.trust()).accepts(&content.name, &content.identity)
    }

    /// Whether a record may be taken in that is told of a node: one that is new has the newest key.
    pub(super) fn is_strange(&self, content: &Content) -> bool {
        self.keyring.is_rotating()
            && content.name != self.settings.node
            && self.book.get(&content.name).is_none()
            && !content.key_ids.contains(&self.keyring.newest().key_id)
            && !(self.book.trust()).accepts(&content.name, &content.identity)
    }

    /// How far a new overlay key is; `None` while no earlier one holds.
    pub(super) fn rotation(&self, now: Instant) -> Option<Rotation> {
        let (_, left) = self.keyring.earlier(now).next()?;
        let members = self.book.entries().filter(|entry| entry.is_confirmed());
        let lacking = members.map(|entry| &entry.record);
        let lacking: Vec<&Record> = lacking.filter(|record| !self.has_newest(record)).collect();
        let names = |records: &[&Record]| records.iter().map(|it| it.name().clone()).collect();
        let outdated: Vec<&Record> = (lacking.iter().copied())
            .filter(|record| !record.takes_keys())
            .collect();
        Some(Rotation {
            left,
            lacking: names(&lacking),
            outdated: names(&outdated),
        })
    }
}
