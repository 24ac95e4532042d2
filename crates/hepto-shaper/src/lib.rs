//! Delay-driven rate control, which keeps the queue of a home's router short.
//!
//! While the node is busy, the [`Controller`] has a few peers probed. It splits each round trip into
//! the queueing delay of both directions. Delay that all probed peers have in common is in the
//! node's own connection. If it persists, that direction gets a limit, which follows the delay and
//! is removed once it is no longer needed.
//!
//! The crate is a pure state machine: byte counts, samples and the time go in, and limits come out.
//! `queueing_delay` turns samples into delays, `limiter` turns delays into a rate, and `probing`
//! connects them. Rates are in bits per second, and times count from an arbitrary start. Values
//! for both directions are arrays that are indexed by [`UP`] and [`DOWN`].

mod limiter;
mod meter;
mod probing;
mod queueing_delay;
#[cfg(test)]
mod simulation;

pub use meter::Meter;
pub use probing::{Controller, Estimate, PROBE_INTERVAL, Peer, Traffic};
pub use queueing_delay::Sample;

/// The index of the upload direction.
pub const UP: usize = 0;
/// The index of the download direction.
pub const DOWN: usize = 1;
