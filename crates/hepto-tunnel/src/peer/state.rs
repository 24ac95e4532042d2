//! The lock-protected part of a peer: its session, packet queue, and probe and rekey timers.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use super::Timeouts;
use crate::batch::SendBatch;
use crate::burst_probe::BurstProbe;
use crate::delay_probe::Replies;
use crate::echo::{self, EchoRoute};
use crate::ecn;
use crate::fragment;
use crate::liveness::{IdleTimeout, Liveness};
use crate::padding::padded;
use crate::path_mtu::PathMtu;
use crate::protocol::{MAX_HANDSHAKE_BYTES, OVERHEAD, Protocol, Tick};
use crate::queue::Queue;
use crate::socket_address::Endpoint;
use crate::traffic::CounterWatch;

/// Extra delay after which the responder rekeys, if the initiator has not.
const RESPONDER_REKEY_DELAY: Duration = Duration::from_secs(30);

/// Time between rekey attempts, as defined by WireGuard.
const REKEY_TIMEOUT: Duration = Duration::from_secs(5);

/// Time without a reply to probes after which the peer is offline: four probes in a row.
const OFFLINE_AFTER_PROBING: Duration = Duration::from_secs(2);

/// Time without a session after which the peer is offline. It covers the handshake after a reload.
const OFFLINE_WITHOUT_SESSION: Duration = Duration::from_secs(5);

pub(crate) struct State {
    pub(crate) protocol: Protocol,
    pub(crate) queue: Queue,
    pub(crate) burst_probe: BurstProbe,
    pub(crate) path_mtu: PathMtu,
    pub(crate) delay_replies: Replies,
    /// True if new connections to the peer would time out.
    pub(crate) is_offline: bool,
    /// The first tick since the peer last had a session.
    no_session_since: Option<Instant>,
    pub(super) liveness: Liveness,
    /// Destination that the caller chose for initiations. Cleared once there is a session.
    pub(super) handshake_target: Option<SocketAddr>,
    pub(super) last_forced: Option<Instant>,
    pub(super) last_initiation: Option<Instant>,
    pub(super) last_stale: Option<Instant>,
    pub(super) had_session: bool,
    pub(super) sent: CounterWatch,
    pub(super) received: CounterWatch,
    /// Count of inner packets sent at the time when the peer last sent us a message.
    pub(super) sent_before: u64,
}

/// Kind and length of a message written by a tick.
pub(super) enum Outgoing {
    Initiation(usize),
    Data(usize),
}

impl Outgoing {
    pub(super) fn length(&self) -> usize {
        match self {
            Outgoing::Initiation(length) | Outgoing::Data(length) => *length,
        }
    }
}

impl State {
    pub(super) fn new(protocol: Protocol) -> State {
        State {
            protocol,
            queue: Queue::default(),
            burst_probe: BurstProbe::default(),
            path_mtu: PathMtu::default(),
            delay_replies: Replies::default(),
            is_offline: false,
            no_session_since: None,
            liveness: Liveness::default(),
            handshake_target: None,
            last_forced: None,
            last_initiation: None,
            last_stale: None,
            had_session: false,
            sent: CounterWatch::default(),
            received: CounterWatch::default(),
            sent_before: 0,
        }
    }

    /// Returns true if a liveness probe or an RTT measurement is due.
    pub(super) fn should_probe(
        &mut self,
        in_use: bool,
        idle_timeout: IdleTimeout,
        now: Instant,
    ) -> bool {
        let idle_time = self.received.age(now).unwrap_or_default();
        self.protocol.session_age().is_some()
            && self.liveness.tick(idle_time, in_use, idle_timeout, now)
    }

    /// Updates [`State::is_offline`].
    pub(super) fn update_offline(&mut self, has_session: bool, now: Instant) {
        self.no_session_since = (!has_session).then(|| self.no_session_since.unwrap_or(now));
        let without_session = self
            .no_session_since
            .map(|at| now.saturating_duration_since(at));
        self.is_offline = self.liveness.unanswered(now) >= Some(OFFLINE_AFTER_PROBING)
            || without_session >= Some(OFFLINE_WITHOUT_SESSION);
    }

    pub(super) fn poll_transmit(
        &mut self,
        now: Instant,
        timeouts: &Timeouts,
        probe_route: Option<EchoRoute>,
        out: &mut [u8; MAX_HANDSHAKE_BYTES],
    ) -> Option<Outgoing> {
        match self.protocol.tick(out) {
            Tick::Send(MAX_HANDSHAKE_BYTES) => {
                self.last_initiation = Some(now);
                return Some(Outgoing::Initiation(MAX_HANDSHAKE_BYTES));
            }
            Tick::Send(length) => return Some(Outgoing::Data(length)),
            Tick::Expired | Tick::Nothing => {}
        }
        let age = self.protocol.session_age()?;
        let delay = if self.protocol.is_initiator() {
            Duration::ZERO
        } else {
            RESPONDER_REKEY_DELAY
        };
        let needs_rekey = age >= timeouts.renew + delay;
        if needs_rekey
            && self
                .last_initiation
                .is_none_or(|at| now.saturating_duration_since(at) >= REKEY_TIMEOUT)
        {
            self.last_initiation = Some(now);
            return self.protocol.initiate(out).map(Outgoing::Initiation);
        }
        if let Some(route) = probe_route {
            let mut sealer = self.protocol.sealer()?;
            let packet = &mut [0; echo::MIN_REQUEST_BYTES][..route.min_request_len()];
            route.write_request(self.liveness.rtt.start_request(now), packet);
            return Some(Outgoing::Data(sealer.seal(packet, out)));
        }
        if self
            .sent
            .age(now)
            .is_none_or(|idle| idle >= timeouts.keepalive)
        {
            let mut sealer = self.protocol.sealer()?;
            return Some(Outgoing::Data(sealer.seal(&[], out)));
        }
        None
    }

    /// Schedules new probes because the peer's endpoint changed.
    pub(crate) fn on_path_change(&mut self) {
        self.burst_probe.on_path_change();
        self.path_mtu.on_path_change();
    }

    /// Restarts the probes because our address changed.
    pub(crate) fn reset_path(&mut self) {
        self.burst_probe.restart();
        self.path_mtu.on_path_change();
    }

    /// Returns true if any probe is waiting for a reply.
    pub(crate) fn awaits_replies(&self) -> bool {
        self.burst_probe.is_pending()
            || self.path_mtu.is_pending()
            || self.liveness.rtt.is_pending()
    }

    /// Passes an inbound packet to the probes, in case it is an echo reply.
    pub(crate) fn on_packet(&mut self, packet: &[u8]) {
        self.burst_probe.on_packet(packet);
        self.path_mtu.on_packet(packet);
        self.liveness.rtt.on_packet(packet);
    }

    /// Clears the stale-clock state: a valid handshake shows that the peer's clock is not behind.
    pub(crate) fn on_valid_handshake(&mut self) {
        self.last_stale = None;
    }

    /// Records that there is a session and clears the handshake target. Returns false if the
    /// session is new.
    pub(crate) fn on_session(&mut self) -> bool {
        self.handshake_target = None;
        self.liveness.reset();
        std::mem::replace(&mut self.had_session, true)
    }

    /// Records an initiation rejected for its timestamp. Returns true if none was recorded yet.
    pub(crate) fn on_stale_initiation(&mut self, now: Instant) -> bool {
        self.last_stale.replace(now).is_none()
    }

    /// Encrypts the queued packets into `send_batch`, padded up to `mtu`, if there is a session.
    /// Returns the packet and byte counts.
    pub(crate) fn flush_queue(
        &mut self,
        endpoint: Endpoint,
        mtu: usize,
        send_batch: &mut SendBatch,
    ) -> (u64, u64) {
        if !self.queue.is_waiting() {
            return (0, 0);
        }
        let Some(mut sealer) = self.protocol.sealer() else {
            return (0, 0);
        };
        let max_len = self.path_mtu.max_packet_len(endpoint.remote);
        let mut packets = 0;
        let mut bytes = 0;
        for mut packet in self.queue.take() {
            let length = packet.len();
            let mark = ecn::of(&packet);
            let mut enqueue = |packet: &[u8]| {
                if send_batch.has_capacity((packet.len() + OVERHEAD).max(MAX_HANDSHAKE_BYTES)) {
                    let sealed = sealer.seal(packet, send_batch.spare_capacity());
                    send_batch.push(sealed, endpoint, mark, false);
                }
            };
            if length <= max_len
                || !fragment::split(&packet, max_len, &mut vec![0; max_len], &mut enqueue)
            {
                packet.resize(padded(length, mtu.min(max_len)), 0);
                enqueue(&packet);
            }
            packets += 1;
            bytes += length as u64;
        }
        (packets, bytes)
    }
}
