//! Handles incoming datagrams and gossip events.

use std::net::{IpAddr, SocketAddr};
use std::time::{Duration, Instant};

use super::anti_entropy::{Exchange, Rejected};
use super::event::GossipState;
use super::peer_state::DeferredHello;
use super::peer_store::RecordOutcome;
use super::refusal::Refusal;
use super::unauthenticated_limits::Verdict;
use super::{BootId, Core, Notice};
use crate::record::{Content, RecordError, Unverified};
use crate::seal::DATAGRAM_MAX;
use crate::seal::message::{
    FLAG_LOG, FLAG_REFUSED, FLAG_SUCCESSOR_LIVE, HELLO_MIN, Header, Hello, Kind, Part, Sync,
    TokenReply,
};
use crate::wire::{canonical, canonical_socket};
use hepto_base::name::NodeName;

/// Delay of our own HELLO after we receive one from the peer.
const HELLO_HOLDOFF: Duration = Duration::from_secs(2);

impl Core {
    pub(super) fn on_datagram(
        &mut self,
        bytes: &[u8],
        from: SocketAddr,
        to: Option<IpAddr>,
        now: Instant,
    ) {
        let from = canonical_socket(from);
        let to = to.map(canonical);
        self.counters.received += 1;
        let Some((key, body)) = self.keyring.open(bytes) else {
            // The key ID is one byte, so one foreign key in 256 shares ours.
            self.counters.undecryptable += 1;
            self.schedule.anchor_has_foreign_key |=
                self.anchors.addresses().any(|anchor| anchor == from);
            return self.notice(Notice::ForeignKey { from });
        };
        self.current_request = Some((from, key));
        self.dispatch(&body, bytes, from, to, now);
        self.current_request = None;
    }

    fn dispatch(
        &mut self,
        body: &[u8],
        bytes: &[u8],
        from: SocketAddr,
        to: Option<IpAddr>,
        now: Instant,
    ) {
        let Some((header, rest)) = Header::parse(body) else {
            self.counters.malformed += 1;
            return;
        };
        if header.boot == self.boot {
            self.counters.own += 1;
            return self
                .pending_hellos
                .on_hairpin(header.counter, crate::seal::nonce(bytes), now);
        }
        let parsed = match header.kind {
            Kind::Probe => self.on_probe(&header, rest, bytes.len(), from, to, now),
            _ if bytes.len() > DATAGRAM_MAX => None,
            Kind::Relay => self.on_relay(&header, rest, bytes.len(), from, to, now),
            Kind::Hello if bytes.len() < HELLO_MIN => None,
            Kind::Hello => self.on_hello(&header, rest, from, to, now),
            Kind::Token => TokenReply::parse(rest).map(|reply| self.on_token(&reply, from, now)),
            Kind::Sync => Sync::parse(rest).map(|sync| self.on_sync(&header, &sync, from, to, now)),
        };
        if parsed.is_none() {
            self.counters.malformed += 1;
        }
    }

    /// Handles a HELLO. Returns `None` if it is malformed. The payload is parsed only if the token
    /// is valid.
    fn on_hello(
        &mut self,
        header: &Header,
        rest: &[u8],
        from: SocketAddr,
        to: Option<IpAddr>,
        now: Instant,
    ) -> Option<()> {
        if !self.admit(header, from, to, now) {
            return Some(());
        }
        let hello = Hello::parse(rest)?;
        let record = match Unverified::parse(hello.record) {
            Ok(record) => record,
            Err(error) => {
                self.report_bad_record(error);
                return Some(());
            }
        };
        let name = record.content().name.clone();
        let applicant = record.content().clone();
        let after_record = hello.record[record.raw().len()..].first_chunk();
        let deferred = DeferredHello {
            from,
            to,
            boot: header.boot,
            counter: header.counter,
            hash: hello.hash,
            log_hash: if hello.flags & FLAG_LOG != 0 {
                after_record.copied()
            } else {
                None
            },
        };
        let outcome = match self.check_key(&record) {
            Ok(()) => self.offer_record(record, now),
            Err(refusal) => Err(refusal),
        };
        match outcome {
            Ok(RecordOutcome::Moved { .. }) => self.on_other_generation(&applicant, deferred, now),
            Ok(_) if self.store.is_superseded(&applicant) => {
                self.on_other_generation(&applicant, deferred, now)
            }
            // Our own record under another boot id: an earlier run of ours, or a copy of our
            // storage.
            Ok(_) if name == self.settings.node => {}
            Ok(_) => self.on_member_hello(&name, deferred, now),
            Err(Refusal::Record(_) | Refusal::Limited { .. } | Refusal::Hash { .. }) => {}
            Err(refusal) => {
                self.record_applicant(&refusal, &applicant, from.ip(), now);
                let mut exchange = Exchange::inbound(from, to, header.boot, now);
                self.send_refusal(&mut exchange, header.counter, &refusal, now);
            }
        }
        Some(())
    }

    /// Responds to a HELLO from a superseded machine, or from our successor. No session follows,
    /// but a sync does, so that the loser's last statements are not lost.
    fn on_other_generation(&mut self, sender: &Content, hello: DeferredHello, now: Instant) {
        let successor = self.membership.by_name(&sender.name);
        let is_self = sender.name == self.settings.node && self.store.is_superseded(sender);
        let mut flags = FLAG_REFUSED | hello.log_hash.map_or(0, |_| FLAG_LOG);
        if is_self || successor.is_some_and(|state| state.is_live(now)) {
            flags |= FLAG_SUCCESSOR_LIVE;
        }
        let mut exchange = Exchange::inbound(hello.from, hello.to, hello.boot, now);
        exchange.name = Some(sender.name.clone());
        self.start_exchange(exchange, hello.counter, true, flags, now);
    }

    /// Whether the payload may be parsed. A sender that has not validated `from` gets a token to
    /// retry with.
    pub(super) fn admit(
        &mut self,
        header: &Header,
        from: SocketAddr,
        to: Option<IpAddr>,
        now: Instant,
    ) -> bool {
        match self
            .admission
            .check(from, header.boot, header.counter, &header.token, now)
        {
            Verdict::Pass => return true,
            Verdict::Token(token) => {
                self.counters.bad_token += u64::from(header.token != crate::seal::token::NONE);
                let reply = TokenReply {
                    echo: header.counter,
                    token,
                    observed: from,
                };
                let response_header = self.next_header(Kind::Token, from, now);
                self.transmit(from, to, &reply.write(&response_header));
                // A path can fail in one direction only, and this is the only signal to the side
                // that still receives. That side must send too, because its firewall may accept
                // only replies.
                if let Some(public_key) =
                    self.membership
                        .on_hello_without_token(from, header.boot, now)
                {
                    self.send_hellos(&public_key, now);
                }
            }
            other => self.count_dropped(other),
        }
        false
    }

    /// Counts a message that was dropped after its header.
    pub(super) fn count_dropped(&mut self, verdict: Verdict) {
        match verdict {
            Verdict::Pass => {}
            Verdict::Token(_) => self.counters.bad_token += 1,
            Verdict::Replayed => self.counters.replayed += 1,
            Verdict::Limited => self.counters.limited += 1,
        }
    }

    /// Handles a HELLO from a known node. The response waits until the tunnel has the peer, so that
    /// the handshake that follows is not lost.
    fn on_member_hello(&mut self, name: &NodeName, deferred: DeferredHello, now: Instant) {
        self.store.mark_seen(name, now);
        if self.membership.by_name(name).is_none() {
            self.store_changed = true;
        }
        self.reconcile_store(now);
        self.record_boot(name, deferred.boot, now);
        let Some(state) = self.membership.by_name_mut(name) else {
            return;
        };
        state.on_hello_with_token(deferred.from);
        // The peer is already connecting. Our own HELLO would only collide with its handshake.
        state.next_retry = state.next_retry.max(now + HELLO_HOLDOFF);
        if state.ready {
            let public_key = state.peer.public_key;
            self.respond_to_hello(&public_key, deferred, now);
        } else {
            state.defer_hello(deferred);
        }
    }

    /// Records a peer's boot ID. After a restart, the next session may use another preshared key.
    fn record_boot(&mut self, name: &NodeName, boot: BootId, now: Instant) {
        if let Some(state) = self.membership.by_name_mut(name) {
            state.set_boot(boot, now);
            self.store_changed |= state.needs_new_key(now);
        }
        self.reconcile_store(now);
    }

    /// Marks the peer as added to the tunnel, and responds to its deferred HELLOs.
    pub(super) fn on_peer_ready(&mut self, public_key: &[u8; 32], now: Instant) {
        let Some(state) = self.membership.peers.get_mut(public_key) else {
            return;
        };
        state.ready = true;
        for deferred in std::mem::take(&mut state.deferred_hellos) {
            self.respond_to_hello(public_key, deferred, now);
        }
    }

    fn respond_to_hello(&mut self, public_key: &[u8; 32], deferred: DeferredHello, now: Instant) {
        let own_key = self.own_key();
        let Some(state) = self.membership.peers.get_mut(public_key) else {
            return;
        };
        let flags = state.on_hello(deferred.from, own_key, now);
        let mut exchange = Exchange::inbound(deferred.from, deferred.to, deferred.boot, now);
        exchange.name = Some(state.peer.name.clone());
        let (differs, flags) = match deferred.log_hash {
            Some(hash) => (
                !self.store.digest(true).hash.starts_with(&hash),
                flags | FLAG_LOG,
            ),
            None => (deferred.hash != self.store.digest(false).hash, flags),
        };
        self.start_exchange(exchange, deferred.counter, differs, flags, now);
    }

    fn on_token(&mut self, reply: &TokenReply, from: SocketAddr, now: Instant) {
        let Some(request) = self.pending_hellos.take(reply.echo, from, now) else {
            self.counters.unsolicited += 1;
            return;
        };
        self.pending_hellos.store_token(from, reply.token, now);
        self.on_anchor_response(from, now);
        if request.is_retry {
            return;
        }
        match request.relay_to {
            None => self.send_hello(from, true, now),
            Some(public_key) => self.request_relay(&public_key, from, true, now),
        }
    }

    fn on_sync(
        &mut self,
        header: &Header,
        sync: &Sync<'_>,
        from: SocketAddr,
        to: Option<IpAddr>,
        now: Instant,
    ) {
        let request = self.pending_hellos.take(sync.echo, from, now);
        let exchange = match request {
            Some(_) => Some(Exchange::outbound(from, to, header.boot, sync.echo, now)),
            None => self.exchanges.take(sync.echo, from, header.boot, now),
        };
        let Some(mut exchange) = exchange else {
            self.counters.unsolicited += 1;
            return;
        };
        match exchange.accept(header.counter) {
            Ok(()) => {}
            Err(rejected) => {
                match rejected {
                    Rejected::Replayed => self.counters.replayed += 1,
                    Rejected::Limited => self.counters.limited += 1,
                }
                return self.exchanges.put(exchange, now);
            }
        }
        if request.is_some() {
            self.on_anchor_response(from, now);
        }
        if sync.flags & FLAG_SUCCESSOR_LIVE != 0 {
            self.on_successor_live(now);
        }
        for part in &sync.parts {
            if let Part::Own(raw) = part {
                exchange.name = self.on_sender_record(raw, sync, header, from, now);
            }
        }
        self.continue_exchange(exchange, header, sync, now);
    }

    /// Handles the sender's own record in a SYNC. Returns its name if the record is accepted.
    fn on_sender_record(
        &mut self,
        raw: &[u8],
        sync: &Sync<'_>,
        header: &Header,
        from: SocketAddr,
        now: Instant,
    ) -> Option<NodeName> {
        let record = match Unverified::parse(raw) {
            Ok(record) if record.raw().len() == raw.len() => record,
            Ok(_) => {
                self.report_bad_record(RecordError::Malformed("it has trailing bytes"));
                return None;
            }
            Err(error) => {
                self.report_bad_record(error);
                return None;
            }
        };
        let name = record.content().name.clone();
        let is_allowed =
            self.check_key(&record).is_ok() && !self.store.is_superseded(record.content());
        if !is_allowed || self.offer_record(record, now).is_err() || name == self.settings.node {
            return None;
        }
        self.store.mark_seen(&name, now);
        if self.membership.by_name(&name).is_none() {
            self.store_changed = true;
        }
        self.reconcile_store(now);
        self.record_boot(&name, header.boot, now);
        let own_key = self.own_key();
        let state = self.membership.by_name_mut(&name)?;
        state.on_hello_response(from, sync.flags, own_key, now);
        if let Some(entry) = self.store.get(&name).filter(|entry| entry.is_confirmed()) {
            if self.runs_without_anchor(now) {
                self.endpoints
                    .infer_public_ip(entry.record.content(), sync.observed);
            }
            self.endpoints.observe(&name, sync.observed, now);
            self.republish(now);
        }
        Some(name)
    }

    pub(super) fn on_anchor_response(&mut self, from: SocketAddr, now: Instant) {
        if !self.anchors.on_response(from, now) {
            return;
        }
        self.schedule.anchor_has_foreign_key = false;
        if std::mem::take(&mut self.schedule.anchors_reported) {
            self.outputs
                .push_back(super::Output::Effect(super::Effect::Notice(
                    Notice::AnchorResponsive { address: from },
                )));
        }
    }

    pub(super) fn on_gossip_record(&mut self, bytes: &[u8], now: Instant) {
        match Unverified::parse(bytes) {
            Ok(record) if record.raw().len() == bytes.len() => drop(self.offer_record(record, now)),
            Ok(_) => self.report_bad_record(RecordError::Malformed("it has trailing bytes")),
            Err(error) => self.report_bad_record(error),
        }
    }

    /// Contacts a node immediately when gossip suspects it. Gossip itself never removes a peer.
    pub(super) fn on_gossip_state(&mut self, name: &NodeName, gossip: GossipState, now: Instant) {
        if self.store.get(name).is_none() {
            return;
        }
        let previous = self.membership.gossip.insert(name.clone(), gossip);
        let became_suspect = gossip == GossipState::Suspect && previous != Some(gossip);
        if became_suspect && let Some(state) = self.membership.by_name(name) {
            let public_key = state.peer.public_key;
            self.connect_peer(&public_key, now);
        }
    }
}
