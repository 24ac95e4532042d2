//! Polling with timeouts.

use std::env;
use std::fmt::Display;
use std::ops::RangeInclusive;
use std::sync::OnceLock;
use std::thread;
use std::time::{Duration, Instant};

/// Timeout for operations without a guaranteed duration. It only guards against a hang.
pub const TIMEOUT: Duration = Duration::from_secs(60);

/// Bounds of the polling interval.
const INTERVAL: RangeInclusive<Duration> = Duration::from_millis(20)..=Duration::from_millis(500);

/// The start and the timeout of the test that this process runs.
static TEST_TIMEOUT: OnceLock<(Instant, Duration)> = OnceLock::new();

/// Starts the timeout of this process's test, which ends every wait.
pub(crate) fn set_test_timeout(timeout: Duration) {
    TEST_TIMEOUT.get_or_init(|| (Instant::now(), timeout));
}

/// Fails once the test has taken longer than its timeout.
pub(crate) fn check_test_timeout() -> Result<(), String> {
    match TEST_TIMEOUT.get() {
        Some((start, timeout)) if start.elapsed() > *timeout => {
            Err(format!("the test timed out after {} s", timeout.as_secs()))
        }
        _ => Ok(()),
    }
}

/// Returns a number of minutes, the unit of a test's timeout.
#[must_use]
pub const fn minutes(number: u64) -> Duration {
    Duration::from_mins(number)
}

/// Multiplies a timeout by `HEPTO_TIMEOUT_FACTOR`, for virtual machines without hardware acceleration.
///
/// # Panics
/// If `HEPTO_TIMEOUT_FACTOR` is set but is not a number.
#[must_use]
pub fn scale_timeout(timeout: Duration) -> Duration {
    let factor = env::var("HEPTO_TIMEOUT_FACTOR").map_or(1, |text| {
        text.parse()
            .unwrap_or_else(|error| panic!("HEPTO_TIMEOUT_FACTOR={text}: {error}"))
    });
    timeout * factor
}

/// Retries `attempt` until it returns `Ok`. Returns the value and the elapsed time.
///
/// # Errors
/// After `timeout`, scaled by [`scale_timeout`], or the test's own timeout, with the last error.
pub fn poll<T, E: Display>(
    timeout: Duration,
    interval: RangeInclusive<Duration>,
    mut attempt: impl FnMut() -> Result<T, E>,
) -> Result<(T, Duration), String> {
    let timeout = scale_timeout(timeout);
    let (min, max) = interval.into_inner();
    let start = Instant::now();
    loop {
        let attempt_start = Instant::now();
        let error = match attempt() {
            Ok(value) => return Ok((value, start.elapsed())),
            Err(error) => error,
        };
        // An attempt that began in time may have been stalled, so another one follows.
        if attempt_start - start > timeout {
            return Err(format!("not within {} s: {error}", timeout.as_secs_f32()));
        }
        check_test_timeout().map_err(|expired| format!("{expired}: {error}"))?;
        // Polling takes CPU time from the process under test, so expensive checks and long waits
        // back off.
        let backoff = Duration::max(4 * attempt_start.elapsed(), start.elapsed() / 8);
        thread::sleep(backoff.clamp(min, max));
    }
}

/// Like [`poll`], at short intervals.
///
/// # Panics
/// On timeout. The message contains `what` and the last error.
pub fn within<T, E: Display>(
    timeout: Duration,
    what: &str,
    attempt: impl FnMut() -> Result<T, E>,
) -> (T, Duration) {
    poll(timeout, INTERVAL, attempt).unwrap_or_else(|error| panic!("{what}: {error}"))
}

/// Turns a condition into an attempt for [`within`], which fails with what was `observed`.
pub fn ensure(condition: bool, observed: impl Display) -> Result<(), String> {
    if condition {
        Ok(())
    } else {
        Err(observed.to_string())
    }
}

/// Waits until `condition` is true, and returns the elapsed time.
///
/// # Panics
/// After `timeout`, scaled by [`scale_timeout`].
pub fn until(timeout: Duration, what: &str, mut condition: impl FnMut() -> bool) -> Duration {
    let attempt = || ensure(condition(), "the condition is false");
    within(timeout, what, attempt).1
}
