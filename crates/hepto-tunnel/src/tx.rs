//! The `hepto-tx` thread: from the TUN device to the network.
//!
//! Packets are read until the device is empty or the batch is full. Each run of packets for one
//! peer is then segmented and encrypted under one lock, and the batch is sent.

use std::io;
use std::ops::Range;
use std::time::{Duration, Instant};

use hepto_diagnostic::{diagnostic, log};

use crate::batch::{MAX_MESSAGES, SendBatch};
use crate::counter::Reason;
use crate::ecn;
use crate::fragment;
use crate::idle::IdleDetector;
use crate::offload::header::Header;
use crate::offload::segment::Segments;
use crate::packet;
use crate::packet_too_big::PacketTooBigSender;
use crate::padding::Padding;
use crate::pages::release_memory;
use crate::path_mtu::SAFE_PACKET_BYTES;
use crate::peer::{Peer, State};
use crate::protocol::{MAX_HANDSHAKE_BYTES, OVERHEAD};
use crate::scheduling::SchedulingPolicy;
use crate::shared::Shared;
use crate::table::Table;
use crate::tun::{HEADROOM, MAX_PACKET_BYTES};
use crate::unreachable;

/// Batch size at which reading stops and the batch is encrypted and sent.
const BATCH_BYTES: usize = 65_536;

/// Backoff after a TUN error that may persist.
const ERROR_BACKOFF: Duration = Duration::from_millis(100);

/// The transmit loop and its buffers.
pub(crate) struct Sender {
    bytes: Box<[u8]>,
    pending: Vec<TunPacket>,
    padding: Padding,
    send_batch: SendBatch,
    failing: bool,
    too_big_sender: PacketTooBigSender,
    idle: IdleDetector,
    policy: SchedulingPolicy,
}

/// A packet's position in the buffer, its offload header, and the slot of its destination peer.
#[derive(Clone, Copy)]
struct TunPacket {
    start: usize,
    length: usize,
    header: Header,
    slot: Option<u32>,
}

impl Sender {
    pub(crate) fn new() -> Sender {
        Sender {
            bytes: vec![0; BATCH_BYTES + MAX_PACKET_BYTES].into_boxed_slice(),
            pending: Vec::with_capacity(MAX_MESSAGES),
            padding: Padding::new(),
            // A batch with small segments can exceed this and is then sent in parts.
            send_batch: SendBatch::new(BATCH_BYTES + MAX_PACKET_BYTES + MAX_PACKET_BYTES / 2),
            failing: false,
            too_big_sender: PacketTooBigSender::new(),
            idle: IdleDetector::default(),
            policy: SchedulingPolicy::default(),
        }
    }

    /// Runs until the tunnel stops.
    pub(crate) fn run(&mut self, shared: &Shared) {
        // Under constant load the device is never empty, so check for shutdown on each iteration.
        while !shared.stop.is_set() {
            shared.heartbeats.tx.beat();
            self.policy.update(shared.heartbeats.timer.read());
            self.read_batch(shared);
            if self.pending.is_empty() {
                if !self.send_batch.is_empty() {
                    shared
                        .handle_flush(self.send_batch.flush(&shared.socket), &shared.table.load());
                    continue;
                }
                if self.idle.became_idle(shared.heartbeats.timer.read()) {
                    release_memory(&mut self.bytes);
                    self.padding.release_memory();
                    self.send_batch.release_memory();
                }
                shared.stop.wait_readable(shared.tun.as_fd());
                continue;
            }
            let table = shared.table.load();
            self.route(&table, shared);
            self.seal(&table, shared);
            shared.handle_flush(self.send_batch.flush_full_bursts(&shared.socket), &table);
        }
    }

    /// Reads packets until the device is empty or the batch is full.
    fn read_batch(&mut self, shared: &Shared) {
        self.pending.clear();
        let mut used = 0;
        while used < BATCH_BYTES && self.pending.len() < MAX_MESSAGES {
            match shared.tun.read(&mut self.bytes[used..]) {
                Ok((Some(header), length)) => {
                    let start = used + HEADROOM;
                    self.pending.push(TunPacket {
                        start,
                        length,
                        header,
                        slot: None,
                    });
                    used = start + length;
                    self.failing = false;
                    self.idle.record_bytes(length);
                    self.policy.record_bytes(length);
                }
                Ok((None, _)) => shared.counters.add(Reason::Unroutable, 1),
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => return,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => {
                    self.back_off(&error, shared);
                    return;
                }
            }
        }
    }

    /// Waits after a read error. An interface that is down may come back up; if it was deleted, the
    /// owner restarts the tunnel.
    fn back_off(&mut self, error: &io::Error, shared: &Shared) {
        if !self.failing {
            self.failing = true;
            log!(WARN, diagnostic!(W_TUNNEL_READ), interface = shared.tun.name(), %error);
        }
        shared.stop.wait(ERROR_BACKOFF);
    }

    fn route(&mut self, table: &Table, shared: &Shared) {
        let mut last = None;
        for entry in &mut self.pending {
            let packet = &self.bytes[entry.start..entry.start + entry.length];
            let Some(destination) = packet::destination(packet) else {
                shared.counters.add(Reason::Unroutable, 1);
                continue;
            };
            entry.slot = match last {
                Some((known, slot)) if known == destination => slot,
                _ => table.route(destination),
            };
            last = Some((destination, entry.slot));
            if entry.slot.is_none() {
                shared.counters.add(Reason::NoPeer, 1);
            }
        }
        self.pending.retain(|entry| entry.slot.is_some());
    }

    fn seal(&mut self, table: &Table, shared: &Shared) {
        let mut first = 0;
        while let Some(slot) = self.pending.get(first).and_then(|entry| entry.slot) {
            let run = self.pending[first..]
                .iter()
                .take_while(|entry| entry.slot == Some(slot))
                .count();
            self.seal_run(first..first + run, slot, table, shared);
            first += run;
        }
    }

    /// Encrypts a run of packets for one peer, or queues them if it has no session.
    fn seal_run(&mut self, run: Range<usize>, slot: u32, table: &Table, shared: &Shared) {
        let peer = table.peer(slot);
        let endpoint = peer.endpoint();
        let mut state = peer.lock();
        for entry in &self.pending[run.clone()] {
            let packet = &self.bytes[entry.start..entry.start + entry.length];
            if entry.length > SAFE_PACKET_BYTES {
                state.path_mtu.on_large_packet(packet);
            }
            if state.is_offline {
                unreachable::reject(packet, shared);
            }
        }
        let max_len = endpoint.map_or(usize::MAX, |endpoint| {
            state.path_mtu.max_packet_len(endpoint.remote)
        });
        let is_settled = state.path_mtu.is_settled();
        let mtu = shared.mtu().min(max_len);
        // The path to a client is not probed.
        let gso_size_limit = if state.burst_probe.loses_bursts() || peer.is_client() {
            0
        } else {
            shared.capabilities.gso_size_limit()
        };
        let Some((mut sealer, endpoint)) = state.protocol.sealer().zip(endpoint) else {
            self.queue_run(run, peer, &mut state, shared);
            return;
        };
        let Sender {
            bytes,
            pending,
            padding,
            send_batch,
            too_big_sender,
            ..
        } = self;
        let mut packets = 0;
        let mut total_bytes = 0;
        for entry in &pending[run] {
            let packet = &mut bytes[entry.start..entry.start + entry.length];
            let mark = ecn::of(packet);
            let class = shared.classifier.classify(packet);
            shared.classifier.count(class, entry.length as u64);
            send_batch.set_policy(shared.classifier.send_policy(class));
            let Ok(mut segments) = Segments::new(&entry.header, packet) else {
                shared.counters.add(Reason::Unroutable, 1);
                continue;
            };
            while let Some(segment) = segments.next() {
                packets += 1;
                total_bytes += segment.len() as u64;
                let mut enqueue = |padded: &[u8]| {
                    if !send_batch.has_capacity((padded.len() + OVERHEAD).max(MAX_HANDSHAKE_BYTES))
                    {
                        shared.handle_flush(send_batch.flush(&shared.socket), table);
                    }
                    let length = sealer.seal(padded, send_batch.spare_capacity());
                    send_batch.push(length, endpoint, mark, length < gso_size_limit);
                };
                if segment.len() <= max_len {
                    enqueue(padding.pad(segment, mtu));
                    continue;
                }
                if !fragment::split(segment, max_len, padding.buffer(), &mut enqueue) {
                    enqueue(segment);
                }
                if is_settled {
                    too_big_sender.send(segment, max_len, shared);
                }
            }
        }
        drop(state);
        peer.traffic.sent(packets, total_bytes);
        shared.counters.sent(packets, total_bytes);
    }

    fn queue_run(&mut self, run: Range<usize>, peer: &Peer, state: &mut State, shared: &Shared) {
        let was_empty = !state.queue.is_waiting();
        let now = Instant::now();
        let mut dropped = 0;
        for entry in &self.pending[run] {
            let packet = &mut self.bytes[entry.start..entry.start + entry.length];
            let Ok(mut segments) = Segments::new(&entry.header, packet) else {
                shared.counters.add(Reason::Unroutable, 1);
                continue;
            };
            while let Some(segment) = segments.next() {
                dropped += state.queue.push(segment, now);
            }
        }
        peer.traffic.dropped(dropped);
        shared.counters.add(Reason::NoSession, dropped);
        if was_empty {
            shared.changed.set();
        }
    }
}
