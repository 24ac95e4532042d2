//! Building blocks of a check: conditions, retries and durations.
//!
//! Durations depend on the machine's load, so checks report them and never assert them.

use std::ops::RangeInclusive;
use std::time::{Duration, Instant};

use crate::TIMEOUT;

/// Bounds of the interval between polls. Starting kubectl takes CPU time from the cluster.
const INTERVAL: RangeInclusive<Duration> = Duration::from_millis(300)..=Duration::from_secs(3);

/// Like [`retry`] with the default timeout. Returns only the value.
pub fn wait_for<T>(poll: impl FnMut() -> Result<T, String>) -> Result<T, String> {
    retry(TIMEOUT, poll).map(|(value, _)| value)
}

/// Like [`retry`] with the default timeout. Returns the elapsed time, for the report.
pub fn time_until<T>(poll: impl FnMut() -> Result<T, String>) -> Result<String, String> {
    retry(TIMEOUT, poll).map(|(_, took)| format!("after {}", seconds(took)))
}

pub fn seconds_since(start: Instant) -> String {
    seconds(start.elapsed())
}

/// Returns an observation, as an error unless it is as expected.
pub fn verdict(is_expected: bool, observation: String) -> Result<String, String> {
    if is_expected {
        Ok(observation)
    } else {
        Err(observation)
    }
}

pub fn seconds(duration: Duration) -> String {
    format!("{:.1} s", duration.as_secs_f64())
}

/// Polls until the result is `Ok`. Returns the value and the elapsed time, or the last error on
/// timeout.
pub fn retry<T>(
    timeout: Duration,
    poll: impl FnMut() -> Result<T, String>,
) -> Result<(T, Duration), String> {
    hepto_tests::poll(timeout, INTERVAL, poll)
}

/// Like [`retry`] with the default timeout.
///
/// # Panics
/// On timeout, with the last error.
pub fn retry_or_panic<T>(what: &str, poll: impl FnMut() -> Result<T, String>) -> (T, Duration) {
    retry(TIMEOUT, poll).unwrap_or_else(|error| panic!("{what}: {error}"))
}

/// Like [`retry`] with the default timeout, for `anyhow` errors.
pub fn eventually<T>(mut poll: impl FnMut() -> anyhow::Result<T>) -> anyhow::Result<T> {
    wait_for(|| poll().map_err(|error| format!("{error:#}"))).map_err(anyhow::Error::msg)
}
