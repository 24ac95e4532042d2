//! A master's watched cache of objects of any kind.
//!
//! The first read of a collection starts its watch, which runs until nothing reads it any more.
//! Where no watch runs, as on agents and in commands, each read is a list.

mod objects;
mod reflector;
mod watcher;

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use hepto_base::sync::lock;
use kube::Client;
use serde_json::Value;
use tokio::sync::{Semaphore, watch};
use tokio::time::{Instant, sleep, sleep_until, timeout};

pub use self::objects::{Object, Objects, Parsed};
use self::reflector::{Content, Reflector};
use self::watcher::Query;
pub use self::watcher::{Detail, WATCH_TIMEOUT_SECS};
use crate::client::Transport;
use crate::json::{Consistency, JsonClient, ObjectVersion};
use crate::spawner::Spawner;
use crate::state::{SharedState, State};
use crate::{Error, Role};

const DEFINITIONS: &str = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions";
/// A watch stops when its collection has not been read for this long.
const IDLE_TIMEOUT: Duration = Duration::from_secs(900);
/// Limits the memory for responses when many watches start.
const MAX_CONCURRENT_LISTS: usize = 4;
/// A kind can also appear without a CustomResourceDefinition, from an aggregated API.
const MISSING_KIND_INTERVAL: Duration = Duration::from_secs(300);
/// The API server serves a kind shortly after its definition has changed.
const DEFINITION_DELAY: Duration = Duration::from_secs(2);

/// A handle that may be used from any thread.
///
/// A read may miss the latest writes, including the caller's. A path may have selectors. A kind
/// that does not exist is empty, and one that cannot be listed fails only its own reads.
#[derive(Clone)]
pub struct Cache {
    shared: Arc<Shared>,
    spawner: Spawner,
}

struct Shared {
    state: SharedState,
    client: Client,
    transport: Arc<dyn Transport>,
    /// Each is owned by its task.
    collections: Mutex<BTreeMap<Query, Weak<Collection>>>,
    /// A client's request queue takes 10 KiB, so the watches without selectors share clients.
    watch_clients: Mutex<BTreeMap<(SocketAddr, Detail), Client>>,
    list_permits: Semaphore,
}

impl Shared {
    fn watch_client(&self, query: &Query, endpoint: SocketAddr) -> Client {
        let create = || query.client(self.transport.clone(), endpoint);
        if query.has_selectors() {
            return create();
        }
        lock(&self.watch_clients)
            .entry((endpoint, query.detail))
            .or_insert_with(create)
            .clone()
    }
}

/// What a watch is valid for. The datastore may be restored while k3s is stopped.
#[derive(Clone, Copy, PartialEq, Eq)]
struct Source {
    endpoint: SocketAddr,
    k3s_stops: u64,
}

impl Source {
    fn of(state: &State) -> Option<Source> {
        if state.target.role != Role::Master {
            return None;
        }
        Some(Source {
            endpoint: state.endpoint?,
            k3s_stops: state.k3s_stops,
        })
    }
}

struct Collection {
    source: Source,
    content: watch::Sender<Content>,
    read_at: Mutex<Instant>,
}

impl Collection {
    async fn wait_until_unused(&self) {
        let deadline = || *lock(&self.read_at) + IDLE_TIMEOUT;
        while Instant::now() < deadline() {
            sleep_until(deadline()).await;
        }
    }
}

impl Cache {
    /// Call it inside the runtime.
    pub(crate) fn new(state: SharedState, client: Client, transport: Arc<dyn Transport>) -> Cache {
        let shared = Shared {
            state,
            client,
            transport,
            collections: Mutex::default(),
            watch_clients: Mutex::default(),
            list_permits: Semaphore::new(MAX_CONCURRENT_LISTS),
        };
        Cache {
            shared: Arc::new(shared),
            spawner: Spawner::current(),
        }
    }

    pub(crate) fn set_spawner(&mut self, spawner: Spawner) {
        self.spawner = spawner;
    }

    /// Parses the objects one at a time. They lack `managedFields` and kubectl's last applied
    /// configuration. One that is nested too deeply is null.
    ///
    /// The collection stays in memory, so use [`Cache::versions`] for Secrets and other large kinds.
    pub async fn visit(
        &self,
        path: &str,
        visitor: &mut (dyn FnMut(Value) + Send),
    ) -> Result<(), Error> {
        for object in self.objects(path).await?.iter() {
            visitor(object.parse().unwrap_or_default());
        }
        Ok(())
    }

    /// Like [`Cache::visit`], but parses only the objects that have the DNS name `name` as a string.
    pub async fn visit_mentions(
        &self,
        path: &str,
        name: &str,
        visitor: &mut (dyn FnMut(Value) + Send),
    ) -> Result<(), Error> {
        let quoted = format!("\"{name}\"");
        for object in self.objects(path).await?.iter() {
            if object.contains(&quoted) {
                visitor(object.parse().unwrap_or_default());
            }
        }
        Ok(())
    }

    /// Like [`Cache::visit`], but fails if any object cannot be parsed.
    pub async fn list(&self, path: &str) -> Result<Vec<Value>, Error> {
        self.objects(path).await?.parse()
    }

    /// Returns the objects' versions, sorted by namespace and name. It watches only their metadata.
    pub async fn versions(&self, path: &str) -> Result<Vec<ObjectVersion>, Error> {
        match self.watched(path, Detail::Metadata).await? {
            Some(objects) => Ok(objects
                .iter()
                .map(|object| object.version.clone())
                .collect()),
            None => self.json().versions(path).await,
        }
    }

    pub(crate) async fn objects(&self, path: &str) -> Result<Objects, Error> {
        match self.watched(path, Detail::Full).await? {
            Some(objects) => Ok(objects),
            None => self.fetch(path, Consistency::Cached).await,
        }
    }

    /// Lists a collection, whether or not it is watched.
    pub(crate) async fn fetch(
        &self,
        path: &str,
        consistency: Consistency,
    ) -> Result<Objects, Error> {
        let mut objects = Objects::default();
        let mut insert = |json: &str| {
            objects.insert(Arc::new(Object::new(json)?));
            Ok(())
        };
        self.json()
            .visit_text(path, consistency, &mut insert)
            .await?;
        Ok(objects)
    }

    /// Waits for the first list. Returns `None` if the collection cannot be watched.
    pub(crate) async fn watched(
        &self,
        path: &str,
        detail: Detail,
    ) -> Result<Option<Objects>, Error> {
        let Some(mut receiver) = self.subscribe(path, detail) else {
            return Ok(None);
        };
        let content = receiver
            .wait_for(|content| !matches!(content, Content::Loading))
            .await;
        match content.as_deref() {
            Ok(Content::Ready(objects)) => Ok(Some(objects.clone())),
            Ok(Content::Failed(error)) => Err(error.clone()),
            Ok(Content::Loading | Content::Uncacheable) | Err(_) => Ok(None),
        }
    }

    fn json(&self) -> JsonClient {
        JsonClient::with_spawner(self.shared.client.clone(), self.spawner.clone())
    }

    fn subscribe(&self, path: &str, detail: Detail) -> Option<watch::Receiver<Content>> {
        let source = self.shared.state.read(Source::of)?;
        let query = |detail| Query {
            path: path.to_owned(),
            detail,
        };
        let mut collections = lock(&self.shared.collections);
        // Full objects include their metadata.
        for candidate in [Detail::Full, detail] {
            if let Some(collection) = collections.get(&query(candidate)).and_then(Weak::upgrade)
                && collection.source == source
            {
                *lock(&collection.read_at) = Instant::now();
                return Some(collection.content.subscribe());
            }
        }
        let (content, receiver) = watch::channel(Content::Loading);
        let collection = Arc::new(Collection {
            source,
            content,
            read_at: Mutex::new(Instant::now()),
        });
        collections.retain(|_, collection| collection.strong_count() > 0);
        collections.insert(query(detail), Arc::downgrade(&collection));
        self.spawner
            .spawn(Box::pin(self.clone().run(query(detail), collection)));
        Some(receiver)
    }

    async fn run(self, query: Query, collection: Arc<Collection>) {
        let shared = &self.shared;
        let reflector = Reflector {
            client: shared.watch_client(&query, collection.source.endpoint),
            query: &query,
            content: &collection.content,
            list_permits: &shared.list_permits,
        };
        let reflect = async {
            loop {
                reflector.run_while_kind_exists().await;
                let _ = timeout(MISSING_KIND_INTERVAL, self.wait_for_definition(&query)).await;
                sleep(DEFINITION_DELAY).await;
            }
        };
        tokio::select! {
            biased;
            () = shared.state.wait(|state| Source::of(state) != Some(collection.source)) => {}
            () = collection.wait_until_unused() => {}
            () = reflect => {}
        }
    }

    /// Waits until any CustomResourceDefinition changes.
    async fn wait_for_definition(&self, missing: &Query) {
        if missing.path != DEFINITIONS
            && let Some(mut definitions) = self.subscribe(DEFINITIONS, Detail::Metadata)
            && definitions.changed().await.is_ok()
        {
            return;
        }
        std::future::pending().await
    }
}
