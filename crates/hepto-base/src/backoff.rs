//! Exponential backoff. It holds no state and reads no clock, so that pure state machines can use
//! it, and store their count of failures.

use std::time::Duration;

use backon::{BackoffBuilder, ExponentialBuilder};

/// A delay that doubles with each retry.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Backoff {
    /// The delay before the first retry.
    pub min: Duration,
    /// No delay is longer.
    pub max: Duration,
}

impl Backoff {
    /// Creates a backoff from `min` to `max`.
    pub const fn new(min: Duration, max: Duration) -> Backoff {
        Backoff { min, max }
    }

    /// Like [`Backoff::new`], in seconds.
    pub const fn from_secs(min: u64, max: u64) -> Backoff {
        Backoff::new(Duration::from_secs(min), Duration::from_secs(max))
    }

    /// Returns the delay after `retries` earlier retries: `min` for 0.
    pub fn delay(self, retries: u32) -> Duration {
        let builder = ExponentialBuilder::new().with_min_delay(self.min);
        let mut delays = builder.with_max_delay(self.max).without_max_times().build();
        // 64 doublings reach any maximum.
        let delay = delays.nth(retries.min(64) as usize).unwrap_or(self.max);
        // backon multiplies in `f32`, in which twice 100 ms is not 200 ms.
        Duration::from_millis((delay.as_secs_f64() * 1000.0).round() as u64)
    }

    /// Shortens the delay by up to half, so that nodes do not all retry at once. `random` is
    /// uniformly distributed.
    pub fn delay_with_jitter(self, retries: u32, random: u64) -> Duration {
        let factor = 0.5 + 0.5 * (random as f64 / u64::MAX as f64);
        self.delay(retries).mul_f64(factor).max(self.delay(0))
    }

    /// Returns a tenth of the time for which attempts have failed. This suits waiting for something
    /// that starts: with doubling, the wait could take twice as long as the start.
    pub fn delay_after(self, failing_for: Duration) -> Duration {
        (failing_for / 10).max(self.min).min(self.max)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn delays_stay_within_the_limits() {
        let backoff = Backoff::from_secs(3, 20);
        let delays = [0, 1, 2, 3, u32::MAX].map(|retries| backoff.delay(retries));
        assert_eq!(delays, [3, 6, 12, 20, 20].map(Duration::from_secs));
        let jittered = |(retries, random)| backoff.delay_with_jitter(retries, random).as_secs();
        assert_eq!([(0, 0), (2, 0), (2, u64::MAX)].map(jittered), [3, 6, 12]);
        let after = |seconds| backoff.delay_after(Duration::from_secs(seconds)).as_secs();
        assert_eq!([0, 50, 900].map(after), [3, 5, 20]);
    }
}
