//! Lets a rotating disk read a range with one seek.

use std::fs::File;
use std::num::NonZeroU64;
use std::ops::Range;

use rustix::fs::{Advice, fadvise};

/// The kernel truncates a request to the device's limits, which are at least this by default.
const ADVICE_BYTES: u64 = 128 << 10;

/// Queues the reads of a range, without waiting for them. A failure only costs speed.
pub fn read_ahead(file: &File, range: Range<u64>) {
    for offset in range.clone().step_by(ADVICE_BYTES as usize) {
        let length = NonZeroU64::new(ADVICE_BYTES.min(range.end - offset));
        let _ = fadvise(file, offset, length, Advice::WillNeed);
    }
}
