//! Decides which side initiates a handshake, at which address, and when.
//!
//! boringtun's handshake fails when both sides initiate at once, and it cannot try several
//! addresses in parallel. So the side whose HELLO got a response initiates, at the address that
//! responded first. The other side initiates only after a second without a session. If both got a
//! response, the lower key initiates. While a session is only suspect, its current address has a
//! second to respond before another one replaces it.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use super::peer_state::{PeerState, Validated};
use super::{Core, Effect, Output};
use crate::seal::message::{FLAG_INITIATING, FLAG_REFUSED};

/// Time that the peer gets to initiate, and the minimum interval between our own initiations.
const INITIATION_DELAY: Duration = Duration::from_secs(1);
/// Additional delay for the higher key, so that both sides do not retry at once.
const TIE_BREAK_DELAY: Duration = Duration::from_millis(500);
/// Period in which a validated address may be used for a handshake.
const VALIDATION_LIFETIME: Duration = Duration::from_secs(5);
/// Minimum interval between handshakes with a peer whose clock went backwards. That peer retries
/// every five seconds without success, and our initiations must not keep colliding with those.
const STALE_CLOCK_INTERVAL: Duration = Duration::from_secs(2);

impl Validated {
    fn is_fresh(self, now: Instant) -> bool {
        now.saturating_duration_since(self.at) < VALIDATION_LIFETIME
    }
}

impl PeerState {
    /// Handles a HELLO that validated `from`. The peer initiates next. Returns the response flags.
    pub fn on_hello(&mut self, from: SocketAddr, own_key: [u8; 32], now: Instant) -> u8 {
        self.responded_at = Some(now);
        if !self.would_improve(from, now) {
            return 0;
        }
        self.validate(from, false, now);
        let started = self
            .initiated
            .is_some_and(|at| now.saturating_duration_since(at) < INITIATION_DELAY);
        let initiating = started || self.initiate_at.is_some_and(|at| at <= now);
        let fallback = now + self.fallback_delay(own_key);
        self.initiate_at.get_or_insert(fallback);
        if initiating { FLAG_INITIATING } else { 0 }
    }

    /// Handles the response to our HELLO from `from`. We initiate next, unless the peer already
    /// does.
    pub fn on_hello_response(
        &mut self,
        from: SocketAddr,
        flags: u8,
        own_key: [u8; 32],
        now: Instant,
    ) {
        if flags & FLAG_REFUSED != 0 || !self.would_improve(from, now) {
            return;
        }
        self.validate(from, true, now);
        let both = self
            .responded_at
            .is_some_and(|at| now.saturating_duration_since(at) < INITIATION_DELAY);
        if flags & FLAG_INITIATING != 0 || both && own_key > self.peer.public_key {
            let fallback = now + self.fallback_delay(own_key);
            self.initiate_at.get_or_insert(fallback);
        } else if self.is_live(now) && !self.is_invalidated() {
            self.initiate_at.get_or_insert(now + INITIATION_DELAY);
        } else {
            self.initiate_at = Some(now);
        }
    }

    /// Picks the address for the handshake. The first to respond is kept while it is fresh, with
    /// three exceptions. An address that responded beats one that only sent a HELLO under the
    /// peer's name, which any member can do. The address already in use beats any other. A direct
    /// address beats a relay's.
    fn validate(&mut self, address: SocketAddr, responded: bool, now: Instant) {
        let in_use = responded && self.endpoint == Some(address);
        let keeps = |current: Validated| {
            let is_preferred = match (self.is_relay(current.address), self.is_relay(address)) {
                (true, false) => false,
                (false, true) => true,
                _ => (current.responded || !responded) && !in_use,
            };
            current.is_fresh(now) && is_preferred
        };
        if !self.validated.is_some_and(keeps) {
            let at = now;
            self.validated = Some(Validated {
                address,
                at,
                responded,
            });
        }
    }

    fn fallback_delay(&self, own_key: [u8; 32]) -> Duration {
        if own_key > self.peer.public_key {
            INITIATION_DELAY + TIE_BREAK_DELAY
        } else {
            INITIATION_DELAY
        }
    }

    /// Schedules an initiation, because the tunnel rejects the timestamps of the peer's.
    pub fn force_initiate(&mut self, now: Instant) {
        if self
            .initiated
            .is_none_or(|at| now.saturating_duration_since(at) >= STALE_CLOCK_INTERVAL)
        {
            self.initiate_at = Some(now);
        }
    }

    /// Cancels the pending handshake because the session works, unless it would make the path
    /// direct.
    pub fn cancel_handshake(&mut self) {
        let direct = |current: Validated| !self.is_relay(current.address);
        if self.relay().is_some() && self.validated.is_some_and(direct) {
            return;
        }
        self.initiate_at = None;
        self.validated = None;
    }

    /// Returns the time of the next initiation, if one is needed.
    pub fn handshake_due(&self, now: Instant) -> Option<Instant> {
        let due = self.initiate_at?;
        (self.ready && self.needs_path(now)).then_some(due)
    }

    /// Returns the address to initiate at if a handshake is due, and records the initiation.
    fn initiate(&mut self, retry_delay: Duration, now: Instant) -> Option<SocketAddr> {
        let due = self.handshake_due(now)?;
        if now < due {
            return None;
        }
        if let Some(next) = self
            .initiated
            .map(|at| at + INITIATION_DELAY)
            .filter(|next| now < *next)
        {
            self.initiate_at = Some(next);
            return None;
        }
        let Some(validated) = self.validated.filter(|current| current.is_fresh(now)) else {
            self.initiate_at = None;
            return None;
        };
        self.initiated = Some(now);
        self.initiate_at = Some(now + retry_delay);
        Some(validated.address)
    }
}

impl Core {
    /// Starts all handshakes that are due.
    pub(super) fn start_handshakes(&mut self, now: Instant) {
        let due = |state: &PeerState| state.handshake_due(now).is_some_and(|due| due <= now);
        let keys = self
            .membership
            .peers
            .values()
            .filter(|state| due(state))
            .map(|state| state.peer.public_key);
        let own_key = self.own_key();
        for public_key in keys.collect::<Vec<_>>() {
            let jitter = self.jitter(TIE_BREAK_DELAY);
            let state = self
                .membership
                .peers
                .get_mut(&public_key)
                .expect("the key was just listed");
            // Jitter keeps two initiations that collided from colliding again.
            let retry_delay = state.fallback_delay(own_key) + jitter;
            if let Some(endpoint) = state.initiate(retry_delay, now) {
                self.counters.handshakes += 1;
                self.outputs.push_back(Output::Effect(Effect::Handshake {
                    public_key,
                    endpoint,
                }));
            }
        }
    }
}
