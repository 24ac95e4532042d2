//! The warning that an administrator's access is about to expire.

use std::time::Duration;

use hepto_base::Timestamp;
use hepto_diagnostic::{Diagnostic, diagnostic};

use crate::list::Grant;

const WARNING_PERIOD: Duration = Duration::from_hours(14 * 24);

/// Returns the warning for a grant that is still valid at the Unix time `now`.
pub fn warning(grant: &Grant, now: Timestamp) -> Option<Diagnostic> {
    let warn_at = grant.expires_at - WARNING_PERIOD;
    // Access for a few days is meant to expire.
    let is_long_term = warn_at.duration_since(grant.added_at) > WARNING_PERIOD;
    (warn_at <= now && is_long_term).then(|| diagnostic!(W_ADMIN_EXPIRY, name = grant.name))
}
