//! What this node knows about one peer's session, path and restarts.

use std::net::{IpAddr, SocketAddr};
use std::ops::Range;
use std::time::{Duration, Instant};

use super::event::{Peer, Session};
use super::offline_timeout::{LIVENESS_TIMEOUT, SESSION_LIFETIME};
use super::peer_store::PeerStore;
use super::relay_state::Relayed;
use crate::generation;
use crate::record::FLAG_GENERATIONS;
use crate::seal::message::LOG_HASH_LENGTH;
use hepto_base::name::NodeName;

/// Time without a response to liveness probes (two per second) after which the path is suspect and
/// other paths are tried.
const SUSPECT_AFTER: Duration = Duration::from_secs(1);
/// Gap between two tokenless HELLOs that shows that the peer does not receive our responses. A peer
/// that does receive them retries immediately.
const ONE_WAY_HELLO_GAP: Range<Duration> = Duration::from_secs(1)..Duration::from_secs(10);
/// Maximum number of deferred HELLOs per peer: one per candidate address.
const MAX_DEFERRED_HELLOS: usize = 8;

/// A HELLO whose response is deferred until the tunnel has added the peer.
#[derive(Debug, Clone, Copy)]
pub(super) struct DeferredHello {
    pub from: SocketAddr,
    pub to: Option<IpAddr>,
    pub boot: [u8; 8],
    pub counter: u64,
    pub hash: [u8; 32],
    /// The hash of its records and statement log, if it keeps one.
    pub log_hash: Option<[u8; LOG_HASH_LENGTH]>,
}

/// Marks sessions that are presumed dead.
#[derive(Debug, Clone, Copy)]
pub(super) struct Invalidation {
    /// Covers sessions established up to this time.
    established_until: Instant,
    /// Time from which they count as lost, unless there is a newer session.
    from: Instant,
}

impl Invalidation {
    fn covers(self, established: Instant) -> bool {
        established <= self.established_until
    }
}

/// An address that has passed a return routability check.
#[derive(Debug, Clone, Copy)]
pub(super) struct Validated {
    pub address: SocketAddr,
    pub at: Instant,
    /// Whether it responded to a HELLO that we sent to an address from the peer's own record.
    /// Otherwise it only sent a HELLO under the peer's name.
    pub responded: bool,
}

/// A peer of the tunnel.
#[derive(Debug)]
pub(super) struct PeerState {
    pub peer: Peer,
    /// Whether the tunnel has added the peer.
    pub ready: bool,
    /// The peer's boot ID, and when it was last seen.
    pub boot: Option<([u8; 8], Instant)>,
    /// Whether the session was live at the last check.
    pub up: bool,
    /// Time of the last completed handshake.
    pub established: Option<Instant>,
    /// Time of the first unanswered liveness probe.
    pub unanswered_since: Option<Instant>,
    /// Current destination of the tunnel's packets.
    pub endpoint: Option<SocketAddr>,
    /// Sessions invalidated by a restart of the peer or by a path change.
    invalidated: Option<Invalidation>,
    /// Sessions invalidated by a restart only. The others may still carry packets.
    invalidated_by_restart: Option<Invalidation>,
    /// Time of a recent HELLO without a token, for detecting a one-way path.
    tokenless_hello_at: Option<Instant>,
    /// ID of the overlay key from which the next session's preshared key is derived.
    pub next_key: u8,
    /// The [`generations`] from which the preshared key is derived.
    pub generations: u64,
    /// Time at which the last session was lost.
    pub lost_at: Instant,
    /// Time of the next HELLO while a path is needed.
    pub next_retry: Instant,
    /// Time of our last HELLO.
    pub last_hello: Option<Instant>,
    /// The address to use for a handshake.
    pub validated: Option<Validated>,
    /// Time of our last response to its HELLO, after which the peer initiates.
    pub responded_at: Option<Instant>,
    /// Time of our next initiation while there is no session.
    pub initiate_at: Option<Instant>,
    /// Time of our last initiation.
    pub initiated: Option<Instant>,
    pub deferred_hellos: Vec<DeferredHello>,
    pub relayed: Relayed,
}

impl PeerState {
    pub fn new(peer: Peer, now: Instant) -> Self {
        Self {
            next_key: peer.key_id,
            peer,
            generations: 0,
            ready: false,
            boot: None,
            up: false,
            established: None,
            unanswered_since: None,
            endpoint: None,
            invalidated: None,
            invalidated_by_restart: None,
            tokenless_hello_at: None,
            lost_at: now,
            next_retry: now,
            last_hello: None,
            validated: None,
            responded_at: None,
            initiate_at: None,
            initiated: None,
            deferred_hellos: Vec::new(),
            relayed: Relayed::default(),
        }
    }

    /// Whether its session can carry packets.
    pub fn is_live(&self, now: Instant) -> bool {
        self.is_usable(self.invalidated, now)
    }

    /// Whether the session is unexpired, responsive, and not covered by `invalidation`.
    fn is_usable(&self, invalidation: Option<Invalidation>, now: Instant) -> bool {
        let is_over = |established| {
            invalidation.is_some_and(|invalidation| {
                invalidation.covers(established) && invalidation.from <= now
            })
        };
        self.established.is_some_and(|established| {
            now.saturating_duration_since(established) < SESSION_LIFETIME && !is_over(established)
        }) && !self.is_unanswered_for(LIVENESS_TIMEOUT, now)
    }

    /// Whether the session is live and not suspect, so that nothing needs repair.
    pub fn is_healthy(&self, now: Instant) -> bool {
        self.is_live(now) && !self.is_invalidated() && !self.is_unanswered_for(SUSPECT_AFTER, now)
    }

    fn is_unanswered_for(&self, time: Duration, now: Instant) -> bool {
        let unanswered_since = self.unanswered_since;
        unanswered_since.is_some_and(|since| now.saturating_duration_since(since) >= time)
    }

    /// Whether the preshared key should change now. It is kept while a session exists, because even
    /// a suspect one may still carry packets.
    pub fn needs_new_key(&self, now: Instant) -> bool {
        self.next_key != self.peer.key_id && !self.has_session(now)
    }

    pub fn has_session(&self, now: Instant) -> bool {
        self.is_usable(self.invalidated_by_restart, now)
    }

    /// Returns the time at which the session expires unless it is renewed.
    pub fn expires(&self) -> Option<Instant> {
        self.established
            .map(|established| established + SESSION_LIFETIME)
    }

    /// Updates the state from the tunnel's report.
    pub fn set_session(&mut self, session: &Session, now: Instant) {
        self.established = session.age.and_then(|age| now.checked_sub(age));
        self.unanswered_since = session.unanswered.and_then(|time| now.checked_sub(time));
        self.endpoint = session.endpoint;
    }

    /// Records the peer's boot ID. A new one invalidates the old sessions. A session established
    /// since the old ID was last seen may already belong to the new one, so it gets a grace period.
    pub fn set_boot(&mut self, boot: [u8; 8], now: Instant) {
        if !self.matches_boot(boot) {
            let grace = if self.is_newer_than_boot() {
                LIVENESS_TIMEOUT
            } else {
                Duration::ZERO
            };
            self.invalidated = Some(Invalidation {
                established_until: now,
                from: now + grace,
            });
            self.invalidated_by_restart = self.invalidated;
            self.next_retry = now;
        }
        self.boot = Some((boot, now));
    }

    /// Whether the session may belong to this boot ID. For a relayed peer, the session arrives
    /// before the new boot ID.
    pub fn matches_boot(&self, boot: [u8; 8]) -> bool {
        self.boot.is_none_or(|(known, _)| known == boot)
            || self.has_relays() && self.is_newer_than_boot()
    }

    /// Whether the session was established after the boot ID was last seen.
    fn is_newer_than_boot(&self) -> bool {
        let times = self.established.zip(self.boot);
        times.is_some_and(|(established, (_, seen_at))| established > seen_at)
    }

    /// Invalidates the session because one end of the path changed. A new handshake tests the path.
    pub fn invalidate_session(&mut self, now: Instant) {
        self.invalidated = Some(Invalidation {
            established_until: now,
            from: now,
        });
    }

    /// Handles a tokenless HELLO from the peer's current endpoint. Returns whether the peer keeps
    /// sending them although the session looks healthy here, which means that it does not receive
    /// our packets.
    pub fn detect_one_way_path(&mut self, now: Instant) -> bool {
        let since = |first: Instant| now.saturating_duration_since(first);
        let time = self
            .tokenless_hello_at
            .map(since)
            .filter(|time| *time < ONE_WAY_HELLO_GAP.end);
        if time.is_none_or(|time| time >= ONE_WAY_HELLO_GAP.start) {
            self.tokenless_hello_at = Some(now);
        }
        time.is_some_and(|time| time >= ONE_WAY_HELLO_GAP.start) && self.is_healthy(now)
    }

    /// Handles a HELLO with our token, which proves that the peer receives our packets at `from`.
    pub fn on_hello_with_token(&mut self, from: SocketAddr) {
        if self.endpoint == Some(from) {
            self.tokenless_hello_at = None;
        }
    }

    /// Whether the session should be replaced immediately, without a second to respond.
    pub fn is_invalidated(&self) -> bool {
        let times = self.invalidated.zip(self.established);
        times.is_some_and(|(invalidation, established)| invalidation.covers(established))
    }

    /// Defers a HELLO until the tunnel is ready. Keeps only the newest from each address.
    pub fn defer_hello(&mut self, hello: DeferredHello) {
        self.deferred_hellos
            .retain(|deferred| deferred.from != hello.from);
        if self.deferred_hellos.len() < MAX_DEFERRED_HELLOS {
            self.deferred_hellos.push(hello);
        }
    }
}

/// Combines our generation with a peer's, for their preshared key. A superseded machine has the
/// same WireGuard key as its successor, and could otherwise complete a handshake.
pub fn generations(store: &PeerStore, peer: &NodeName) -> u64 {
    let peer = store.get(peer).map(|entry| entry.record.content());
    let peer = peer.filter(|peer| peer.flags & FLAG_GENERATIONS != 0);
    let both = peer.map(|peer| [peer.restored(), store.own().content().restored()]);
    let logical = both
        .into_iter()
        .flatten()
        .filter(|value| generation::is_logical(*value));
    logical.fold(0, u64::wrapping_add)
}
