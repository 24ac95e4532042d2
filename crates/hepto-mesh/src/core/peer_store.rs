//! The peer store: one record per name, with the identity pinned on first use.
//!
//! Records are accepted individually, so a bad one never affects the others. They never expire and
//! are never evicted.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use hepto_base::TokenBucket;

use super::cluster_size::MAX_NODES;
use super::peer_store_format::SavedMember;
use super::refusal::Refusal;
use super::roster::Roster;
use super::stopwatch::Stopwatch;
use super::trust::{StatementOutcome, Trust};
use crate::address::Prefixes;
use crate::record::{Content, Endpoint, Record, Sequence, Unverified};
use crate::seal::message::{Item, KIND_LOG, KIND_RECORD};
use crate::statement::Statement;
use hepto_base::name::NodeName;

mod digest;
mod entry;
#[cfg(test)]
mod tests;

pub(super) use self::digest::{Object, StoreDigest, name_hash};
pub(super) use self::entry::{Entry, OverlayAddresses};

/// Rate limit for new names: the size of a burst.
const NEW_PEER_BURST: u32 = 128;
/// Rate limit for new names: the interval after a burst.
const NEW_PEER_INTERVAL: Duration = Duration::from_secs(10);
/// Number of members that must also know a provisional node to confirm it.
const REQUIRED_VOUCHERS: usize = 2;
/// Max merges in a row; two are usual.
const MAX_MERGE_ROUNDS: usize = 8;

/// Result of offering a valid record to the store.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum RecordOutcome {
    /// The name was unknown. The entry is provisional.
    New,
    /// The record replaced an older one, and no longer lists these endpoints.
    Newer { removed: Vec<Endpoint> },
    /// The store has this record or a newer one.
    Known,
    /// Our own record, with a higher sequence than our storage has. `restored` is the signing
    /// machine's generation.
    OwnAhead { sequence: Sequence, restored: u64 },
    /// Our own record, signed by a machine that was restored from a snapshot of this one.
    Moved { generation: u64 },
}

/// Returns the endpoints in `before` whose address is missing from `after`.
fn removed_endpoints(before: &Content, after: &Content) -> Vec<Endpoint> {
    let is_kept = |endpoint: &&Endpoint| {
        after
            .endpoints
            .iter()
            .any(|other| other.address == endpoint.address)
    };
    let endpoints = before.endpoints.iter();
    endpoints
        .filter(|endpoint| !is_kept(endpoint))
        .copied()
        .collect()
}

/// All known records and statements.
#[derive(Debug)]
pub(super) struct PeerStore {
    prefixes: Prefixes,
    own: Record,
    own_overlay: OverlayAddresses,
    entries: BTreeMap<NodeName, Entry>,
    trust: Trust,
    new_peer_limit: TokenBucket,
    /// Whether the view of `trust` has changed since [`PeerStore::take_merged`].
    is_merged: bool,
    compat_digest: StoreDigest,
    log_digest: StoreDigest,
}

impl PeerStore {
    /// Creates the store from the saved members, and merges `trust`.
    pub fn new(
        prefixes: Prefixes,
        own: Record,
        members: Vec<SavedMember>,
        trust: Trust,
        now: Instant,
    ) -> Self {
        let entry = |member: SavedMember| Entry {
            confirmed: true,
            idle: Stopwatch::new(member.idle, now),
            unreachable: Stopwatch::new(member.unreachable, now),
            ..Entry::new(member.record, &prefixes, now)
        };
        let members = members
            .into_iter()
            .filter(|member| member.record.name() != own.name())
            .take(MAX_NODES - 1);
        let entries = members
            .map(|member| (member.record.name().clone(), entry(member)))
            .collect();
        let new_peer_limit = TokenBucket::new(NEW_PEER_BURST, NEW_PEER_INTERVAL, now);
        let mut store = Self {
            own_overlay: OverlayAddresses::of(&own, &prefixes),
            prefixes,
            own,
            entries,
            trust,
            new_peer_limit,
            is_merged: false,
            compat_digest: StoreDigest::default(),
            log_digest: StoreDigest::default(),
        };
        store.merge();
        store.refresh();
        store
    }

    pub fn own(&self) -> &Record {
        &self.own
    }

    /// Our own overlay addresses.
    pub fn own_overlay(&self) -> OverlayAddresses {
        self.own_overlay
    }

    pub fn set_own(&mut self, record: Record) {
        debug_assert!(record.content().sequence >= self.own.content().sequence);
        self.own_overlay = OverlayAddresses::of(&record, &self.prefixes);
        self.own = record;
        self.refresh();
    }

    pub fn entries(&self) -> impl Iterator<Item = &Entry> {
        self.entries.values()
    }

    pub fn get(&self, name: &NodeName) -> Option<&Entry> {
        self.entries.get(name)
    }

    pub fn by_key(&self, wireguard: &[u8; 32]) -> Option<&Entry> {
        self.entries
            .values()
            .find(|entry| entry.record.content().wireguard == *wireguard)
    }

    /// Returns the operator's decisions.
    pub fn trust(&self) -> &Trust {
        &self.trust
    }

    /// The digest for a peer that keeps the whole statement log, or else for one of an older
    /// release.
    pub fn digest(&self, has_log: bool) -> &StoreDigest {
        if has_log {
            &self.log_digest
        } else {
            &self.compat_digest
        }
    }

    /// Looks up the object that a digest item refers to.
    pub fn object(&self, kind: u8, hash: u64) -> Option<Object<'_>> {
        if kind == KIND_LOG {
            return self.trust.by_hash(hash).map(Object::Statement);
        }
        if kind != KIND_RECORD {
            let matches = |statement: &&Statement| {
                let content = statement.content();
                content.kind as u8 == kind && name_hash(content.name.as_ref()) == hash
            };
            let mut statements = self.trust.latest_statements();
            return statements.find(matches).map(Object::Statement);
        }
        if name_hash(Some(self.own.name())) == hash {
            return Some(Object::Record(&self.own));
        }
        let mut entries = self.entries.values().filter(|entry| entry.confirmed);
        entries
            .find(|entry| entry.hash == hash)
            .map(|entry| Object::Record(&entry.record))
    }

    /// Returns the stored sequence of a digest item's object, including provisional records.
    pub fn sequence(&self, kind: u8, hash: u64) -> Option<u64> {
        if kind == KIND_RECORD
            && let Some(entry) = self.entries.values().find(|entry| entry.hash == hash)
        {
            return Some(entry.record.content().sequence.into());
        }
        match self.object(kind, hash)? {
            Object::Record(record) => Some(record.content().sequence.into()),
            Object::Statement(_) if kind == KIND_LOG => Some(0),
            Object::Statement(statement) => Some(statement.content().sequence),
        }
    }

    /// Validates a record and stores it. The signature is verified before anything is changed or
    /// reported.
    pub fn offer(
        &mut self,
        offered: Unverified<'_>,
        now: Instant,
    ) -> Result<RecordOutcome, Refusal> {
        let content = offered.content();
        let name = content.name.clone();
        let presented = content.identity;
        let (generation, sequence) = content.version();
        let wireguard = content.wireguard;
        if name == *self.own.name() {
            return self.offer_own(offered);
        }
        let pinned = self
            .entries
            .get(&name)
            .map(|entry| entry.record.content().identity);
        if let Some(entry) = self.entries.get_mut(&name)
            && pinned == Some(presented)
            && entry.record.content().version() >= (generation, sequence)
        {
            if sequence > entry.record.content().sequence {
                entry.superseded = Some(offered.verify(self.prefixes.cluster())?);
            }
            return Ok(RecordOutcome::Known);
        }
        let record = offered.verify(self.prefixes.cluster())?;
        if presented == self.own.content().identity {
            return Err(Refusal::CopiedIdentity { name });
        }
        self.trust
            .check_member(record.content(), pinned == Some(presented))?;
        if let Some(pinned) = pinned.filter(|pinned| *pinned != presented) {
            return Err(Refusal::Identity {
                name,
                pinned,
                presented,
            });
        }
        if let Some(holder) = self
            .wireguard_key_owner(&wireguard)
            .filter(|holder| **holder != name)
            .cloned()
        {
            return Err(Refusal::TunnelKey { name, holder });
        }
        if let Some(entry) = self.entries.get_mut(&name) {
            entry.overlay = OverlayAddresses::of(&record, &self.prefixes);
            let before = std::mem::replace(&mut entry.record, record);
            let removed = removed_endpoints(before.content(), entry.record.content());
            let mut earlier = entry.superseded.take().into_iter().chain([before]);
            entry.superseded = earlier.find(|record| record.content().sequence > sequence);
            // The node is alive and may need us to contact it, because our NAT may drop its
            // packets.
            self.update_entry(&name, now, |_| {});
            self.refresh();
            return Ok(RecordOutcome::Newer { removed });
        }
        // Any member can find a hash collision in an hour, and peers reject an ambiguous digest
        // entirely.
        let hash = name_hash(Some(&name));
        if self.sequence(KIND_RECORD, hash).is_some() {
            return Err(Refusal::Hash { name });
        }
        if self.entries.len() + 1 >= MAX_NODES {
            return Err(Refusal::Full { name });
        }
        if !self.new_peer_limit.take(now) {
            return Err(Refusal::Limited { name });
        }
        let entry = Entry::new(record, &self.prefixes, now);
        self.entries.insert(name, entry);
        // It may be a master, whose statements follow in the same datagram.
        self.merge();
        Ok(RecordOutcome::New)
    }

    /// Whether a higher generation of this record's node is known.
    pub fn is_superseded(&self, record: &Content) -> bool {
        let known = self
            .get(&record.name)
            .map_or(&self.own, |entry| &entry.record)
            .content();
        known.identity == record.identity && known.restored() > record.restored()
    }

    fn offer_own(&self, offered: Unverified<'_>) -> Result<RecordOutcome, Refusal> {
        let own = self.own.content();
        let sequence = offered.content().sequence;
        let presented = offered.content().identity;
        let restored = offered.content().restored();
        if presented == own.identity && sequence <= own.sequence && restored <= own.restored() {
            return Ok(RecordOutcome::Known);
        }
        let record = offered.verify(self.prefixes.cluster())?;
        if presented != own.identity {
            // A node that was restored from a backup still relays this name's former identity.
            let is_former = self.trust.check_member(record.content(), true).is_err();
            let name = own.name.clone();
            return Err(if is_former {
                Refusal::Forgotten { name }
            } else {
                Refusal::NameTaken { presented }
            });
        }
        if restored > self.own.content().restored() {
            return Ok(RecordOutcome::Moved {
                generation: restored,
            });
        }
        Ok(RecordOutcome::OwnAhead { sequence, restored })
    }

    fn wireguard_key_owner(&self, wireguard: &[u8; 32]) -> Option<&NodeName> {
        if self.own.content().wireguard == *wireguard {
            return Some(self.own.name());
        }
        self.by_key(wireguard).map(|entry| entry.record.name())
    }

    /// Adds a statement to the log, like [`Trust::offer`]. It takes effect at [`PeerStore::merge`].
    pub fn offer_statement(&mut self, statement: Statement, is_vouched: bool) -> StatementOutcome {
        self.trust.offer(statement, is_vouched)
    }

    /// Merges the log, and removes the nodes that it excludes from membership.
    pub fn merge(&mut self) {
        let mut has_changed = false;
        // Removing a master changes who may sign, which may change the members again. Each round
        // but the last removes an entry or a pin; the limit is for a log made to alternate.
        for _ in 0..MAX_MERGE_ROUNDS {
            let own = &self.own;
            let entries = &self.entries;
            let known = |name: &NodeName| {
                let record = entries.get(name).map(|entry| &entry.record);
                let record = record.or(Some(own).filter(|own| own.name() == name));
                record.map(|record| record.content().identity)
            };
            if !self.trust.merge(known) {
                break;
            }
            has_changed = true;
            let trust = &self.trust;
            self.entries.retain(|_, entry| {
                trust
                    .check_member(entry.record.content(), entry.confirmed)
                    .is_ok()
            });
        }
        if has_changed {
            self.is_merged = true;
            self.refresh();
        }
    }

    /// Whether the view has changed since the last call.
    pub fn take_merged(&mut self) -> bool {
        std::mem::take(&mut self.is_merged)
    }

    /// Removes a node. Its record can be offered again later.
    pub fn remove(&mut self, name: &NodeName) {
        self.entries.remove(name);
        self.merge();
        self.refresh();
    }

    /// Records a completed handshake. Returns whether that confirmed the node.
    pub fn confirm_by_handshake(&mut self, name: &NodeName) -> bool {
        self.confirm(name, |_| true)
    }

    /// Records that the member `voucher` also knows the node. Returns whether that confirmed it.
    pub fn vouch(&mut self, name: &NodeName, voucher: &NodeName) -> bool {
        if name == voucher
            || !self
                .entries
                .get(voucher)
                .is_some_and(|entry| entry.confirmed)
        {
            return false;
        }
        self.confirm(name, |entry| {
            if !entry.vouchers.contains(voucher) {
                entry.vouchers.push(voucher.clone());
            }
            entry.vouchers.len() >= REQUIRED_VOUCHERS
        })
    }

    fn confirm(&mut self, name: &NodeName, enough: impl FnOnce(&mut Entry) -> bool) -> bool {
        let Some(entry) = self.entries.get_mut(name).filter(|entry| !entry.confirmed) else {
            return false;
        };
        if !enough(entry) {
            return false;
        }
        entry.confirmed = true;
        entry.vouchers.clear();
        self.refresh();
        true
    }

    /// Looks up the provisional node that a digest item refers to.
    pub fn provisional(&self, hash: u64) -> Option<&NodeName> {
        let mut entries = self.entries.values().filter(|entry| !entry.confirmed);
        entries
            .find(|entry| entry.hash == hash)
            .map(|entry| entry.record.name())
    }

    /// Records contact with a node.
    pub fn mark_seen(&mut self, name: &NodeName, now: Instant) {
        self.update_entry(name, now, |entry| entry.last_seen = Some(now));
    }

    /// Records that the node has a healthy session.
    pub fn mark_connected(&mut self, name: &NodeName, now: Instant) {
        self.update_entry(name, now, |entry| {
            entry.last_seen = Some(now);
            entry.unreachable = Stopwatch::new(Duration::ZERO, now);
        });
    }

    /// Updates an entry and wakes it. If it was dormant, this node may have been the one offline,
    /// so all other entries are woken too.
    fn update_entry(&mut self, name: &NodeName, now: Instant, change: impl FnOnce(&mut Entry)) {
        let Some(entry) = self.entries.get_mut(name) else {
            return;
        };
        change(entry);
        if entry.wake(now) {
            for entry in self.entries.values_mut() {
                entry.wake(now);
            }
        }
    }

    /// Returns the members to persist.
    pub fn saved(&self, now: Instant) -> Vec<SavedMember> {
        let confirmed = self.entries.values().filter(|entry| entry.confirmed);
        confirmed
            .map(|entry| SavedMember {
                record: entry.record.clone(),
                idle: entry.idle(now),
                unreachable: entry.unreachable(now),
            })
            .collect()
    }

    /// Returns a copy for readers that must not block on the core.
    pub fn roster(&self) -> Arc<Roster> {
        Arc::new(Roster::of(self.entries.values().map(|entry| &entry.record)))
    }

    fn refresh(&mut self) {
        let item = |hash, record: &Record| Item {
            hash,
            kind: KIND_RECORD,
            sequence: record.content().sequence.into(),
        };
        let confirmed = self.entries.values().filter(|entry| entry.confirmed);
        let records = confirmed.map(|entry| item(entry.hash, &entry.record));
        let own = item(name_hash(Some(self.own.name())), &self.own);
        let records = records.chain([own]);
        let latest = self.trust.latest_statements().map(|statement| Item {
            hash: name_hash(statement.content().name.as_ref()),
            kind: statement.content().kind as u8,
            sequence: statement.content().sequence,
        });
        let log = self.trust.shared().map(|hash| Item {
            hash,
            kind: KIND_LOG,
            sequence: 0,
        });
        self.compat_digest = StoreDigest::new(records.clone().chain(latest));
        self.log_digest = StoreDigest::new(records.chain(log));
    }
}
