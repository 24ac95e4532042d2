//! Download timeouts, and the backoff between attempts.

use std::hash::{BuildHasher, RandomState};
use std::time::Duration;

use hepto_base::Backoff;

/// Backoff after a transient failure, such as a network or server outage.
const TRANSIENT: Backoff = Backoff::from_secs(5, 300);
/// Backoff after a failure that needs manual repair, such as a full disk or a wrong digest. Retries
/// continue because the repair may happen without a reload.
const PERSISTENT: Backoff = Backoff::from_secs(5, 1800);

/// Time limits for downloads.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Timeouts {
    /// Limit for DNS resolution and for connecting, including the TLS handshake.
    pub connect: Duration,
    /// Limit for the next byte. Also the window over which [`Timeouts::min_rate`] is measured.
    pub idle: Duration,
    /// Minimum rate in bytes per second. A download slower than the slowest modem would never
    /// finish.
    pub min_rate: u64,
}

impl Default for Timeouts {
    fn default() -> Self {
        Timeouts {
            connect: Duration::from_secs(30),
            idle: Duration::from_secs(60),
            min_rate: 1024,
        }
    }
}

/// Returns the delay before the next attempt, given the number of previous failures.
pub fn retry_delay(failures: u32, is_transient: bool) -> Duration {
    backoff(failures, is_transient, RandomState::new().hash_one(0))
}

/// Doubles the delay with each failure, and adds up to 20 % derived from `jitter`.
fn backoff(failures: u32, is_transient: bool, jitter: u64) -> Duration {
    let backoff = if is_transient { TRANSIENT } else { PERSISTENT };
    let delay = backoff.delay(failures);
    delay + delay.mul_f64((jitter % 1000) as f64 / 5000.0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn backoff_doubles_up_to_maximum() {
        let delays: Vec<u64> = (0..12)
            .map(|failures| backoff(failures, true, 0).as_secs())
            .collect();
        assert_eq!(delays[..7], [5, 10, 20, 40, 80, 160, 300]);
        assert_eq!(delays[11], 300);
        assert_eq!(backoff(30, false, 0), PERSISTENT.max);
        assert_eq!(backoff(0, true, 999).as_millis(), 5_999);
    }
}
