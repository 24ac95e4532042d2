//! `hepto-rx`: from the network to the TUN, and what is not WireGuard to the sink.
//!
//! Datagrams are received in batches; each run of data for one peer is opened under one lock, checked against the
//! peer's networks, and written to the TUN. Handshake messages pass the handshake filter first.

use std::io;
use std::ops::Range;
use std::time::{Duration, Instant};

use crate::batch::{DATAGRAM, Inbox, Outbox, SLOTS, Slice};
use crate::counter::Reason;
use crate::delivery::Delivery;
use crate::ecn;
use crate::idle::IdleDetector;
use crate::peer::{Peer, State};
use crate::protocol::{Admission, HANDSHAKE, Message, Opened};
use crate::relay::Passage;
use crate::scheduling::Policy;
use crate::shared::Shared;
use crate::sink::{Datagram, Sink};
use crate::socket_address::Endpoint;
use crate::table::Table;

/// Messages a receive while the kernel joins datagrams.
const JOINED: usize = 4;

/// Datagrams of one receive from which on more are about to come.
const BULK: usize = 4;

/// Rest after such a receive where the kernel joins nothing. Each datagram that met this thread asleep would wake it, on the
/// sender's time.
const NAP: Duration = Duration::from_micros(300);

/// Room for answers and for packets that waited for a session.
const ANSWERS: usize = 2 * DATAGRAM;

/// Pause after an error of the socket that may last, in milliseconds.
const PAUSE: u32 = 100;

/// The receiving half, and its buffers.
pub(crate) struct Receiver {
    inbox: Inbox,
    slices: Vec<Slice>,
    delivery: Delivery,
    outbox: Outbox,
    sink: Sink,
    idle: IdleDetector,
    policy: Policy,
}

/// What a run of data came to.
#[derive(Default)]
struct Tally {
    authentic: u64,
    unknown: u64,
    malformed: u64,
    refused: u64,
    /// The arrival of the last authentic one.
    last: Option<usize>,
    /// Slices that were looked at.
    done: usize,
}

impl Tally {
    fn authentic(&mut self, slice: &Slice) {
        self.authentic += 1;
        self.last = Some(slice.arrival);
    }

    fn count(&self, shared: &Shared) {
        shared.meter.drop(Reason::UnknownSession, self.unknown);
        shared.meter.drop(Reason::Malformed, self.malformed);
        shared.meter.drop(Reason::Unauthentic, self.refused);
    }
}

/// Sends what waited for this peer's session.
fn release(
    peer: &Peer,
    state: &mut State,
    endpoint: Endpoint,
    outbox: &mut Outbox,
    shared: &Shared,
) {
    let (packets, bytes) = state.release(endpoint, shared.mtu(), outbox);
    peer.traffic.sent(packets, bytes);
    shared.meter.sent(packets, bytes);
}

impl Receiver {
    pub(crate) fn new(sink: Sink) -> Receiver {
        Receiver {
            inbox: Inbox::new(),
            slices: Vec::with_capacity(SLOTS * 64),
            delivery: Delivery::new(),
            outbox: Outbox::new(ANSWERS),
            sink,
            idle: IdleDetector::default(),
            policy: Policy::default(),
        }
    }

    /// Runs until the tunnel stops.
    pub(crate) fn run(&mut self, shared: &Shared) {
        let mut depth = SLOTS;
        let mut bulk = false;
        // Under constant load the socket never runs dry, so the flag is looked at each time.
        while !shared.stop.is_raised() {
            shared.heartbeats.rx.beat();
            self.policy.follow(shared.heartbeats.timer.read());
            match self.inbox.receive(&shared.socket, depth) {
                Ok(()) => {
                    self.inbox.split(&mut self.slices);
                    self.idle.carried(self.inbox.length());
                    self.policy.carried(self.inbox.length());
                    depth = self.depth();
                    bulk = self.slices.len() >= BULK;
                    let table = shared.table.load();
                    self.dispatch(&table, shared);
                    self.answer(&table, shared);
                }
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                    if std::mem::take(&mut bulk) && !shared.capabilities.read().udp_gro {
                        std::thread::sleep(NAP);
                        continue;
                    }
                    if self.idle.begins(shared.heartbeats.timer.read()) {
                        self.inbox.give_back();
                        self.delivery.give_back();
                        self.outbox.give_back();
                    }
                    shared.stop.wait_beside(shared.socket.as_fd());
                }
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => {
                    tracing::debug!(%error, "the socket reports an error of an earlier datagram");
                    shared.stop.wait(PAUSE);
                }
            }
        }
    }

    /// Messages to ask for next. While they come joined, a few fill the caches; apart, many save system calls.
    fn depth(&self) -> usize {
        if self.slices.len() > 3 * self.inbox.messages() {
            JOINED
        } else {
            SLOTS
        }
    }

    /// Takes every datagram of the batch to where it belongs, in order.
    fn dispatch(&mut self, table: &Table, shared: &Shared) {
        let mut next = 0;
        while next < self.slices.len() {
            let slice = self.slices[next];
            match Message::of(self.inbox.bytes(&slice)) {
                Some(Message::Data { index }) => {
                    let run = self.slices[next..].iter().take_while(|slice| {
                        Message::of(self.inbox.bytes(slice)) == Some(Message::Data { index })
                    });
                    let end = next + run.count();
                    match table.indexed(index) {
                        Some(slot) => self.open_run(next..end, slot, table, shared),
                        None => self.pass_on(next..end, Message::Data { index }, table, shared),
                    }
                    next = end;
                }
                Some(message) => {
                    self.shake(next, message, table, shared);
                    next += 1;
                }
                None => {
                    self.hand_over(&slice, shared);
                    next += 1;
                }
            }
        }
    }

    /// Opens a run of data from one peer and writes it to the TUN.
    fn open_run(&mut self, mut run: Range<usize>, slot: u32, table: &Table, shared: &Shared) {
        let peer = table.peer(slot);
        while !run.is_empty() {
            let mut state = peer.lock();
            let waited = state.queue.is_waiting();
            let mut tally = Tally::default();
            let mut left = false;
            let awaits_answers = state.awaits_answers();
            for slice in &self.slices[run.clone()] {
                let datagram = self.inbox.bytes(slice);
                let Some(out) = self.delivery.room(datagram.len()) else {
                    break;
                };
                tally.done += 1;
                match state
                    .protocol
                    .open(datagram, Message::Data { index: peer.index }, out)
                {
                    Opened::Packet { length, source } => {
                        let mark = self.inbox.arrival(slice.arrival).mark;
                        if mark != ecn::NOT_ECT {
                            ecn::take_over(&mut out[..length], mark);
                        }
                        if awaits_answers {
                            state.look(&out[..length]);
                        }
                        self.delivery.push(length, source);
                        tally.authentic(slice);
                    }
                    Opened::Keepalive => tally.authentic(slice),
                    Opened::Farewell => left = true,
                    Opened::Missing { public_key } => {
                        tally.authentic(slice);
                        // One that misses us, or itself, says nothing. No other thread holds two peers at once.
                        if let Some(missed) = table.keyed(&public_key).filter(|it| *it != slot) {
                            table.peer(missed).doubt();
                        }
                    }
                    Opened::NoSession => tally.unknown += 1,
                    Opened::Malformed => tally.malformed += 1,
                    _ => tally.refused += 1,
                }
            }
            if let Some(arrival) = tally.last {
                let endpoint = self.inbox.endpoint(arrival);
                if peer.learn(endpoint) {
                    state.doubt();
                }
                // Data confirms the session of the side that answered the handshake.
                if waited {
                    release(peer, &mut state, endpoint, &mut self.outbox, shared);
                }
                if !state.note_session() {
                    shared.changed.raise();
                }
            }
            if left {
                shared.changed.raise();
            }
            drop(state);
            run.start += tally.done;
            tally.count(shared);
            self.deliver(peer, slot, tally.authentic, table, shared);
        }
    }

    /// Writes what was opened to the TUN, but for packets whose source is not the peer's.
    fn deliver(&mut self, peer: &Peer, slot: u32, authentic: u64, table: &Table, shared: &Shared) {
        let permitted = |source| table.route(source) == Some(slot);
        let delivered = self
            .delivery
            .deliver(&shared.tun, &shared.capabilities, permitted);
        peer.traffic
            .received(authentic, delivered.packets, delivered.bytes);
        shared.meter.received(delivered.packets, delivered.bytes);
        shared.meter.drop(Reason::Spoofed, delivered.spoofed);
        shared.meter.drop(Reason::TunFailed, delivered.failed);
    }

    /// A handshake message: past the filter, to the peer that it names.
    fn shake(&mut self, number: usize, message: Message, table: &Table, shared: &Shared) {
        let slice = &self.slices[number];
        let datagram = self.inbox.bytes(slice);
        let endpoint = self.inbox.endpoint(slice.arrival);
        if matches!(message, Message::Initiation | Message::Response { .. }) {
            let mut reply = [0; HANDSHAKE];
            match shared
                .handshake_filter
                .admit(endpoint.remote.ip(), datagram, &mut reply)
            {
                Admission::Pass => {}
                Admission::Cookie(length) => {
                    shared.meter.drop(Reason::RateLimited, 1);
                    self.post(&reply[..length], endpoint);
                    return;
                }
                Admission::Often => return shared.meter.drop(Reason::RateLimited, 1),
                Admission::Refused => {
                    return self.pass_on(number..number + 1, message, table, shared);
                }
            }
        }
        let slot = match message {
            Message::Initiation => shared
                .handshake_filter
                .sender(datagram)
                .and_then(|key| table.keyed(&key)),
            Message::Response { index } | Message::Cookie { index } | Message::Data { index } => {
                table.indexed(index)
            }
        };
        let Some(slot) = slot else {
            return self.pass_on(number..number + 1, message, table, shared);
        };
        let peer = table.peer(slot);
        let mut out = [0; HANDSHAKE];
        let mut state = peer.lock();
        match state.protocol.open(datagram, message, &mut out) {
            // An initiation shows that the peer was once there, not that it is: its answer goes there, traffic does
            // not yet.
            Opened::Answer { length } => {
                state.shook();
                drop(state);
                self.post(&out[..length], endpoint);
            }
            Opened::Established { length } => {
                state.shook();
                if peer.learn(endpoint) {
                    state.doubt();
                }
                self.outbox.write(&out[..length], endpoint);
                release(peer, &mut state, endpoint, &mut self.outbox, shared);
                state.note_session();
                drop(state);
                peer.traffic.received(1, 0, 0);
                shared.changed.raise();
            }
            Opened::Stale => {
                if state.stale(Instant::now()) {
                    shared.changed.raise();
                }
                shared.meter.drop(Reason::HandshakeRefused, 1);
            }
            Opened::Cookie => {}
            _ => shared.meter.drop(Reason::HandshakeRefused, 1),
        }
    }

    /// Messages that are not for us: to the peer that they are for, if their sender may reach it through us.
    fn pass_on(&mut self, run: Range<usize>, message: Message, table: &Table, shared: &Shared) {
        let joins_below = shared.capabilities.joins_below();
        for joined in self.slices[run].chunk_by(|one, next| one.arrival == next.arrival) {
            let arrival = self.inbox.arrival(joined[0].arrival);
            let first = self.inbox.bytes(&joined[0]);
            let bytes = joined.iter().map(Slice::length).sum();
            let count = joined.len() as u64;
            let (endpoint, bursts) = match shared.relay.pass(first, message, arrival.from, bytes) {
                Passage::To { endpoint, bursts } => (endpoint, bursts),
                Passage::Limited => {
                    shared.meter.drop(Reason::RelayLimited, count);
                    continue;
                }
                Passage::Unknown => {
                    let is_data = matches!(message, Message::Data { .. });
                    let reason = if is_data {
                        Reason::UnknownSession
                    } else {
                        Reason::HandshakeRefused
                    };
                    shared.meter.drop(reason, count);
                    continue;
                }
            };
            shared.meter.drop(Reason::Relayed, bytes as u64);
            for slice in joined {
                let datagram = self.inbox.bytes(slice);
                if !self.outbox.has_room(datagram.len()) {
                    shared.flushed(self.outbox.flush(&shared.socket), table);
                }
                self.outbox.free()[..datagram.len()].copy_from_slice(datagram);
                let joins = bursts && datagram.len() < joins_below;
                self.outbox
                    .push(datagram.len(), endpoint, arrival.mark, joins);
            }
        }
    }

    fn hand_over(&mut self, slice: &Slice, shared: &Shared) {
        let arrival = self.inbox.arrival(slice.arrival);
        shared.meter.drop(Reason::Sink, 1);
        (self.sink)(Datagram {
            bytes: self.inbox.bytes(slice),
            from: arrival.from,
            to: arrival.to,
            from_peer: shared.live.load().contains(&arrival.from),
        });
    }

    fn post(&mut self, message: &[u8], endpoint: Endpoint) {
        self.outbox.write(message, endpoint);
    }

    /// Sends what the batch asked for.
    fn answer(&mut self, table: &Table, shared: &Shared) {
        if self.outbox.is_empty() {
            return;
        }
        shared.flushed(self.outbox.flush(&shared.socket), table);
    }
}
