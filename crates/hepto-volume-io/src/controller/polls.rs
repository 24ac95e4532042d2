//! Sends the polls that the core schedules, with the leases that the datastore confirms.

use std::collections::BTreeMap;
use std::sync::Arc;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use hepto_kube::Error;
use hepto_volume::client;
use hepto_volume::core::controller::{Controller, Poll};
use hepto_volume::core::view::View;
use hepto_volume::requests::SyncResponse;
use hepto_volume::system::now;
use tokio::time::{Instant, sleep_until};

use super::{Driver, URGENT};

impl Driver<'_> {
    /// Never completes.
    pub(super) async fn poll_nodes(&self) {
        let mut calls = FuturesUnordered::new();
        loop {
            let view = self.view();
            let time = now();
            let (polls, next) = self.core.borrow_mut().polls(&view, time);
            for (node, poll) in polls {
                calls.push(self.call(view.clone(), node, poll));
            }
            self.changes.send_replace(());
            let next = next.map(|next| next.saturating_sub(time.boot));
            let delay = next.into_iter().chain(Controller::tick(&view)).min();
            drop(view);
            // A pass visits every volume and wakes every task, so responses and timers share one.
            // Changes of the view are debounced already.
            let earliest = Instant::now() + self.interval(URGENT);
            let mut deadline = delay.map(|delay| earliest.max(Instant::now() + delay));
            loop {
                tokio::select! {
                    Some((node, result)) = calls.next() => {
                        self.core.borrow_mut().polled(&node, result, now());
                        deadline = Some(earliest);
                    }
                    () = self.view_changed.notified() => break,
                    () = sleep_until(deadline.unwrap_or(earliest)), if deadline.is_some() => break,
                }
            }
        }
    }

    async fn call(
        &self,
        view: Arc<View>,
        node: String,
        poll: Poll,
    ) -> (String, Result<SyncResponse, hepto_rpc::Error>) {
        let versions = self.read_versions(&poll).await.unwrap_or_else(|error| {
            tracing::debug!(node, %error, "cannot confirm the leases of a node");
            BTreeMap::new()
        });
        let request = poll.into_request(&view, &versions);
        drop(view);
        let result = client::sync(self.members, &node, request).await;
        if let Err(error) = &result {
            tracing::debug!(node, %error, "cannot poll a node for its volumes");
        }
        (node, result)
    }

    /// Returns the versions of the records that the grants depend on, from one linearizable read.
    async fn read_versions(&self, poll: &Poll) -> Result<BTreeMap<String, String>, Error> {
        if poll.grants.len() > 1 {
            return self.storage.record_versions().await;
        }
        let mut versions = BTreeMap::new();
        if let Some(application) = poll.grants.keys().next()
            && let Some(record) = self.storage.record(application).await?
        {
            versions.insert(application.clone(), record.version);
        }
        Ok(versions)
    }
}
