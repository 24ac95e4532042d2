//! The clocks and the randomness that the cores take as input.

use crate::clock::boot_time;
use crate::model::Now;

/// Returns the boot time and the cluster time.
pub fn now() -> Now {
    Now {
        boot: boot_time(),
        wall: crate::clock::now(),
    }
}

/// Returns a random number, for an id.
pub fn random() -> u64 {
    use std::hash::{BuildHasher, RandomState};
    // The standard library takes the hasher's key from the kernel.
    RandomState::new().hash_one(boot_time())
}
