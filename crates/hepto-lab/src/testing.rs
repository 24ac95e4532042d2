//! Helpers for tests on a real kernel. They panic on failure.

use std::process::{Command, Output};
use std::time::{Duration, Instant};

/// Timeout for expected events. Only a failing test waits for it, so it allows for a machine that
/// stalls repeatedly. It is below the minute after which periodic checks hide a missed event.
pub const TIMEOUT: Duration = Duration::from_secs(45);

/// Polls `condition` until it holds.
#[track_caller]
pub fn wait_until(what: &str, mut condition: impl FnMut() -> bool) {
    wait_for(what, || if condition() { Some(()) } else { None });
}

/// Calls `poll` until it returns a value.
#[track_caller]
pub fn wait_for<T>(what: &str, mut poll: impl FnMut() -> Option<T>) -> T {
    let start = Instant::now();
    loop {
        let is_last_attempt = start.elapsed() > TIMEOUT;
        if let Some(value) = poll() {
            return value;
        }
        assert!(!is_last_attempt, "waited {TIMEOUT:?} for {what}");
        std::thread::sleep(Duration::from_millis(10));
    }
}

/// Like [`try_run`], but asserts that the program succeeds, and returns its standard output.
#[track_caller]
pub fn run(program: &str, args: &str) -> String {
    let output = try_run(program, args);
    let stderr = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{program} {args}: {stderr}");
    String::from_utf8_lossy(&output.stdout).into_owned()
}

/// Runs a program in the calling thread's namespaces. `args` is split at whitespace.
pub fn try_run(program: &str, args: &str) -> Output {
    let output = Command::new(program).args(args.split_whitespace()).output();
    output.unwrap_or_else(|error| panic!("{program}: {error}"))
}
