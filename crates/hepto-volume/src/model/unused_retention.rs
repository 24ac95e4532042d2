//! The retention of backups whose claim was deleted, or whose backup node was replaced.

/// How long a history is kept once it is no longer used, in seconds.
pub const UNUSED_RETENTION: u64 = 30 * 24 * 3600;
