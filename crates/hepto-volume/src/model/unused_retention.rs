//! The retention of the images that an application no longer uses.

use std::time::Duration;

/// How long a history is kept once it is no longer used.
pub const UNUSED_RETENTION: Duration = Duration::from_hours(30 * 24);
