//! Makes masters restart k3s one at a time, regardless of when they are reloaded. Each waits until
//! it holds the [`Lease`] and all others are serving, and keeps the Lease until k3s is ready again.
//!
//! The wait is bounded. An offline master is waited for as long as a typical power outage lasts. If
//! no API server responds, k3s is restarted anyway, because the new settings may fix that. A master
//! that is not serving needs no Lease, because the holder may be waiting for it.

use std::time::Duration;

use hepto_diagnostic::{diagnostic, log};
use tokio::time::{Instant, sleep};

use super::EtcdClient;
use super::masters::Masters;
use crate::Error;
use crate::context::Context;
use crate::lease::{Holder, Lease};
use crate::task::Updates;

/// The name, duration and renewal interval are shared with masters of earlier releases.
const LEASE_NAME: &str = "hepto-masters";
const LEASE_DURATION: Duration = Duration::from_secs(60);
const RENEW_INTERVAL: Duration = Duration::from_secs(10);
/// Interval between attempts to acquire the lock.
const RETRY_INTERVAL: Duration = Duration::from_secs(2);
/// Maximum wait for a master that is not serving.
const OFFLINE_MASTER_TIMEOUT: Duration = Duration::from_secs(900);
/// Maximum wait for an unresponsive API. Longer than a restart of another master's k3s.
pub const API_TIMEOUT: Duration = Duration::from_secs(180);
/// An API server is briefly not ready after a reload or a change of etcd's leader.
const NOT_SERVING_DELAY: Duration = Duration::from_secs(10);

/// Result of an attempt to acquire the lock.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum LockStatus {
    /// Blocked. Holds the condition, phrased to follow "waits until".
    Waiting(String),
    /// This node may stop its k3s.
    Acquired,
}

/// State for acquiring and holding the restart lock.
struct RestartLock {
    masters: Masters,
    lease: Lease,
    /// Start of the wait for masters that are not serving.
    offline_since: Option<Instant>,
    /// Start of the period in which no API server has responded.
    unresponsive_since: Option<Instant>,
    /// Start of the period in which this master has not been serving.
    not_serving_since: Option<Instant>,
}

impl RestartLock {
    /// Creates the lock without sending a request.
    fn new(context: Context, etcd: EtcdClient) -> RestartLock {
        RestartLock {
            lease: Lease::new(LEASE_NAME, LEASE_DURATION, &context.target.node),
            masters: Masters::new(context, etcd),
            offline_since: None,
            unresponsive_since: None,
            not_serving_since: None,
        }
    }

    /// Tries to acquire or extend the lock.
    async fn acquire(&mut self) -> LockStatus {
        let now = Instant::now();
        match self.try_acquire(now).await {
            Ok(status) => {
                self.unresponsive_since = None;
                status
            }
            Err(error) => {
                let since = *self.unresponsive_since.get_or_insert(now);
                if now.saturating_duration_since(since) >= API_TIMEOUT {
                    log!(
                        WARN,
                        diagnostic!(W_K3S_TURN::unresponsive),
                        why = error.to_string()
                    );
                    return LockStatus::Acquired;
                }
                LockStatus::Waiting(format!("the cluster's API responds: {error}"))
            }
        }
    }

    /// Renews the Lease. A failure is only logged.
    async fn renew(&mut self) {
        if let Err(error) = self.lease.acquire(&self.masters.any()).await {
            tracing::debug!(why = error.to_string(), "cannot renew the masters' Lease");
        }
    }

    async fn try_acquire(&mut self, now: Instant) -> Result<LockStatus, Error> {
        if !self.masters.refresh().await {
            return Ok(self.acquire_without_lease(now).await);
        }
        self.not_serving_since = None;
        // A master that has removed itself from etcd may have been unable to release it.
        let client = self.masters.any();
        let is_member = |holder: &str| self.masters.has_member(holder);
        if let Holder::Other(holder) = self.lease.acquire_among(&client, is_member).await? {
            return Ok(LockStatus::Waiting(format!(
                "{holder} has finished: masters stop k3s one at a time"
            )));
        }
        // Check only after acquiring the Lease: the previous holder's k3s may still be starting. A
        // learner counts, because it is about to increase the quorum.
        let missing = self.masters.not_serving().await;
        if missing.is_empty() {
            self.offline_since = None;
            return Ok(LockStatus::Acquired);
        }
        let missing = missing.join(", ");
        let since = *self.offline_since.get_or_insert(now);
        if now.saturating_duration_since(since) >= OFFLINE_MASTER_TIMEOUT {
            log!(WARN, diagnostic!(W_K3S_TURN::offline), missing);
            return Ok(LockStatus::Acquired);
        }
        Ok(LockStatus::Waiting(format!(
            "{missing} serves as a master: only one master may be down at a time"
        )))
    }

    /// This master's API server is not ready, but its etcd member may still be part of the quorum.
    async fn acquire_without_lease(&mut self, now: Instant) -> LockStatus {
        let others = self.masters.other_count();
        let serving = others - self.masters.not_serving().await.len();
        // The only member has no quorum to keep.
        let others_have_quorum = others == 0 || serving * 2 > others + 1;
        let since = *self.not_serving_since.get_or_insert(now);
        let elapsed = now.saturating_duration_since(since);
        if others_have_quorum && elapsed >= NOT_SERVING_DELAY {
            return LockStatus::Acquired;
        }
        if elapsed >= API_TIMEOUT {
            log!(WARN, diagnostic!(W_K3S_TURN::not_serving));
            return LockStatus::Acquired;
        }
        LockStatus::Waiting("it serves again: the quorum may depend on it".into())
    }

    /// Releases the Lease. A failure is only logged.
    async fn release(&self) {
        self.lease.release(&self.masters.any()).await;
    }
}

/// Acquires the lock, and holds it until the task is dropped.
pub async fn run(context: Context, etcd: EtcdClient, updates: Updates<LockStatus>) {
    let mut lock = RestartLock::new(context, etcd);
    let hold = async {
        while let waiting @ LockStatus::Waiting(_) = lock.acquire().await {
            updates.send(waiting);
            sleep(RETRY_INTERVAL).await;
        }
        updates.send(LockStatus::Acquired);
        loop {
            sleep(RENEW_INTERVAL).await;
            lock.renew().await;
        }
    };
    updates.until_cancelled::<()>(hold).await;
    lock.release().await;
}
