//! The retention of the images that an application no longer uses.

/// How long a history is kept once it is no longer used, in seconds.
pub const UNUSED_RETENTION: u64 = 30 * 24 * 3600;
