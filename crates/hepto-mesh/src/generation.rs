//! A generation orders the machines that have run as one node: the highest one is the node.
//!
//! From the top, its bits are the number of restores (32), the number of nodes that the restoring
//! command reached (8), and a random tie-break (24). It is 0 before the first restore. Earlier
//! releases wrote a Unix time, which is below every logical generation, and compare it the same way.

/// Returns a generation above `known`.
pub(crate) fn next(known: u64, reachable: usize, random: u32) -> u64 {
    let low = (reachable.min(255) as u64) << 24 | u64::from(random >> 8);
    (known | u64::from(u32::MAX)).saturating_add(1 + low)
}

/// Whether [`next`] returned it.
pub(crate) fn is_logical(generation: u64) -> bool {
    generation >> 32 != 0
}

/// Whether it was chosen without querying any node, so that it may be too low.
pub(crate) fn is_tentative(generation: u64) -> bool {
    is_logical(generation) && generation >> 24 & 255 == 0
}
