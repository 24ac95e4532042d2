//! Relaying: peers without a direct path communicate through a member that both reach.
//!
//! A node that cannot reach a peer sends requests to connected members, anchors first. A member
//! that accepts lets its tunnel forward packets between the two, and notifies the other side. Its
//! address then becomes another candidate for the peer, and a handshake there establishes the
//! session. Both sides keep probing the direct addresses with backoff, and a direct handshake ends
//! the relaying.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::time::{Duration, Instant};

use rand_core::Rng;

use super::hole_punching::{MIN_DIRECT_INTERVAL, MIN_HELLO_INTERVAL};
use super::peer_state::PeerState;
use super::peer_store::Entry;
use super::pending_hello::PendingRequest;
use super::relay_state::RelayRequest;
use super::{BootId, Core, Effect, Output};
use crate::seal::message::{Header, Kind};
use crate::seal::relay::{REQUEST_MIN, Relay, RelayStatus};
use hepto_base::name::NodeName;

/// Time in which only direct addresses are tried.
const RELAY_DELAY: Duration = Duration::from_secs(4);
/// Number of members that get a relay request at once.
const RELAY_FANOUT: usize = 3;

impl PeerState {
    /// Returns the member that currently relays our packets to the peer.
    pub fn relay(&self) -> Option<[u8; 32]> {
        let mut relays = self.relayed.relays.iter();
        let used = relays.find(|(_, address)| self.endpoint == Some(**address));
        used.map(|(key, _)| *key)
    }

    /// Returns the time for which the peer has been relayed.
    pub fn relayed_for(&self, now: Instant) -> Option<Duration> {
        let since = self.relayed.since?;
        let is_relayed = self.relay().is_some();
        is_relayed.then(|| now.saturating_duration_since(since))
    }

    /// Resets the backoff for a member that has reconnected, so that it gets a new request.
    pub fn clear_relay_request(&mut self, member: &[u8; 32]) {
        self.relayed.requests.remove(member);
    }

    /// Whether any member has agreed to relay to the peer.
    pub fn has_relays(&self) -> bool {
        !self.relayed.relays.is_empty()
    }

    /// Whether `address` is a relay's.
    pub fn is_relay(&self, address: SocketAddr) -> bool {
        self.relayed.relays.values().any(|relay| *relay == address)
    }

    /// Whether a session at `address` would be better than the current state.
    pub fn would_improve(&self, address: SocketAddr, now: Instant) -> bool {
        !self.is_healthy(now) || self.relay().is_some() && !self.is_relay(address)
    }

    /// Returns the responses to our relay requests.
    pub fn relay_statuses(&self) -> impl Iterator<Item = (&[u8; 32], RelayStatus)> {
        let requests = self.relayed.requests.iter();
        requests.filter_map(|(key, request)| Some((key, request.status?)))
    }

    /// Whether the peer has no healthy path, or only a relayed one.
    pub fn needs_path(&self, now: Instant) -> bool {
        !self.is_healthy(now) || self.relay().is_some()
    }

    fn needs_relay(&self, now: Instant) -> bool {
        let since = self
            .unanswered_since
            .map_or(self.lost_at, |at| at.min(self.lost_at));
        !self.is_live(now) && now.saturating_duration_since(since) >= RELAY_DELAY
    }
}

impl Core {
    /// Sends relay requests to members if the peer has been unreachable for long enough.
    pub(super) fn request_relays(&mut self, public_key: &[u8; 32], now: Instant) {
        let Some(state) = self.membership.peers.get(public_key) else {
            return;
        };
        if !state.needs_relay(now) {
            return;
        }
        let anchors: Vec<SocketAddr> = self.anchors.addresses().collect();
        let is_due = |key: &[u8; 32]| {
            let request = state.relayed.requests.get(key);
            request.is_none_or(|request| request.is_due(now))
        };
        let mut members = Vec::new();
        for (key, member) in &self.membership.peers {
            let direct = member.is_healthy(now) && member.relay().is_none();
            if let Some(address) = member.endpoint
                && direct
                && key != public_key
                && is_due(key)
            {
                let priority = (!anchors.contains(&address), self.rng.next_u32());
                members.push((priority, *key, address));
            }
        }
        members.sort_unstable();
        members.truncate(RELAY_FANOUT);
        for (_, member, address) in members {
            let state = self.membership.peers.get_mut(public_key);
            let requests = &mut state.expect("peer was looked up above").relayed.requests;
            let retries = requests
                .get(&member)
                .map_or(0, |request| request.retries + 1);
            let status = requests.get(&member).and_then(|request| request.status);
            let at = now;
            requests.insert(
                member,
                RelayRequest {
                    at,
                    retries,
                    status,
                },
            );
            self.request_relay(public_key, address, false, now);
        }
    }

    /// Sends a relay request to the member at `to`. `is_retry` is set when this follows a TOKEN.
    pub(super) fn request_relay(
        &mut self,
        public_key: &[u8; 32],
        to: SocketAddr,
        is_retry: bool,
        now: Instant,
    ) {
        let header = self.next_header(Kind::Relay, to, now);
        let nonce = self.transmit(to, None, &Relay::Request(*public_key).write(&header));
        let pending = PendingRequest {
            to,
            is_retry,
            at: now,
            nonce,
            relay_to: Some(*public_key),
        };
        self.pending_hellos.insert(header.counter, pending);
    }

    /// Handles the message. Returns `None` if it is malformed. `length` is the datagram's size.
    pub(super) fn on_relay(
        &mut self,
        header: &Header,
        rest: &[u8],
        length: usize,
        from: SocketAddr,
        to: Option<IpAddr>,
        now: Instant,
    ) -> Option<()> {
        match Relay::parse(rest)? {
            Relay::Request(_) if length < REQUEST_MIN => return None,
            Relay::Request(target) => self.on_relay_request(header, &target, from, to, now),
            Relay::Response { echo, status } => {
                self.on_relay_response(header, echo, status, from, now)
            }
            Relay::Notify(requester) => self.on_relay_notify(header, &requester, from, now),
        }
        Some(())
    }

    fn on_relay_request(
        &mut self,
        header: &Header,
        target: &[u8; 32],
        from: SocketAddr,
        to: Option<IpAddr>,
        now: Instant,
    ) {
        if !self.admit(header, from, to, now) {
            return;
        }
        let Some(requester) = self.peer_at(from, header.boot, now) else {
            self.counters.unsolicited += 1;
            return;
        };
        let target_state = self.membership.peers.get(target);
        let target_state = target_state.filter(|state| {
            requester != *target && state.is_healthy(now) && state.relay().is_none()
        });
        let status = match target_state.and_then(|state| state.endpoint) {
            None => RelayStatus::Unreachable,
            Some(_) if !self.is_relay_enabled() => RelayStatus::Disabled,
            Some(endpoint) => {
                let between = [requester, *target];
                self.outputs
                    .push_back(Output::Effect(Effect::Relay { between }));
                let header = self.next_header(Kind::Relay, endpoint, now);
                self.transmit(endpoint, None, &Relay::Notify(requester).write(&header));
                RelayStatus::Accepted
            }
        };
        let echo = header.counter;
        let header = self.next_header(Kind::Relay, from, now);
        self.transmit(from, to, &Relay::Response { echo, status }.write(&header));
    }

    fn on_relay_response(
        &mut self,
        header: &Header,
        echo: u64,
        status: RelayStatus,
        from: SocketAddr,
        now: Instant,
    ) {
        let pending = self.pending_hellos.take(echo, from, now);
        let relay = self.peer_at(from, header.boot, now);
        let Some((public_key, relay)) = pending.and_then(|pending| pending.relay_to).zip(relay)
        else {
            self.counters.unsolicited += 1;
            return;
        };
        let own_key = self.own_key();
        let Some(state) = self.membership.peers.get_mut(&public_key) else {
            return;
        };
        if let Some(request) = state.relayed.requests.get_mut(&relay) {
            request.status = Some(status);
        }
        if state.is_healthy(now) && state.relay() == Some(relay) {
            return self.send_hellos(&public_key, now);
        }
        if status != RelayStatus::Accepted {
            return;
        }
        // The peer's handshake may have arrived through the relay before this response.
        state.relayed.relays.insert(relay, from);
        if !state.is_live(now) {
            state.on_hello_response(from, 0, own_key, now);
        }
    }

    /// Handles a member's notification that it relays for `requester`, which initiates next. If the
    /// relayed session already exists, the requester is punching a hole right now.
    fn on_relay_notify(
        &mut self,
        header: &Header,
        requester: &[u8; 32],
        from: SocketAddr,
        now: Instant,
    ) {
        let relay = self.peer_at(from, header.boot, now);
        let Some(relay) = relay.filter(|relay| relay != requester) else {
            self.counters.unsolicited += 1;
            return;
        };
        let own_key = self.own_key();
        let Some(state) = self.membership.peers.get_mut(requester) else {
            // The requester joined recently. Fetch its record from the relay.
            return self.send_hello(from, false, now);
        };
        state.relayed.relays.insert(relay, from);
        let is_recent = |at: Instant| now.saturating_duration_since(at) < MIN_HELLO_INTERVAL;
        if !state.is_live(now) {
            state.on_hello(from, own_key, now);
        } else if state.relay().is_some() && !state.last_hello.is_some_and(is_recent) {
            self.send_hellos(requester, now);
        }
    }

    /// Returns the sender of a message, if its direct session uses the same address. Peers that it
    /// relays appear at that address too.
    fn peer_at(&self, from: SocketAddr, boot: BootId, now: Instant) -> Option<[u8; 32]> {
        let peers = self.membership.peers.iter();
        let candidates = peers.filter(|(_, state)| {
            state.endpoint == Some(from) && state.matches_boot(boot) && state.relay().is_none()
        });
        let candidates = candidates.filter(|(_, state)| state.is_live(now));
        let candidates =
            candidates.max_by_key(|(_, state)| state.boot.is_some_and(|(known, _)| known == boot));
        candidates.map(|(key, _)| *key)
    }

    /// Whether this node relays for others: as configured, or by default if it is an anchor or the
    /// anchors were lost with the master.
    fn is_relay_enabled(&self) -> bool {
        let by_default = || self.is_anchor() || self.runs_without_anchor(self.now);
        self.settings.relay.unwrap_or_else(by_default)
    }

    /// Returns the relay of a peer seen at `address`: a member whose record lists that address
    /// while the peer's record does not.
    fn relay_at(&self, address: SocketAddr, name: &NodeName) -> Option<[u8; 32]> {
        let has_endpoint = |entry: &&Entry| entry.record.content().has_endpoint(address);
        if self.store.get(name).as_ref().is_some_and(has_endpoint) {
            return None;
        }
        let relay = self.store.entries().find(has_endpoint)?;
        Some(relay.record.content().wireguard)
    }

    /// Detects relayed peers whose relay notification was lost, or arrived before the peer was
    /// known.
    pub(super) fn detect_relays(&mut self, now: Instant) {
        let undetected = self.membership.live(now).filter_map(|state| {
            if state.relay().is_some() {
                return None;
            }
            let address = state.endpoint?;
            let relay = self.relay_at(address, &state.peer.name)?;
            Some((state.peer.public_key, relay, address))
        });
        for (public_key, relay, address) in undetected.collect::<Vec<_>>() {
            let state = self.membership.peers.get_mut(&public_key);
            let relays = &mut state.expect("peer was looked up above").relayed.relays;
            relays.insert(relay, address);
        }
    }

    /// Tracks the relays' endpoints. Relayed peers follow a relay that moves, and lose one that is
    /// gone.
    pub(super) fn update_relays(&mut self, now: Instant) {
        let peers = self.membership.peers.iter();
        let live = peers.filter(|(_, state)| state.is_live(now));
        let endpoints: BTreeMap<[u8; 32], SocketAddr> = live
            .filter_map(|(key, state)| Some((*key, state.endpoint?)))
            .collect();
        for state in self.membership.peers.values_mut() {
            let used = state.relay();
            state.relayed.relays.retain(|relay, address| {
                let endpoint = endpoints.get(relay);
                *address = *endpoint.unwrap_or(address);
                endpoint.is_some()
            });
            // Another relay may remain at the same address, if a peer behind that relay was
            // mistaken for one.
            let is_gone = |relay| !state.relayed.relays.contains_key(&relay);
            if used.is_some_and(is_gone) && state.relay().is_none() {
                state.invalidate_session(now);
            }
            if state.relay().is_none() {
                state.relayed.since = None;
                if state.is_live(now) {
                    state.relayed.requests.clear();
                }
            } else if state.relayed.since.is_none() {
                state.relayed.since = Some(now);
                state.relayed.requests.clear();
                state.next_retry = now + MIN_DIRECT_INTERVAL;
            }
        }
    }
}
