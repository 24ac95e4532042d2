//! Repeats a step until the cluster is ready for it.

use std::time::{Duration, Instant};

use anyhow::ensure;

use super::interrupt::Interrupt;
use super::progress::Progress;

/// Timeout for a pod to start, or for a backup. k3s may still be importing images.
const TIMEOUT: Duration = Duration::from_secs(300);
const INTERVAL: Duration = Duration::from_secs(2);

/// Repeats `attempt` until it succeeds. After [`TIMEOUT`], returns its last error.
pub fn retry<T>(
    what: &str,
    interrupt: &Interrupt,
    mut attempt: impl FnMut() -> anyhow::Result<T>,
) -> anyhow::Result<T> {
    let progress = Progress::new();
    progress.step(what, 1);
    let start = Instant::now();
    loop {
        let error = match attempt() {
            Ok(value) => return Ok(value),
            Err(error) => error,
        };
        let seconds = TIMEOUT.as_secs();
        ensure!(
            start.elapsed() < TIMEOUT,
            "{what} timed out after {seconds} s: {error:#}"
        );
        interrupt.sleep(INTERVAL)?;
    }
}
