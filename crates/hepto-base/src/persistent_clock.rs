//! A clock for deadlines that are stored in a state file.

use std::time::Instant;

use crate::Timestamp;

/// A time that never goes back, also across restarts.
#[derive(Debug, Clone, Copy)]
pub struct PersistentClock {
    /// The value at `started`.
    origin: Timestamp,
    started: Instant,
}

impl PersistentClock {
    /// Continues from the system time, or from the last stored value if that is later: a machine
    /// without a real-time clock boots with a time in the past.
    pub fn resume(saved_at: Timestamp) -> PersistentClock {
        PersistentClock {
            origin: Timestamp::now().max(saved_at),
            started: Instant::now(),
        }
    }

    /// Returns the current value.
    pub fn now(&self) -> Timestamp {
        self.origin + self.started.elapsed()
    }
}
