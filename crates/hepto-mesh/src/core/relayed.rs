//! What is known of the members that might relay to one peer. `relay` asks them, and chooses.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use crate::seal::relay::Verdict;

/// When one that refused is asked again, and one that did not answer, at first.
const REFUSED: Duration = Duration::from_secs(60);
/// One that does not reach the peer either is asked ever more rarely, up to this: who is off for days is missed by all, and asks
/// them itself when it is back.
const APART: Duration = Duration::from_secs(600);
const UNANSWERED: Duration = Duration::from_secs(4);

/// What a member said that was asked to relay.
#[derive(Debug, Clone, Copy)]
pub(super) struct Asked {
    pub at: Instant,
    pub times: u32,
    pub verdict: Option<Verdict>,
}

impl Asked {
    pub fn is_due(&self, now: Instant) -> bool {
        let pause = match self.verdict {
            Some(Verdict::Off) => REFUSED,
            Some(Verdict::Apart) => (UNANSWERED * (1 << self.times.min(8))).min(APART),
            Some(Verdict::Yes) | None => (UNANSWERED * (1 << self.times.min(4))).min(REFUSED),
        };
        now.saturating_duration_since(self.at) >= pause
    }
}

/// How a peer is reached through others.
#[derive(Debug, Default)]
pub(super) struct Relayed {
    /// Members that agreed, by their WireGuard keys, and where they are.
    pub by: BTreeMap<[u8; 32], SocketAddr>,
    /// Since when the peer's packets go there.
    pub since: Option<Instant>,
    pub asked: BTreeMap<[u8; 32], Asked>,
}
