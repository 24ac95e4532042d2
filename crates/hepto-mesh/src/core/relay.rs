//! Peers that find no direct way reach one another through a member that both reach.
//!
//! Who misses a peer asks members with a session, anchors first. One that agrees lets its tunnel pass on what the two send one
//! another, and calls the other side. From then on its address is one more at which the peer may be: a handshake there makes the
//! session. Both go on asking the peer's own addresses, ever more rarely, and a handshake that finds one ends the relaying.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::time::{Duration, Instant};

use rand_core::Rng;

use super::book::Entry;
use super::membership::PeerState;
use super::pending_hello::Pending;
use super::relayed::Asked;
use super::{BootId, Core, Output};
use crate::name::NodeName;
use crate::seal::message::{Head, Kind};
use crate::seal::relay::{QUESTION_MIN, Relay, Verdict};

/// For how long a peer is looked for at its own addresses alone.
const DIRECT_FIRST: Duration = Duration::from_secs(4);
/// Members that are asked at a time.
const ASKED: usize = 3;
/// Between two attempts to find a direct way to a peer that is reached through another, at first and in the end.
const DIRECT_INTERVAL: Duration = Duration::from_secs(15);
const DIRECT_INTERVAL_LATER: Duration = Duration::from_secs(600);
const ONCE_MORE: Duration = Duration::from_secs(4);
/// The least time between two, to a peer that is reached through another and looks for a direct way.
const BETWEEN_GREETINGS: Duration = Duration::from_secs(2);

impl PeerState {
    /// Who passes on what we send to the peer.
    pub fn relay(&self) -> Option<[u8; 32]> {
        let mut by = self.relayed.by.iter();
        let used = by.find(|(_, address)| self.endpoint == Some(**address));
        used.map(|(key, _)| *key)
    }

    /// For how long the peer's packets have gone through another member.
    pub fn relayed_for(&self, now: Instant) -> Option<Duration> {
        let since = self.relayed.since.filter(|_| self.relay().is_some())?;
        Some(now.saturating_duration_since(since))
    }

    /// A member was met anew: whether it reaches the peer is to be asked again.
    pub fn forget_relay_answer(&mut self, member: &[u8; 32]) {
        self.relayed.asked.remove(member);
    }

    /// Whether others reach the peer for us, or did until now.
    pub fn has_relays(&self) -> bool {
        !self.relayed.by.is_empty()
    }

    /// Whether `address` is a relay's.
    pub fn is_relay(&self, address: SocketAddr) -> bool {
        self.relayed.by.values().any(|relay| *relay == address)
    }

    /// Whether a session at `address` would be better than what there is.
    pub fn would_gain_by(&self, address: SocketAddr, now: Instant) -> bool {
        !self.is_well(now) || self.relay().is_some() && !self.is_relay(address)
    }

    /// What those say that were asked to relay.
    pub fn verdicts(&self) -> impl Iterator<Item = (&[u8; 32], Verdict)> {
        let asked = self.relayed.asked.iter();
        asked.filter_map(|(key, asked)| Some((key, asked.verdict?)))
    }

    /// Whether another way to the peer is wanted: there is none, or not a direct one.
    pub fn wants_way(&self, now: Instant) -> bool {
        !self.is_well(now) || self.relay().is_some()
    }

    /// When to look for a direct way next, while the peer is reached through another: a second time soon, since a message may be lost,
    /// then ever more rarely.
    pub fn direct_interval(&self, now: Instant) -> Duration {
        let lately = |at: Instant| now.saturating_duration_since(at) < 2 * ONCE_MORE;
        if !self.tried.is_some_and(lately) {
            return ONCE_MORE;
        }
        let since = self.relayed.since.unwrap_or(now);
        (now.saturating_duration_since(since) / 2).clamp(DIRECT_INTERVAL, DIRECT_INTERVAL_LATER)
    }

    fn is_missed(&self, now: Instant) -> bool {
        let since = self
            .silent
            .map_or(self.lost, |silent| silent.min(self.lost));
        !self.is_live(now) && now.saturating_duration_since(since) >= DIRECT_FIRST
    }
}

impl Core {
    /// Asks the member through which a peer is reached to have it look for a direct way. Whether it did: we greet the peer once that
    /// member answers.
    ///
    /// So both greet at times that are no further apart than the way between them is long, and their greetings cross. Routers that
    /// are both closed let in only who is called at that time; some take what comes earlier for themselves, and then let no answer out
    /// from the same port.
    pub(super) fn ask_for_call(&mut self, public_key: &[u8; 32], now: Instant) -> bool {
        let state = self.membership.peers.get(public_key);
        let relayed = state.filter(|state| state.is_well(now) && state.relay().is_some());
        let relay = relayed.and_then(|state| state.endpoint);
        if let Some(relay) = relay {
            self.ask_relay(public_key, relay, false, now);
        }
        relay.is_some()
    }

    /// Asks members whether they reach this peer and let us, if it was missed for long enough.
    pub(super) fn ask_relays(&mut self, public_key: &[u8; 32], now: Instant) {
        let Some(state) = self.membership.peers.get(public_key) else {
            return;
        };
        if !state.is_missed(now) {
            return;
        }
        let anchors: Vec<SocketAddr> = self.anchors.addresses().collect();
        let is_due = |key: &[u8; 32]| {
            let asked = state.relayed.asked.get(key);
            asked.is_none_or(|asked| asked.is_due(now))
        };
        let mut members = Vec::new();
        for (key, member) in &self.membership.peers {
            let direct = member.is_well(now) && member.relay().is_none();
            if let Some(address) = member.endpoint
                && direct
                && key != public_key
                && is_due(key)
            {
                let order = (!anchors.contains(&address), self.rng.next_u32());
                members.push((order, *key, address));
            }
        }
        members.sort_unstable();
        members.truncate(ASKED);
        for (_, member, address) in members {
            let state = self.membership.peers.get_mut(public_key);
            let asked = &mut state.expect("it was just found").relayed.asked;
            let times = asked.get(&member).map_or(0, |asked| asked.times + 1);
            let verdict = asked.get(&member).and_then(|asked| asked.verdict);
            let at = now;
            asked.insert(member, Asked { at, times, verdict });
            self.ask_relay(public_key, address, false, now);
        }
    }

    /// Asks the member at `to`; `again`: in answer to a TOKEN.
    pub(super) fn ask_relay(
        &mut self,
        public_key: &[u8; 32],
        to: SocketAddr,
        again: bool,
        now: Instant,
    ) {
        let head = self.head(Kind::Relay, to, now);
        let nonce = self.transmit(to, None, &Relay::Question(*public_key).write(&head));
        let pending = Pending {
            to,
            again,
            at: now,
            nonce,
            relay_to: Some(*public_key),
        };
        self.pending_hellos.open(head.counter, pending);
    }

    /// `None`: malformed. `length` is that of the whole datagram.
    pub(super) fn relay(
        &mut self,
        head: &Head,
        rest: &[u8],
        length: usize,
        from: SocketAddr,
        to: Option<IpAddr>,
        now: Instant,
    ) -> Option<()> {
        match Relay::parse(rest)? {
            Relay::Question(_) if length < QUESTION_MIN => return None,
            Relay::Question(wanted) => self.asked_to_relay(head, &wanted, from, to, now),
            Relay::Answer { echo, verdict } => self.relay_answered(head, echo, verdict, from, now),
            Relay::Call(caller) => self.called_by_relay(head, &caller, from, now),
        }
        Some(())
    }

    fn asked_to_relay(
        &mut self,
        head: &Head,
        wanted: &[u8; 32],
        from: SocketAddr,
        to: Option<IpAddr>,
        now: Instant,
    ) {
        if !self.admits(head, from, to, now) {
            return;
        }
        let Some(asker) = self.peer_at(from, head.boot, now) else {
            self.counters.unasked += 1;
            return;
        };
        let reached = self.membership.peers.get(wanted);
        let reached = reached
            .filter(|state| asker != *wanted && state.is_well(now) && state.relay().is_none());
        let verdict = match reached.and_then(|state| state.endpoint) {
            None => Verdict::Apart,
            Some(_) if !self.relays() => Verdict::Off,
            Some(endpoint) => {
                let between = [asker, *wanted];
                self.outputs.push_back(Output::Relay { between });
                let head = self.head(Kind::Relay, endpoint, now);
                self.transmit(endpoint, None, &Relay::Call(asker).write(&head));
                Verdict::Yes
            }
        };
        let echo = head.counter;
        let head = self.head(Kind::Relay, from, now);
        self.transmit(from, to, &Relay::Answer { echo, verdict }.write(&head));
    }

    fn relay_answered(
        &mut self,
        head: &Head,
        echo: u64,
        verdict: Verdict,
        from: SocketAddr,
        now: Instant,
    ) {
        let pending = self.pending_hellos.answer(echo, from, now);
        let relay = self.peer_at(from, head.boot, now);
        let Some((public_key, relay)) = pending.and_then(|it| it.relay_to).zip(relay) else {
            self.counters.unasked += 1;
            return;
        };
        let own_key = self.own_key();
        let Some(state) = self.membership.peers.get_mut(&public_key) else {
            return;
        };
        if let Some(asked) = state.relayed.asked.get_mut(&relay) {
            asked.verdict = Some(verdict);
        }
        if state.is_well(now) && state.relay() == Some(relay) {
            return self.greet(&public_key, now);
        }
        if verdict != Verdict::Yes {
            return;
        }
        // The peer's handshake may have come this way before the answer.
        state.relayed.by.insert(relay, from);
        if !state.is_live(now) {
            state.answered_us(from, 0, own_key, now);
        }
    }

    /// A member says that this peer will come through it: it is the peer's turn to begin. If it has come already, it looks for a
    /// direct way just now.
    fn called_by_relay(&mut self, head: &Head, caller: &[u8; 32], from: SocketAddr, now: Instant) {
        let relay = self.peer_at(from, head.boot, now);
        let Some(relay) = relay.filter(|relay| relay != caller) else {
            self.counters.unasked += 1;
            return;
        };
        let own_key = self.own_key();
        let Some(state) = self.membership.peers.get_mut(caller) else {
            // It has joined of late: the relay's book has it.
            return self.pending_hello(from, false, now);
        };
        state.relayed.by.insert(relay, from);
        let lately = |at: Instant| now.saturating_duration_since(at) < BETWEEN_GREETINGS;
        if !state.is_live(now) {
            state.answering(from, own_key, now);
        } else if state.relay().is_some() && !state.tried.is_some_and(lately) {
            self.greet(caller, now);
        }
    }

    /// The peer that a message comes from, if its session is at that address too. Others may seem to be there, whom it relays.
    fn peer_at(&self, from: SocketAddr, boot: BootId, now: Instant) -> Option<[u8; 32]> {
        let peers = self.membership.peers.iter();
        let there = peers.filter(|(_, state)| {
            state.endpoint == Some(from) && state.may_run(boot) && state.relay().is_none()
        });
        let there = there.filter(|(_, state)| state.is_live(now));
        let there =
            there.max_by_key(|(_, state)| state.boot.is_some_and(|(known, _)| known == boot));
        there.map(|(key, _)| *key)
    }

    /// Whether this node passes on what others send: by its owner's word, else if it is an anchor.
    fn relays(&self) -> bool {
        self.settings.relay.unwrap_or_else(|| self.is_anchor())
    }

    /// The member through which a peer has come that is at `address`: it says to be there itself, and the peer does not.
    fn relay_at(&self, address: SocketAddr, name: &NodeName) -> Option<[u8; 32]> {
        let is_there = |entry: &&Entry| entry.record.content().is_at(address);
        if self.book.get(name).as_ref().is_some_and(is_there) {
            return None;
        }
        let relay = self.book.entries().find(is_there)?;
        Some(relay.record.content().wireguard)
    }

    /// Looks who is reached through others, whose calls may have been lost, or have come before the peer was known.
    pub(super) fn notice_relays(&mut self, now: Instant) {
        let unnoticed = self.membership.live(now).filter_map(|state| {
            let address = state.endpoint.filter(|_| state.relay().is_none())?;
            let relay = self.relay_at(address, &state.peer.name)?;
            Some((state.peer.public_key, relay, address))
        });
        for (public_key, relay, address) in unnoticed.collect::<Vec<_>>() {
            let state = self.membership.peers.get_mut(&public_key);
            let by = &mut state.expect("it was just found").relayed.by;
            by.insert(relay, address);
        }
    }

    /// Follows the relays: one that moved takes those along that are reached through it, one that is gone loses them.
    pub(super) fn follow_relays(&mut self, now: Instant) {
        let peers = self.membership.peers.iter();
        let live = peers.filter(|(_, state)| state.is_live(now));
        let places: BTreeMap<[u8; 32], SocketAddr> = live
            .filter_map(|(key, state)| Some((*key, state.endpoint?)))
            .collect();
        for state in self.membership.peers.values_mut() {
            let used = state.relay();
            state.relayed.by.retain(|relay, address| {
                let place = places.get(relay);
                *address = *place.unwrap_or(address);
                place.is_some()
            });
            // Another may be at the same address: a peer that is reached through the same relay was taken for one.
            let is_gone = |relay| !state.relayed.by.contains_key(&relay);
            if used.is_some_and(is_gone) && state.relay().is_none() {
                state.doubt(now);
            }
            if state.relay().is_none() {
                state.relayed.since = None;
                if state.is_live(now) {
                    state.relayed.asked.clear();
                }
            } else if state.relayed.since.is_none() {
                state.relayed.since = Some(now);
                state.relayed.asked.clear();
                state.next_try = now + DIRECT_INTERVAL;
            }
        }
    }
}
