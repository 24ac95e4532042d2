//! The warning that an administrator's access is about to expire.

use hepto_diagnostic::{Diagnostic, diagnostic};

use crate::list::Grant;

const WARNING_SECONDS: u64 = 14 * 86_400;

/// Returns the warning for a grant that is still valid at the Unix time `now`.
pub fn warning(grant: &Grant, now: u64) -> Option<Diagnostic> {
    let warn_at = grant.expires_at.saturating_sub(WARNING_SECONDS);
    // Access for a few days is meant to expire.
    let is_long_term = warn_at.saturating_sub(grant.added_at) > WARNING_SECONDS;
    (warn_at <= now && is_long_term).then(|| diagnostic!(W_ADMIN_EXPIRY, name = grant.name))
}
