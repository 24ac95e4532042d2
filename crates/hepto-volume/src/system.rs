//! The clocks and the randomness that the cores take as input.

use std::time::Duration;

use rustix::time::{ClockId, clock_gettime};

use crate::model::Now;

/// Returns the boot time and the cluster time.
pub fn now() -> Now {
    let boot = Duration::try_from(clock_gettime(ClockId::Boottime));
    Now {
        boot: boot.expect("CLOCK_BOOTTIME is not negative"),
        wall: crate::clock::now(),
    }
}

/// Returns a random number, for an id.
pub fn random() -> u64 {
    use std::hash::{BuildHasher, RandomState};
    // The standard library takes the hasher's key from the kernel.
    RandomState::new().hash_one(now().boot)
}
