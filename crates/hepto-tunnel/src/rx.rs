//! The `hepto-rx` thread: from the network to the TUN device, or to the sink if not WireGuard.
//!
//! Datagrams are received in batches. Each run of data from one peer is decrypted under one lock,
//! checked against the peer's allowed IPs, and written to the TUN device. Handshake messages pass
//! the handshake filter first.

use std::io;
use std::ops::Range;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use crate::batch::{DatagramSlice, MAX_DATAGRAM_BYTES, RECV_SLOTS, RecvBatch, SendBatch};
use crate::counter::Reason;
use crate::delay_probe::{Probe, Timestamp};
use crate::ecn;
use crate::idle::IdleDetector;
use crate::packet::is_tcp_to;
use crate::peer::{Peer, State};
use crate::priority::Class;
use crate::protocol::{Admission, MAX_HANDSHAKE_BYTES, Message, Opened};
use crate::relay::RelayDecision;
use crate::scheduling::SchedulingPolicy;
use crate::shared::Shared;
use crate::sink::{Datagram, Sink};
use crate::socket_address::Endpoint;
use crate::table::Table;
use crate::tun_writer::TunWriter;

/// Messages per receive while GRO is coalescing datagrams.
const GRO_BATCH_MESSAGES: usize = 4;

/// Datagrams per receive that indicate bulk traffic, so more are about to arrive.
const BULK_THRESHOLD: usize = 4;

/// Sleep after a bulk receive without GRO. If the thread blocked in `poll` instead, each datagram
/// would wake it, at the cost of the sender's CPU time.
const BULK_SLEEP: Duration = Duration::from_micros(300);

/// Buffer size for responses and for packets that were queued for a session.
const SEND_BUFFER_BYTES: usize = 2 * MAX_DATAGRAM_BYTES;

/// Backoff after a socket error that may persist.
const ERROR_BACKOFF: Duration = Duration::from_millis(100);

/// The receive loop and its buffers.
pub(crate) struct Receiver {
    recv_batch: RecvBatch,
    slices: Vec<DatagramSlice>,
    tun_writer: TunWriter,
    send_batch: SendBatch,
    sink: Sink,
    idle: IdleDetector,
    policy: SchedulingPolicy,
}

/// Counters for one run of data messages.
#[derive(Default)]
struct RunStats {
    authentic: u64,
    unknown: u64,
    malformed: u64,
    refused: u64,
    /// Message index of the last authenticated datagram.
    last: Option<usize>,
    /// Number of datagrams processed.
    processed: usize,
}

impl RunStats {
    fn authentic(&mut self, slice: &DatagramSlice) {
        self.authentic += 1;
        self.last = Some(slice.message_index);
    }

    fn count(&self, shared: &Shared) {
        shared.counters.add(Reason::UnknownSession, self.unknown);
        shared.counters.add(Reason::Malformed, self.malformed);
        shared.counters.add(Reason::Unauthentic, self.refused);
    }
}

/// Sends the packets that were queued for this peer's session.
fn flush_queue(
    peer: &Peer,
    state: &mut State,
    endpoint: Endpoint,
    send_batch: &mut SendBatch,
    shared: &Shared,
) {
    let (packets, bytes) = state.flush_queue(endpoint, shared.mtu(), send_batch);
    peer.traffic.sent(packets, bytes);
    shared.counters.sent(packets, bytes);
}

/// Stores the reply to a delay probe, or replies to a request. The reply bypasses the send batch,
/// so that its transmit timestamp is accurate.
#[cold]
fn on_delay_probe(
    probe: Probe,
    received: Option<Timestamp>,
    peer: &Peer,
    state: &mut State,
    shared: &Shared,
) {
    let now = Timestamp::now();
    let received = received.unwrap_or(now);
    if !probe.is_request {
        return state.delay_replies.push(probe, received);
    }
    shared.receive_timestamps.keep_enabled();
    if let Some((mut sealer, endpoint)) = state.protocol.sealer().zip(peer.endpoint()) {
        let mut out = [0; MAX_HANDSHAKE_BYTES];
        let length = sealer.seal(&probe.reply(received, now).encode(), &mut out);
        peer.traffic.sealed.fetch_add(1, Ordering::Relaxed);
        // A failed send is a lost probe.
        let _ = shared.socket.try_send(&out[..length], &endpoint);
    }
}

impl Receiver {
    pub(crate) fn new(sink: Sink) -> Receiver {
        Receiver {
            recv_batch: RecvBatch::new(),
            slices: Vec::with_capacity(RECV_SLOTS * 64),
            tun_writer: TunWriter::new(),
            send_batch: SendBatch::new(SEND_BUFFER_BYTES),
            sink,
            idle: IdleDetector::default(),
            policy: SchedulingPolicy::default(),
        }
    }

    /// Runs until the tunnel stops.
    pub(crate) fn run(&mut self, shared: &Shared) {
        let mut batch_size = RECV_SLOTS;
        let mut bulk = false;
        // Under constant load the socket is never empty, so check for shutdown on each iteration.
        while !shared.stop.is_set() {
            shared.heartbeats.rx.beat();
            self.policy.update(shared.heartbeats.timer.read());
            match self.recv_batch.receive(&shared.socket, batch_size) {
                Ok(()) => {
                    self.recv_batch.split(&mut self.slices);
                    self.idle.record_bytes(self.recv_batch.length());
                    self.policy.record_bytes(self.recv_batch.length());
                    batch_size = self.batch_size();
                    bulk = self.slices.len() >= BULK_THRESHOLD;
                    let table = shared.table.load();
                    self.dispatch(&table, shared);
                    self.flush(&table, shared);
                }
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                    if std::mem::take(&mut bulk) && !shared.capabilities.read().udp_gro {
                        std::thread::sleep(BULK_SLEEP);
                        continue;
                    }
                    if self.idle.became_idle(shared.heartbeats.timer.read()) {
                        self.recv_batch.release_memory();
                        self.tun_writer.release_memory();
                        self.send_batch.release_memory();
                    }
                    shared.stop.wait_readable(shared.socket.as_fd());
                }
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => {
                    tracing::debug!(%error, "the socket reports an error of an earlier datagram");
                    shared.stop.wait(ERROR_BACKOFF);
                }
            }
        }
    }

    /// Returns the size of the next batch. With GRO a few messages fill the CPU caches; without it,
    /// large batches save system calls.
    fn batch_size(&self) -> usize {
        if self.slices.len() > 3 * self.recv_batch.messages() {
            GRO_BATCH_MESSAGES
        } else {
            RECV_SLOTS
        }
    }

    /// Dispatches every datagram of the batch, in order.
    fn dispatch(&mut self, table: &Table, shared: &Shared) {
        let mut next = 0;
        while next < self.slices.len() {
            let slice = self.slices[next];
            match Message::of(self.recv_batch.bytes(&slice)) {
                Some(Message::Data { index }) => {
                    let run = self.slices[next..].iter().take_while(|slice| {
                        Message::of(self.recv_batch.bytes(slice)) == Some(Message::Data { index })
                    });
                    let end = next + run.count();
                    match table.slot_by_index(index) {
                        Some(slot) => self.open_run(next..end, slot, table, shared),
                        None => {
                            self.relay_messages(next..end, Message::Data { index }, table, shared)
                        }
                    }
                    next = end;
                }
                Some(message) => {
                    self.handle_handshake(next, message, table, shared);
                    next += 1;
                }
                None => {
                    self.pass_to_sink(&slice, shared);
                    next += 1;
                }
            }
        }
    }

    /// Decrypts a run of data from one peer and writes it to the TUN device.
    fn open_run(&mut self, mut run: Range<usize>, slot: u32, table: &Table, shared: &Shared) {
        let peer = table.peer(slot);
        while !run.is_empty() {
            let mut state = peer.lock();
            let has_queued = state.queue.is_waiting();
            let mut run_stats = RunStats::default();
            let mut peer_left = false;
            let awaits_replies = state.awaits_replies();
            for slice in &self.slices[run.clone()] {
                let datagram = self.recv_batch.bytes(slice);
                let Some(out) = self.tun_writer.reserve(datagram.len()) else {
                    break;
                };
                run_stats.processed += 1;
                match state
                    .protocol
                    .open(datagram, Message::Data { index: peer.index }, out)
                {
                    Opened::Packet { length, .. }
                        if peer
                            .only_service
                            .is_some_and(|service| !is_tcp_to(&out[..length], service)) =>
                    {
                        shared.counters.add(Reason::Spoofed, 1);
                    }
                    Opened::Missing { .. } if peer.is_client() => run_stats.malformed += 1,
                    Opened::Packet { length, source } => {
                        let meta = self.recv_batch.meta(slice.message_index);
                        if let Some(probe) = Probe::parse(&out[..length])
                            && table.route(source) == Some(slot)
                            && shared.addresses.load().contains(&probe.to)
                        {
                            on_delay_probe(probe, meta.received, peer, &mut state, shared);
                            run_stats.authentic(slice);
                            continue;
                        }
                        let mark = meta.mark;
                        if mark != ecn::NOT_ECT {
                            ecn::decapsulate(&mut out[..length], mark);
                        }
                        if awaits_replies {
                            state.on_packet(&out[..length]);
                        }
                        self.tun_writer.push(length, source);
                        run_stats.authentic(slice);
                    }
                    Opened::Keepalive => run_stats.authentic(slice),
                    Opened::Farewell => peer_left = true,
                    Opened::Missing { public_key } => {
                        run_stats.authentic(slice);
                        // Ignore reports about us or about the sender itself. This cannot deadlock:
                        // no other thread locks two peers at once.
                        if let Some(reported) = table
                            .slot_by_key(&public_key)
                            .filter(|other| *other != slot)
                        {
                            table.peer(reported).suspect();
                        }
                    }
                    Opened::NoSession => run_stats.unknown += 1,
                    Opened::Malformed => run_stats.malformed += 1,
                    _ => run_stats.refused += 1,
                }
            }
            if let Some(message_index) = run_stats.last {
                let endpoint = self.recv_batch.endpoint(message_index);
                if peer.learn_endpoint(endpoint) {
                    state.on_path_change();
                }
                // Data confirms the session on the responder's side.
                if has_queued {
                    flush_queue(peer, &mut state, endpoint, &mut self.send_batch, shared);
                }
                if !state.on_session() {
                    shared.changed.set();
                }
            }
            if peer_left {
                shared.changed.set();
            }
            drop(state);
            run.start += run_stats.processed;
            run_stats.count(shared);
            self.deliver(peer, slot, run_stats.authentic, table, shared);
        }
    }

    /// Writes the decrypted packets to the TUN device, dropping those with a spoofed source.
    fn deliver(&mut self, peer: &Peer, slot: u32, authentic: u64, table: &Table, shared: &Shared) {
        let permitted = |source| table.route(source) == Some(slot);
        let stats = self
            .tun_writer
            .deliver(&shared.tun, &shared.capabilities, permitted);
        peer.traffic.received(authentic, stats.packets, stats.bytes);
        shared.counters.received(stats.packets, stats.bytes);
        shared.counters.add(Reason::Spoofed, stats.spoofed);
        shared.counters.add(Reason::TunFailed, stats.failed);
    }

    /// Passes a handshake message through the filter and on to the matching peer.
    fn handle_handshake(
        &mut self,
        number: usize,
        message: Message,
        table: &Table,
        shared: &Shared,
    ) {
        let slice = &self.slices[number];
        let datagram = self.recv_batch.bytes(slice);
        let endpoint = self.recv_batch.endpoint(slice.message_index);
        if matches!(message, Message::Initiation | Message::Response { .. }) {
            let mut reply = [0; MAX_HANDSHAKE_BYTES];
            match shared
                .handshake_filter
                .admit(endpoint.remote.ip(), datagram, &mut reply)
            {
                Admission::Pass => {}
                Admission::Cookie(length) => {
                    shared.counters.add(Reason::RateLimited, 1);
                    self.enqueue(&reply[..length], endpoint);
                    return;
                }
                Admission::RateLimited => return shared.counters.add(Reason::RateLimited, 1),
                Admission::Refused => {
                    return self.relay_messages(number..number + 1, message, table, shared);
                }
            }
        }
        let slot = match message {
            Message::Initiation => shared
                .handshake_filter
                .sender(datagram)
                .and_then(|key| table.slot_by_key(&key)),
            Message::Response { index } | Message::Cookie { index } | Message::Data { index } => {
                table.slot_by_index(index)
            }
        };
        let Some(slot) = slot else {
            return self.relay_messages(number..number + 1, message, table, shared);
        };
        let peer = table.peer(slot);
        let mut out = [0; MAX_HANDSHAKE_BYTES];
        let mut state = peer.lock();
        match state.protocol.open(datagram, message, &mut out) {
            // An initiation may be delayed or replayed. Respond to its source, but do not move the
            // peer's endpoint yet.
            Opened::Initiated { length } => {
                state.on_valid_handshake();
                drop(state);
                self.enqueue(&out[..length], endpoint);
            }
            Opened::Established { length } => {
                state.on_valid_handshake();
                if peer.learn_endpoint(endpoint) {
                    state.on_path_change();
                }
                self.send_batch.write(&out[..length], endpoint);
                flush_queue(peer, &mut state, endpoint, &mut self.send_batch, shared);
                state.on_session();
                drop(state);
                peer.traffic.received(1, 0, 0);
                shared.changed.set();
            }
            Opened::Stale => {
                if state.on_stale_initiation(Instant::now()) {
                    shared.changed.set();
                }
                shared.counters.add(Reason::HandshakeRefused, 1);
            }
            Opened::Cookie => {}
            _ => shared.counters.add(Reason::HandshakeRefused, 1),
        }
    }

    /// Forwards messages that are not addressed to us, if their sender is allowed to relay.
    fn relay_messages(
        &mut self,
        run: Range<usize>,
        message: Message,
        table: &Table,
        shared: &Shared,
    ) {
        let gso_size_limit = shared.capabilities.gso_size_limit();
        let policy = shared.classifier.send_policy(Class::Normal);
        self.send_batch.set_policy(policy);
        for group in self.slices[run].chunk_by(|one, next| one.message_index == next.message_index)
        {
            let meta = self.recv_batch.meta(group[0].message_index);
            let first = self.recv_batch.bytes(&group[0]);
            let bytes = group.iter().map(DatagramSlice::length).sum();
            let count = group.len() as u64;
            let (endpoint, bursts) = match shared.relay.forward(first, message, meta.from, bytes) {
                RelayDecision::Forward { endpoint, bursts } => (endpoint, bursts),
                RelayDecision::Limited => {
                    shared.counters.add(Reason::RelayLimited, count);
                    continue;
                }
                RelayDecision::Unknown => {
                    let is_data = matches!(message, Message::Data { .. });
                    let reason = if is_data {
                        Reason::UnknownSession
                    } else {
                        Reason::HandshakeRefused
                    };
                    shared.counters.add(reason, count);
                    continue;
                }
            };
            shared.counters.add(Reason::Relayed, bytes as u64);
            for slice in group {
                let datagram = self.recv_batch.bytes(slice);
                if !self.send_batch.has_capacity(datagram.len()) {
                    shared.handle_flush(self.send_batch.flush(&shared.socket), table);
                }
                self.send_batch.spare_capacity()[..datagram.len()].copy_from_slice(datagram);
                let allow_gso = bursts && datagram.len() < gso_size_limit;
                self.send_batch
                    .push(datagram.len(), endpoint, meta.mark, allow_gso);
            }
        }
    }

    fn pass_to_sink(&mut self, slice: &DatagramSlice, shared: &Shared) {
        let meta = self.recv_batch.meta(slice.message_index);
        shared.counters.add(Reason::Sink, 1);
        (self.sink)(Datagram {
            bytes: self.recv_batch.bytes(slice),
            from: meta.from,
            to: meta.to,
            from_peer: shared.live.load().contains(&meta.from),
        });
    }

    fn enqueue(&mut self, message: &[u8], endpoint: Endpoint) {
        self.send_batch.write(message, endpoint);
    }

    /// Sends the datagrams produced while processing the batch.
    fn flush(&mut self, table: &Table, shared: &Shared) {
        if self.send_batch.is_empty() {
            return;
        }
        shared.handle_flush(self.send_batch.flush(&shared.socket), table);
    }
}
