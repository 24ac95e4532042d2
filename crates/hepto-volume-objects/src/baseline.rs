//! Decides whether an application must be read again, and which of its kinds.
//!
//! Most new resource versions, such as those of a pod's restart, change nothing in an export. A list
//! of the changed kind shows that, for many applications at once. Only hashes are kept.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use hepto_diagnostic::Diagnostic;
use hepto_kube::storage::Storage;
use serde_json::Value;
use tokio::time::timeout;

use crate::discovery::Resource;
use crate::index::{Collection, Index};
use crate::live::{Digests, Live, Purpose};

/// A kind that has changed in more namespaces than this is listed in the whole cluster.
const MAX_SEPARATE_LISTS: usize = 2;
/// For one kind. All exports wait for these lists, which only save work.
const KIND_TIMEOUT: Duration = Duration::from_secs(2);

#[derive(Clone, Copy)]
struct Observation {
    /// From before the list, so that a later change always differs.
    version: u64,
    /// `None` if the list has failed.
    digest: Option<u64>,
}

impl Observation {
    fn is_empty(self) -> bool {
        self.digest == Some(Digests::EMPTY)
    }
}

/// An application's objects at the last read.
#[derive(Default)]
pub struct Baseline {
    namespace_version: Option<u64>,
    /// By path.
    collections: BTreeMap<String, Observation>,
}

impl Baseline {
    /// Returns whether an export might differ from the last one.
    pub fn is_outdated(&self, index: &Index, application: &str) -> bool {
        let collections = index.collections(application);
        let paths: BTreeSet<_> = collections.iter().map(Collection::path).collect();
        let mut known = self.collections.iter();
        self.namespace_version != index.namespace_version(application)
            || known.any(|(path, old)| !old.is_empty() && !paths.contains(path))
            || collections.iter().any(|new| self.current(new).is_none())
    }

    /// Reads the kinds that may have something to export, and makes that the baseline.
    pub async fn read(
        &mut self,
        storage: &Storage,
        index: &Index,
        application: &str,
    ) -> Result<Live, Diagnostic> {
        let mut paths = BTreeSet::new();
        let mut collections = BTreeMap::new();
        for collection in index.collections(application) {
            let is_empty = self.current(&collection).is_some_and(Observation::is_empty);
            if !is_empty {
                paths.insert(collection.path());
            }
            let observation = Observation {
                version: collection.version,
                digest: is_empty.then_some(Digests::EMPTY),
            };
            collections.insert(collection.path(), observation);
        }
        self.collections = collections;
        self.namespace_version = index.namespace_version(application);
        let purpose = Purpose::Poll(&paths);
        let live = Live::read(storage, &index.resources, application, purpose).await?;
        for (path, observation) in &mut self.collections {
            if let Some(digest) = live.digests.get(path) {
                observation.digest = Some(*digest);
            }
        }
        Ok(live)
    }

    /// Returns the observation of a collection, unless that has a new version.
    fn current(&self, collection: &Collection) -> Option<Observation> {
        let observation = *self.collections.get(&collection.path())?;
        (observation.version == collection.version).then_some(observation)
    }

    /// Accepts a new version if the collection has the same content as before.
    fn accept_if_equal(&mut self, collection: &Collection, digest: u64) {
        let path = collection.path();
        let digest = Some(digest);
        let old = self.collections.get(&path);
        if old.map_or(Some(Digests::EMPTY), |old| old.digest) == digest {
            let version = collection.version;
            self.collections
                .insert(path, Observation { version, digest });
        }
    }
}

/// Advances the applications' baselines past the changes that affect no export.
pub async fn skip_irrelevant_changes(
    storage: &Storage,
    index: &Index,
    mut baselines: Vec<(&str, &mut Baseline)>,
) {
    // For each kind, the changed collections with the positions of their baselines.
    let mut kinds = BTreeMap::<String, Vec<(usize, Collection)>>::new();
    for (position, (application, baseline)) in baselines.iter().enumerate() {
        for collection in index.collections(application) {
            if baseline.current(&collection).is_none() {
                let changes = kinds.entry(collection.resource.path(None)).or_default();
                changes.push((position, collection));
            }
        }
    }
    for changes in kinds.into_values() {
        let resource = changes[0].1.resource;
        let namespaces = changes.iter().map(|(_, new)| new.namespace).collect();
        let digests = timeout(KIND_TIMEOUT, read_digests(storage, resource, namespaces))
            .await
            .unwrap_or_default();
        for (position, collection) in changes {
            if let Some(digest) = digests.get(collection.namespace) {
                baselines[position].1.accept_if_equal(&collection, *digest);
            }
        }
    }
}

/// Returns the digest of a kind in each namespace in which it can be listed.
async fn read_digests<'a>(
    storage: &Storage,
    resource: &Resource,
    namespaces: BTreeSet<&'a str>,
) -> BTreeMap<&'a str, u64> {
    let mut found = BTreeMap::new();
    // Those of the whole cluster include every Helm release.
    let is_large = matches!(resource.kind.as_str(), "Secret" | "ConfigMap");
    if is_large || namespaces.len() <= MAX_SEPARATE_LISTS {
        for namespace in namespaces {
            if let Some(digests) = list(storage, resource, Some(namespace)).await {
                found.insert(namespace, digests.get(namespace));
            }
        }
    } else if let Some(digests) = list(storage, resource, None).await {
        for namespace in namespaces {
            found.insert(namespace, digests.get(namespace));
        }
    }
    found
}

/// After a failure the application is read, which reports the cause.
async fn list(storage: &Storage, resource: &Resource, namespace: Option<&str>) -> Option<Digests> {
    let path = resource.path(namespace);
    let mut digests = Digests::default();
    let mut add = |object: Value| digests.add(&resource.with_type(object));
    storage.json.visit_cached(&path, &mut add).await.ok()?;
    Some(digests)
}
