//! Relays traffic between peers that cannot reach each other directly.
//!
//! Their WireGuard messages are forwarded unchanged, so there is no overhead and we cannot read
//! them. Each peer sees the other at our address. A handshake message identifies its recipient by
//! MAC1 and carries the sender's index, which all messages in the other direction then use.
//!
//! Our own indices take precedence. If a pair's index collides with one (a chance of one in four
//! million), the pair cannot relay through us until one of them restarts.

mod capacity;

use std::net::SocketAddr;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Instant;

use hepto_base::TokenBucket;
use hepto_base::sync::lock;

use self::capacity::{BURST_DURATION, IDLE_TIMEOUT, MAX_PAIRS};
use crate::peer::Peer;
use crate::protocol::{Message, Recipient};
use crate::socket_address::Endpoint;

/// Traffic relayed between two peers.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RelayReport {
    /// Public keys of the two peers, in ascending order.
    pub between: [[u8; 32]; 2],
    /// Bytes of WireGuard messages, summed over both directions.
    pub bytes: u64,
}

/// State that a new tunnel needs to continue relaying for a pair of its predecessor.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RelayRoute {
    /// Public keys of the two peers.
    pub between: [[u8; 32]; 2],
    /// Receiver index of each peer, or `None` before its first handshake message.
    pub indices: [Option<u32>; 2],
}

/// The table of relayed pairs.
pub(crate) struct Relay(Mutex<State>);

struct State {
    pairs: Vec<Pair>,
    /// Restored routes that are waiting for both peers to be added, with the time of the restore.
    pending: Vec<(RelayRoute, Instant)>,
    /// One token per byte.
    limit: Option<TokenBucket>,
}

struct Pair {
    sides: [Side; 2],
    last_used: Instant,
    bytes: u64,
}

struct Side {
    peer: Arc<Peer>,
    recipient: Recipient,
    /// Receiver index in messages from the other side to this one.
    index: Option<u32>,
}

/// The action for a message that is not addressed to us.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RelayDecision {
    /// Forward it to `endpoint`. `bursts` is true if GSO works on that path.
    Forward { endpoint: Endpoint, bursts: bool },
    /// Drop it: the rate limit is exceeded.
    Limited,
    /// Drop it: no pair matches.
    Unknown,
}

impl Side {
    fn is_at(&self, from: SocketAddr) -> bool {
        let endpoint = self.peer.endpoint();
        endpoint.is_some_and(|endpoint| endpoint.remote == from)
    }
}

impl Pair {
    fn contains(&self, public_key: &[u8; 32]) -> bool {
        self.sides
            .iter()
            .any(|side| side.peer.public_key == *public_key)
    }

    /// Returns the position of the sender for which `is_match(sender, receiver)` holds.
    fn sender(&self, is_match: impl Fn(&Side, &Side) -> bool) -> Option<usize> {
        (0..2).find(|&at| is_match(&self.sides[at], &self.sides[1 - at]))
    }
}

impl Relay {
    /// Creates an empty relay. `limit` is in bytes per second; `None` means unlimited.
    pub(crate) fn new(limit: Option<u64>) -> Relay {
        let limit = limit.map(|rate| TokenBucket::per_second(rate, BURST_DURATION, Instant::now()));
        Relay(Mutex::new(State {
            pairs: Vec::new(),
            pending: Vec::new(),
            limit,
        }))
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        lock(&self.0)
    }

    /// Allows relaying between two peers until they become idle.
    pub(crate) fn permit(&self, one: &Arc<Peer>, other: &Arc<Peer>, now: Instant) {
        let mut state = self.lock();
        let same = |pair: &Pair| pair.contains(&one.public_key) && pair.contains(&other.public_key);
        if let Some(pair) = state.pairs.iter_mut().find(|pair| same(pair)) {
            pair.last_used = now;
            for side in &mut pair.sides {
                let peer = if side.peer.public_key == one.public_key {
                    one
                } else {
                    other
                };
                side.peer = Arc::clone(peer);
            }
            return;
        }
        if state.pairs.len() >= MAX_PAIRS
            && let Some((at, _)) = state
                .pairs
                .iter()
                .enumerate()
                .min_by_key(|(_, pair)| pair.last_used)
        {
            state.pairs.swap_remove(at);
        }
        let mut sides = [one, other].map(|peer| Side {
            peer: Arc::clone(peer),
            recipient: Recipient::new(peer.public_key),
            index: None,
        });
        sides.sort_by_key(|side| side.peer.public_key);
        state.pairs.push(Pair {
            sides,
            last_used: now,
            bytes: 0,
        });
    }

    pub(crate) fn routes(&self) -> Vec<RelayRoute> {
        let state = self.lock();
        let active = state.pairs.iter().map(|pair| RelayRoute {
            between: [0, 1].map(|at| pair.sides[at].peer.public_key),
            indices: [0, 1].map(|at| pair.sides[at].index),
        });
        active.collect()
    }

    /// Stores `routes` until [`Relay::activate`] finds both peers of each.
    pub(crate) fn restore(&self, routes: Vec<RelayRoute>, now: Instant) {
        let routes = routes.into_iter().take(MAX_PAIRS);
        self.lock().pending = routes.map(|route| (route, now)).collect();
    }

    /// Starts relaying for the restored routes whose peers are both known.
    pub(crate) fn activate(
        &self,
        find_peer: impl Fn(&[u8; 32]) -> Option<Arc<Peer>>,
        now: Instant,
    ) {
        let mut state = self.lock();
        let State { pairs, pending, .. } = &mut *state;
        pending.retain(|(route, _)| {
            let side = |at: usize| {
                Some(Side {
                    peer: find_peer(&route.between[at])?,
                    recipient: Recipient::new(route.between[at]),
                    index: route.indices[at],
                })
            };
            let Some((one, other)) = side(0).and_then(|one| Some((one, side(1)?))) else {
                return true;
            };
            pairs.push(Pair {
                sides: [one, other],
                last_used: now,
                bytes: 0,
            });
            false
        });
    }

    /// Removes all pairs that include this peer.
    pub(crate) fn remove_peer(&self, public_key: &[u8; 32]) {
        self.lock().pairs.retain(|pair| !pair.contains(public_key));
    }

    /// Removes idle pairs and expired pending routes.
    pub(crate) fn tick(&self, now: Instant) {
        let mut state = self.lock();
        let is_active = |pair: &Pair| now.saturating_duration_since(pair.last_used) < IDLE_TIMEOUT;
        state.pairs.retain(is_active);
        state
            .pending
            .retain(|(_, since)| now.saturating_duration_since(*since) < IDLE_TIMEOUT);
    }

    /// Decides where to forward `bytes` of messages like `datagram`, which is not addressed to us.
    pub(crate) fn forward(
        &self,
        datagram: &[u8],
        message: Message,
        from: SocketAddr,
        bytes: usize,
    ) -> RelayDecision {
        let mut state = self.lock();
        let State { pairs, limit, .. } = &mut *state;
        let is_match = |sender: &Side, receiver: &Side| match message {
            Message::Data { index } | Message::Cookie { index } => {
                receiver.index == Some(index) && sender.is_at(from)
            }
            Message::Initiation | Message::Response { .. } => {
                sender.is_at(from) && receiver.recipient.matches(datagram)
            }
        };
        let found = pairs
            .iter_mut()
            .find_map(|pair| Some((pair.sender(is_match)?, pair)));
        let Some((sender, pair)) = found else {
            return RelayDecision::Unknown;
        };
        let receiver = &pair.sides[1 - sender].peer;
        let Some(endpoint) = receiver.endpoint() else {
            return RelayDecision::Unknown;
        };
        let now = Instant::now();
        let bytes = bytes as u64;
        let bursts = !receiver.lock().burst_probe.loses_bursts();
        if limit
            .as_mut()
            .is_some_and(|limit| !limit.take_many(bytes, now))
        {
            return RelayDecision::Limited;
        }
        if let Some(index) = Message::sender(datagram) {
            pair.sides[sender].index = Some(index);
        }
        pair.last_used = now;
        pair.bytes += bytes;
        RelayDecision::Forward { endpoint, bursts }
    }

    pub(crate) fn report(&self) -> Vec<RelayReport> {
        let state = self.lock();
        let report = |pair: &Pair| RelayReport {
            between: [0, 1].map(|at| pair.sides[at].peer.public_key),
            bytes: pair.bytes,
        };
        state.pairs.iter().map(report).collect()
    }
}
