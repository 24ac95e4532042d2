//! The retry policy of all jobs.

use std::time::Duration;

use hepto_base::Backoff;
use tokio::time::Instant;

const BACKOFF: Backoff = Backoff::from_secs(1, 30);
/// A watch that fails sooner than this continues the series of failures.
pub const STABLE_WATCH: Duration = Duration::from_secs(30);

/// Tracks a series of consecutive failures.
#[derive(Debug, Default)]
pub struct Failures {
    first_failure: Option<Instant>,
}

impl Failures {
    /// Records a failure, and returns the delay before the next attempt.
    pub fn fail(&mut self) -> Duration {
        self.first_failure.get_or_insert_with(Instant::now);
        BACKOFF.delay_after(self.elapsed())
    }

    /// Returns the time since the first failure of the series.
    pub fn elapsed(&self) -> Duration {
        self.first_failure.map_or(Duration::ZERO, |at| at.elapsed())
    }

    /// Records a success.
    pub fn reset(&mut self) {
        self.first_failure = None;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn delay_grows_with_the_outage() {
        let mut backoff = Failures::default();
        assert_eq!(backoff.fail(), BACKOFF.min);
        tokio::time::advance(Duration::from_secs(50)).await;
        assert_eq!(backoff.fail(), Duration::from_secs(5));
        tokio::time::advance(Duration::from_secs(3600)).await;
        assert_eq!(backoff.fail(), BACKOFF.max);
        backoff.reset();
        assert_eq!(backoff.fail(), BACKOFF.min);
    }
}
