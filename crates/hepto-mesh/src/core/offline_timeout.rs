//! When a peer counts as offline. The tunnel decides when to probe it, in its `liveness.rs`.

use std::time::Duration;

/// WireGuard's REJECT_AFTER_TIME. An older session carries no traffic.
pub(super) const SESSION_LIFETIME: Duration = Duration::from_secs(180);
/// Time without a response to liveness probes, sent through the session twice a second, after which
/// the peer counts as lost. At 5 % loss in each direction, the false positive rate is one in a
/// hundred million.
pub(super) const LIVENESS_TIMEOUT: Duration = Duration::from_secs(4);
