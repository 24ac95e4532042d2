//! When to ask again, and whom.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use rand_core::Rng;

use super::book::Entry;
use super::event::Session;
use super::membership::PeerState;
use super::token_bucket::Bucket;
use super::{Core, Notice, Output};
use crate::anchor::Anchor;
use crate::record::ENDPOINTS_MAX;

/// Between two HELLOs to a peer without a session, at first and later. It grows by a second for each 50 of silence: a home that is
/// dark for days costs all others something, and calls them when it is back.
const PEER_INTERVAL: Duration = Duration::from_secs(5);
const PEER_INTERVAL_LATER: Duration = Duration::from_secs(60);
const PEER_PATIENCE: u32 = 50;
/// The same while its session is doubted, and to anchors for a while after one was lost: they know where everyone is.
const DOUBTED_INTERVAL: Duration = Duration::from_secs(2);
const LOST_LATELY: Duration = Duration::from_secs(10);
/// The same while there is no session with anyone.
const ALONE_INTERVAL: Duration = Duration::from_secs(2);
/// A peer that traffic waits for, or whose clock went back, is asked this often.
const WANTED_INTERVAL: Duration = Duration::from_secs(1);
/// Between two looks at which anchors are to be asked.
const ANCHORS_INTERVAL: Duration = Duration::from_secs(15);
/// Between two comparisons of books with a member by chance, for news that were lost on their way. It costs 20 bytes a second.
const SYNC_INTERVAL: Duration = Duration::from_secs(60);
/// News are spread to so many members, this long after they came and no more often than that.
const NEWS_MEMBERS: usize = 3;
const NEWS_DELAY: Duration = Duration::from_millis(100);
const NEWS_INTERVAL: Duration = Duration::from_secs(1);
/// Peers that are asked in one tick.
const PEERS_A_TICK: usize = 10;
const TICK: Duration = Duration::from_millis(500);
/// Between two resolutions of the anchors' names, when they answer, and when one or all have fallen silent.
const RESOLVE_INTERVAL: Duration = Duration::from_secs(300);
const RESOLVE_INTERVAL_SILENT: Duration = Duration::from_secs(15);
/// Silence of all anchors that is worth a notice.
pub(super) const SILENCE: Duration = Duration::from_secs(10);
/// The book is written this long after a change, and the time without contact this often.
const SAVE_DELAY: Duration = Duration::from_secs(2);
const SAVE_INTERVAL: Duration = Duration::from_secs(3600);
/// A node that has had a session for so long keeps its addresses.
const SETTLE_AFTER: Duration = Duration::from_secs(60);
/// Conversations that ended at their limit and are begun again at once.
const AGAIN_BURST: u32 = 16;
const AGAIN_INTERVAL: Duration = Duration::from_secs(1);

/// What is due when.
#[derive(Debug)]
pub(super) struct Schedule {
    /// Everyone is to be asked as soon as there is an uplink.
    everyone: bool,
    tick: Instant,
    tick_left: usize,
    anchors_at: Instant,
    /// When the anchors were last asked.
    anchors_asked: Option<Instant>,
    sync_at: Instant,
    synced: Option<Instant>,
    /// There is something new to spread.
    has_news: bool,
    /// It is this node's to tell, and everybody's to know at once.
    tell_everyone: bool,
    /// Hash of the book when we last spread it.
    spread: [u8; 32],
    /// When the anchors' names were last looked up.
    resolved: Option<Instant>,
    save_at: Instant,
    /// When the anchors were first asked in vain.
    silent_since: Option<Instant>,
    /// That notice is out.
    pub complained: bool,
    /// A message under another key came from an anchor.
    pub foreign: bool,
    /// Since when there has always been a session.
    has_peers_since: Option<Instant>,
    again: Bucket,
}

impl Schedule {
    pub fn new(now: Instant) -> Self {
        Self {
            everyone: true,
            tick: now,
            tick_left: PEERS_A_TICK,
            anchors_at: now,
            anchors_asked: None,
            sync_at: now + SYNC_INTERVAL,
            synced: None,
            has_news: false,
            tell_everyone: false,
            spread: [0; 32],
            resolved: None,
            save_at: now + SAVE_INTERVAL,
            silent_since: None,
            complained: false,
            foreign: false,
            has_peers_since: None,
            again: Bucket::new(AGAIN_BURST, AGAIN_INTERVAL, now),
        }
    }

    pub fn call_everyone(&mut self) {
        self.everyone = true;
    }

    pub fn call_anchors(&mut self, now: Instant) {
        self.anchors_at = now;
    }

    pub fn save_soon(&mut self, now: Instant) {
        self.save_at = self.save_at.min(now + SAVE_DELAY);
    }

    /// The book has this hash now: what is new in it is spread soon, so that those who joined at the same time meet without
    /// waiting for the next comparison.
    pub fn spread_soon(&mut self, hash: &[u8; 32], now: Instant) {
        if self.spread != *hash {
            self.spread = *hash;
            self.has_news = true;
            let soon = now + NEWS_DELAY;
            let soon = self.synced.map_or(soon, |at| soon.max(at + NEWS_INTERVAL));
            self.sync_at = self.sync_at.min(soon);
        }
    }

    /// The next news go to all members that are reached, not to a few who pass them on.
    pub fn tell_everyone(&mut self) {
        self.tell_everyone = true;
    }

    /// Whether a conversation that ended at its limit may begin again at once.
    pub fn may_call_again(&mut self, now: Instant) -> bool {
        self.again.take(now)
    }

    /// Whether there has been a session with anyone for so long.
    pub fn has_peers_since(&self, time: Duration, now: Instant) -> bool {
        let since = self.has_peers_since;
        since.is_some_and(|since| now.saturating_duration_since(since) >= time)
    }
}

impl Core {
    /// When [`super::Input::Timeout`] is due.
    pub fn next_timeout(&self) -> Option<Instant> {
        let schedule = &self.schedule;
        let mut next = schedule.save_at;
        next = self.keys_due().map_or(next, |due| next.min(due));
        next = (self.enforced.drop_unaccepted_at).map_or(next, |due| next.min(due));
        if self.anchors.need_resolver() {
            next = next.min(self.resolve_at(self.now));
        }
        if self.endpoints.is_up() {
            next = next.min(schedule.anchors_at).min(schedule.sync_at);
            next = self.port_due().map_or(next, |due| next.min(due));
            next = schedule
                .silent_since
                .filter(|_| !schedule.complained)
                .map_or(next, |at| next.min(at + SILENCE));
            next = schedule
                .has_peers_since
                .filter(|_| !self.settled)
                .map_or(next, |at| next.min(at + SETTLE_AFTER));
        }
        for state in self.membership.peers.values() {
            if let Some(due) = state.handshake_due(self.now) {
                next = next.min(due);
            }
            if state.up {
                next = state.expires().map_or(next, |at| next.min(at));
            }
            if state.wants_way(self.now) && self.endpoints.is_up() {
                let tick = if schedule.tick_left == 0 {
                    schedule.tick + TICK
                } else {
                    state.next_try
                };
                next = next.min(state.next_try.max(tick));
            }
        }
        Some(next)
    }

    /// Does all that is due. Every input ends here.
    pub(super) fn run(&mut self, now: Instant) {
        self.now = now;
        self.record_sessions(now);
        self.follow_keys(now);
        self.follow_book(now);
        self.start_handshakes(now);
        if self.endpoints.is_up() {
            if std::mem::take(&mut self.schedule.everyone) {
                self.ask_everyone(now);
            }
            self.ask_lost_peers(now);
            self.ask_anchors(now);
            self.ask_members(now);
            self.change_port(now);
            self.complain(now);
            self.doubt_way_out(now);
        }
        self.resolve(now);
        if now >= self.schedule.save_at {
            self.schedule.save_at = now + SAVE_INTERVAL;
            // Who has become dormant leaves the tunnel at the next turn.
            self.book_changed |= self.membership.has_dormant(&self.book, now);
            self.outputs.push_back(Output::Save);
        }
    }

    /// Takes the tunnel's view of all peers.
    pub(super) fn set_sessions(&mut self, sessions: &[Session], now: Instant) {
        for session in sessions {
            let Some(state) = self.membership.peers.get_mut(&session.public_key) else {
                continue;
            };
            state.set_session(session, now);
            if state.is_well(now) {
                state.rest();
                let name = state.peer.name.clone();
                self.book.reached(&name, now);
                continue;
            }
            if session.stale_clock {
                state.take_over(now);
            }
            let interval = if session.wants || session.stale_clock {
                WANTED_INTERVAL
            } else if state.is_live(now) {
                DOUBTED_INTERVAL
            } else {
                continue;
            };
            let soon = state.tried.map_or(now, |at| at + interval);
            state.next_try = state.next_try.min(soon);
        }
        self.follow_relays(now);
        self.track_disagreement(now);
    }

    /// Follows sessions that were made or have run out.
    fn record_sessions(&mut self, now: Instant) {
        let had_peers = !self.is_alone();
        let mut met = Vec::new();
        for state in self.membership.peers.values_mut() {
            let live = state.is_live(now);
            if live && !state.up {
                state.rest();
                met.push((state.peer.public_key, state.peer.name.clone()));
            } else if !live && state.up {
                state.lost = now;
                state.next_try = now;
            }
            state.up = live;
            self.book_changed |= state.wants_other_key(now);
        }
        for (public_key, name) in met {
            self.book_changed |= self.book.met(&name);
            self.remember_key(now);
            let peers = self.membership.peers.values_mut();
            peers.for_each(|state| state.forget_relay_answer(&public_key));
        }
        let has_peers = !self.is_alone();
        self.source_port.update(had_peers, has_peers, now);
        // An old session may resume during a probe without a HELLO, and only a HELLO's response reports the public address.
        if had_peers != has_peers && (!has_peers || self.source_port.may_return_early(now)) {
            self.schedule.everyone = true;
        }
        let since = self.schedule.has_peers_since.filter(|_| has_peers);
        self.schedule.has_peers_since = has_peers.then(|| since.unwrap_or(now));
        if since.is_some_and(|since| now.saturating_duration_since(since) >= SETTLE_AFTER) {
            self.settle(now);
        }
    }

    fn is_alone(&self) -> bool {
        !self.membership.peers.values().any(|state| state.up)
    }

    /// All anchors and the whole book at once: at the start, after a change of our addresses, after total silence.
    fn ask_everyone(&mut self, now: Instant) {
        self.schedule.anchors_at = now;
        let keys: Vec<[u8; 32]> = self.membership.peers.keys().copied().collect();
        for public_key in keys {
            self.call_peer(&public_key, now);
        }
    }

    fn ask_lost_peers(&mut self, now: Instant) {
        if now.saturating_duration_since(self.schedule.tick) >= TICK {
            self.schedule.tick = now;
            self.schedule.tick_left = PEERS_A_TICK;
        }
        let anchors: Vec<SocketAddr> = self.anchors.addresses().collect();
        let is_anchor = |state: &PeerState| {
            let endpoints = self
                .book
                .get(&state.peer.name)
                .map(|entry| &entry.record.content().endpoints);
            endpoints.is_some_and(|list| {
                list.iter()
                    .any(|endpoint| anchors.contains(&endpoint.address))
            })
        };
        let lost = self
            .membership
            .peers
            .values()
            .filter(|state| state.wants_way(now) && state.next_try <= now);
        let mut due: Vec<_> = lost
            .map(|state| (!is_anchor(state), state.next_try, state.peer.public_key))
            .collect();
        due.sort_unstable();
        due.truncate(self.schedule.tick_left);
        self.schedule.tick_left -= due.len();
        for (_, _, public_key) in due {
            self.call_peer(&public_key, now);
        }
    }

    /// Looks for a way to a peer: at its own addresses, and through others if it is missed.
    pub(super) fn call_peer(&mut self, public_key: &[u8; 32], now: Instant) {
        let alone = self.is_alone();
        let Some(state) = self.membership.peers.get(public_key) else {
            return;
        };
        let entry = self.book.get(&state.peer.name);
        let heard = entry.and_then(|entry| entry.heard);
        let heard = heard.map_or(state.lost, |heard| heard.max(state.lost));
        let interval = match now.saturating_duration_since(heard) {
            _ if alone => ALONE_INTERVAL,
            _ if state.is_well(now) && state.relay().is_some() => state.direct_interval(now),
            _ if state.is_live(now) => DOUBTED_INTERVAL,
            silence => (silence / PEER_PATIENCE).clamp(PEER_INTERVAL, PEER_INTERVAL_LATER),
        };
        let next = now + self.jitter(interval);
        if let Some(state) = self.membership.peers.get_mut(public_key) {
            state.next_try = next;
        }
        if !self.ask_for_call(public_key, now) {
            self.greet(public_key, now);
            self.ask_relays(public_key, now);
        }
    }

    /// Says HELLO to all candidates of a peer at once: what the first one that answers costs, a dead one costs too.
    pub(super) fn greet(&mut self, public_key: &[u8; 32], now: Instant) {
        let Some(state) = self.membership.peers.get_mut(public_key) else {
            return;
        };
        state.tried = Some(now);
        let endpoints = self
            .book
            .get(&state.peer.name)
            .map(|entry| entry.record.content().endpoints.as_slice());
        let told = endpoints
            .unwrap_or_default()
            .iter()
            .map(|endpoint| endpoint.address);
        let used = state
            .endpoint
            .into_iter()
            .chain(state.validated.map(|held| held.address))
            .filter(|address| !state.is_relay(*address));
        let mut candidates: Vec<SocketAddr> = Vec::new();
        for address in used.chain(told) {
            let fit = self.endpoints.is_reachable(address) && !candidates.contains(&address);
            if fit && candidates.len() < ENDPOINTS_MAX {
                candidates.push(address);
            }
        }
        for address in candidates {
            self.pending_hello(address, false, now);
        }
    }

    fn ask_anchors(&mut self, now: Instant) {
        let in_trouble = self.membership.has_lost_any(LOST_LATELY, now);
        if in_trouble && let Some(asked) = self.schedule.anchors_asked {
            let soon = asked + DOUBTED_INTERVAL;
            self.schedule.anchors_at = self.schedule.anchors_at.min(soon);
        }
        if now < self.schedule.anchors_at {
            return;
        }
        self.schedule.anchors_asked = Some(now);
        let alone = self.is_alone();
        let interval = if alone {
            ALONE_INTERVAL
        } else {
            ANCHORS_INTERVAL
        };
        self.schedule.anchors_at = now + self.jitter(interval);
        // A session says as much as an answer.
        let well = self.membership.live(now).filter(|state| state.is_well(now));
        let there: Vec<SocketAddr> = well.filter_map(|state| state.endpoint).collect();
        for address in there {
            self.anchor_answered(address, now);
        }
        for address in self.anchors.due(alone || in_trouble, now) {
            if self.endpoints.is_reachable(address) {
                self.anchors.asked(address, now);
                self.pending_hello(address, false, now);
            }
        }
    }

    /// Compares books with live members, and looks whether what others see of us has grown old.
    fn ask_members(&mut self, now: Instant) {
        if now < self.schedule.sync_at {
            return;
        }
        self.schedule.sync_at = now + self.jitter(SYNC_INTERVAL);
        self.schedule.synced = Some(now);
        self.republish(now);
        self.notice_relays(now);
        if let Some(address) = self.endpoints.symmetric_nat(now) {
            self.notice(Notice::SymmetricNat { address });
            self.change_port_for_relayed(now);
        }
        let mut live: Vec<SocketAddr> = self
            .membership
            .live(now)
            .filter(|state| state.is_well(now) && state.relay().is_none())
            .filter_map(|state| state.endpoint)
            .collect();
        let has_news = std::mem::take(&mut self.schedule.has_news);
        let members = match std::mem::take(&mut self.schedule.tell_everyone) {
            true => live.len(),
            false if has_news => NEWS_MEMBERS,
            false => 1,
        };
        for _ in 0..members.min(live.len()) {
            let at = self.rng.next_u32() as usize % live.len();
            let address = live.swap_remove(at);
            self.pending_hello(address, false, now);
        }
    }

    /// Says once that no anchor answers.
    fn complain(&mut self, now: Instant) {
        // After every input, so what takes the whole book comes last.
        if !self.is_alone() || self.anchors.any_answers(now) {
            self.schedule.silent_since = None;
            return;
        }
        let anchors = self.other_anchors(now);
        if anchors.is_empty() {
            self.schedule.silent_since = None;
            return;
        }
        let since = *self.schedule.silent_since.get_or_insert(now);
        if now.saturating_duration_since(since) >= SILENCE && !self.schedule.complained {
            self.schedule.complained = true;
            let foreign = self.schedule.foreign;
            self.outputs
                .push_back(Output::Notice(Notice::NoAnchorAnswers { anchors, foreign }));
        }
    }

    /// Anchors that are somebody else. The only one of the master is the master itself, as far as no other node says to be
    /// there: its router need not lead it back in, so that nothing else would ever tell.
    fn other_anchors(&self, now: Instant) -> Vec<Anchor> {
        let is_master = self.settings.first_master() == Some(&self.settings.node);
        let alone = is_master && self.settings.anchors.len() == 1 && !self.schedule.foreign;
        let claims = |entry: &Entry, address| entry.record.content().is_at(address);
        let claimed = |address| self.book.entries().any(|entry| claims(entry, address));
        if alone && !self.anchors.addresses().any(claimed) {
            return Vec::new();
        }
        let is_mine = |address| self.leads_here(address);
        self.anchors
            .others(is_mine, |address| self.is_out_of_reach(address, now))
    }

    /// When the anchors' names are looked up next. That comes nearer when one falls silent: it may have moved.
    fn resolve_at(&self, now: Instant) -> Instant {
        let has_lost_one = || {
            let is_mine = |address| self.leads_here(address);
            self.anchors.has_lost_a_name(is_mine, now)
        };
        let is_out_of_reach = |address| self.is_out_of_reach(address, now);
        let is_silent = !self.anchors.any_answers(now) && self.anchors.any_to_ask(is_out_of_reach);
        let interval = if is_silent || has_lost_one() {
            RESOLVE_INTERVAL_SILENT
        } else {
            RESOLVE_INTERVAL
        };
        self.schedule.resolved.map_or(now, |at| at + interval)
    }

    fn resolve(&mut self, now: Instant) {
        if self.anchors.need_resolver() && now >= self.resolve_at(now) {
            self.schedule.resolved = Some(now);
            self.outputs.push_back(Output::ResolveAnchors);
        }
    }
}
