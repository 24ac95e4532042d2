//! Target times for starting and reconnecting. They hold only on an idle machine, so a normal run
//! just prints each measurement; the simulation in `hepto-mesh` asserts the protocol's share in
//! virtual time. To enforce them here, run as root:
//! `HEPTO_CHECK_TIMING=1 cargo test --workspace --test e2e -- --include-ignored --test-threads=1`

use std::time::Duration;

/// Prints a measured time. With `HEPTO_CHECK_TIMING`, asserts that it meets the target.
#[track_caller]
pub fn record_time(what: &str, elapsed: Duration, target: Duration) {
    println!("{what}: {elapsed:?} (target: {target:?})");
    if std::env::var_os("HEPTO_CHECK_TIMING").is_some() {
        assert!(elapsed <= target, "{what} is too slow");
    }
}
