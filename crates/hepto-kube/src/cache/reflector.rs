//! Keeps one collection current.
//!
//! Every error is followed by a new list. The watcher alone would keep its resource version, which
//! means nothing to a datastore that was restored from a snapshot.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt;
use kube::Client;
use kube::runtime::watcher::{self, Event};
use tokio::sync::{Semaphore, watch};
use tokio::time::{Instant, sleep, timeout};

use super::objects::Objects;
use super::watcher::{Events, Query};
use crate::Error;
use crate::backoff::{Failures, STABLE_WATCH};
use crate::error::NOT_FOUND;
use crate::json::MIN_PAGE_OBJECTS;

/// Limits the memory for a response.
const PAGE_OBJECTS: u32 = 50;
/// A larger collection is not kept.
const MAX_COLLECTION_BYTES: usize = 8 << 20;
/// A periodic list repairs what a watch has missed without an error.
const RELIST_INTERVAL: Duration = Duration::from_secs(1800);
/// A slower list releases its permit, so that a hanging conversion webhook delays no other kind.
const MAX_PERMIT_TIME: Duration = Duration::from_millis(500);

/// What the readers of a collection get.
pub enum Content {
    /// The first list is in progress.
    Loading,
    Ready(Objects),
    /// The last list has failed.
    Failed(Error),
    /// It is too large, or has no resource versions. Readers list it themselves.
    Uncacheable,
}

pub struct Reflector<'a> {
    pub query: &'a Query,
    pub client: Client,
    pub content: &'a watch::Sender<Content>,
    pub list_permits: &'a Semaphore,
}

impl Reflector<'_> {
    pub async fn run_while_kind_exists(&self) {
        let mut failures = Failures::default();
        let mut page_size = PAGE_OBJECTS;
        loop {
            let mut events = self.query.watch(self.client.clone(), page_size);
            let delay = match self.list_with_permit(&mut events).await {
                Ok(Some(objects)) => {
                    self.content.send_replace(Content::Ready(objects));
                    let start = Instant::now();
                    // Watches expire routinely. The content stays in use unless the next list fails.
                    if let Ok(Err(error)) = timeout(RELIST_INTERVAL, self.follow(&mut events)).await
                    {
                        tracing::debug!(%error, path = self.query.path, "a watch has failed");
                    }
                    if start.elapsed() >= STABLE_WATCH {
                        failures.reset();
                        continue;
                    }
                    failures.fail()
                }
                Ok(None) => {
                    self.content.send_replace(Content::Uncacheable);
                    RELIST_INTERVAL
                }
                Err(Error::Status {
                    code: NOT_FOUND, ..
                }) => {
                    self.content
                        .send_replace(Content::Ready(Objects::default()));
                    return;
                }
                // The response may have been too large.
                Err(Error::Protocol(_)) if page_size > MIN_PAGE_OBJECTS => {
                    page_size = MIN_PAGE_OBJECTS;
                    continue;
                }
                Err(error) => {
                    self.content.send_replace(Content::Failed(error));
                    failures.fail()
                }
            };
            drop(events);
            sleep(delay).await;
        }
    }

    async fn list_with_permit(&self, events: &mut Events) -> Result<Option<Objects>, Error> {
        let permit = self.list_permits.acquire().await;
        let mut list = pin!(self.list(events));
        if let Ok(result) = timeout(MAX_PERMIT_TIME, &mut list).await {
            return result;
        }
        drop(permit);
        list.await
    }

    /// Returns `None` if the collection cannot be cached.
    async fn list(&self, events: &mut Events) -> Result<Option<Objects>, Error> {
        let previous = match &*self.content.borrow() {
            Content::Ready(objects) => objects.clone(),
            _ => Objects::default(),
        };
        let mut objects = Objects::default();
        while objects.bytes() <= MAX_COLLECTION_BYTES {
            match events.next().await {
                Some(Ok(Event::InitApply(item))) => {
                    let unchanged = previous.find_equal(&item.object);
                    objects.insert(unchanged.unwrap_or_else(|| Arc::new(item.object)));
                }
                Some(Ok(Event::InitDone)) => return Ok(Some(objects)),
                Some(Ok(_)) => {}
                Some(Err(watcher::Error::NoResourceVersion)) | None => break,
                Some(Err(error)) => return Err(error.into()),
            }
        }
        Ok(None)
    }

    /// Applies events until the watch fails, or the collection is too large.
    async fn follow(&self, events: &mut Events) -> Result<(), Error> {
        let mut bytes = 0;
        while bytes <= MAX_COLLECTION_BYTES
            && let Some(event) = events.next().await.transpose()?
        {
            self.content.send_modify(|content| {
                if let Content::Ready(objects) = content {
                    match event {
                        Event::Apply(item) => objects.insert(Arc::new(item.object)),
                        Event::Delete(item) => objects.remove(&item.object),
                        Event::Init | Event::InitApply(_) | Event::InitDone => {}
                    }
                    bytes = objects.bytes();
                }
            });
        }
        Ok(())
    }
}
