//! How the failover delay is divided, so that the old primary stops before the new one starts.

use std::time::Duration;

/// Returns how long one grant lets a primary write. All releases must agree on it.
pub fn lease_time(failover_delay: Duration) -> Duration {
    failover_delay / 5 * 3
}

/// Returns how long after the last grant a primary is certainly fenced: the lease time, with
/// margins for a slower clock and for the time that freezing takes.
pub fn fence_time(lease: Duration) -> Duration {
    lease + lease / 10 + Duration::from_secs(2)
}
