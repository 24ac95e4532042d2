//! Anti-entropy between two peer stores. The responder to a HELLO sends its digest. The initiator
//! requests the objects that it lacks and sends those of which it has a newer version.
//!
//! Nothing is retransmitted: the next HELLO repairs any loss.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};
use std::ops::RangeInclusive;
use std::time::{Duration, Instant};

use rand_core::Rng;

use super::Core;
use super::peer_store::{Object, name_hash};
use super::pending_hello::PendingRequest;
use super::refusal::Refusal;
use super::sync_batch::SyncBatch;
use crate::record::{RecordError, Unverified};
use crate::seal::message::{
    FLAG_LOG, FLAG_MORE, FLAG_REFUSED, Header, Hello, Item, KIND_RECORD, Kind, LOG_HASH_LENGTH,
    Part, Sync, SyncWriter,
};
use crate::seal::replay::Window;
use crate::statement::StatementKind;
use hepto_base::name::NodeName;

/// Maximum number of datagrams per exchange and direction.
pub(super) const MAX_DATAGRAMS: usize = 16;
/// Maximum average number of items in a digest. It leaves a few datagrams for requested objects.
const DIGEST_WINDOW: usize = 700;
/// Maximum number of concurrent exchanges.
const MAX_EXCHANGES: usize = 32;
/// An exchange is dropped after this time without traffic.
const IDLE_TIMEOUT: Duration = Duration::from_secs(5);
/// A peer sends HELLOs to all our addresses at once. Within this interval, only the first gets a
/// digest.
const DIGEST_INTERVAL: Duration = Duration::from_secs(1);

/// A SYNC exchange with one boot ID of one peer, at one address.
#[derive(Debug)]
pub(super) struct Exchange {
    pub remote: SocketAddr,
    pub local: Option<IpAddr>,
    pub boot: [u8; 8],
    pub name: Option<NodeName>,
    /// Whether we sent the HELLO.
    is_initiator: bool,
    /// Counters of our messages that the peer may respond to.
    open_counters: Vec<u64>,
    seen: Window,
    sent: usize,
    received: usize,
    /// Objects that we have requested.
    requested: BTreeSet<(u8, u64)>,
    opened: Instant,
    used: Instant,
}

impl Exchange {
    /// Creates an exchange that we started with the HELLO `counter`.
    pub fn outbound(
        remote: SocketAddr,
        local: Option<IpAddr>,
        boot: [u8; 8],
        counter: u64,
        now: Instant,
    ) -> Self {
        Self {
            is_initiator: true,
            open_counters: vec![counter],
            ..Self::inbound(remote, local, boot, now)
        }
    }

    /// Creates an exchange that the peer started.
    pub fn inbound(remote: SocketAddr, local: Option<IpAddr>, boot: [u8; 8], now: Instant) -> Self {
        Self {
            remote,
            local,
            boot,
            name: None,
            is_initiator: false,
            open_counters: Vec::new(),
            seen: Window::default(),
            sent: 0,
            received: 0,
            requested: BTreeSet::new(),
            opened: now,
            used: now,
        }
    }

    /// Checks that a received datagram is new and within the limit.
    pub fn accept(&mut self, counter: u64) -> Result<(), Rejected> {
        if self.received >= MAX_DATAGRAMS {
            return Err(Rejected::Limited);
        }
        if !self.seen.accept(counter) {
            return Err(Rejected::Replayed);
        }
        self.received += 1;
        Ok(())
    }
}

/// The reason why a datagram of an exchange is dropped.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Rejected {
    Replayed,
    Limited,
}

/// All active exchanges.
#[derive(Debug, Default)]
pub(super) struct Exchanges(Vec<Exchange>);

impl Exchanges {
    /// Removes and returns the exchange that `echo` belongs to.
    pub fn take(
        &mut self,
        echo: u64,
        from: SocketAddr,
        boot: [u8; 8],
        now: Instant,
    ) -> Option<Exchange> {
        self.purge(now);
        let belongs = |exchange: &Exchange| {
            exchange.remote == from
                && exchange.boot == boot
                && exchange.open_counters.contains(&echo)
        };
        let at = self.0.iter().position(belongs)?;
        Some(self.0.swap_remove(at))
    }

    /// Stores an exchange that may continue, or drops it if the table is full.
    pub fn put(&mut self, mut exchange: Exchange, now: Instant) {
        self.purge(now);
        exchange.used = now;
        if self.0.len() < MAX_EXCHANGES {
            self.0.push(exchange);
        }
    }

    /// Whether another exchange can start.
    pub fn has_room(&mut self, now: Instant) -> bool {
        self.purge(now);
        self.0.len() < MAX_EXCHANGES
    }

    /// Whether this boot ID of a peer just got a digest at another of its addresses.
    pub fn sent_digest_recently(&self, boot: [u8; 8], remote: SocketAddr, now: Instant) -> bool {
        let recent =
            |exchange: &Exchange| now.saturating_duration_since(exchange.opened) < DIGEST_INTERVAL;
        self.0.iter().any(|exchange| {
            !exchange.is_initiator
                && exchange.boot == boot
                && exchange.remote != remote
                && recent(exchange)
        })
    }

    fn purge(&mut self, now: Instant) {
        self.0
            .retain(|exchange| now.saturating_duration_since(exchange.used) < IDLE_TIMEOUT);
    }
}

/// Selects the part of a digest that fits one exchange: all of it, or a random range of hashes.
fn window<'a>(items: &'a [Item], rng: &mut impl Rng) -> (&'a [Item], RangeInclusive<u64>) {
    let windows = items.len().div_ceil(DIGEST_WINDOW) as u64;
    if windows <= 1 {
        return (items, 0..=u64::MAX);
    }
    let width = u64::MAX / windows + 1;
    let first = width * (rng.next_u64() % windows);
    let last = first.saturating_add(width - 1);
    let start = items.partition_point(|item| item.hash < first);
    let end = items.partition_point(|item| item.hash <= last);
    (&items[start..end], first..=last)
}

impl Core {
    /// Processes a SYNC message, and responds if either side still needs objects.
    pub(super) fn continue_exchange(
        &mut self,
        mut exchange: Exchange,
        header: &Header,
        sync: &Sync<'_>,
        now: Instant,
    ) {
        let voucher = self.voucher(&exchange, now);
        let mut statements = Vec::new();
        for part in &sync.parts {
            match part {
                Part::Record(raw) => self.receive_record(raw, voucher.as_ref(), &mut exchange, now),
                Part::Statement(raw) => {
                    statements.extend(self.offer_statement(raw, voucher.as_ref()))
                }
                Part::Key(sealed) => self.receive_key(exchange.name.as_ref(), sealed, now),
                Part::Own(_) | Part::Digest { .. } | Part::Wants(_) => {}
            }
        }
        self.merge_statements();
        if sync.flags & FLAG_REFUSED != 0 {
            for (content, outcome) in &statements {
                self.on_refused(content, *outcome);
            }
        }
        let mut wants = Vec::new();
        let mut offers: Vec<(u8, u64)> = Vec::new();
        for part in &sync.parts {
            match part {
                Part::Digest { first, last, items } => {
                    self.compare(
                        *first..=*last,
                        sync.flags & FLAG_LOG != 0,
                        items,
                        voucher.as_ref(),
                        &mut wants,
                        &mut offers,
                    );
                }
                Part::Wants(wanted) => offers.extend(wanted),
                // Digests have no generations, so the sender may consider its record the newer one.
                Part::Own(raw) | Part::Record(raw) => {
                    if let Ok(record) = Unverified::parse(raw)
                        && self.store.is_superseded(record.content())
                    {
                        offers.push((KIND_RECORD, name_hash(Some(&record.content().name))));
                    }
                }
                Part::Statement(_) | Part::Key(_) => {}
            }
        }
        wants.retain(|want| exchange.requested.insert(*want));
        let objects = offers
            .iter()
            .filter_map(|(kind, hash)| self.store.object(*kind, *hash));
        let mut objects: Vec<Object<'_>> = objects.collect();
        objects.sort_by_key(Object::send_order);
        let batch = SyncBatch {
            wants,
            objects,
            ..SyncBatch::default()
        };
        let (datagrams, more) = self.write(&batch, &mut exchange, header.counter, 0, now);
        self.send(datagrams, &exchange);
        let is_incomplete = exchange.is_initiator && (more || sync.flags & FLAG_MORE != 0);
        if is_incomplete && self.schedule.may_resync(now) {
            self.send_hello(exchange.remote, false, now);
        }
        self.exchanges.put(exchange, now);
    }

    /// Responds to a HELLO with our own record, and with the digest if the stores differ. A node
    /// that runs on two machines also gets the record of the other one.
    pub(super) fn start_exchange(
        &mut self,
        mut exchange: Exchange,
        counter: u64,
        differs: bool,
        flags: u8,
        now: Instant,
    ) {
        let digest = differs
            && self.exchanges.has_room(now)
            && !self
                .exchanges
                .sent_digest_recently(exchange.boot, exchange.remote, now);
        let entry = exchange.name.as_ref().and_then(|name| self.store.get(name));
        let other_machine = match flags & FLAG_REFUSED {
            0 => entry.and_then(|entry| entry.superseded.as_ref()),
            _ => entry.map(|entry| &entry.record),
        };
        let items = &self.store.digest(flags & FLAG_LOG != 0).items;
        let batch = SyncBatch {
            own: Some(self.store.own().raw()),
            key: exchange
                .name
                .as_ref()
                .and_then(|name| self.key_for_peer(name)),
            digest: digest.then(|| window(items, &mut self.rng)),
            objects: other_machine.map(Object::Record).into_iter().collect(),
            ..SyncBatch::default()
        };
        let (datagrams, _) = self.write(&batch, &mut exchange, counter, flags, now);
        self.send(datagrams, &exchange);
        if digest {
            self.exchanges.put(exchange, now);
        }
    }

    /// Responds to a refused node with our own record and any signed object that proves the reason.
    pub(super) fn send_refusal(
        &mut self,
        exchange: &mut Exchange,
        counter: u64,
        refusal: &Refusal,
        now: Instant,
    ) {
        let pinned = |name: &NodeName| {
            let entry = self.store.get(name);
            entry.map(|entry| Object::Record(&entry.record))
        };
        let statement = |kind, name| self.store.trust().latest(kind, name).map(Object::Statement);
        let proof = match refusal {
            Refusal::TunnelKey { holder, .. } => pinned(holder),
            Refusal::Revoked { name } => statement(StatementKind::Revoke, Some(name)),
            Refusal::Closed { .. } => statement(StatementKind::Lock, None),
            Refusal::EarlierKey { .. } => statement(StatementKind::Rotate, None),
            Refusal::Identity { name, .. }
            | Refusal::CopiedIdentity { name }
            | Refusal::Full { name } => pinned(name),
            _ => None,
        };
        let batch = SyncBatch {
            own: Some(self.store.own().raw()),
            objects: proof.into_iter().collect(),
            ..SyncBatch::default()
        };
        let (datagrams, _) = self.write(&batch, exchange, counter, FLAG_REFUSED, now);
        self.send(datagrams, exchange);
    }

    fn write(
        &self,
        batch: &SyncBatch<'_>,
        exchange: &mut Exchange,
        echo: u64,
        flags: u8,
        now: Instant,
    ) -> (Vec<Vec<u8>>, bool) {
        let token = self.pending_hellos.token(exchange.remote, now);
        let mut counter = self.counter;
        let limit = MAX_DATAGRAMS - exchange.sent;
        let (datagrams, more) = batch.write(limit, || {
            counter += 1;
            let header = Header {
                kind: Kind::Sync,
                boot: self.boot,
                counter,
                token,
            };
            SyncWriter::new(&header, echo, exchange.remote, flags)
        });
        exchange.sent += datagrams.len();
        exchange.open_counters.extend(self.counter + 1..=counter);
        (datagrams, more)
    }

    fn send(&mut self, datagrams: Vec<Vec<u8>>, exchange: &Exchange) {
        self.counter += datagrams.len() as u64;
        for datagram in datagrams {
            self.transmit(exchange.remote, exchange.local, &datagram);
        }
    }

    /// Returns the peer if it may vouch for records. A name in a message is not enough: the message
    /// must come from the endpoint of the peer's live session.
    fn voucher(&self, exchange: &Exchange, now: Instant) -> Option<NodeName> {
        let state = self.membership.by_name(exchange.name.as_ref()?)?;
        let is_authenticated = state.is_live(now)
            && state.endpoint == Some(exchange.remote)
            && state.matches_boot(exchange.boot);
        is_authenticated.then(|| state.peer.name.clone())
    }

    fn receive_record(
        &mut self,
        raw: &[u8],
        voucher: Option<&NodeName>,
        exchange: &mut Exchange,
        now: Instant,
    ) {
        let unverified = match Unverified::parse(raw) {
            Ok(unverified) if unverified.raw().len() == raw.len() => unverified,
            Ok(_) => {
                return self.report_bad_record(RecordError::Malformed("it has trailing bytes"));
            }
            Err(error) => return self.report_bad_record(error),
        };
        let name = unverified.content().name.clone();
        exchange
            .requested
            .remove(&(KIND_RECORD, name_hash(Some(&name))));
        if self.offer_record(unverified, now).is_ok()
            && let Some(voucher) = voucher
        {
            self.store_changed |= self.store.vouch(&name, voucher);
        }
    }

    /// Finds what each side lacks within one range of hashes.
    fn compare(
        &mut self,
        range: RangeInclusive<u64>,
        has_log: bool,
        items: &[Item],
        voucher: Option<&NodeName>,
        wants: &mut Vec<(u8, u64)>,
        offers: &mut Vec<(u8, u64)>,
    ) {
        for item in items {
            match self.store.sequence(item.kind, item.hash) {
                Some(stored) if stored > item.sequence => offers.push((item.kind, item.hash)),
                Some(stored) if stored == item.sequence => {}
                _ => wants.push((item.kind, item.hash)),
            }
            if item.kind == KIND_RECORD
                && let Some(voucher) = voucher
                && let Some(name) = self.store.provisional(item.hash).cloned()
            {
                self.store_changed |= self.store.vouch(&name, voucher);
            }
        }
        let theirs: BTreeSet<(u64, u8)> = items.iter().map(|item| (item.hash, item.kind)).collect();
        let ours = self
            .store
            .digest(has_log)
            .items
            .iter()
            .filter(|item| range.contains(&item.hash));
        offers.extend(
            ours.filter(|item| !theirs.contains(&(item.hash, item.kind)))
                .map(|item| (item.kind, item.hash)),
        );
    }

    /// Sends a HELLO to `to`, with its token if we have one. `is_retry` is set when this follows a
    /// TOKEN.
    pub(super) fn send_hello(&mut self, to: SocketAddr, is_retry: bool, now: Instant) {
        for key in self.keys_for(to) {
            let header = self.next_header(Kind::Hello, to, now);
            let log_hash = &self.store.digest(true).hash[..LOG_HASH_LENGTH];
            let hello = Hello {
                hash: self.store.digest(false).hash,
                flags: FLAG_LOG,
                record: &[self.store.own().raw(), log_hash].concat(),
            };
            let body = hello.write(&header);
            let nonce = self.transmit_with_key(key, to, None, &body);
            let request = PendingRequest {
                to,
                is_retry,
                at: now,
                nonce,
                relay_to: None,
            };
            self.pending_hellos.insert(header.counter, request);
        }
    }
}
