//! Datagrams and gossip that come in.

use std::net::{IpAddr, SocketAddr};
use std::time::{Duration, Instant};

use super::admission::Verdict;
use super::conversation::{Conversation, Rejected};
use super::event::GossipState;
use super::membership::Waiting;
use super::refusal::Refusal;
use super::{BootId, Core, Notice};
use crate::name::NodeName;
use crate::record::{RecordError, Unverified};
use crate::seal::DATAGRAM_MAX;
use crate::seal::message::{FLAG_LOG, HELLO_MIN, Head, Hello, Kind, Part, Sync, TokenReply};
use crate::wire::{plain, plain_socket};

/// After a HELLO of a peer we leave it this time before we say HELLO ourselves.
const ITS_TURN: Duration = Duration::from_secs(2);

impl Core {
    pub(super) fn datagram(
        &mut self,
        bytes: &[u8],
        from: SocketAddr,
        to: Option<IpAddr>,
        now: Instant,
    ) {
        let (from, to) = (plain_socket(from), to.map(plain));
        self.counters.received += 1;
        let Some((key, body)) = self.keyring.open(bytes) else {
            // The key id is one byte: one foreign key in 256 has ours.
            self.counters.undecryptable += 1;
            self.schedule.foreign |= self.anchors.addresses().any(|anchor| anchor == from);
            return self.notice(Notice::ForeignKey { from });
        };
        self.answering = Some((from, key));
        self.read(&body, bytes, from, to, now);
        self.answering = None;
    }

    fn read(
        &mut self,
        body: &[u8],
        bytes: &[u8],
        from: SocketAddr,
        to: Option<IpAddr>,
        now: Instant,
    ) {
        let Some((head, rest)) = Head::parse(body) else {
            self.counters.malformed += 1;
            return;
        };
        if head.boot == self.boot {
            self.counters.own += 1;
            return self
                .pending_hellos
                .came_back(head.counter, crate::seal::nonce(bytes), now);
        }
        let parsed = match head.kind {
            Kind::Probe => self.probe(&head, rest, bytes.len(), from, to, now),
            _ if bytes.len() > DATAGRAM_MAX => None,
            Kind::Relay => self.relay(&head, rest, bytes.len(), from, to, now),
            Kind::Hello if bytes.len() < HELLO_MIN => None,
            Kind::Hello => self.hello(&head, rest, from, to, now),
            Kind::Token => TokenReply::parse(rest).map(|reply| self.token(&reply, from, now)),
            Kind::Sync => Sync::parse(rest).map(|sync| self.sync(&head, &sync, from, to, now)),
        };
        if parsed.is_none() {
            self.counters.malformed += 1;
        }
    }

    /// `None`: malformed. Nothing behind the head is read before the token holds.
    fn hello(
        &mut self,
        head: &Head,
        rest: &[u8],
        from: SocketAddr,
        to: Option<IpAddr>,
        now: Instant,
    ) -> Option<()> {
        if !self.admits(head, from, to, now) {
            return Some(());
        }
        let hello = Hello::parse(rest)?;
        let record = match Unverified::parse(hello.record) {
            Ok(record) => record,
            Err(error) => {
                self.bad_record(error);
                return Some(());
            }
        };
        let (name, applicant) = (record.content().name.clone(), record.content().clone());
        let after_record = hello.record[record.raw().len()..].first_chunk();
        let waiting = Waiting {
            from,
            to,
            boot: head.boot,
            counter: head.counter,
            hash: hello.hash,
            log_hash: after_record
                .copied()
                .filter(|_| hello.flags & FLAG_LOG != 0),
        };
        let outcome = match self.expect_key(&record) {
            Ok(()) => self.learn(record, now),
            Err(refusal) => Err(refusal),
        };
        match outcome {
            // Our own record under another boot id: an earlier run of ours, or a copy of our storage.
            Ok(_) if name == self.settings.node => {}
            Ok(_) => self.greeted(&name, waiting, now),
            Err(Refusal::Record(_) | Refusal::Limited { .. } | Refusal::Hash { .. }) => {}
            Err(refusal) => {
                self.applied(&refusal, &applicant, from.ip(), now);
                let mut conversation = Conversation::answered(from, to, head.boot, now);
                self.refuse(&mut conversation, head.counter, &refusal, now);
            }
        }
        Some(())
    }

    /// Whether a message is read beyond its head. Who has not yet proved to receive at `from` is given a token to come back with.
    pub(super) fn admits(
        &mut self,
        head: &Head,
        from: SocketAddr,
        to: Option<IpAddr>,
        now: Instant,
    ) -> bool {
        match (self.admission).judge(from, head.boot, head.counter, &head.token, now) {
            Verdict::Pass => return true,
            Verdict::Token(token) => {
                self.counters.bad_token += u64::from(head.token != crate::seal::token::NONE);
                let reply = TokenReply {
                    echo: head.counter,
                    token,
                    observed: from,
                };
                let answer = self.head(Kind::Token, from, now);
                self.transmit(from, to, &reply.write(&answer));
                // A path may die in one direction alone, and nothing else tells it to the side that still hears the other. That
                // one has to call too, since its firewall may let in only who was called.
                if let Some(public_key) = self.membership.asked_from(from, head.boot, now) {
                    self.greet(&public_key, now);
                }
            }
            other => self.turned_away(other),
        }
        false
    }

    /// Counts a message of which no more than the head is read.
    pub(super) fn turned_away(&mut self, verdict: Verdict) {
        match verdict {
            Verdict::Pass => {}
            Verdict::Token(_) => self.counters.bad_token += 1,
            Verdict::Replayed => self.counters.replayed += 1,
            Verdict::Limited => self.counters.limited += 1,
        }
    }

    /// A HELLO of a known node: it is answered once the tunnel has it as a peer, so that the handshake which follows the
    /// answer is not lost.
    fn greeted(&mut self, name: &NodeName, waiting: Waiting, now: Instant) {
        self.book.heard(name, now);
        if self.membership.by_name(name).is_none() {
            self.book_changed = true;
        }
        self.follow_book(now);
        self.heard_run(name, waiting.boot, now);
        let Some(state) = self.membership.by_name_mut(name) else {
            return;
        };
        state.hears_us(waiting.from);
        // It is at it: asking it as well would only cross its handshake.
        state.next_try = state.next_try.max(now + ITS_TURN);
        if state.ready {
            let public_key = state.peer.public_key;
            self.answer(&public_key, waiting, now);
        } else {
            state.wait(waiting);
        }
    }

    /// Notes from which run a peer speaks. With a new one the session to come may have another preshared key.
    fn heard_run(&mut self, name: &NodeName, boot: BootId, now: Instant) {
        if let Some(state) = self.membership.by_name_mut(name) {
            state.set_boot(boot, now);
            self.book_changed |= state.wants_other_key(now);
        }
        self.follow_book(now);
    }

    /// The tunnel has the peer: its HELLOs can be answered, and its handshakes started.
    pub(super) fn peer_ready(&mut self, public_key: &[u8; 32], now: Instant) {
        let Some(state) = self.membership.peers.get_mut(public_key) else {
            return;
        };
        state.ready = true;
        for waiting in std::mem::take(&mut state.waiting) {
            self.answer(public_key, waiting, now);
        }
    }

    fn answer(&mut self, public_key: &[u8; 32], waiting: Waiting, now: Instant) {
        let own_key = self.own_key();
        let Some(state) = self.membership.peers.get_mut(public_key) else {
            return;
        };
        let flags = state.answering(waiting.from, own_key, now);
        let mut conversation = Conversation::answered(waiting.from, waiting.to, waiting.boot, now);
        conversation.name = Some(state.peer.name.clone());
        let (differs, flags) = match waiting.log_hash {
            Some(hash) => (
                !self.book.digest(true).hash.starts_with(&hash),
                flags | FLAG_LOG,
            ),
            None => (waiting.hash != self.book.digest(false).hash, flags),
        };
        self.begin(conversation, waiting.counter, differs, flags, now);
    }

    fn token(&mut self, reply: &TokenReply, from: SocketAddr, now: Instant) {
        let Some(pending_hello) = self.pending_hellos.answer(reply.echo, from, now) else {
            self.counters.unasked += 1;
            return;
        };
        self.pending_hellos.keep(from, reply.token, now);
        self.anchor_answered(from, now);
        if pending_hello.again {
            return;
        }
        match pending_hello.relay_to {
            None => self.pending_hello(from, true, now),
            Some(public_key) => self.ask_relay(&public_key, from, true, now),
        }
    }

    fn sync(
        &mut self,
        head: &Head,
        sync: &Sync<'_>,
        from: SocketAddr,
        to: Option<IpAddr>,
        now: Instant,
    ) {
        let called = self.pending_hellos.answer(sync.echo, from, now);
        let conversation = match called {
            Some(_) => Some(Conversation::called(from, to, head.boot, sync.echo, now)),
            None => self.conversations.take(sync.echo, from, head.boot, now),
        };
        let Some(mut conversation) = conversation else {
            self.counters.unasked += 1;
            return;
        };
        match conversation.accept(head.counter) {
            Ok(()) => {}
            Err(rejected) => {
                match rejected {
                    Rejected::Replayed => self.counters.replayed += 1,
                    Rejected::Limited => self.counters.limited += 1,
                }
                return self.conversations.put(conversation, now);
            }
        }
        if called.is_some() {
            self.anchor_answered(from, now);
        }
        for part in &sync.parts {
            if let Part::Own(raw) = part {
                conversation.name = self.introduced(raw, sync, head, from, now);
            }
        }
        self.converse(conversation, head, sync, now);
    }

    /// The other side of a conversation says who it is.
    fn introduced(
        &mut self,
        raw: &[u8],
        sync: &Sync<'_>,
        head: &Head,
        from: SocketAddr,
        now: Instant,
    ) -> Option<NodeName> {
        let record = match Unverified::parse(raw) {
            Ok(record) if record.raw().len() == raw.len() => record,
            Ok(_) => {
                self.bad_record(RecordError::Malformed("bytes follow it"));
                return None;
            }
            Err(error) => {
                self.bad_record(error);
                return None;
            }
        };
        let name = record.content().name.clone();
        let may_speak = self.expect_key(&record).is_ok();
        if !may_speak || self.learn(record, now).is_err() || name == self.settings.node {
            return None;
        }
        self.book.heard(&name, now);
        if self.membership.by_name(&name).is_none() {
            self.book_changed = true;
        }
        self.follow_book(now);
        self.heard_run(&name, head.boot, now);
        let own_key = self.own_key();
        let state = self.membership.by_name_mut(&name)?;
        state.answered_us(from, sync.flags, own_key, now);
        if self
            .book
            .get(&name)
            .is_some_and(|entry| entry.is_confirmed())
        {
            self.endpoints.observe(&name, sync.observed, now);
            self.republish(now);
        }
        Some(name)
    }

    pub(super) fn anchor_answered(&mut self, from: SocketAddr, now: Instant) {
        if !self.anchors.answered(from, now) {
            return;
        }
        self.schedule.foreign = false;
        if std::mem::take(&mut self.schedule.complained) {
            self.outputs
                .push_back(super::Output::Notice(Notice::AnchorAnswers {
                    address: from,
                }));
        }
    }

    pub(super) fn gossip_record(&mut self, bytes: &[u8], now: Instant) {
        match Unverified::parse(bytes) {
            Ok(record) if record.raw().len() == bytes.len() => drop(self.learn(record, now)),
            Ok(_) => self.bad_record(RecordError::Malformed("bytes follow it")),
            Err(error) => self.bad_record(error),
        }
    }

    /// A node that gossip doubts is asked at once; gossip itself never removes a peer.
    pub(super) fn gossip_state(&mut self, name: &NodeName, gossip: GossipState, now: Instant) {
        let Some(state) = self.membership.by_name_mut(name) else {
            return;
        };
        let doubted = gossip == GossipState::Suspect && state.gossip != GossipState::Suspect;
        state.gossip = gossip;
        if doubted {
            let public_key = state.peer.public_key;
            self.call_peer(&public_key, now);
        }
    }
}
