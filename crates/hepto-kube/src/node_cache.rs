//! Typed watches, and the one that keeps the Nodes in the shared state.

use std::fmt::Debug;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::BoxStream;
use k8s_openapi::api::core::v1::Node;
use kube::runtime::WatchStreamExt;
use kube::runtime::reflector::{self, Store};
use kube::runtime::watcher::{self, Config, Event};
use kube::{Api, Resource};
use serde::de::DeserializeOwned;
use tokio::time::{Instant, sleep};

use crate::backoff::{Failures, STABLE_WATCH};
use crate::context::Context;
use crate::state::State;
use crate::{Error, Role};

/// An API server that fails to list the Nodes for this long is tried last, although it is ready.
const DEMOTION_DELAY: Duration = Duration::from_secs(15);
const DEMOTION_PERIOD: Duration = Duration::from_secs(600);
/// Limits the memory needed to list a large cluster.
const PAGE_SIZE: u32 = 25;

/// One list and the watch that follows it.
pub struct Watch<K: Resource<DynamicType = ()> + 'static> {
    events: BoxStream<'static, watcher::Result<Event<K>>>,
    store: Store<K>,
}

impl<K> Watch<K>
where
    K: Resource<DynamicType = ()> + Clone + Debug + DeserializeOwned + Send + Sync + 'static,
{
    /// `strip` removes the fields that need not be kept.
    pub fn new(api: Api<K>, config: Config, strip: fn(&mut K)) -> Watch<K> {
        let (store, writer) = reflector::store();
        let events = watcher::watcher(api, config).modify(strip).reflect(writer);
        let events = events.boxed();
        Watch { events, store }
    }

    /// Returns all objects, sorted by name, after the list and after each change. Cancel-safe.
    ///
    /// # Errors
    /// Create a new watch after an error. This one would keep its resource version, which a
    /// datastore that was restored from a snapshot never accepts.
    pub async fn next(&mut self) -> Result<Vec<Arc<K>>, Error> {
        while let Some(event) = self.events.next().await {
            if !matches!(event?, Event::Init | Event::InitApply(_)) {
                let mut objects = self.store.state();
                objects.sort_by(|a, b| a.meta().name.cmp(&b.meta().name));
                return Ok(objects);
            }
        }
        Err(Error::Protocol("the watch has ended".into()))
    }
}

/// Keeps the Nodes in the shared state current, from the API server that the monitor has selected.
pub async fn run(context: &Context) {
    let state = &context.state;
    loop {
        state.wait(|state| state.endpoint.is_some()).await;
        let source = |state: &State| (state.endpoint, state.k3s_stops);
        let current @ (Some(endpoint), k3s_stops) = state.read(source) else {
            continue;
        };
        let watch = watch_nodes(context, endpoint, k3s_stops);
        state.run_while(|new| source(new) == current, watch).await;
    }
}

async fn watch_nodes(context: &Context, endpoint: SocketAddr, k3s_stops: u64) {
    let api = Api::<Node>::all(context.client_for([endpoint]));
    let config = match context.target.role {
        Role::Master => Config::default().page_size(PAGE_SIZE),
        // The Node authorizer allows a list or watch only with this selector. Bookmarks would cost
        // traffic every minute, and only prevent an occasional list of one object.
        Role::Agent => Config::default()
            .fields(&format!("metadata.name={}", context.target.node))
            .disable_bookmarks(),
    };
    let mut backoff = Failures::default();
    loop {
        let mut watch = Watch::new(api.clone(), config.clone(), strip);
        let mut listed_at = None;
        let error = loop {
            match watch.next().await {
                Ok(nodes) => {
                    listed_at.get_or_insert_with(Instant::now);
                    context.state.update(|state| {
                        // Another thread may have reported a stop of k3s just now.
                        if state.k3s_stops == k3s_stops {
                            state.nodes = Some(nodes);
                            state.api_error = None;
                            state.demoted.remove(&endpoint);
                        }
                    });
                }
                Err(error) => break error,
            }
        };
        tracing::debug!(%error, "the watch of the Nodes has failed");
        match listed_at {
            // Watches expire routinely. The cache stays in use unless the next list fails too.
            Some(at) if at.elapsed() >= STABLE_WATCH => backoff.reset(),
            Some(_) => {}
            None => context.state.update(|state| {
                state.nodes = None;
                state.api_error = Some(error);
                let now = Instant::now();
                let should_demote = match state.demoted.get(&endpoint) {
                    // After a demotion, it gets only one attempt.
                    Some(until) => *until <= now,
                    None => backoff.elapsed() >= DEMOTION_DELAY,
                };
                if should_demote {
                    state.demoted.insert(endpoint, now + DEMOTION_PERIOD);
                }
            }),
        }
        context.recheck.notify_one();
        sleep(backoff.fail()).await;
    }
}

/// Removes the two largest fields, which no controller reads from the cache.
fn strip(node: &mut Node) {
    node.metadata.managed_fields = None;
    if let Some(status) = &mut node.status {
        status.images = None;
    }
}
