//! A peer: its session, endpoint, packet queue and traffic counters.

use std::fmt;
use std::net::{SocketAddr, SocketAddrV6};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Duration, Instant};

use arc_swap::ArcSwapOption;
use hepto_base::sync::lock;
use ipnet::IpNet;
use zeroize::Zeroizing;

use crate::echo::EchoRoute;
use crate::liveness::{IdleTimeout, Suspicion};
use crate::protocol::{self, FAREWELL, HandshakeFilter, MAX_HANDSHAKE_BYTES, Protocol};
use crate::socket_address::{Endpoint, canonical};
use crate::traffic::Traffic;

mod state;

use state::Outgoing;
pub(crate) use state::State;

/// Minimum time between two initiations that the caller forces.
const FORCED_HANDSHAKE_INTERVAL: Duration = Duration::from_secs(1);

/// Time for which an initiation with a stale timestamp is reported.
const STALE_REPORT_DURATION: Duration = Duration::from_secs(10);

/// Intervals configured by the caller.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Timeouts {
    /// Maximum time without sending to a peer that has a session.
    pub(crate) keepalive: Duration,
    /// Session age at which the initiator rekeys. boringtun only rekeys while data flows, but a
    /// mesh must also keep idle sessions alive.
    pub(crate) renew: Duration,
}

/// Configuration of a peer.
#[derive(Clone, PartialEq, Eq)]
pub struct PeerConfig {
    /// WireGuard public key.
    pub public_key: [u8; 32],
    /// WireGuard preshared key. All zeros means none.
    pub preshared_key: [u8; 32],
    /// Inner networks that are routed to the peer and accepted as source addresses from it. If two
    /// peers have the same network, the one set last gets it.
    pub allowed_ips: Vec<IpNet>,
    /// Initial endpoint. An address learned from the peer's own traffic takes precedence.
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

/// Current state and statistics of a peer.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct PeerReport {
    /// WireGuard public key.
    pub public_key: [u8; 32],
    /// Address that datagrams for the peer are sent to.
    pub endpoint: Option<SocketAddr>,
    /// Age of the current session, or `None` if there is no session that can send.
    pub last_handshake: Option<Duration>,
    /// Time since the last handshake, even if its session has ended. `None` before the first.
    pub handshake_age: Option<Duration>,
    /// Time since the last authenticated message, accurate to 250 ms. `None` if there was none.
    pub last_received: Option<Duration>,
    /// Time since the first unanswered liveness probe. `None` if the peer responds or has not been
    /// idle long enough to be probed.
    pub unanswered: Option<Duration>,
    /// Smoothed round-trip time of echo requests.
    pub round_trip: Option<Duration>,
    /// Loss rate of the last 30 echo requests, per mille.
    pub loss: Option<u16>,
    /// Inner bytes received.
    pub rx_bytes: u64,
    /// Inner bytes sent.
    pub tx_bytes: u64,
    /// Inner packets received.
    pub rx_packets: u64,
    /// Inner packets sent, excluding keepalives.
    pub tx_packets: u64,
    /// Packets queued until there is a session.
    pub queued: usize,
    /// Queued packets that expired or were displaced.
    pub dropped: u64,
    /// True if there is no session and packets were queued within the last 10 s.
    pub wants_session: bool,
    /// True if a valid initiation was rejected for its timestamp within the last 10 s: the peer's
    /// clock went backward, or it is a replay. The peer cannot connect by itself, but a handshake
    /// that we initiate succeeds.
    pub stale_clock: bool,
    /// True if the path loses UDP GSO bursts, so datagrams are sent individually. Probed again
    /// periodically.
    pub loses_bursts: bool,
    /// Path MTU in bytes, including the outer IP header, or `None` if full-size packets fit. Larger
    /// packets are fragmented.
    pub path_mtu: Option<u16>,
}

/// A peer, shared by all threads and by every table version that contains it.
pub(crate) struct Peer {
    pub(crate) public_key: [u8; 32],
    pub(crate) index: u32,
    pub(crate) traffic: Traffic,
    /// Set for a client: the only destination of its packets.
    pub(crate) only_service: Option<SocketAddrV6>,
    preshared_key: Zeroizing<[u8; 32]>,
    endpoint: ArcSwapOption<Endpoint>,
    learned: AtomicBool,
    state: Mutex<State>,
}

/// Results of [`Peer::tick`].
#[derive(Default)]
pub(crate) struct TickOutput {
    /// Length and destination of a message to send from the output buffer.
    pub(crate) message: Option<(usize, Endpoint)>,
    /// True if a session was established or lost since the last tick.
    pub(crate) changed: bool,
    /// Number of queued packets that expired.
    pub(crate) dropped: u64,
    /// The peer's address, if it has a session.
    pub(crate) live: Option<SocketAddr>,
    /// Set if the peer has a session but is not responding.
    pub(crate) suspicion: Option<Suspicion>,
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
            only_service: None,
            preshared_key: Zeroizing::new(config.preshared_key),
            endpoint: ArcSwapOption::new(endpoint),
            learned: AtomicBool::new(false),
            state: Mutex::new(State::new(protocol)),
        }
    }

    /// Locks the peer's state for one run of packets. A panic while it is held aborts the process,
    /// so poisoning is never observed.
    pub(crate) fn lock(&self) -> MutexGuard<'_, State> {
        lock(&self.state)
    }

    pub(crate) fn is_client(&self) -> bool {
        self.only_service.is_some()
    }

    pub(crate) fn has_preshared_key(&self, key: &[u8; 32]) -> bool {
        *self.preshared_key == *key
    }

    pub(crate) fn endpoint(&self) -> Option<Endpoint> {
        self.endpoint.load().as_deref().copied()
    }

    /// Records the source of an authenticated message. Returns true if the endpoint changed.
    pub(crate) fn learn_endpoint(&self, endpoint: Endpoint) -> bool {
        let changed = self.endpoint() != Some(endpoint);
        if changed {
            self.endpoint.store(Some(Arc::new(endpoint)));
        }
        if !self.learned.load(Ordering::Relaxed) {
            self.learned.store(true, Ordering::Relaxed);
        }
        changed
    }

    /// Sets the endpoint, unless one has been learned from the peer's own traffic.
    pub(crate) fn suggest_endpoint(&self, remote: SocketAddr) {
        if !self.learned.load(Ordering::Relaxed) {
            self.endpoint
                .store(Some(Arc::new(Endpoint::unbound(remote))));
        }
    }

    /// Copies the endpoint and last handshake time from `previous`, the same peer with a different
    /// preshared key.
    pub(crate) fn inherit(&self, previous: &Peer) {
        let completed = previous.lock().protocol.completed;
        self.lock().protocol.completed = completed;
        self.endpoint.store(previous.endpoint.load_full());
        self.learned
            .store(previous.learned.load(Ordering::Relaxed), Ordering::Relaxed);
    }

    /// Clears the local address so that the kernel selects one. If `endpoint` is given, does so
    /// only if it is still the current endpoint.
    pub(crate) fn unbind(&self, endpoint: Option<Endpoint>) {
        if let Some(current) = self.endpoint()
            && current.local.is_some()
            && endpoint.is_none_or(|endpoint| endpoint == current)
        {
            self.endpoint
                .store(Some(Arc::new(Endpoint::unbound(current.remote))));
        }
    }

    /// Writes an initiation for `remote` into `out`, at most once per second.
    pub(crate) fn force_handshake(
        &self,
        remote: SocketAddr,
        now: Instant,
        out: &mut [u8; MAX_HANDSHAKE_BYTES],
    ) -> Option<(usize, Endpoint)> {
        let mut state = self.lock();
        if state
            .last_forced
            .is_some_and(|last| now.saturating_duration_since(last) < FORCED_HANDSHAKE_INTERVAL)
        {
            return None;
        }
        let length = state.protocol.initiate(out)?;
        state.last_forced = Some(now);
        state.last_initiation = Some(now);
        state.handshake_target = Some(canonical(remote));
        Some((length, Endpoint::unbound(remote)))
    }

    /// Writes a keepalive into `out`, if there is a session.
    pub(crate) fn keepalive(
        &self,
        out: &mut [u8; MAX_HANDSHAKE_BYTES],
    ) -> Option<(usize, Endpoint)> {
        self.seal_message(&[], out)
    }

    /// Writes a farewell into `out`, if there is a session.
    pub(crate) fn farewell(
        &self,
        out: &mut [u8; MAX_HANDSHAKE_BYTES],
    ) -> Option<(usize, Endpoint)> {
        self.seal_message(FAREWELL, out)
    }

    /// Writes a report that another peer is unresponsive into `out`, if there is a session.
    pub(crate) fn report_missing(
        &self,
        public_key: &[u8; 32],
        out: &mut [u8; MAX_HANDSHAKE_BYTES],
    ) -> Option<(usize, Endpoint)> {
        self.seal_message(&protocol::missing(public_key), out)
    }

    /// Records that another peer reported this one as unresponsive.
    pub(crate) fn suspect(&self) {
        self.lock().liveness.suspect();
    }

    fn seal_message(
        &self,
        payload: &[u8],
        out: &mut [u8; MAX_HANDSHAKE_BYTES],
    ) -> Option<(usize, Endpoint)> {
        let endpoint = self.endpoint()?;
        let length = self.lock().protocol.sealer()?.seal(payload, out);
        self.traffic.sealed.fetch_add(1, Ordering::Relaxed);
        Some((length, endpoint))
    }

    /// Runs the peer's timers and writes any resulting message into `out`. A peer that has been
    /// idle for longer than `idle_timeout` is probed over `route`.
    pub(crate) fn tick(
        &self,
        now: Instant,
        timeouts: &Timeouts,
        route: Option<EchoRoute>,
        idle_timeout: IdleTimeout,
        out: &mut [u8; MAX_HANDSHAKE_BYTES],
    ) -> TickOutput {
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
            .last_stale
            .is_some_and(|at| now.saturating_duration_since(at) >= STALE_REPORT_DURATION)
        {
            state.last_stale = None;
        }
        let probe_route = match route {
            Some(route) if state.should_probe(in_use, idle_timeout, now) => Some(route),
            _ => None,
        };
        let message = state.poll_transmit(now, timeouts, probe_route, out);
        let session = state.protocol.session_age().is_some();
        let changed = std::mem::replace(&mut state.had_session, session) != session;
        state.update_offline(session, now);
        let endpoint = self.endpoint();
        let message = message.and_then(|outgoing| {
            let to = match outgoing {
                Outgoing::Initiation(_) => {
                    state.handshake_target.map(Endpoint::unbound).or(endpoint)
                }
                Outgoing::Data(_) => endpoint,
            };
            if matches!(outgoing, Outgoing::Data(_)) {
                self.traffic.sealed.fetch_add(1, Ordering::Relaxed);
            }
            Some((outgoing.length(), to?))
        });
        let live = match endpoint {
            Some(endpoint) if session => Some(endpoint.remote),
            _ => None,
        };
        let suspicion = state.liveness.poll_suspicion(now);
        TickOutput {
            message,
            changed,
            dropped,
            live,
            suspicion: if session { suspicion } else { None },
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
            handshake_age: state
                .protocol
                .completed
                .map(|at| now.saturating_duration_since(at)),
            last_received: state.received.age(now),
            unanswered: state.liveness.unanswered(now),
            round_trip: state.liveness.rtt.smoothed(),
            loss: state.liveness.rtt.loss(),
            rx_bytes: count(&self.traffic.rx_bytes),
            tx_bytes: count(&self.traffic.tx_bytes),
            rx_packets: count(&self.traffic.rx_packets),
            tx_packets: count(&self.traffic.tx_packets),
            queued: state.queue.len(),
            dropped: count(&self.traffic.dropped),
            wants_session: last_handshake.is_none() && state.queue.is_waiting(),
            stale_clock: state
                .last_stale
                .is_some_and(|at| now.saturating_duration_since(at) < STALE_REPORT_DURATION),
            loses_bursts: state.burst_probe.loses_bursts(),
            path_mtu: state.path_mtu.confirmed(),
        }
    }
}

#[cfg(test)]
mod tests;
