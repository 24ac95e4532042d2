//! The time at which k3s is restarted to renew its certificates.

use std::time::{Duration, SystemTime};

use super::{Observation, Urgency};
use crate::certificate_expiry::DAY;

/// Certificates are renewed with this much left. It must be below 90 days, or an older k3s would
/// keep them.
const RENEW_BEFORE: Duration = DAY.saturating_mul(80);
/// With less left, renewal no longer waits for an offline master.
const URGENT_BEFORE: Duration = DAY.saturating_mul(7);

pub(super) fn renewal(observed: &Observation, wall: SystemTime) -> Option<Urgency> {
    match observed.certificates.leaf.as_ref()?.remaining(wall) {
        Duration::ZERO => Some(Urgency::Overdue),
        remaining if remaining < URGENT_BEFORE => Some(Urgency::Urgent),
        remaining => (remaining < RENEW_BEFORE).then_some(Urgency::Routine),
    }
}
