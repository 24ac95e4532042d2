//! Per-peer state of the members that might relay to it. `relay` sends the requests and chooses.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use hepto_base::Backoff;

use crate::seal::relay::RelayStatus;

/// Retry delay after a member refused.
const REFUSED_DELAY: Duration = Duration::from_secs(60);
/// For a member that did not respond, or accepted without a session following.
const REQUEST_BACKOFF: Backoff = Backoff::from_secs(4, 60);
/// For a member that cannot reach the peer either. A peer that is offline for days is unreachable
/// for everyone, and sends its own requests when it returns.
const UNREACHABLE_BACKOFF: Backoff = Backoff::from_secs(4, 600);

/// The last relay request to a member, and its response.
#[derive(Debug, Clone, Copy)]
pub(super) struct RelayRequest {
    pub at: Instant,
    pub retries: u32,
    pub status: Option<RelayStatus>,
}

impl RelayRequest {
    pub fn is_due(&self, now: Instant) -> bool {
        let backoff = match self.status {
            Some(RelayStatus::Disabled) => REFUSED_DELAY,
            Some(RelayStatus::Unreachable) => UNREACHABLE_BACKOFF.delay(self.retries),
            Some(RelayStatus::Accepted) | None => REQUEST_BACKOFF.delay(self.retries),
        };
        now.saturating_duration_since(self.at) >= backoff
    }
}

/// The relay state of one peer.
#[derive(Debug, Default)]
pub(super) struct Relayed {
    /// Endpoints of the members that agreed to relay, by WireGuard key.
    pub relays: BTreeMap<[u8; 32], SocketAddr>,
    /// Time since which the peer's packets are relayed.
    pub since: Option<Instant>,
    pub requests: BTreeMap<[u8; 32], RelayRequest>,
}
