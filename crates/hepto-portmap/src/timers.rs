//! The lease, and the intervals of renewals and retries.

use std::time::Duration;

use hepto_base::Backoff;

/// The requested lifetime of a mapping. The port stays open this long after a node dies, or after
/// it stops if the router ignores deletions.
pub const LEASE: Duration = Duration::from_secs(1200);
/// A restarted router loses its mappings, so they are renewed at least this often, regardless of
/// the lease.
pub const MAX_RENEWAL_INTERVAL: Duration = Duration::from_secs(300);
/// UPnP routers send no restart announcement that the node receives, so a port forward is checked
/// this often.
pub const UPNP_CHECK_INTERVAL: Duration = Duration::from_secs(60);
/// Minimum time between two rounds that the router's own messages trigger.
pub const ANNOUNCEMENT_INTERVAL: Duration = Duration::from_secs(3);
/// Lower bound for routers with short leases.
pub const MIN_RENEWAL_INTERVAL: Duration = Duration::from_secs(10);
/// Delay after a round in which no protocol mapped the port. It starts short and doubles,
/// because router and node often boot together.
pub const BACKOFF: Backoff = Backoff::from_secs(30, 900);
/// The backoff while a fixed port is unavailable, so that a second ingress node in the
/// home takes it soon after the first has stopped.
pub const CONFLICT_BACKOFF: Backoff = Backoff::from_secs(30, 120);
/// Consecutive rounds without a response after which a mapping counts as lost.
pub const MAX_UNANSWERED_ROUNDS: u32 = 2;
/// Limit for deletion requests that the router does not acknowledge.
pub const MAX_DELETE_ATTEMPTS: u32 = 5;
pub const DELETE_RETRY_INTERVAL: Duration = Duration::from_secs(5);
