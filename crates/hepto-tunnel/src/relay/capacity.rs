//! How much a relay carries. Its rate is configured: [`Options`](crate::Options) has the limit.

use std::time::Duration;

/// When the limit is reached, a new pair evicts the least recently used one.
pub(super) const MAX_PAIRS: usize = 1000;

/// Idle time after which a pair is removed: the lifetime of a session.
pub(super) const IDLE_TIMEOUT: Duration = Duration::from_secs(180);

/// Capacity of the token bucket, as time at the configured rate.
pub(super) const BURST_DURATION: Duration = Duration::from_millis(250);
