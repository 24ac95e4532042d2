//! The pure core: membership, endpoints and rendezvous, in the manner of quinn-proto.
//!
//! [`Core::handle`] takes an [`Input`] and the time; [`Core::poll_output`] yields what is to be done, in order;
//! [`Core::next_timeout`] says when [`Input::Timeout`] is due. There is no socket, file, clock or randomness in here: time is
//! an argument, nonces come from the seed given at construction. One seed and one history give one outcome.
//!
//! A message goes through `receive` (and `admission`, which asks for tokens; `probe` answers questions about the way), books are
//! compared in `conversation`, what is
//! learnt lands in `book`, `membership` turns that into peers of the tunnel, `handshake` decides who starts a session, and
//! `schedule` decides when to ask again.

mod address_conflict;
mod admission;
mod anchor;
mod applicant;
mod book;
mod conflict;
mod conversation;
mod current_key;
mod endpoint;
mod event;
mod facts;
mod handshake;
mod invitation;
mod keyring;
mod membership;
mod notice;
mod operator;
mod own_record;
mod packing;
mod pending_hello;
mod probe;
mod receive;
mod refusal;
mod relay;
mod relayed;
mod report;
mod roster;
mod rotation;
mod saved;
mod schedule;
mod source_port;
mod stopwatch;
#[cfg(test)]
pub(crate) mod testing;
mod token_bucket;
mod trust;
mod unreached;

use std::collections::{BTreeSet, VecDeque};
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::{Duration, Instant};

use rand_chacha::ChaCha20Rng;
use rand_core::{Rng, SeedableRng};

pub use crate::anchor::Anchor;
pub use applicant::Applicant;
pub use conflict::Conflict;
pub use event::{GossipState, Input, Output, Peer, PeerChange, Session, Settings};
pub use notice::Notice;
pub use refusal::{NAMES_MAX, Refusal};
pub use report::{AnchorReport, AnchorState, Counters, Enforcement, Member, Report};
pub use roster::Roster;
pub use rotation::Rotation;
pub use saved::{Damaged, EarlierKey, KeyHistory, LoggedStatement, Saved, SavedMember};
pub use trust::Holder;
pub use unreached::{Unreached, Why};

use admission::Admission;
use anchor::Anchors;
use applicant::Applicants;
use book::{Book, Offered};
use conversation::Conversations;
use current_key::KeyState;
use endpoint::{Change, Endpoints};
use keyring::Keyring;
use membership::Membership;
use operator::Enforced;
use own_record::{JUMP_INTERVAL, JUMPS, past};
use pending_hello::PendingHellos;
use schedule::Schedule;
use source_port::SourcePort;
use token_bucket::Bucket;
use trust::{Authorities, Taken, Trust};

use crate::identity::{Identity, fingerprint};
use crate::key::OverlayKey;
use crate::record::{
    Content, Datastore, Endpoint, EndpointKind, Record, RecordError, Unverified, tail,
};
use crate::seal::Nonce;
use crate::seal::message::{Head, Kind};

/// Random at each start: tells a node's runs apart, and its own messages from others'.
pub type BootId = [u8; 8];

/// The state machine of one node.
pub struct Core {
    settings: Settings,
    identity: Identity,
    keyring: Keyring,
    /// When those are parted from who were given no new overlay key.
    part_at: Option<Instant>,
    keys: KeyState,
    enforced: Enforced,
    /// From where the message came that is being read, and the number of the key that it was under.
    answering: Option<(SocketAddr, u8)>,
    rng: ChaCha20Rng,
    boot: BootId,
    counter: u64,
    settled: bool,
    /// What this node has of the cluster's datastore, as one of several masters.
    datastore: Datastore,
    /// When that was last founded anew, seconds since 1970; 0 for never.
    refounded: u64,
    server_settings: Vec<u8>,
    book: Book,
    /// The book has changed since the peers were brought in line with it.
    book_changed: bool,
    membership: Membership,
    endpoints: Endpoints,
    anchors: Anchors,
    pending_hellos: PendingHellos,
    admission: Admission,
    conversations: Conversations,
    schedule: Schedule,
    source_port: SourcePort,
    jumps: Bucket,
    outputs: VecDeque<Output>,
    counters: Counters,
    /// Notices that were said, by code and the known name that they are about.
    noticed: BTreeSet<(&'static str, String)>,
    /// Who was refused lately, and could be accepted.
    applicants: Applicants,
    /// When our addresses last changed.
    moved: Instant,
    /// When the way out is tried next, while nobody is heard.
    way_out_at: Option<Instant>,
    /// Time of the last input.
    now: Instant,
}

impl Core {
    /// A core that starts now. `boot` and `seed` are fresh OS randomness; `saved` is what the last run left.
    ///
    /// Its first outputs save the raised start counter, tell the `attempt` of our own addresses, and list the known peers.
    pub fn new(
        settings: Settings,
        identity: Identity,
        saved: Saved,
        boot: BootId,
        seed: [u8; 32],
        now: Instant,
    ) -> Self {
        let mut rng = ChaCha20Rng::from_seed(seed);
        let mut secret = [0; 32];
        rng.fill_bytes(&mut secret);
        let sequence = past(saved.starts, settings.restored, &mut rng);
        let content = Content {
            attempt: saved.attempt,
            flags: address_conflict::flags(&settings, saved.settled, Datastore::default()),
            name: settings.node.clone(),
            sequence,
            endpoints: Vec::new(),
            key_ids: [settings.keys.key_id; 2],
            mtu: settings.mtu,
            identity: identity.public(),
            wireguard: identity.wireguard_public(),
            tail: tail(settings.restored, 0),
        };
        let own = Record::sign(content, &settings.cluster, &identity);
        let membership = Membership::new(&saved.members, &settings.prefixes);
        let authorities =
            Authorities::new(settings.operator, settings.masters.clone(), saved.masters);
        let trust = Trust::new(authorities, saved.log, saved.statements);
        let mut core = Self {
            keyring: Keyring::new(settings.keys.clone()),
            part_at: None,
            keys: KeyState::default(),
            enforced: Enforced::default(),
            answering: None,
            rng,
            boot,
            counter: 0,
            settled: saved.settled,
            datastore: Datastore::default(),
            refounded: 0,
            server_settings: Vec::new(),
            book: Book::new(settings.prefixes.clone(), own, saved.members, trust, now),
            book_changed: true,
            membership,
            endpoints: Endpoints::new(
                settings.port,
                settings.prefixes.clone(),
                &settings.endpoints,
            ),
            anchors: Anchors::new(&settings.anchors),
            pending_hellos: PendingHellos::default(),
            admission: Admission::new(secret, now),
            conversations: Conversations::default(),
            schedule: Schedule::new(now),
            source_port: SourcePort::default(),
            jumps: Bucket::new(JUMPS, JUMP_INTERVAL, now),
            outputs: VecDeque::from([Output::Save, Output::Attempt(saved.attempt)]),
            counters: Counters::default(),
            noticed: BTreeSet::new(),
            applicants: Applicants::default(),
            moved: now,
            way_out_at: None,
            now,
            settings,
            identity,
        };
        core.resume_statements();
        core.resume_keys(saved.key_history, saved.earlier_keys, now);
        core.run(now);
        core
    }

    /// Takes something that happened at `now`.
    pub fn handle(&mut self, input: Input<'_>, now: Instant) {
        match input {
            Input::Datagram { bytes, from, to } => self.datagram(bytes, from, to, now),
            Input::ForeignKey { from } => self.foreign_key(from),
            Input::Invited {
                bytes,
                from,
                to,
                clock,
            } => self.invited(bytes, from, to, clock, now),
            Input::Statement(raw) => {
                if let Some((_, Taken::New)) = self.take_statement(raw, None) {
                    self.schedule.tell_everyone();
                }
            }
            Input::GossipRecord(bytes) => self.gossip_record(bytes, now),
            Input::GossipState(name, state) => self.gossip_state(&name, state, now),
            Input::PeerReady(public_key) => self.peer_ready(&public_key, now),
            Input::Addresses(addresses) => self.set_addresses(addresses, now),
            Input::Opened(addresses) => {
                if self.endpoints.set_opened(addresses) {
                    self.republish(now);
                }
            }
            Input::Port(port) => self.set_port(port, now),
            Input::Anchors(answers) => self.set_anchors(answers, now),
            Input::Sessions(sessions) => self.set_sessions(&sessions, now),
            Input::K3sStarted => self.settle(now),
            Input::Datastore {
                datastore,
                refounded,
                server_settings,
            } => {
                (self.datastore, self.refounded) = (datastore, refounded);
                self.server_settings = server_settings;
                self.republish(now);
            }
            Input::Timeout => {}
        }
        self.run(now);
    }

    /// The next thing to do; `None`: nothing before the next input.
    pub fn poll_output(&mut self) -> Option<Output> {
        self.outputs.pop_front()
    }

    /// What is to be on disk now.
    pub fn saved(&self, now: Instant) -> Saved {
        let mut members = self.book.saved(now);
        members.sort_by_cached_key(|member| !self.membership.is_holder(member.record.name()));
        let own = self.book.own().content();
        Saved {
            starts: own.sequence.start,
            attempt: own.attempt,
            settled: self.settled,
            members,
            statements: self.book.trust().legacy_statements().cloned().collect(),
            log: self.book.trust().logged(),
            masters: self.book.trust().authorities().pins(),
            key_history: self.keys.history.clone(),
            earlier_keys: (self.keyring.earlier(now))
                .map(|(key, left)| EarlierKey { key, left })
                .collect(),
            written: 0,
        }
    }

    /// The overlay key that is in force.
    pub fn overlay_key(&self) -> &OverlayKey {
        self.keyring.newest().overlay()
    }

    /// The numbers on the wire of all overlay keys that hold.
    pub fn key_ids(&self) -> Vec<u8> {
        self.keyring.ids().collect()
    }

    /// Gossip's keys: what it speaks under comes first.
    pub fn gossip_keys(&self) -> Vec<[u8; 32]> {
        self.keyring.gossip()
    }

    /// Our own record, as gossip spreads it.
    pub fn own_record(&self) -> &Record {
        self.book.own()
    }

    /// Who is known, for the checks that gossip makes beside us.
    pub fn roster(&self) -> Arc<Roster> {
        self.book.roster()
    }

    /// Peers whose session can carry packets: those that gossip joins.
    pub fn live_peers(&self) -> Vec<Peer> {
        self.membership
            .live(self.now)
            .map(|state| state.peer.clone())
            .collect()
    }

    fn set_addresses(&mut self, addresses: Vec<IpAddr>, now: Instant) {
        let change = self.endpoints.set_interface(addresses);
        if change == Change::Nothing {
            return;
        }
        (self.moved, self.way_out_at) = (now, None);
        if change == Change::Moved {
            self.membership
                .peers
                .values_mut()
                .for_each(|state| state.doubt(now));
        }
        self.pending_hellos.forget_mine();
        self.republish(now);
        self.schedule.call_everyone();
    }

    /// An anchor's name may lead to this machine itself: Debian has its own name at 127.0.1.1, and blockers answer so.
    fn set_anchors(&mut self, mut answers: Vec<(Anchor, Vec<SocketAddr>)>, now: Instant) {
        for (_, addresses) in &mut answers {
            addresses.retain(|address| self.endpoints.is_usable(*address));
        }
        if self.anchors.resolved(answers) {
            self.schedule.call_anchors(now);
        }
    }

    /// From here on our addresses stay.
    fn settle(&mut self, now: Instant) {
        if !self.settled {
            self.settled = true;
            self.outputs.push_back(Output::Save);
            self.republish(now);
        }
    }

    /// Takes in a record from whatever source; the result tells a caller who knows its sender what to do further.
    fn learn(&mut self, offered: Unverified<'_>, now: Instant) -> Result<Offered, Refusal> {
        let public_key = offered.content().wireguard;
        let outcome = match self.is_strange(offered.content()) {
            false => self.book.offer(offered, now),
            true => {
                let name = offered.content().name.clone();
                Err(Refusal::EarlierKey { name })
            }
        };
        match &outcome {
            Ok(Offered::Known) => {}
            Ok(Offered::New) => self.took_record(),
            Ok(Offered::Newer { left }) => {
                self.took_record();
                self.follow(&public_key, left, now);
            }
            Ok(Offered::OwnAhead { sequence, restored }) => {
                self.doubt_own(*restored, now);
                if self.jumps.take(now) {
                    self.jump(*sequence);
                }
            }
            Ok(Offered::Moved) => self.notice(Notice::Moved),
            Err(refusal) => self.refused(refusal),
        }
        outcome
    }

    /// A peer says where it is now, and has left these endpoints.
    fn follow(&mut self, public_key: &[u8; 32], left: &[Endpoint], now: Instant) {
        let Some(state) = self.membership.peers.get_mut(public_key) else {
            return;
        };
        let has_left = |own: bool| {
            let of_kind = |it: &&Endpoint| (it.kind != EndpointKind::Observed) == own;
            let mut left = left.iter().filter(of_kind);
            left.any(|it| state.endpoint == Some(it.address))
        };
        // It may wait for us to speak first, behind a router that lets no stranger in; or we may be.
        if has_left(true) {
            state.doubt(now);
        } else if has_left(false) {
            // What others see of a home comes and goes with them: only a call tells whether it moved. The call also opens our
            // own router to what comes from there.
            self.call_peer(public_key, now);
        } else if state.wants_way(now) {
            state.next_try = now;
        }
    }

    fn took_record(&mut self) {
        self.counters.records += 1;
        self.book_changed = true;
    }

    fn refused(&mut self, refusal: &Refusal) {
        if let Refusal::Record(error) = refusal {
            return self.bad_record(*error);
        }
        self.counters.records_refused += 1;
        self.notice(match refusal.clone() {
            Refusal::Identity {
                name,
                pinned,
                presented,
            } => Notice::IdentityRefused {
                name,
                pinned: fingerprint(&pinned),
                presented: fingerprint(&presented),
            },
            Refusal::NameTaken { presented } => Notice::NameTaken {
                presented: fingerprint(&presented),
            },
            Refusal::Copy { name } => Notice::Copy { name },
            Refusal::TunnelKey { name, holder } => Notice::TunnelKeyRefused { name, holder },
            Refusal::Full { name } => Notice::BookFull { name },
            // Those who ask are named with their address; what others tell of them is old.
            Refusal::Revoked { .. } | Refusal::Closed { .. } => return,
            Refusal::Forgotten { .. } | Refusal::EarlierKey { .. } => return,
            Refusal::Record(_) | Refusal::Limited { .. } | Refusal::Hash { .. } => return,
        });
    }

    fn bad_record(&mut self, error: RecordError) {
        self.counters.records_bad += 1;
        self.notice(Notice::BadRecord { error });
    }

    /// Brings peers, hosts and our own address in line with the book.
    fn follow_book(&mut self, now: Instant) {
        self.merge_statements();
        self.drop_unaccepted(now);
        if !std::mem::take(&mut self.book_changed) {
            return;
        }
        self.follow_rotation(now);
        if self.book.own().membership_hash() != self.book.trust().view().hash() {
            self.republish(now);
        }
        self.compare_addressing();
        self.avoid_collision();
        let master = self.settings.first_master();
        let changes = (self.membership).reconcile(&self.book, master, &self.keyring, now);
        self.outputs.extend(changes);
        self.outputs.push_back(Output::Roster);
        self.schedule.save_soon(now);
        self.schedule.spread_soon(&self.book.digest(true).hash, now);
        self.book_changed = false;
    }

    fn foreign_key(&mut self, from: SocketAddr) {
        let from = crate::wire::plain_socket(from);
        self.counters.foreign_key += 1;
        self.schedule.foreign |= self.anchors.addresses().any(|anchor| anchor == from);
        self.notice(Notice::ForeignKey { from });
    }

    /// Says a thing once. What tells one notice from another is never for a stranger or a liar to choose: else it could fill
    /// the log, or this memory.
    fn notice(&mut self, notice: Notice) {
        let about = match &notice {
            Notice::IdentityRefused { name, .. }
            | Notice::AddressConflict { name, .. }
            | Notice::AddressingDiffers { name, .. }
            | Notice::Returned { name, .. } => name.as_str(),
            Notice::TunnelKeyRefused { holder, .. } => holder.as_str(),
            Notice::AddressMoved { .. }
            | Notice::Settled { .. }
            | Notice::LetIn
            | Notice::KeyReplaced => {
                return self.outputs.push_back(Output::Notice(notice));
            }
            _ => "",
        };
        if self.noticed.insert((notice.code(), about.to_owned())) {
            self.outputs.push_back(Output::Notice(notice));
        }
    }

    /// Whether a call to `address` from outside would come here; one of ours need not, since few routers lead back in.
    fn leads_here(&self, address: SocketAddr) -> bool {
        self.pending_hellos.is_mine(address, self.now) || self.endpoints.leads_here(address)
    }

    /// Whether others are to look for the mesh here.
    fn is_anchor(&self) -> bool {
        (self.anchors.addresses()).any(|address| self.leads_here(address))
    }

    /// Our WireGuard key.
    fn own_key(&self) -> [u8; 32] {
        self.book.own().content().wireguard
    }

    fn head(&mut self, kind: Kind, to: SocketAddr, now: Instant) -> Head {
        self.counter += 1;
        Head {
            kind,
            boot: self.boot,
            counter: self.counter,
            token: self.pending_hellos.token(to, now),
        }
    }

    fn transmit(&mut self, to: SocketAddr, from: Option<IpAddr>, body: &[u8]) -> Nonce {
        self.transmit_under(self.keys_for(to)[0], to, from, body)
    }

    /// Sends it under the overlay key of this number.
    fn transmit_under(
        &mut self,
        key: u8,
        to: SocketAddr,
        from: Option<IpAddr>,
        body: &[u8],
    ) -> Nonce {
        let (nonce, bytes) = self.sealed(body, key);
        self.outputs.push_back(Output::Transmit { to, from, bytes });
        nonce
    }

    /// A datagram under the overlay key of this number.
    fn sealed(&mut self, body: &[u8], key: u8) -> (Nonce, Vec<u8>) {
        let mut nonce = [0; 24];
        self.rng.fill_bytes(&mut nonce);
        self.counters.sent += 1;
        (nonce, self.keyring.seal(key).seal(body, nonce))
    }

    /// 85 to 115 % of `time`, so that nodes do not march in step.
    fn jitter(&mut self, time: Duration) -> Duration {
        time * (85 + self.rng.next_u32() % 31) / 100
    }
}
