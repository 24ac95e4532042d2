//! MAC verification and rate limiting, applied first to every handshake message.

use std::net::IpAddr;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Instant;

use boringtun::noise::handshake::parse_handshake_anon;
use boringtun::noise::rate_limiter::RateLimiter;
use boringtun::noise::{Packet, Tunn, TunnResult};
use boringtun::x25519::{PublicKey, StaticSecret};
use hepto_base::sync::lock;

use super::source_limit::SourceLimiter;

/// Total rate above which sources must return a cookie and are limited individually.
pub(super) const HANDSHAKES_PER_SECOND: u64 = 100;

/// Our key pair and the handshake rate limiters.
pub(crate) struct HandshakeFilter {
    pub(super) private: StaticSecret,
    public: PublicKey,
    limiter: RateLimiter,
    /// Handshake messages in the current second. Mirrors the limiter's count, which is private.
    message_count: AtomicU64,
    sources: Mutex<SourceLimiter>,
    pub(super) unlimited: Arc<RateLimiter>,
}

/// The filter's verdict on a handshake message.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Admission {
    /// Process the message.
    Pass,
    /// Under load: send back the cookie reply of this length from the buffer.
    Cookie(usize),
    /// The source has a valid cookie but exceeds its rate limit.
    RateLimited,
    /// Forged, or addressed to another key.
    Refused,
}

impl HandshakeFilter {
    pub(crate) fn new(private_key: [u8; 32]) -> HandshakeFilter {
        let private = StaticSecret::from(private_key);
        let public = PublicKey::from(&private);
        HandshakeFilter {
            limiter: RateLimiter::new(&public, HANDSHAKES_PER_SECOND),
            message_count: AtomicU64::new(0),
            sources: Mutex::new(SourceLimiter::new(Instant::now())),
            unlimited: Arc::new(RateLimiter::new(&public, u64::MAX)),
            private,
            public,
        }
    }

    pub(crate) fn public_key(&self) -> [u8; 32] {
        self.public.to_bytes()
    }

    /// Checks a handshake message from `source`. The source is required: without it there are no
    /// cookies, and a flood would lock out every peer.
    pub(crate) fn admit(&self, source: IpAddr, datagram: &[u8], reply: &mut [u8]) -> Admission {
        match self.limiter.verify_packet(Some(source), datagram, reply) {
            Ok(_) if self.exceeds_source_limit(source) => Admission::RateLimited,
            Ok(_) => Admission::Pass,
            Err(TunnResult::WriteToNetwork(cookie)) => Admission::Cookie(cookie.len()),
            Err(_) => Admission::Refused,
        }
    }

    /// Counts a message that passed the limiter. Returns true if we are under load, so the source's
    /// cookie has been verified, and the source exceeds its limit.
    fn exceeds_source_limit(&self, source: IpAddr) -> bool {
        if self.message_count.fetch_add(1, Ordering::Relaxed) < HANDSHAKES_PER_SECOND {
            return false;
        }
        let mut sources = lock(&self.sources);
        !sources.admit(source, Instant::now())
    }

    /// Decrypts the public key that the sender of an initiation claims to have.
    pub(crate) fn sender(&self, initiation: &[u8]) -> Option<[u8; 32]> {
        match Tunn::parse_incoming_packet(initiation) {
            Ok(Packet::HandshakeInit(packet)) => {
                parse_handshake_anon(&self.private, &self.public, &packet)
                    .ok()
                    .map(|half| half.peer_static_public)
            }
            _ => None,
        }
    }

    /// Starts a new rate-limit window. Call it once per second.
    pub(crate) fn reset_count(&self) {
        self.limiter.reset_count();
        self.message_count.store(0, Ordering::Relaxed);
    }
}
