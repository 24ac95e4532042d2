//! Timeouts and intervals of the lifecycle. The config key `k3s.upgrade_timeout` overrides `upgrade`.

use std::time::Duration;

use hepto_base::Backoff;

/// Delay before a restart after an exit of k3s.
pub(super) const BACKOFF: Backoff = Backoff::from_secs(1, 60);
/// Time after the first session until the mesh knows every node's address. The peer stores are
/// synchronized during the handshake and again after it.
pub(super) const ADDRESS_SYNC_DELAY: Duration = Duration::from_millis(500);
/// Time that a new server waits for a peer before its first start.
pub(super) const PEER_WAIT_TIMEOUT: Duration = Duration::from_secs(5);
/// Time that a joining master keeps its join target after another master became the preferred one.
/// Long enough for the target to restart its k3s.
///
/// A join that is interrupted after this timeout needs no cleanup: k3s recognizes its half-joined
/// etcd member by name or address and resumes (`join` in its pkg/etcd).
pub(super) const JOIN_TARGET_TIMEOUT: Duration = Duration::from_secs(60);

/// Tunable durations and thresholds of the lifecycle.
#[derive(Debug, Clone)]
pub struct Timeouts {
    /// Time in READY after which the backoff is reset.
    pub backoff_reset_after: Duration,
    /// Probe interval while the node is joining or degraded.
    pub probe_joining: Duration,
    /// Probe interval while the node is ready.
    pub probe_ready: Duration,
    /// Consecutive failed probes that make a ready node degraded.
    pub failure_threshold: u32,
    /// Time in JOINING after which the operator is warned.
    pub stall: Duration,
    /// A k3s that has sent READY and then fails liveness checks for this long is restarted.
    pub hang: Duration,
    /// Grace period between SIGTERM and SIGKILL.
    pub stop_grace_period: Duration,
    /// Time that a new k3s has to become ready before it is rolled back.
    pub upgrade: Duration,
    /// Delay before a lost or failed sandbox is recreated.
    pub recreate_delay: Duration,
}

impl Default for Timeouts {
    fn default() -> Self {
        Timeouts {
            backoff_reset_after: Duration::from_secs(600),
            probe_joining: Duration::from_secs(1),
            probe_ready: Duration::from_secs(10),
            failure_threshold: 2,
            // A first start pulls images over a home Internet connection.
            stall: Duration::from_secs(180),
            hang: hang_timeout(),
            stop_grace_period: Duration::from_secs(30),
            upgrade: Duration::from_secs(600),
            recreate_delay: Duration::from_secs(5),
        }
    }
}

/// Returns a timeout that is longer than a slow disk needs to recover. Tests can shorten it in
/// debug builds.
fn hang_timeout() -> Duration {
    const DEFAULT: Duration = Duration::from_secs(300);
    if !cfg!(debug_assertions) {
        return DEFAULT;
    }
    let seconds = std::env::var("HEPTO_DEBUG_HANG_SECONDS").ok();
    let seconds = seconds.and_then(|text| text.parse().ok());
    seconds.map_or(DEFAULT, Duration::from_secs)
}
