//! Timers: decides when to contact which peers and anchors.

mod anchors;

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use hepto_base::TokenBucket;
use rand_core::Rng;

use super::event::Session;
use super::peer_state::PeerState;
use super::peer_store::Entry;
use super::{Core, Notice, Output};
use crate::record::ENDPOINTS_MAX;

/// Bounds of the interval between HELLOs to a peer without a session. It grows by one second per 50
/// seconds without contact: a node that is offline for days costs every other node traffic, and
/// contacts them itself when it returns.
const MIN_PEER_INTERVAL: Duration = Duration::from_secs(5);
const MAX_PEER_INTERVAL: Duration = Duration::from_secs(60);
const PEER_BACKOFF_DIVISOR: u32 = 50;
/// HELLO interval while a session is suspect. Also used for anchors shortly after a peer was lost,
/// because they know all current endpoints.
const SUSPECT_INTERVAL: Duration = Duration::from_secs(2);
const RECENT_LOSS_WINDOW: Duration = Duration::from_secs(10);
/// HELLO interval while there is no session at all.
const ISOLATED_INTERVAL: Duration = Duration::from_secs(2);
/// HELLO interval for a peer that has pending traffic, or whose clock went backwards.
const URGENT_INTERVAL: Duration = Duration::from_secs(1);
/// Interval between syncs with a random member, which repair lost updates. Costs 20 bytes per
/// second.
const SYNC_INTERVAL: Duration = Duration::from_secs(60);
/// After this many syncs in a stable cluster, only one in [`STABLE_SYNC_DIVISOR`] is sent.
const STABLE_AFTER_SYNCS: u32 = 3;
const STABLE_SYNC_DIVISOR: u32 = 5;
/// Updates are pushed to this many members, after a short delay and at a limited rate.
const UPDATE_FANOUT: usize = 3;
const UPDATE_DELAY: Duration = Duration::from_millis(100);
const UPDATE_INTERVAL: Duration = Duration::from_secs(1);
/// Maximum number of peers contacted per tick.
const MAX_PEERS_PER_TICK: usize = 10;
const TICK: Duration = Duration::from_millis(500);
/// Time without a response from any anchor after which a notice is emitted.
pub(super) const ANCHOR_TIMEOUT: Duration = Duration::from_secs(10);
/// Delay before a change is saved, and the interval for saving idle times.
const SAVE_DELAY: Duration = Duration::from_secs(2);
const SAVE_INTERVAL: Duration = Duration::from_secs(3600);
/// A node's addresses become permanent after it has had a session for this long.
const SETTLE_AFTER: Duration = Duration::from_secs(60);
/// Rate limit for immediately restarting exchanges that hit their size limit.
const RESYNC_BURST: u32 = 16;
const RESYNC_INTERVAL: Duration = Duration::from_secs(1);

/// Deadlines and pending work.
#[derive(Debug)]
pub(super) struct Schedule {
    /// Whether to contact all peers and anchors as soon as there is an uplink.
    contact_all: bool,
    tick: Instant,
    tick_budget: usize,
    anchors_at: Instant,
    /// Time of the last anchor poll.
    anchors_polled: Option<Instant>,
    sync_at: Instant,
    synced: Option<Instant>,
    /// Number of consecutive sync intervals without an update or an unstable session.
    stable_syncs: u32,
    /// Whether there are updates to propagate.
    has_updates: bool,
    /// Whether the updates originate here and must go to all members at once.
    broadcast: bool,
    /// Hash of the store at the last propagation.
    propagated_hash: [u8; 32],
    /// Time of the last resolution of the anchors' names.
    resolved: Option<Instant>,
    save_at: Instant,
    /// Time since which no anchor has responded.
    anchors_unanswered_since: Option<Instant>,
    /// Whether [`Notice::AnchorsUnresponsive`] has been emitted.
    pub anchors_reported: bool,
    /// A message under another key came from an anchor.
    pub anchor_has_foreign_key: bool,
    /// Time since which there has continuously been at least one session.
    has_peers_since: Option<Instant>,
    resync_limit: TokenBucket,
}

impl Schedule {
    pub fn new(now: Instant) -> Self {
        Self {
            contact_all: true,
            tick: now,
            tick_budget: MAX_PEERS_PER_TICK,
            anchors_at: now,
            anchors_polled: None,
            sync_at: now + SYNC_INTERVAL,
            synced: None,
            stable_syncs: 0,
            has_updates: false,
            broadcast: false,
            propagated_hash: [0; 32],
            resolved: None,
            save_at: now + SAVE_INTERVAL,
            anchors_unanswered_since: None,
            anchors_reported: false,
            anchor_has_foreign_key: false,
            has_peers_since: None,
            resync_limit: TokenBucket::new(RESYNC_BURST, RESYNC_INTERVAL, now),
        }
    }

    pub fn contact_all(&mut self) {
        self.contact_all = true;
    }

    pub fn contact_anchors(&mut self, now: Instant) {
        self.anchors_at = now;
    }

    pub fn save_soon(&mut self, now: Instant) {
        self.save_at = self.save_at.min(now + SAVE_DELAY);
    }

    /// Schedules an early sync if the store's hash has changed, so that nodes that joined at the
    /// same time connect without waiting for the periodic one.
    pub fn propagate_soon(&mut self, hash: &[u8; 32], now: Instant) {
        if self.propagated_hash != *hash {
            self.propagated_hash = *hash;
            self.has_updates = true;
            let soon = now + UPDATE_DELAY;
            let soon = self
                .synced
                .map_or(soon, |at| soon.max(at + UPDATE_INTERVAL));
            self.sync_at = self.sync_at.min(soon);
        }
    }

    /// Sends the next update to all connected members instead of a few that pass it on.
    pub fn broadcast(&mut self) {
        self.broadcast = true;
    }

    /// Whether an exchange that hit its size limit may restart immediately.
    pub fn may_resync(&mut self, now: Instant) -> bool {
        self.resync_limit.take(now)
    }

    /// Whether there has continuously been a session for at least `time`.
    pub fn has_peers_since(&self, time: Duration, now: Instant) -> bool {
        let since = self.has_peers_since;
        since.is_some_and(|since| now.saturating_duration_since(since) >= time)
    }
}

impl Core {
    /// Returns the deadline for the next [`super::Input::Timeout`].
    pub fn next_timeout(&self) -> Option<Instant> {
        let schedule = &self.schedule;
        let mut next = schedule.save_at;
        next = self.keys_due().map_or(next, |due| next.min(due));
        next = self
            .enforced
            .drop_unaccepted_at
            .map_or(next, |due| next.min(due));
        next = self.generation.stop_at.map_or(next, |due| next.min(due));
        if self.anchors.need_resolver() {
            next = next.min(self.resolve_at(self.now));
        }
        if self.endpoints.is_up() {
            next = next.min(schedule.anchors_at).min(schedule.sync_at);
            next = self.port_due().map_or(next, |due| next.min(due));
            if !schedule.anchors_reported
                && let Some(since) = schedule.anchors_unanswered_since
            {
                next = next.min(since + ANCHOR_TIMEOUT);
            }
            if !self.settled
                && let Some(since) = schedule.has_peers_since
            {
                next = next.min(since + SETTLE_AFTER);
            }
        }
        for state in self.membership.peers.values() {
            if let Some(due) = state.handshake_due(self.now) {
                next = next.min(due);
            }
            if state.up {
                next = state.expires().map_or(next, |at| next.min(at));
            }
            if state.needs_path(self.now) && self.endpoints.is_up() {
                let tick = if schedule.tick_budget == 0 {
                    schedule.tick + TICK
                } else {
                    state.next_retry
                };
                next = next.min(state.next_retry.max(tick));
            }
        }
        Some(next)
    }

    /// Runs all work that is due. Called after every input.
    pub(super) fn run(&mut self, now: Instant) {
        self.now = now;
        self.record_sessions(now);
        self.update_generation(now);
        self.update_keys(now);
        self.reconcile_store(now);
        self.start_handshakes(now);
        if self.endpoints.is_up() {
            if std::mem::take(&mut self.schedule.contact_all) {
                self.connect_all(now);
            }
            self.retry_lost_peers(now);
            self.poll_anchors(now);
            self.sync_members(now);
            self.change_port(now);
            self.report_unresponsive_anchors(now);
            self.probe_egress(now);
        }
        self.resolve(now);
        if now >= self.schedule.save_at {
            self.schedule.save_at = now + SAVE_INTERVAL;
            // Peers that became dormant are removed from the tunnel on the next run.
            self.store_changed |= self.membership.has_dormant(&self.store, now);
            self.outputs.push_back(Output::Save);
        }
    }

    /// Applies the tunnel's state of all peers.
    pub(super) fn set_sessions(&mut self, sessions: &[Session], now: Instant) {
        for session in sessions {
            let Some(state) = self.membership.peers.get_mut(&session.public_key) else {
                continue;
            };
            state.set_session(session, now);
            if state.is_healthy(now) {
                state.cancel_handshake();
                let name = state.peer.name.clone();
                self.store.mark_connected(&name, now);
                continue;
            }
            if session.stale_clock {
                state.force_initiate(now);
            }
            let interval = if session.has_pending_traffic || session.stale_clock {
                URGENT_INTERVAL
            } else if state.is_live(now) {
                SUSPECT_INTERVAL
            } else {
                continue;
            };
            let soon = state.last_hello.map_or(now, |at| at + interval);
            state.next_retry = state.next_retry.min(soon);
        }
        self.update_relays(now);
        self.track_disagreement(now);
    }

    /// Handles sessions that were established or lost.
    fn record_sessions(&mut self, now: Instant) {
        let had_peers = !self.is_isolated();
        let mut connected = Vec::new();
        for state in self.membership.peers.values_mut() {
            let live = state.is_live(now);
            if live && !state.up {
                state.cancel_handshake();
                connected.push((state.peer.public_key, state.peer.name.clone()));
            } else if !live && state.up {
                state.lost_at = now;
                state.next_retry = now;
            }
            state.up = live;
            self.store_changed |= state.needs_new_key(now);
        }
        for (public_key, name) in connected {
            self.store_changed |= self.store.confirm_by_handshake(&name);
            self.remember_key(now);
            let peers = self.membership.peers.values_mut();
            peers.for_each(|state| state.clear_relay_request(&public_key));
        }
        let has_peers = !self.is_isolated();
        self.source_port.update(had_peers, has_peers, now);
        // An old session may resume during a probe without a HELLO, and only a HELLO's response
        // reports the public address.
        if had_peers != has_peers && (!has_peers || self.source_port.may_return_early(now)) {
            self.schedule.contact_all = true;
        }
        if has_peers {
            let since = *self.schedule.has_peers_since.get_or_insert(now);
            if now.saturating_duration_since(since) >= SETTLE_AFTER {
                self.settle(now);
            }
        } else {
            self.schedule.has_peers_since = None;
        }
    }

    fn is_isolated(&self) -> bool {
        !self.membership.peers.values().any(|state| state.up)
    }

    /// Contacts all anchors and peers at once: at startup, after an address change, and after
    /// losing all peers.
    fn connect_all(&mut self, now: Instant) {
        self.schedule.anchors_at = now;
        let keys: Vec<[u8; 32]> = self.membership.peers.keys().copied().collect();
        for public_key in keys {
            self.connect_peer(&public_key, now);
        }
    }

    fn retry_lost_peers(&mut self, now: Instant) {
        if now.saturating_duration_since(self.schedule.tick) >= TICK {
            self.schedule.tick = now;
            self.schedule.tick_budget = MAX_PEERS_PER_TICK;
        }
        let anchors: Vec<SocketAddr> = self.anchors.addresses().collect();
        let is_anchor = |state| anchors.iter().any(|anchor| self.publishes(state, *anchor));
        let lost = self
            .membership
            .peers
            .values()
            .filter(|state| state.needs_path(now) && state.next_retry <= now);
        let mut due: Vec<_> = lost
            .map(|state| (!is_anchor(state), state.next_retry, state.peer.public_key))
            .collect();
        due.sort_unstable();
        due.truncate(self.schedule.tick_budget);
        self.schedule.tick_budget -= due.len();
        for (_, _, public_key) in due {
            self.connect_peer(&public_key, now);
        }
    }

    /// Searches for a path to a peer: directly, and through relays if it stays unreachable.
    pub(super) fn connect_peer(&mut self, public_key: &[u8; 32], now: Instant) {
        let isolated = self.is_isolated();
        let Some(state) = self.membership.peers.get(public_key) else {
            return;
        };
        let entry = self.store.get(&state.peer.name);
        let last_seen = entry.and_then(|entry| entry.last_seen);
        let last_seen = last_seen.map_or(state.lost_at, |last_seen| last_seen.max(state.lost_at));
        let interval = match now.saturating_duration_since(last_seen) {
            _ if isolated => ISOLATED_INTERVAL,
            _ if state.is_healthy(now) && state.relay().is_some() => state.direct_interval(now),
            _ if state.is_live(now) => SUSPECT_INTERVAL,
            idle => (idle / PEER_BACKOFF_DIVISOR).clamp(MIN_PEER_INTERVAL, MAX_PEER_INTERVAL),
        };
        let next = now + self.jitter(interval);
        if let Some(state) = self.membership.peers.get_mut(public_key) {
            state.next_retry = next;
        }
        if !self.request_hole_punch(public_key, now) {
            self.send_hellos(public_key, now);
            self.request_relays(public_key, now);
        }
    }

    /// Sends a HELLO to all candidate addresses of a peer in parallel, so that a dead one adds no
    /// delay.
    pub(super) fn send_hellos(&mut self, public_key: &[u8; 32], now: Instant) {
        let Some(state) = self.membership.peers.get_mut(public_key) else {
            return;
        };
        state.last_hello = Some(now);
        let endpoints = self
            .store
            .get(&state.peer.name)
            .map(|entry| entry.record.content().endpoints.as_slice());
        let published = endpoints
            .unwrap_or_default()
            .iter()
            .map(|endpoint| endpoint.address);
        let used = state
            .endpoint
            .into_iter()
            .chain(state.validated.map(|held| held.address))
            .filter(|address| !state.is_relay(*address));
        let mut candidates: Vec<SocketAddr> = Vec::new();
        for address in used.chain(published) {
            let is_usable = self.endpoints.is_reachable(address) && !candidates.contains(&address);
            if is_usable && candidates.len() < ENDPOINTS_MAX {
                candidates.push(address);
            }
        }
        for address in candidates {
            self.send_hello(address, false, now);
        }
    }

    /// Syncs with live members, and drops expired observations from our record.
    fn sync_members(&mut self, now: Instant) {
        if now < self.schedule.sync_at {
            return;
        }
        self.schedule.sync_at = now + self.jitter(SYNC_INTERVAL);
        self.schedule.synced = Some(now);
        self.republish(now);
        self.detect_relays(now);
        if let Some(address) = self.endpoints.symmetric_nat(now) {
            self.notice(Notice::SymmetricNat { address });
            self.change_port_for_relayed(now);
        }
        let mut live: Vec<SocketAddr> = self
            .membership
            .live(now)
            .filter(|state| state.is_healthy(now) && state.relay().is_none())
            .filter_map(|state| state.endpoint)
            .collect();
        let has_updates = std::mem::take(&mut self.schedule.has_updates);
        let stable_syncs = if !has_updates && self.is_stable(now) {
            self.schedule.stable_syncs.wrapping_add(1)
        } else {
            0
        };
        self.schedule.stable_syncs = stable_syncs;
        let is_skipped = !stable_syncs
            .saturating_sub(STABLE_AFTER_SYNCS)
            .is_multiple_of(STABLE_SYNC_DIVISOR);
        let members = if std::mem::take(&mut self.schedule.broadcast) {
            live.len()
        } else if has_updates {
            UPDATE_FANOUT
        } else if is_skipped {
            0
        } else {
            1
        };
        for _ in 0..members.min(live.len()) {
            let at = self.rng.next_u32() as usize % live.len();
            let address = live.swap_remove(at);
            self.send_hello(address, false, now);
        }
    }

    /// Whether a sync is unlikely to repair anything: all peers have a direct, healthy session and
    /// the same keys and membership as we do. Behind a symmetric NAT, syncs also keep the
    /// observations in our record from expiring.
    fn is_stable(&self, now: Instant) -> bool {
        let own = self.store.own();
        let agrees = |entry: &Entry| {
            entry.record.content().key_ids == own.content().key_ids
                && (!entry.record.merges() || self.agrees(entry))
        };
        let is_stable = |state: &PeerState| {
            !state.needs_path(now) && self.store.get(&state.peer.name).is_some_and(agrees)
        };
        self.membership.peers.values().all(is_stable) && self.endpoints.symmetric_nat(now).is_none()
    }
}
