//! Who is known: one record a name, its identity pinned at first use.
//!
//! Acceptance is per record: a bad one never harms the others. Records never expire and none is ever evicted.

use std::collections::BTreeMap;
use std::net::{Ipv4Addr, Ipv6Addr};
use std::sync::Arc;
use std::time::{Duration, Instant};

use blake2::{Blake2s256, Digest};

use super::refusal::{NAMES_MAX, Refusal};
use super::roster::Roster;
use super::saved::SavedMember;
use super::stopwatch::Stopwatch;
use super::token_bucket::Bucket;
use super::trust::{Taken, Trust};
use crate::address::Prefixes;
use crate::name::NodeName;
use crate::record::{Content, Endpoint, Record, Sequence, Unverified};
use crate::seal::message::{Item, KIND_LOG, KIND_RECORD};
use crate::statement::{Statement, StatementKind};

#[cfg(test)]
mod tests;

/// Our own time without contact after which a node is no peer of the tunnel any more, and is not asked.
const DORMANT_AFTER: Duration = Duration::from_secs(30 * 24 * 3600);
/// New names that are let in at once.
const NEW_BURST: u32 = 128;
/// Then one in this time.
const NEW_INTERVAL: Duration = Duration::from_secs(10);
/// Members that make a stranger a member by knowing it too.
const VOUCHERS: usize = 2;
/// Max merges in a row; two are usual.
const MAX_MERGE_ROUNDS: usize = 8;

/// What became of a record.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Offered {
    /// A name that was not known: provisional for now.
    New,
    /// Newer than what was held; the node is at these endpoints no more.
    Newer { left: Vec<Endpoint> },
    /// Held already, or older.
    Known,
    /// Our own, from a future that our storage has forgotten; and when the machine that signed it was restored.
    OwnAhead { sequence: Sequence, restored: u64 },
    /// Our own, by a machine that was brought up from a snapshot of this one.
    Moved,
}

/// Where a node was by its record `before`, and is no more by `now`.
fn left(before: &Content, now: &Content) -> Vec<Endpoint> {
    let stays = |it: &&Endpoint| {
        now.endpoints
            .iter()
            .any(|other| other.address == it.address)
    };
    let endpoints = before.endpoints.iter();
    endpoints.filter(|it| !stays(it)).copied().collect()
}

/// Overlay addresses, computed from a record's name and attempt alone.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Overlay {
    pub v4: Ipv4Addr,
    pub v6: Ipv6Addr,
}

impl Overlay {
    fn of(record: &Record, prefixes: &Prefixes) -> Self {
        let (name, attempt) = (record.name(), record.content().attempt);
        Self {
            v4: prefixes.overlay_v4(name, attempt),
            v6: prefixes.overlay_v6(name, attempt),
        }
    }
}

/// One known node.
#[derive(Debug, Clone)]
pub(super) struct Entry {
    pub record: Record,
    pub overlay: Overlay,
    /// Of its name, in digests.
    hash: u64,
    /// Members that know it too, while it is provisional.
    vouchers: Vec<NodeName>,
    confirmed: bool,
    /// Last sign of life in this run.
    pub heard: Option<Instant>,
    idle: Stopwatch,
    unreached: Stopwatch,
}

impl Entry {
    /// A provisional one.
    fn new(record: Record, prefixes: &Prefixes, now: Instant) -> Self {
        Self {
            overlay: Overlay::of(&record, prefixes),
            hash: name_hash(Some(record.name())),
            record,
            vouchers: Vec::new(),
            confirmed: false,
            heard: None,
            idle: Stopwatch::new(Duration::ZERO, now),
            unreached: Stopwatch::new(Duration::ZERO, now),
        }
    }

    /// Met, or vouched for: it is on disk, in the hosts file and in what we relay.
    pub fn is_confirmed(&self) -> bool {
        self.confirmed
    }

    /// Our time without contact.
    fn idle(&self, now: Instant) -> Duration {
        self.idle.read(now)
    }

    /// Time since the last session with it, or since it is known.
    pub fn unreached(&self, now: Instant) -> Duration {
        self.unreached.read(now)
    }

    /// Whether it is known and no more: not asked, and no peer of the tunnel.
    pub fn is_dormant(&self, now: Instant) -> bool {
        self.idle(now) >= DORMANT_AFTER
    }

    /// Has it be a peer of the tunnel from now on. Says whether it was none.
    fn wake(&mut self, now: Instant) -> bool {
        let was_dormant = self.is_dormant(now);
        self.idle = Stopwatch::new(Duration::ZERO, now);
        was_dormant
    }
}

/// Hash of a name in digests.
pub(crate) fn name_hash(name: Option<&NodeName>) -> u64 {
    let hash = Blake2s256::digest(name.map_or("", |name| name.as_str()));
    u64::from_be_bytes(*hash.first_chunk().expect("a hash of 32 bytes"))
}

/// All that is known.
#[derive(Debug)]
pub(super) struct Book {
    prefixes: Prefixes,
    own: Record,
    own_overlay: Overlay,
    entries: BTreeMap<NodeName, Entry>,
    trust: Trust,
    newcomers: Bucket,
    /// Whether the view of `trust` has changed since [`Book::take_merged`].
    is_merged: bool,
    legacy_digest: BookDigest,
    log_digest: BookDigest,
}

/// All that we vouch for, our own record included.
#[derive(Debug, Default)]
pub(super) struct BookDigest {
    /// In ascending order.
    pub items: Vec<Item>,
    /// BLAKE2s-256 over the items: two nodes with the same hash have nothing to exchange.
    pub hash: [u8; 32],
}

impl BookDigest {
    fn new(items: impl Iterator<Item = Item>) -> Self {
        let mut items: Vec<Item> = items.collect();
        items.sort_unstable();
        let mut hasher = Blake2s256::new_with_prefix(b"hepto v1 book\0");
        for item in &items {
            hasher.update(item.hash.to_be_bytes());
            hasher.update([item.kind]);
            hasher.update(item.sequence.to_be_bytes());
        }
        let hash = hasher.finalize().into();
        Self { items, hash }
    }
}

impl Book {
    /// `trust` is merged here.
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
            unreached: Stopwatch::new(member.unreached, now),
            ..Entry::new(member.record, &prefixes, now)
        };
        let members = members
            .into_iter()
            .filter(|member| member.record.name() != own.name())
            .take(NAMES_MAX - 1);
        let entries = members
            .map(|member| (member.record.name().clone(), entry(member)))
            .collect();
        let newcomers = Bucket::new(NEW_BURST, NEW_INTERVAL, now);
        let mut book = Self {
            own_overlay: Overlay::of(&own, &prefixes),
            prefixes,
            own,
            entries,
            trust,
            newcomers,
            is_merged: false,
            legacy_digest: BookDigest::default(),
            log_digest: BookDigest::default(),
        };
        book.merge();
        book.refresh();
        book
    }

    pub fn own(&self) -> &Record {
        &self.own
    }

    /// Our own overlay addresses.
    pub fn own_overlay(&self) -> Overlay {
        self.own_overlay
    }

    pub fn set_own(&mut self, record: Record) {
        debug_assert!(record.content().sequence >= self.own.content().sequence);
        self.own_overlay = Overlay::of(&record, &self.prefixes);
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

    /// What the operator has said.
    pub fn trust(&self) -> &Trust {
        &self.trust
    }

    /// The digest for a peer that keeps the whole statement log, or else for one of an older release.
    pub fn digest(&self, has_log: bool) -> &BookDigest {
        if has_log {
            &self.log_digest
        } else {
            &self.legacy_digest
        }
    }

    /// The object behind a digest's item.
    pub fn object(&self, kind: u8, hash: u64) -> Option<Object<'_>> {
        if kind == KIND_LOG {
            return self.trust.by_hash(hash).map(Object::Statement);
        }
        if kind != KIND_RECORD {
            let is_meant = |held: &&Statement| {
                let content = held.content();
                content.kind as u8 == kind && name_hash(content.name.as_ref()) == hash
            };
            let mut statements = self.trust.legacy_statements();
            return statements.find(is_meant).map(Object::Statement);
        }
        if name_hash(Some(self.own.name())) == hash {
            return Some(Object::Record(&self.own));
        }
        let mut entries = self.entries.values().filter(|entry| entry.confirmed);
        entries
            .find(|entry| entry.hash == hash)
            .map(|entry| Object::Record(&entry.record))
    }

    /// The sequence held of an item's object, provisional or not.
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

    /// Judges a record and takes it in. It is verified before anything is changed or reported.
    pub fn offer(&mut self, offered: Unverified<'_>, now: Instant) -> Result<Offered, Refusal> {
        let content = offered.content();
        let (name, sequence, presented) =
            (content.name.clone(), content.sequence, content.identity);
        let wireguard = content.wireguard;
        if name == *self.own.name() {
            return self.offer_own(offered);
        }
        let pinned = self
            .entries
            .get(&name)
            .map(|entry| entry.record.content().identity);
        if pinned == Some(presented) && self.entries[&name].record.content().sequence >= sequence {
            return Ok(Offered::Known);
        }
        let record = offered.verify(self.prefixes.cluster())?;
        if presented == self.own.content().identity {
            return Err(Refusal::Copy { name });
        }
        self.trust
            .judge(record.content(), pinned == Some(presented))?;
        if let Some(pinned) = pinned.filter(|pinned| *pinned != presented) {
            return Err(Refusal::Identity {
                name,
                pinned,
                presented,
            });
        }
        if let Some(holder) = self
            .holder(&wireguard)
            .filter(|holder| **holder != name)
            .cloned()
        {
            return Err(Refusal::TunnelKey { name, holder });
        }
        if let Some(entry) = self.entries.get_mut(&name) {
            entry.overlay = Overlay::of(&record, &self.prefixes);
            let before = std::mem::replace(&mut entry.record, record);
            let left = left(before.content(), entry.record.content());
            // It lives, and may wait for our call: its own is lost where our router lets no stranger in.
            self.update_entry(&name, now, |_| {});
            self.refresh();
            return Ok(Offered::Newer { left });
        }
        // Any member can find two such names in an hour, and an ambiguous digest would be refused as a whole.
        let hash = name_hash(Some(&name));
        if self.sequence(KIND_RECORD, hash).is_some() {
            return Err(Refusal::Hash { name });
        }
        if self.entries.len() + 1 >= NAMES_MAX {
            return Err(Refusal::Full { name });
        }
        if !self.newcomers.take(now) {
            return Err(Refusal::Limited { name });
        }
        let entry = Entry::new(record, &self.prefixes, now);
        self.entries.insert(name, entry);
        // It may be a master, whose statements follow in the same datagram.
        self.merge();
        Ok(Offered::New)
    }

    fn offer_own(&self, offered: Unverified<'_>) -> Result<Offered, Refusal> {
        let own = self.own.content();
        let (sequence, presented) = (offered.content().sequence, offered.content().identity);
        let restored = offered.content().restored();
        if presented == own.identity && sequence <= own.sequence && restored <= own.restored() {
            return Ok(Offered::Known);
        }
        let record = offered.verify(self.prefixes.cluster())?;
        if presented != own.identity {
            // A node that was restored from a backup still relays this name's former identity.
            let is_former = self.trust.judge(record.content(), true).is_err();
            let name = own.name.clone();
            return Err(match is_former {
                true => Refusal::Forgotten { name },
                false => Refusal::NameTaken { presented },
            });
        }
        if restored > self.own.content().restored() {
            return Ok(Offered::Moved);
        }
        Ok(Offered::OwnAhead { sequence, restored })
    }

    fn holder(&self, wireguard: &[u8; 32]) -> Option<&NodeName> {
        if self.own.content().wireguard == *wireguard {
            return Some(self.own.name());
        }
        self.by_key(wireguard).map(|entry| entry.record.name())
    }

    /// Adds a statement to the log, as [`Trust::offer`] does. It takes effect at [`Book::merge`].
    pub fn offer_statement(&mut self, statement: Statement, is_vouched: bool) -> Taken {
        self.trust.offer(statement, is_vouched)
    }

    /// Merges the log, and removes the nodes that are no members by it.
    pub fn merge(&mut self) {
        let mut has_changed = false;
        // Removing a master changes who may sign, which may change the members again. Each round but
        // the last removes an entry or a pin; the limit is for a log made to alternate.
        for _ in 0..MAX_MERGE_ROUNDS {
            let (own, entries) = (&self.own, &self.entries);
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
            (self.entries)
                .retain(|_, entry| trust.judge(entry.record.content(), entry.confirmed).is_ok());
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

    /// Forgets a node, for now: its record may come again.
    pub fn part(&mut self, name: &NodeName) {
        self.entries.remove(name);
        self.merge();
        self.refresh();
    }

    /// A handshake with this node has completed. Says whether that made it a member.
    pub fn met(&mut self, name: &NodeName) -> bool {
        self.confirm(name, |_| true)
    }

    /// The member `voucher` knows the node too. Says whether that made it a member.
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
            entry.vouchers.len() >= VOUCHERS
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

    /// The provisional node behind a digest's item.
    pub fn provisional(&self, hash: u64) -> Option<&NodeName> {
        let mut entries = self.entries.values().filter(|entry| !entry.confirmed);
        entries
            .find(|entry| entry.hash == hash)
            .map(|entry| entry.record.name())
    }

    /// Notes a sign of life.
    pub fn heard(&mut self, name: &NodeName, now: Instant) {
        self.update_entry(name, now, |entry| entry.heard = Some(now));
    }

    /// Notes that there is a session with it, and that it answers.
    pub fn reached(&mut self, name: &NodeName, now: Instant) {
        self.update_entry(name, now, |entry| {
            entry.heard = Some(now);
            entry.unreached = Stopwatch::new(Duration::ZERO, now);
        });
    }

    /// Notes something of a node, and wakes it. If it was dormant, it may be us who were away: then the others are there as
    /// well.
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

    /// What is to be on disk.
    pub fn saved(&self, now: Instant) -> Vec<SavedMember> {
        let confirmed = self.entries.values().filter(|entry| entry.confirmed);
        confirmed
            .map(|entry| SavedMember {
                record: entry.record.clone(),
                idle: entry.idle(now),
                unreached: entry.unreached(now),
            })
            .collect()
    }

    /// A snapshot for who must not wait for the core.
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
        let legacy = self.trust.legacy_statements().map(|statement| Item {
            hash: name_hash(statement.content().name.as_ref()),
            kind: statement.content().kind as u8,
            sequence: statement.content().sequence,
        });
        let log = self.trust.shared().map(|hash| Item {
            hash,
            kind: KIND_LOG,
            sequence: 0,
        });
        self.legacy_digest = BookDigest::new(records.clone().chain(legacy));
        self.log_digest = BookDigest::new(records.chain(log));
    }
}

/// A signed object of either kind.
#[derive(Debug, Clone, Copy)]
pub(super) enum Object<'a> {
    /// What a node says of itself.
    Record(&'a Record),
    /// What the operator says.
    Statement(&'a Statement),
}

impl Object<'_> {
    /// Sort key for sending: what an object depends on comes before it. A master's record comes
    /// before its statements, and a lock after its accepts.
    pub fn send_order(&self) -> (u8, u8) {
        match self {
            Object::Record(_) => (0, 0),
            Object::Statement(statement) => match statement.content().kind {
                StatementKind::Invite => (1, 0),
                kind => (2, kind as u8),
            },
        }
    }
}
