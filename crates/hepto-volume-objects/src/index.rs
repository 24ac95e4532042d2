//! Which namespaces have objects of which kinds, and in which versions, from the watched cache.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use hepto_diagnostic::Diagnostic;
use hepto_kube::ObjectVersion;
use hepto_kube::storage::Storage;
use hepto_volume::system::now;
use tokio::time::{Instant, timeout};

use crate::discovery::{Resource, Resources, unreadable};
use crate::hash::hash;
use crate::live::{CHART_NAMESPACE, LIST_TIMEOUT};

const NAMESPACES: &str = "/api/v1/namespaces";
/// An export omits a kind whose first object is newer than the index.
const MAX_AGE: Duration = Duration::from_secs(1);
/// Between checks of each namespace for a kind that cannot be listed in the whole cluster.
const UNLISTED_INTERVAL: Duration = Duration::from_secs(1800);
/// For a kind that has failed before. The cache retries it in the background.
const RECHECK_TIMEOUT: Duration = Duration::from_secs(2);

/// For each namespace with objects of one kind, a hash of their resource versions.
type Versions = BTreeMap<String, u64>;

#[derive(Clone)]
enum Kind {
    Watched(Versions),
    /// The cache does not have it.
    Listed(Versions),
    /// Any namespace may have objects. The number replaces their version, and changes periodically.
    Unlisted(u64),
}

/// The objects of one kind in one namespace.
pub struct Collection<'a> {
    pub resource: &'a Resource,
    pub namespace: &'a str,
    /// Changes with any of the objects.
    pub version: u64,
}

impl Collection<'_> {
    pub fn path(&self) -> String {
        self.resource.path(Some(self.namespace))
    }
}

#[derive(Clone)]
pub struct Index {
    pub resources: Arc<Resources>,
    /// In the order of [`Resources::preferred`].
    kinds: Vec<Kind>,
    /// The versions of the Namespace objects.
    namespaces: BTreeMap<String, u64>,
    read_at: Instant,
}

impl Index {
    /// Once the watches run, only discovery sends requests. `failing` keeps the paths of the kinds that
    /// cannot be listed between calls, so that one that hangs delays only the first.
    pub async fn read(
        storage: &Storage,
        failing: &mut BTreeSet<String>,
    ) -> Result<Index, Diagnostic> {
        let resources = Resources::discover(storage).await?;
        let namespaces = storage.cache.versions(NAMESPACES).await;
        let namespaces = namespaces
            .map_err(unreadable(NAMESPACES))?
            .iter()
            .map(|namespace| (namespace.name.clone(), hash(namespace)))
            .collect();
        let read_at = Instant::now();
        let mut reads = Vec::new();
        for resource in resources.preferred() {
            let path = resource.path(None);
            let has_failed = failing.contains(&path);
            reads.push(read_kind(storage, path, has_failed));
        }
        let kinds = join_all(reads).await;
        *failing = resources
            .preferred()
            .zip(&kinds)
            .filter(|(_, kind)| matches!(kind, Kind::Unlisted(_)))
            .map(|(resource, _)| resource.path(None))
            .collect();
        Ok(Index {
            resources: Arc::new(resources),
            kinds,
            namespaces,
            read_at,
        })
    }

    /// Reads the watched kinds again, unless they are recent.
    pub async fn refresh(&mut self, storage: &Storage) {
        if self.read_at.elapsed() < MAX_AGE {
            return;
        }
        let mut reads = Vec::new();
        for (resource, kind) in self.resources.preferred().zip(&mut self.kinds) {
            if matches!(kind, Kind::Watched(_)) {
                reads.push(
                    async move { *kind = read_kind(storage, resource.path(None), false).await },
                );
            }
        }
        self.read_at = Instant::now();
        join_all(reads).await;
    }

    pub fn namespace_version(&self, application: &str) -> Option<u64> {
        self.namespaces.get(application).copied()
    }

    /// Returns the collections that may have objects of the application.
    pub fn collections<'a>(&'a self, application: &'a str) -> Vec<Collection<'a>> {
        let mut collections = Vec::new();
        for (resource, kind) in self.resources.preferred().zip(&self.kinds) {
            let charts = resource.is_helm().then_some(CHART_NAMESPACE);
            for namespace in [application].into_iter().chain(charts) {
                let version = match kind {
                    Kind::Watched(versions) | Kind::Listed(versions) => versions.get(namespace),
                    Kind::Unlisted(period) => Some(period),
                };
                if let Some(&version) = version {
                    collections.push(Collection {
                        resource,
                        namespace,
                        version,
                    });
                }
            }
        }
        collections
    }
}

/// A failure is reported only for the namespaces in which the kind cannot be listed either.
async fn read_kind(storage: &Storage, path: String, has_failed: bool) -> Kind {
    let limit = if has_failed {
        RECHECK_TIMEOUT
    } else {
        LIST_TIMEOUT
    };
    if let Ok(Ok(objects)) = timeout(limit, storage.cache.versions(&path)).await {
        return Kind::Watched(by_namespace(objects));
    }
    // After a restart of k3s, the cache may still be waiting to retry.
    if !has_failed && let Ok(Ok(objects)) = timeout(limit, storage.json.versions(&path)).await {
        return Kind::Listed(by_namespace(objects));
    }
    Kind::Unlisted(now().boot.as_secs() / UNLISTED_INTERVAL.as_secs())
}

fn by_namespace(objects: Vec<ObjectVersion>) -> Versions {
    let mut versions = Versions::new();
    for object in objects {
        let version = hash(&object);
        *versions.entry(object.namespace).or_default() ^= version;
    }
    versions
}
