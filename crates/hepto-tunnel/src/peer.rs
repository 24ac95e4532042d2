//! One peer: its session, where it is, what waits for it, what it has carried.

use std::fmt;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use arc_swap::ArcSwapOption;
use ipnet::IpNet;
use zeroize::Zeroizing;

use crate::echo::Way;
use crate::protocol::{self, FAREWELL, HANDSHAKE, HandshakeFilter, Protocol};
use crate::silence::{Missed, Patience};
use crate::socket_address::{Endpoint, canonical};
use crate::traffic::Traffic;

mod state;

use state::Due;
pub(crate) use state::State;

/// Between two initiations that the caller forces.
const FORCE: Duration = Duration::from_secs(1);

/// How long a refusal for an old time stamp is reported.
const STALE: Duration = Duration::from_secs(10);

/// The two durations that the caller sets.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Timeouts {
    /// The longest silence of ours towards a peer with a session.
    pub(crate) keepalive: Duration,
    /// The age at which the side that started a session renews it. boringtun does so only when data flows; a mesh
    /// wants its idle links alive too.
    pub(crate) renew: Duration,
}

/// What the caller tells of a peer.
#[derive(Clone, PartialEq, Eq)]
pub struct PeerConfig {
    /// WireGuard public key.
    pub public_key: [u8; 32],
    /// WireGuard preshared key; all zeroes is none.
    pub preshared_key: [u8; 32],
    /// Inner addresses that are the peer's: packets to them go to it, packets from it must bear them. A network given
    /// to two peers belongs to the one that was set last.
    pub allowed_ips: Vec<IpNet>,
    /// Where it may be. An address that the peer itself was heard from goes before it.
    pub endpoint: Option<SocketAddr>,
}

impl fmt::Debug for PeerConfig {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("PeerConfig")
            .field("public_key", &self.public_key)
            .field("preshared_key", &"hidden")
            .field("allowed_ips", &self.allowed_ips)
            .field("endpoint", &self.endpoint)
            .finish()
    }
}

/// What the tunnel knows of a peer.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct PeerReport {
    /// WireGuard public key.
    pub public_key: [u8; 32],
    /// Where packets for it go.
    pub endpoint: Option<SocketAddr>,
    /// Since the last handshake; None without a session that can send.
    pub last_handshake: Option<Duration>,
    /// Since the last handshake, also after its session has ended; None before the first.
    pub handshake_age: Option<Duration>,
    /// Since anything authentic came from it, to within a quarter of a second; None if never.
    pub last_received: Option<Duration>,
    /// For how long it was asked for a sign of life in vain; None: it answers, or was not silent for long.
    pub unanswered: Option<Duration>,
    /// How long it takes to answer an echo request, smoothed.
    pub round_trip: Option<Duration>,
    /// How many of a thousand echo requests it does not answer, by the last thirty.
    pub loss: Option<u16>,
    /// Inner bytes from it.
    pub rx_bytes: u64,
    /// Inner bytes to it.
    pub tx_bytes: u64,
    /// Inner packets from it.
    pub rx_packets: u64,
    /// Inner packets to it, keepalives not counted.
    pub tx_packets: u64,
    /// Packets that wait for a session.
    pub queued: usize,
    /// Packets that waited in vain.
    pub dropped: u64,
    /// Traffic for it waits, or did within the last 10 s, and there is no session.
    pub wants_session: bool,
    /// Within the last 10 s a valid initiation of it was refused for its time stamp: its clock went back (or someone
    /// replays). It will not get in by itself; an initiation of ours gets through.
    pub stale_clock: bool,
    /// Bursts of UDP do not reach it whole, so packets leave for it one by one. Tried again now and then.
    pub loses_bursts: bool,
    /// The longest datagram that reaches it, IP header included, bytes; None where full packets do. Longer packets travel in pieces.
    pub path_mtu: Option<u16>,
}

/// A peer, shared by all threads and by every table that has it.
pub(crate) struct Peer {
    pub(crate) public_key: [u8; 32],
    pub(crate) index: u32,
    pub(crate) traffic: Traffic,
    preshared_key: Zeroizing<[u8; 32]>,
    endpoint: ArcSwapOption<Endpoint>,
    learned: AtomicBool,
    state: Mutex<State>,
}

/// What a tick found.
#[derive(Default)]
pub(crate) struct Ticked {
    /// To be sent: so many bytes of the buffer, there.
    pub(crate) message: Option<(usize, Endpoint)>,
    /// A session came or went since the last tick.
    pub(crate) changed: bool,
    /// Packets that waited in vain.
    pub(crate) dropped: u64,
    /// The peer has a session, and is there.
    pub(crate) live: Option<SocketAddr>,
    /// It has a session, and has not answered of late.
    pub(crate) missed: Option<Missed>,
}

impl Peer {
    pub(crate) fn new(handshake_filter: &HandshakeFilter, config: &PeerConfig, index: u32) -> Peer {
        let protocol = Protocol::new(
            handshake_filter,
            config.public_key,
            config.preshared_key,
            index,
        );
        let endpoint = config
            .endpoint
            .map(|remote| Arc::new(Endpoint::unbound(remote)));
        Peer {
            public_key: config.public_key,
            index,
            traffic: Traffic::default(),
            preshared_key: Zeroizing::new(config.preshared_key),
            endpoint: ArcSwapOption::new(endpoint),
            learned: AtomicBool::new(false),
            state: Mutex::new(State::new(protocol)),
        }
    }

    /// The peer's state, for one run of packets. A panic elsewhere while it was held ends the process, so poison is
    /// never seen.
    pub(crate) fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn has_preshared_key(&self, key: &[u8; 32]) -> bool {
        *self.preshared_key == *key
    }

    pub(crate) fn endpoint(&self) -> Option<Endpoint> {
        self.endpoint.load().as_deref().copied()
    }

    /// The peer was heard from there, authentically. True when that is news.
    pub(crate) fn learn(&self, endpoint: Endpoint) -> bool {
        let news = self.endpoint() != Some(endpoint);
        if news {
            self.endpoint.store(Some(Arc::new(endpoint)));
        }
        if !self.learned.load(Ordering::Relaxed) {
            self.learned.store(true, Ordering::Relaxed);
        }
        news
    }

    /// The caller believes that the peer is there. What the peer itself has shown goes before.
    pub(crate) fn suggest(&self, remote: SocketAddr) {
        if !self.learned.load(Ordering::Relaxed) {
            self.endpoint
                .store(Some(Arc::new(Endpoint::unbound(remote))));
        }
    }

    /// Keeps what `older`, the same peer under another preshared key, knew of the place, and the time of its last handshake.
    pub(crate) fn inherit(&self, older: &Peer) {
        let completed = older.lock().protocol.completed;
        self.lock().protocol.completed = completed;
        self.endpoint.store(older.endpoint.load_full());
        self.learned
            .store(older.learned.load(Ordering::Relaxed), Ordering::Relaxed);
    }

    /// Our address at `endpoint` (or any, if None) is gone: the kernel chooses another.
    pub(crate) fn unbind(&self, endpoint: Option<Endpoint>) {
        if let Some(current) = self.endpoint()
            && current.local.is_some()
            && endpoint.is_none_or(|endpoint| endpoint == current)
        {
            self.endpoint
                .store(Some(Arc::new(Endpoint::unbound(current.remote))));
        }
    }

    /// Writes an initiation for `remote` into `out`, at most once a second.
    pub(crate) fn force(
        &self,
        remote: SocketAddr,
        now: Instant,
        out: &mut [u8; HANDSHAKE],
    ) -> Option<(usize, Endpoint)> {
        let mut state = self.lock();
        if state
            .forced
            .is_some_and(|last| now.saturating_duration_since(last) < FORCE)
        {
            return None;
        }
        let length = state.protocol.initiate(out)?;
        state.forced = Some(now);
        state.renewed = Some(now);
        state.attempt = Some(canonical(remote));
        Some((length, Endpoint::unbound(remote)))
    }

    /// Writes a keepalive into `out`, if there is a session.
    pub(crate) fn keepalive(&self, out: &mut [u8; HANDSHAKE]) -> Option<(usize, Endpoint)> {
        self.say(&[], out)
    }

    /// Writes a farewell into `out`, if there is a session.
    pub(crate) fn farewell(&self, out: &mut [u8; HANDSHAKE]) -> Option<(usize, Endpoint)> {
        self.say(FAREWELL, out)
    }

    /// Writes into `out` that another peer is missed, if there is a session.
    pub(crate) fn tell_missing(
        &self,
        public_key: &[u8; 32],
        out: &mut [u8; HANDSHAKE],
    ) -> Option<(usize, Endpoint)> {
        self.say(&protocol::missing(public_key), out)
    }

    /// Another peer misses this one.
    pub(crate) fn doubt(&self) {
        self.lock().silence.doubt();
    }

    fn say(&self, words: &[u8], out: &mut [u8; HANDSHAKE]) -> Option<(usize, Endpoint)> {
        let endpoint = self.endpoint()?;
        let length = self.lock().protocol.sealer()?.seal(words, out);
        self.traffic.sealed.fetch_add(1, Ordering::Relaxed);
        Some((length, endpoint))
    }

    /// Lets time pass. `out` takes any message that is to be sent; a peer that is silent for longer than `patience` is asked by
    /// `way`.
    pub(crate) fn tick(
        &self,
        now: Instant,
        timeouts: &Timeouts,
        way: Option<Way>,
        patience: Patience,
        out: &mut [u8; HANDSHAKE],
    ) -> Ticked {
        let mut state = self.lock();
        let state = &mut *state;
        state
            .sent
            .update(self.traffic.sealed.load(Ordering::Relaxed), now);
        let authentic = self.traffic.authentic.load(Ordering::Relaxed);
        let packets = self.traffic.tx_packets.load(Ordering::Relaxed);
        if state.received.update(authentic, now) {
            state.sent_before = packets;
        }
        let in_use = packets != state.sent_before;
        let dropped = state.queue.expire(now);
        self.traffic.dropped(dropped);
        if state
            .stale
            .is_some_and(|at| now.saturating_duration_since(at) >= STALE)
        {
            state.stale = None;
        }
        let question = way.filter(|_| state.is_to_be_asked(in_use, patience, now));
        let message = state.due(now, timeouts, question, out);
        let session = state.protocol.session_age().is_some();
        let changed = std::mem::replace(&mut state.had_session, session) != session;
        let endpoint = self.endpoint();
        let message = message.and_then(|due| {
            let to = match due {
                Due::Initiation(_) => state.attempt.map(Endpoint::unbound).or(endpoint),
                Due::Data(_) => endpoint,
            };
            if matches!(due, Due::Data(_)) {
                self.traffic.sealed.fetch_add(1, Ordering::Relaxed);
            }
            Some((due.length(), to?))
        });
        let live = endpoint.filter(|_| session).map(|endpoint| endpoint.remote);
        Ticked {
            message,
            changed,
            dropped,
            live,
            missed: state.silence.missed(now).filter(|_| session),
        }
    }

    pub(crate) fn report(&self, now: Instant) -> PeerReport {
        let state = self.lock();
        let last_handshake = state.protocol.session_age();
        let count = |counter: &AtomicU64| counter.load(Ordering::Relaxed);
        PeerReport {
            public_key: self.public_key,
            endpoint: self.endpoint().map(|endpoint| endpoint.remote),
            last_handshake,
            handshake_age: (state.protocol.completed).map(|at| now.saturating_duration_since(at)),
            last_received: state.received.age(now),
            unanswered: state.silence.unanswered(now),
            round_trip: state.silence.round_trip.smoothed(),
            loss: state.silence.round_trip.loss(),
            rx_bytes: count(&self.traffic.rx_bytes),
            tx_bytes: count(&self.traffic.tx_bytes),
            rx_packets: count(&self.traffic.rx_packets),
            tx_packets: count(&self.traffic.tx_packets),
            queued: state.queue.len(),
            dropped: count(&self.traffic.dropped),
            wants_session: last_handshake.is_none() && state.queue.is_waiting(),
            stale_clock: state
                .stale
                .is_some_and(|at| now.saturating_duration_since(at) < STALE),
            loses_bursts: state.trial.loses_bursts(),
            path_mtu: state.path_mtu.found(),
        }
    }
}

#[cfg(test)]
mod tests;
