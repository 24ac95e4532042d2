//! Runs one task for each application, so that a slow or failing request delays no other.
//!
//! kube-runtime's `Controller` does not fit: it reconciles only keys that have an object, and an
//! application may have neither a Namespace nor a record.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use hepto_diagnostic::{diagnostic, log};
use hepto_kube::Error;
use hepto_volume::leader::with_slot;
use tokio::sync::{Semaphore, watch};
use tokio::time::{sleep, timeout};

use super::reconcile::Requeue;
use super::{Driver, ROUTINE, URGENT, changed};

/// Each concurrent request needs a connection to the API server.
const MAX_CONCURRENT: usize = 8;
/// If the watch takes longer to deliver a record, a read checks that a newer one exists.
const WATCH_TIMEOUT: Duration = Duration::from_secs(2);
/// The delay before an application is reconciled again after a failed request.
const RETRY_DELAY: Duration = Duration::from_secs(1);
/// A failure is logged when it has occurred this often in a row. Fewer are routine.
const LOGGED_FAILURES: u32 = 30;
/// A step fails if a request is rejected this often. An API server that is starting rejects some.
const MAX_REJECTIONS: u32 = 10;

type Applications = RefCell<BTreeSet<String>>;

impl Driver<'_> {
    /// Never completes.
    pub(super) async fn reconcile_applications(&self) {
        let slots = Semaphore::new(MAX_CONCURRENT);
        let wanted = Applications::default();
        let mut running = BTreeSet::new();
        let mut tasks = FuturesUnordered::new();
        let mut changes = self.changes.subscribe();
        loop {
            wanted.replace(self.core.borrow().applications(&self.view()));
            for application in wanted.borrow().iter() {
                if running.insert(application.clone()) {
                    tasks.push(self.run_task(application.clone(), &wanted, &slots));
                }
            }
            tokio::select! {
                () = changed(&mut changes) => {}
                Some(application) = tasks.next() => {
                    running.remove(&application);
                }
            }
        }
    }

    /// Returns the application once it no longer exists. A reconciliation is not interrupted for that.
    async fn run_task(
        &self,
        application: String,
        wanted: &Applications,
        slots: &Semaphore,
    ) -> String {
        let mut changes = self.changes.subscribe();
        let mut failures = 0;
        while wanted.borrow().contains(&application) {
            changes.mark_unchanged();
            // Boxed, so that a waiting task takes little memory.
            match Box::pin(with_slot(slots, self.reconcile(&application))).await {
                Ok(requeue) => {
                    failures = 0;
                    self.wait(&application, requeue, &mut changes).await;
                }
                Err(error) => {
                    failures += 1;
                    self.report_failure(&application, error, failures);
                    sleep(RETRY_DELAY).await;
                }
            }
        }
        self.core.borrow_mut().forget(&application);
        application
    }

    async fn wait(&self, application: &str, requeue: Requeue, changes: &mut watch::Receiver<()>) {
        match requeue {
            Requeue::After(delay) => sleep(delay).await,
            Requeue::OnChange(version) => {
                let is_busy = self
                    .view()
                    .records
                    .get(application)
                    .is_some_and(|record| record.operation.is_some());
                let interval = self.interval(if is_busy { URGENT } else { ROUTINE });
                if !self
                    .await_record(application, version.as_deref(), interval)
                    .await
                {
                    changed(changes).await;
                }
            }
            Requeue::OnNewRecord(version) => {
                let version = version.as_deref();
                while !self.await_record(application, version, WATCH_TIMEOUT).await {
                    if self.is_current(application, version).await == Ok(true) {
                        break;
                    }
                }
            }
        }
    }

    /// Returns whether the view gets a record other than `version` within `limit`.
    async fn await_record(
        &self,
        application: &str,
        version: Option<&str>,
        limit: Duration,
    ) -> bool {
        let mut changes = self.changes.subscribe();
        let is_replaced = |_: &()| self.view().version(application) != version;
        timeout(limit, changes.wait_for(is_replaced)).await.is_ok()
    }

    fn report_failure(&self, application: &str, error: Error, count: u32) {
        tracing::debug!(application, %error, "cannot reconcile the volumes");
        if count == LOGGED_FAILURES {
            log!(WARN, diagnostic!(E_VOLUME_API, error), application);
        }
        if count > MAX_REJECTIONS && matches!(error.status(), Some(400 | 403 | 422)) {
            self.core.borrow_mut().rejected(application, error);
        }
    }
}

#[cfg(test)]
mod tests {
    use futures_util::future::join_all;
    use tokio::time::Instant;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn hanging_requests_give_up_their_slots_and_still_complete() {
        let slots = Semaphore::new(2);
        let start = Instant::now();
        let tasks = [35, 35, 0].map(|seconds| {
            with_slot(&slots, async move {
                sleep(Duration::from_secs(seconds)).await;
                start.elapsed().as_secs()
            })
        });
        assert_eq!(join_all(tasks).await, [35, 35, 1]);
    }
}
