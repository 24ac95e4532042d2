//! Tracks whether the masters could have corrected a node's assignments.

use std::time::Duration;

/// A master reads a node's report first, and delivers its changes within seconds after that.
const DELIVERY_TIME: Duration = Duration::from_secs(30);
/// Masters poll a node with a repository at least every five minutes.
const MAX_GAP: Duration = Duration::from_secs(15 * 60);

/// The latest uninterrupted series of polls, by `CLOCK_BOOTTIME`.
#[derive(Debug, Default)]
pub(super) struct Contact {
    first: Duration,
    last: Option<Duration>,
}

impl Contact {
    pub fn record(&mut self, now: Duration) {
        if self.last.is_none_or(|last| now > last + MAX_GAP) {
            self.first = now;
        }
        self.last = Some(now);
    }

    pub fn is_current(&self, now: Duration) -> bool {
        self.last
            .is_some_and(|last| last >= self.first + DELIVERY_TIME && now <= last + MAX_GAP)
    }
}
