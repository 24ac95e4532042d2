//! Peers that reach one another through us.
//!
//! What passes is their own WireGuard, unchanged: no byte is added, and nothing can be read. To either of the two the other
//! seems to be at our address. A handshake message names its receiver by a MAC, and tells the index that its sender receives under;
//! all that comes back bears that index.
//!
//! An index that is also one of our own goes before: such a pair, one in four millions, finds no way through us until one of them
//! starts anew.

use std::net::SocketAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use crate::peer::Peer;
use crate::protocol::{Message, Recipient};
use crate::socket_address::Endpoint;

/// Pairs at once. One more takes the place of the one that was silent for longest.
const PAIRS: usize = 1000;

/// Silence after which a pair is forgotten: as long as a session lives.
const SILENCE: Duration = Duration::from_secs(180);

/// What may pass at once beyond the rate, as time at that rate.
const BURST: Duration = Duration::from_millis(250);

/// Two peers, and what we have carried between them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RelayReport {
    /// Their public keys, the lower one first.
    pub between: [[u8; 32]; 2],
    /// Bytes of WireGuard's messages, both ways.
    pub bytes: u64,
}

/// What a tunnel needs to keep relaying for a pair that an earlier tunnel of this node relayed for.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RelayRoute {
    /// The public keys of the two ends.
    pub between: [[u8; 32]; 2],
    /// The receiver index of each end; None before its first handshake message.
    pub indices: [Option<u32>; 2],
}

/// All pairs.
pub(crate) struct Relay(Mutex<State>);

struct State {
    pairs: Vec<Pair>,
    /// Restored routes whose ends are not both peers yet, and when they were restored.
    pending: Vec<(RelayRoute, Instant)>,
    limit: Option<Limit>,
}

struct Pair {
    ends: [End; 2],
    used: Instant,
    bytes: u64,
}

struct End {
    peer: Arc<Peer>,
    recipient: Recipient,
    /// What it receives under from the other end.
    index: Option<u32>,
}

/// A token bucket of bytes.
struct Limit {
    a_second: u64,
    left: u64,
    at: Instant,
}

/// What is to be done with a message that is not for us.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Passage {
    /// It goes on to there; in bursts, if they arrive whole.
    To { endpoint: Endpoint, bursts: bool },
    /// It would go on, but for the limit.
    Limited,
    /// Nobody here waits for it.
    Unknown,
}

impl End {
    fn is_at(&self, from: SocketAddr) -> bool {
        let endpoint = self.peer.endpoint();
        endpoint.is_some_and(|endpoint| endpoint.remote == from)
    }
}

impl Pair {
    fn has(&self, public_key: &[u8; 32]) -> bool {
        self.ends
            .iter()
            .any(|end| end.peer.public_key == *public_key)
    }

    /// The sender's place among the ends, where the other end is the receiver.
    fn sender(&self, goes: impl Fn(&End, &End) -> bool) -> Option<usize> {
        (0..2).find(|&at| goes(&self.ends[at], &self.ends[1 - at]))
    }
}

impl Limit {
    fn new(a_second: u64, now: Instant) -> Limit {
        let mut limit = Limit {
            a_second,
            left: 0,
            at: now,
        };
        limit.left = limit.most();
        limit
    }

    fn most(&self) -> u64 {
        self.earned(BURST)
    }

    fn earned(&self, time: Duration) -> u64 {
        let earned = u128::from(self.a_second) * time.as_micros() / 1_000_000;
        u64::try_from(earned).unwrap_or(u64::MAX)
    }

    /// Takes `bytes`, if as much is left. A burst that is larger than what may pass at once passes when nothing was taken.
    fn take(&mut self, bytes: u64, now: Instant) -> bool {
        let earned = self.earned(now.saturating_duration_since(self.at));
        if earned > 0 {
            self.left = self.left.saturating_add(earned).min(self.most());
            self.at = now;
        }
        let passes = bytes <= self.left || self.left == self.most();
        if passes {
            self.left = self.left.saturating_sub(bytes);
        }
        passes
    }
}

impl Relay {
    /// Without pairs yet. So many bytes may pass in a second; None: any.
    pub(crate) fn new(limit: Option<u64>) -> Relay {
        let limit = limit.map(|a_second| Limit::new(a_second, Instant::now()));
        Relay(Mutex::new(State {
            pairs: Vec::new(),
            pending: Vec::new(),
            limit,
        }))
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Lets these two reach one another, for as long as they do.
    pub(crate) fn permit(&self, one: &Arc<Peer>, other: &Arc<Peer>, now: Instant) {
        let mut state = self.lock();
        let same = |pair: &Pair| pair.has(&one.public_key) && pair.has(&other.public_key);
        if let Some(pair) = state.pairs.iter_mut().find(|pair| same(pair)) {
            pair.used = now;
            for end in &mut pair.ends {
                let peer = if end.peer.public_key == one.public_key {
                    one
                } else {
                    other
                };
                end.peer = Arc::clone(peer);
            }
            return;
        }
        if state.pairs.len() >= PAIRS
            && let Some((at, _)) =
                (state.pairs.iter().enumerate()).min_by_key(|(_, pair)| pair.used)
        {
            state.pairs.swap_remove(at);
        }
        let mut ends = [one, other].map(|peer| End {
            peer: Arc::clone(peer),
            recipient: Recipient::new(peer.public_key),
            index: None,
        });
        ends.sort_by_key(|end| end.peer.public_key);
        state.pairs.push(Pair {
            ends,
            used: now,
            bytes: 0,
        });
    }

    pub(crate) fn routes(&self) -> Vec<RelayRoute> {
        let state = self.lock();
        let active = state.pairs.iter().map(|pair| RelayRoute {
            between: [0, 1].map(|at| pair.ends[at].peer.public_key),
            indices: [0, 1].map(|at| pair.ends[at].index),
        });
        active.collect()
    }

    /// Keeps `routes` until [`Relay::activate`] finds their ends.
    pub(crate) fn restore(&self, routes: Vec<RelayRoute>, now: Instant) {
        let routes = routes.into_iter().take(PAIRS);
        self.lock().pending = routes.map(|route| (route, now)).collect();
    }

    /// Starts to relay for the restored routes whose ends are both peers.
    pub(crate) fn activate(
        &self,
        find_peer: impl Fn(&[u8; 32]) -> Option<Arc<Peer>>,
        now: Instant,
    ) {
        let mut state = self.lock();
        let State { pairs, pending, .. } = &mut *state;
        pending.retain(|(route, _)| {
            let end = |at: usize| {
                Some(End {
                    peer: find_peer(&route.between[at])?,
                    recipient: Recipient::new(route.between[at]),
                    index: route.indices[at],
                })
            };
            let Some((one, other)) = end(0).and_then(|one| Some((one, end(1)?))) else {
                return true;
            };
            pairs.push(Pair {
                ends: [one, other],
                used: now,
                bytes: 0,
            });
            false
        });
    }

    /// Nobody reaches this one through us any more, nor it anyone.
    pub(crate) fn forget(&self, public_key: &[u8; 32]) {
        self.lock().pairs.retain(|pair| !pair.has(public_key));
    }

    /// Forgets who was silent for long.
    pub(crate) fn tick(&self, now: Instant) {
        let mut state = self.lock();
        let lives = |pair: &Pair| now.saturating_duration_since(pair.used) < SILENCE;
        state.pairs.retain(lives);
        (state.pending).retain(|(_, since)| now.saturating_duration_since(*since) < SILENCE);
    }

    /// Where `bytes` in messages like this one go on to. `message` is not for us.
    pub(crate) fn pass(
        &self,
        datagram: &[u8],
        message: Message,
        from: SocketAddr,
        bytes: usize,
    ) -> Passage {
        let mut state = self.lock();
        let State { pairs, limit, .. } = &mut *state;
        let goes = |sender: &End, receiver: &End| match message {
            Message::Data { index } | Message::Cookie { index } => {
                receiver.index == Some(index) && sender.is_at(from)
            }
            Message::Initiation | Message::Response { .. } => {
                sender.is_at(from) && receiver.recipient.is_named_by(datagram)
            }
        };
        let found = pairs
            .iter_mut()
            .find_map(|pair| Some((pair.sender(goes)?, pair)));
        let Some((sender, pair)) = found else {
            return Passage::Unknown;
        };
        let receiver = &pair.ends[1 - sender].peer;
        let Some(endpoint) = receiver.endpoint() else {
            return Passage::Unknown;
        };
        let now = Instant::now();
        let (bytes, bursts) = (bytes as u64, !receiver.lock().trial.loses_bursts());
        if limit.as_mut().is_some_and(|limit| !limit.take(bytes, now)) {
            return Passage::Limited;
        }
        if let Some(index) = Message::sender(datagram) {
            pair.ends[sender].index = Some(index);
        }
        pair.used = now;
        pair.bytes += bytes;
        Passage::To { endpoint, bursts }
    }

    pub(crate) fn report(&self) -> Vec<RelayReport> {
        let state = self.lock();
        let report = |pair: &Pair| RelayReport {
            between: [0, 1].map(|at| pair.ends[at].peer.public_key),
            bytes: pair.bytes,
        };
        state.pairs.iter().map(report).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_limit_lets_its_rate_pass_and_any_single_burst() {
        let start = Instant::now();
        let mut limit = Limit::new(1_000_000, start);
        assert!(limit.take(300_000, start), "more than may pass at once");
        assert!(!limit.take(1, start));
        let passed = (1..=1000u32).filter(|ms| {
            let now = start + Duration::from_millis((*ms).into());
            limit.take(2_000, now)
        });
        assert_eq!(passed.count(), 500);
    }
}
