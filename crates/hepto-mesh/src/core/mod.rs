//! The sans-I/O core: membership, endpoints and rendezvous, in the style of quinn-proto.
//!
//! [`Core::handle`] takes an [`Input`] and the time. [`Core::poll_output`] yields the resulting
//! actions in order, and [`Core::next_timeout`] returns the deadline for [`Input::Timeout`]. The
//! core has no socket, file, clock or randomness: time is an argument, and nonces come from the
//! seed given at construction. The same seed and inputs always give the same outputs.
//!
//! A message passes through `receive` and `unauthenticated_limits`, which requires a token. `path_probe_responder` responds to
//! path probes, and `anti_entropy` synchronizes peer stores. New records go into `peer_store`, and
//! `membership` turns them into tunnel peers. `handshake` decides which side initiates a session,
//! and `timers` decides when to retry.

mod address_conflict;
mod anchor;
mod anti_entropy;
mod applicant;
mod cluster_size;
mod conflict;
mod current_key;
mod endpoint;
mod event;
mod facts;
mod fallback_port;
mod handshake;
mod hole_punching;
mod invitation;
mod keyring;
mod lost_anchor;
mod membership;
mod new_keys;
mod notice;
mod offline_timeout;
mod operator;
mod own_generation;
mod own_record;
mod path_probe_responder;
mod peer_state;
mod peer_store;
mod peer_store_format;
mod pending_hello;
mod receive;
mod records;
mod refusal;
mod relay;
mod relay_state;
mod report;
mod roster;
mod rotation;
mod source_limit;
mod stopwatch;
mod succession;
mod sync_batch;
#[cfg(test)]
pub(crate) mod testing;
mod timers;
mod trust;
mod unauthenticated_limits;
mod unreachable;

use std::collections::{BTreeSet, VecDeque};
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::{Duration, Instant};

use hepto_base::{Timestamp, TokenBucket};
use hepto_diagnostic::Code;
use rand_chacha::ChaCha20Rng;
use rand_core::{Rng, SeedableRng};

pub use crate::anchor::Anchor;
pub use applicant::Applicant;
pub use cluster_size::MAX_NODES;
pub use conflict::Conflict;
pub use event::{Effect, GossipState, Input, Output, Peer, PeerChange, Session, Settings, Update};
pub use notice::Notice;
pub use peer_store_format::{
    CorruptState, EarlierKey, KeyHistory, LoggedStatement, Saved, SavedMember,
};
pub use refusal::Refusal;
pub use report::{AnchorReport, AnchorState, Counters, Enforcement, Member, Report};
pub use roster::Roster;
pub use rotation::Rotation;
pub use succession::{KnownMaster, Succession};
pub use trust::Holder;
pub use unreachable::{Unreachable, UnreachableReason};

use anchor::Anchors;
use anti_entropy::Exchanges;
use applicant::Applicants;
use current_key::KeyState;
use endpoint::{Change, Endpoints};
use fallback_port::SourcePort;
use keyring::Keyring;
use membership::Membership;
use operator::Enforced;
use own_generation::{GenerationState, TENTATIVE_PERIOD};
use own_record::{SEQUENCE_ADVANCE_BURST, SEQUENCE_ADVANCE_INTERVAL, sequence_after};
use peer_store::PeerStore;
use pending_hello::PendingHellos;
use timers::Schedule;
use trust::{Authorities, StatementOutcome, Trust};
use unauthenticated_limits::Admission;

use crate::generation;
use crate::identity::Identity;
use crate::key_derivation::OverlayKey;
use crate::record::{Content, Datastore, Record, tail};
use crate::seal::Nonce;
use crate::seal::message::{Header, Kind};

/// Random ID chosen at each start. Distinguishes a node's runs, and its own messages from others'.
pub type BootId = [u8; 8];

/// The state machine of one node.
pub struct Core {
    settings: Settings,
    identity: Identity,
    keyring: Keyring,
    /// Deadline for dropping peers that did not get the rotated key.
    drop_unkeyed_at: Option<Instant>,
    keys: KeyState,
    enforced: Enforced,
    generation: GenerationState,
    /// Source address and key ID of the message being handled.
    current_request: Option<(SocketAddr, u8)>,
    rng: ChaCha20Rng,
    boot: BootId,
    counter: u64,
    settled: bool,
    /// This node's etcd state, if it is one of several masters.
    datastore: Datastore,
    /// Time of the last etcd cluster reset; the epoch if there was none.
    reset_at: Timestamp,
    server_settings: Vec<u8>,
    store: PeerStore,
    /// Whether the store has changed since the peers were last reconciled with it.
    store_changed: bool,
    membership: Membership,
    endpoints: Endpoints,
    anchors: Anchors,
    pending_hellos: PendingHellos,
    admission: Admission,
    exchanges: Exchanges,
    schedule: Schedule,
    source_port: SourcePort,
    sequence_advances: TokenBucket,
    outputs: VecDeque<Output>,
    counters: Counters,
    /// Notices already emitted, by code and by the known name that they concern.
    reported_notices: BTreeSet<(Code, String)>,
    /// Recently refused nodes that could be accepted.
    applicants: Applicants,
    /// Time of the last change of the uplink's addresses.
    addresses_changed_at: Instant,
    /// Time of the next egress probe, while no node responds.
    egress_probe_at: Option<Instant>,
    /// Time of the last input.
    now: Instant,
}

impl Core {
    /// Creates a core. `boot` and `seed` must be fresh OS randomness; `saved` is the state from the
    /// last run.
    ///
    /// The first outputs save the incremented start counter, report the `attempt` of our own
    /// addresses, and list the known peers.
    pub fn new(
        mut settings: Settings,
        identity: Identity,
        saved: Saved,
        boot: BootId,
        seed: [u8; 32],
        now: Instant,
    ) -> Self {
        let mut rng = ChaCha20Rng::from_seed(seed);
        let mut secret = [0; 32];
        rng.fill_bytes(&mut secret);
        let published = saved.own.filter(|own| *own.name() == settings.node);
        let published = published.map_or(0, |own| own.content().restored());
        let is_tentative =
            settings.restored > published && generation::is_tentative(settings.restored);
        settings.restored = settings.restored.max(published);
        let sequence = sequence_after(saved.starts, settings.restored, &mut rng);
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
            tail: tail(settings.restored, Timestamp::EPOCH),
        };
        let own = Record::sign(content, &settings.cluster, &identity);
        let membership = Membership::new(&saved.members, &settings.prefixes);
        let authorities =
            Authorities::new(settings.operator, settings.masters.clone(), saved.masters);
        let trust = Trust::new(authorities, saved.log, saved.statements);
        let mut core = Self {
            keyring: Keyring::new(settings.keys.clone()),
            drop_unkeyed_at: None,
            keys: KeyState::default(),
            enforced: Enforced::default(),
            generation: GenerationState {
                tentative_until: is_tentative.then(|| now + TENTATIVE_PERIOD),
                superseded_by: saved.superseded_by,
                higher: None,
                stop_at: None,
            },
            current_request: None,
            rng,
            boot,
            counter: 0,
            settled: saved.settled,
            datastore: Datastore::default(),
            reset_at: Timestamp::EPOCH,
            server_settings: Vec::new(),
            store: PeerStore::new(settings.prefixes.clone(), own, saved.members, trust, now),
            store_changed: true,
            membership,
            endpoints: Endpoints::new(
                settings.port,
                settings.prefixes.clone(),
                &settings.endpoints,
            ),
            anchors: Anchors::new(&settings.anchors),
            pending_hellos: PendingHellos::default(),
            admission: Admission::new(secret, now),
            exchanges: Exchanges::default(),
            schedule: Schedule::new(now),
            source_port: SourcePort::default(),
            sequence_advances: TokenBucket::new(
                SEQUENCE_ADVANCE_BURST,
                SEQUENCE_ADVANCE_INTERVAL,
                now,
            ),
            outputs: VecDeque::from([Output::Save, Output::Effect(Effect::Attempt(saved.attempt))]),
            counters: Counters::default(),
            reported_notices: BTreeSet::new(),
            applicants: Applicants::default(),
            addresses_changed_at: now,
            egress_probe_at: None,
            now,
            settings,
            identity,
        };
        if saved.superseded_by > core.settings.restored {
            core.notice(Notice::Moved);
        }
        core.resume_statements();
        core.resume_keys(saved.key_history, saved.earlier_keys, now);
        core.run(now);
        core
    }

    /// Handles an event that occurred at `now`.
    pub fn handle(&mut self, input: Input<'_>, now: Instant) {
        match input {
            Input::Datagram { bytes, from, to } => self.on_datagram(bytes, from, to, now),
            Input::ForeignKey { from } => self.on_foreign_key(from),
            Input::Invited {
                bytes,
                from,
                to,
                clock,
            } => self.handle_invitation_request(bytes, from, to, clock, now),
            Input::Statement(raw) => {
                if let Some((_, StatementOutcome::New)) = self.offer_statement(raw, None) {
                    self.schedule.broadcast();
                }
            }
            Input::GossipRecord(bytes) => self.on_gossip_record(bytes, now),
            Input::GossipState(name, state) => self.on_gossip_state(&name, state, now),
            Input::Update(update) => self.on_update(update, now),
            Input::Timeout => {}
        }
        self.run(now);
    }

    fn on_update(&mut self, update: Update, now: Instant) {
        match update {
            Update::PeerReady(public_key) => self.on_peer_ready(&public_key, now),
            Update::Addresses(addresses) => self.set_addresses(addresses, now),
            Update::PortMappings(addresses) => {
                if self.endpoints.set_port_mappings(addresses) {
                    self.republish(now);
                }
            }
            Update::Port(port) => self.set_port(port, now),
            Update::Anchors(results) => self.set_anchors(results, now),
            Update::Sessions(sessions) => self.set_sessions(&sessions, now),
            Update::K3sStarted => self.settle(now),
            Update::Datastore {
                datastore,
                reset_at,
                server_settings,
            } => {
                self.datastore = datastore;
                self.reset_at = reset_at;
                self.server_settings = server_settings;
                self.republish(now);
            }
        }
    }

    /// Returns the next action, or `None` if there is none until the next input.
    pub fn poll_output(&mut self) -> Option<Output> {
        self.outputs.pop_front()
    }

    /// Returns the state to persist.
    pub fn saved(&self, now: Instant) -> Saved {
        let mut members = self.store.saved(now);
        members.sort_by_cached_key(|member| !self.membership.is_holder(member.record.name()));
        let own = self.store.own().content();
        Saved {
            starts: own.sequence.start,
            attempt: own.attempt,
            settled: self.settled,
            members,
            statements: self.store.trust().latest_statements().cloned().collect(),
            log: self.store.trust().logged(),
            masters: self.store.trust().authorities().pins(),
            key_history: self.keys.history.clone(),
            earlier_keys: self
                .keyring
                .earlier(now)
                .map(|(key, remaining)| EarlierKey { key, remaining })
                .collect(),
            written: Timestamp::EPOCH,
            own: Some(self.store.own().clone()),
            superseded_by: self.generation.superseded_by,
        }
    }

    /// Returns the current overlay key.
    pub fn overlay_key(&self) -> &OverlayKey {
        self.keyring.newest().overlay()
    }

    /// Returns the IDs of all accepted overlay keys.
    pub fn key_ids(&self) -> Vec<u8> {
        self.keyring.ids().collect()
    }

    /// Returns the gossip keys. The first is the primary key, which encrypts.
    pub fn gossip_keys(&self) -> Vec<[u8; 32]> {
        self.keyring.gossip()
    }

    /// Returns our own record, which gossip publishes.
    pub fn own_record(&self) -> &Record {
        self.store.own()
    }

    /// Returns a copy of the known nodes for gossip's own checks.
    pub fn roster(&self) -> Arc<Roster> {
        self.store.roster()
    }

    /// Returns the peers with a live session, which gossip joins.
    pub fn live_peers(&self) -> Vec<Peer> {
        self.membership
            .live(self.now)
            .map(|state| state.peer.clone())
            .collect()
    }

    fn set_addresses(&mut self, addresses: Vec<IpAddr>, now: Instant) {
        let change = self.endpoints.set_interface(addresses);
        if change == Change::Unchanged {
            return;
        }
        self.addresses_changed_at = now;
        self.egress_probe_at = None;
        if change == Change::Moved {
            self.membership
                .peers
                .values_mut()
                .for_each(|state| state.invalidate_session(now));
        }
        self.pending_hellos.clear_own_addresses();
        self.republish(now);
        self.schedule.contact_all();
    }

    /// Drops unusable addresses first. An anchor's name may resolve to loopback: Debian maps its
    /// own host name to 127.0.1.1, and DNS blockers return such addresses too.
    fn set_anchors(&mut self, mut results: Vec<(Anchor, Vec<SocketAddr>)>, now: Instant) {
        for (_, addresses) in &mut results {
            addresses.retain(|address| self.endpoints.is_usable(*address));
        }
        if self.anchors.resolved(results) {
            self.schedule.contact_anchors(now);
        }
    }

    /// Makes our overlay addresses permanent.
    fn settle(&mut self, now: Instant) {
        if !self.settled {
            self.settled = true;
            self.outputs.push_back(Output::Save);
            self.republish(now);
        }
    }

    fn on_foreign_key(&mut self, from: SocketAddr) {
        let from = crate::wire::canonical_socket(from);
        self.counters.foreign_key += 1;
        self.schedule.anchor_has_foreign_key |=
            self.anchors.addresses().any(|anchor| anchor == from);
        self.notice(Notice::ForeignKey { from });
    }

    /// Emits a notice once. An unauthenticated or malicious peer must not control the deduplication
    /// key, or it could flood the log and this set.
    fn notice(&mut self, notice: Notice) {
        let about = match &notice {
            Notice::IdentityRefused { name, .. }
            | Notice::AddressConflict { name, .. }
            | Notice::AddressingDiffers { name, .. }
            | Notice::RevokedNodeReturned { name, .. } => name.as_str(),
            Notice::TunnelKeyRefused { holder, .. } => holder.as_str(),
            Notice::AddressMoved { .. }
            | Notice::NameDecided { .. }
            | Notice::Admitted
            | Notice::KeyReplaced => {
                return self
                    .outputs
                    .push_back(Output::Effect(Effect::Notice(notice)));
            }
            _ => "",
        };
        if self
            .reported_notices
            .insert((notice.code(), about.to_owned()))
        {
            self.outputs
                .push_back(Output::Effect(Effect::Notice(notice)));
        }
    }

    /// Whether packets from outside to `address` reach this node. Our own packets may not, because
    /// few routers support hairpinning.
    fn is_own_endpoint(&self, address: SocketAddr) -> bool {
        self.pending_hellos.is_own(address, self.now) || self.endpoints.is_own_endpoint(address)
    }

    /// Whether one of the anchors is this node.
    fn is_anchor(&self) -> bool {
        self.anchors
            .addresses()
            .any(|address| self.is_own_endpoint(address))
    }

    /// Our WireGuard key.
    fn own_key(&self) -> [u8; 32] {
        self.store.own().content().wireguard
    }

    fn next_header(&mut self, kind: Kind, to: SocketAddr, now: Instant) -> Header {
        self.counter += 1;
        Header {
            kind,
            boot: self.boot,
            counter: self.counter,
            token: self.pending_hellos.token(to, now),
        }
    }

    fn transmit(&mut self, to: SocketAddr, from: Option<IpAddr>, body: &[u8]) -> Nonce {
        self.transmit_with_key(self.keys_for(to)[0], to, from, body)
    }

    /// Encrypts `body` with the overlay key that has this ID, and sends it.
    fn transmit_with_key(
        &mut self,
        key: u8,
        to: SocketAddr,
        from: Option<IpAddr>,
        body: &[u8],
    ) -> Nonce {
        let (nonce, bytes) = self.encrypt(body, key);
        self.outputs.push_back(Output::Transmit { to, from, bytes });
        nonce
    }

    /// Encrypts `body` with the overlay key that has this ID.
    fn encrypt(&mut self, body: &[u8], key: u8) -> (Nonce, Vec<u8>) {
        let mut nonce = [0; 24];
        self.rng.fill_bytes(&mut nonce);
        self.counters.sent += 1;
        (nonce, self.keyring.seal(key).seal(body, nonce))
    }

    /// Returns 85 to 115 % of `time`, so that the nodes' timers do not synchronize.
    fn jitter(&mut self, time: Duration) -> Duration {
        time * (85 + self.rng.next_u32() % 31) / 100
    }
}
