//! Reads an application's objects from the API server.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, UNIX_EPOCH};

use hepto_base::Timestamp;
use hepto_diagnostic::{Diagnostic, diagnostic};
use hepto_kube::Error;
use hepto_kube::field::BUILT_IN_GROUPS;
use hepto_kube::storage::Storage;
use hepto_volume::model::MAX_EXPORT_BYTES;
use hepto_volume::object::{CLAIM, Object};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use tokio::time::timeout;

use crate::clean::{clean, is_excluded, is_exported, is_finished_job};
use crate::discovery::{Resource, Resources, unreadable};
use crate::hash::hash;
use crate::{bindings, cluster_scoped, explicit};

/// Where a HelmChart for another namespace usually is.
pub const CHART_NAMESPACE: &str = "kube-system";
/// A program may leave thousands of finished Jobs behind.
const MAX_FINISHED_JOBS: usize = 20;
const MAX_EDITED_OBJECTS: usize = 20;
/// The query that reads from the API server's cache.
const CACHED: &str = "?resourceVersion=0";
/// How long a hanging webhook may delay the periodic export of its namespace.
pub(crate) const LIST_TIMEOUT: Duration = Duration::from_secs(10);

/// Why the objects are read.
#[derive(Clone, Copy)]
pub enum Purpose<'a> {
    /// A periodic export, from the collections with these paths. The result may lag, but causes no
    /// traffic between masters.
    Poll(&'a BTreeSet<String>),
    /// An export for a command.
    Export,
    /// A comparison with these exported objects.
    Restore(&'a [Value]),
}

/// What the application had besides the exported objects, so that a restore can name it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Omitted {
    /// As `Job/NAME`.
    pub finished_jobs: BTreeSet<String>,
    /// The API paths of the cluster-scoped objects that belong to the application.
    pub cluster_objects: BTreeSet<String>,
    /// The kinds that could not be listed. Their objects are from an earlier export, or missing.
    pub unreadable_kinds: BTreeSet<String>,
    /// The objects of controllers that a person has changed, as `KIND/NAME`.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub edited_objects: BTreeSet<String>,
}

impl Omitted {
    /// Returns whether nothing was left out.
    pub fn is_empty(&self) -> bool {
        *self == Omitted::default()
    }
}

/// An application's objects as the API server returns them.
#[derive(Default)]
pub struct Live {
    /// Null if it does not exist.
    pub namespace: Value,
    /// Those that an export or a restore depends on.
    pub objects: Vec<Value>,
    /// In a restore, the names and UIDs of the others, except pods.
    pub others: Vec<Value>,
    /// In an export, the static PersistentVolumes of the claims.
    pub static_volumes: Vec<Value>,
    /// What an export leaves out.
    pub omitted: Omitted,
    /// The error for each custom kind that could not be listed; see [`is_of_kind`].
    pub unreadable: BTreeMap<String, String>,
    /// Those of `unreadable` that are whole groups, which may have no namespaced kind.
    pub unavailable_groups: Vec<String>,
    /// For the path of each listed collection, a hash of what it adds to an export.
    pub digests: BTreeMap<String, u64>,
}

/// `kind` is `KIND.GROUP`, or `GROUP` for all kinds of a group.
pub fn is_of_kind(object: &Value, kind: &str) -> bool {
    let group = object.group();
    kind == group || kind == format!("{}.{group}", object.text("/kind"))
}

/// Returns whether an object is exported, or decides what happens to another one.
fn is_relevant(object: &Value) -> bool {
    match object.built_in_kind() {
        "Service" | CLAIM => true,
        "ReplicaSet" if object["spec"]["replicas"] != 0 => true,
        _ => object.is_workload() || object["kind"] == "HelmChart" || is_exported(object, &[]),
    }
}

/// Returns whether a controller would recreate the object without a person's changes. Those of a pod
/// or a Job are not meant to last.
fn has_unsaved_edit(object: &Value) -> bool {
    !object.owners().is_empty()
        && !matches!(object.built_in_kind(), "Pod" | "Job")
        && explicit::is_edited(object)
        && !is_excluded(object)
        && !is_exported(object, &[])
}

fn is_omitted_job(object: &Value) -> bool {
    is_finished_job(object) && object.owners().is_empty() && !is_excluded(object)
}

/// Kubernetes rewrites these whenever a pod changes. Their Service decides whether they are exported.
fn is_generated_endpoints(object: &Value) -> bool {
    let manager = &object["metadata"]["labels"]["endpoints.kubernetes.io/managed-by"];
    object.built_in_kind() == "Endpoints"
        && manager == "endpoint-controller"
        && object.items("/metadata/managedFields").len() == 1
        && !explicit::is_edited(object)
}

/// For each namespace, a hash of all that its export takes from some objects.
#[derive(Default)]
pub(crate) struct Digests(BTreeMap<String, u64>);

impl Digests {
    /// The export is the same without these objects.
    pub const EMPTY: u64 = 0;

    pub fn add(&mut self, object: &Value) {
        let selects_others = matches!(object.text("/kind"), "Service" | "HelmChart");
        let digest = if is_generated_endpoints(object) || is_omitted_job(object) {
            hash(&object.name())
        } else if selects_others || is_exported(object, &[]) {
            let uid = object.text("/metadata/uid");
            hash(&(uid, object.is_terminating(), clean(object).to_string()))
        } else if has_unsaved_edit(object) {
            hash(&object.name())
        } else {
            return;
        };
        let namespace = object.text("/metadata/namespace");
        *self.0.entry(namespace.into()).or_default() ^= digest;
    }

    pub fn get(&self, namespace: &str) -> u64 {
        self.0.get(namespace).copied().unwrap_or(Digests::EMPTY)
    }
}

/// Collects the objects, and keeps its memory within the limit of an export.
struct Reader<'a> {
    storage: &'a Storage,
    purpose: Purpose<'a>,
    /// The keys of the export to restore.
    saved: BTreeSet<String>,
    /// The size of the relevant objects as JSON, in bytes.
    size: usize,
    live: Live,
}

impl Reader<'_> {
    fn query(&self) -> &'static str {
        match self.purpose {
            Purpose::Poll(_) => CACHED,
            _ => "",
        }
    }

    async fn list(&mut self, resource: &Resource, namespace: &str) -> Result<(), Diagnostic> {
        let path = resource.path(Some(namespace));
        let is_custom = !BUILT_IN_GROUPS.contains(&resource.group.as_str());
        let result = match self.purpose {
            Purpose::Poll(paths) if !paths.contains(&path) => return Ok(()),
            Purpose::Poll(_) if is_custom => {
                let result = timeout(LIST_TIMEOUT, self.visit_with_retry(resource, &path)).await;
                result.unwrap_or(Err(Error::Timeout))
            }
            _ => self.visit_with_retry(resource, &path).await,
        };
        match result {
            Ok(digests) => {
                self.live.digests.insert(path, digests.get(namespace));
            }
            // A broken conversion webhook or extension API server affects only its own kinds.
            Err(error) if is_custom => {
                let kind = format!("{}.{}", resource.kind, resource.group);
                self.live.unreadable.insert(kind, error.to_string());
            }
            Err(error) => return Err(unreadable(&path)(error)),
        }
        Ok(())
    }

    async fn visit_with_retry(
        &mut self,
        resource: &Resource,
        path: &str,
    ) -> Result<Digests, Error> {
        let first_path = format!("{path}{}", self.query());
        let count = self.live.objects.len();
        let size = self.size;
        if let Ok(digests) = self.visit(resource, &first_path).await {
            return Ok(digests);
        }
        // The cache returns a single page, which may be too large for a response, and the API server
        // rejects requests while it initializes the cache of a kind.
        self.live.objects.truncate(count);
        self.size = size;
        self.visit(resource, path).await
    }

    async fn visit(&mut self, resource: &Resource, path: &str) -> Result<Digests, Error> {
        let storage = self.storage;
        let mut digests = Digests::default();
        let mut add = |object: Value| {
            let object = resource.with_type(object);
            digests.add(&object);
            self.add(resource, object);
        };
        storage.json.visit(path, &mut add).await?;
        Ok(digests)
    }

    fn add(&mut self, resource: &Resource, mut object: Value) {
        if is_excluded(&object) {
            object.remove("", &["data", "binaryData"]);
        }
        let jobs = &mut self.live.omitted.finished_jobs;
        if is_omitted_job(&object) && jobs.len() < MAX_FINISHED_JOBS {
            jobs.insert(object.title());
        }
        let edited = &mut self.live.omitted.edited_objects;
        if edited.len() < MAX_EDITED_OBJECTS && has_unsaved_edit(&object) {
            edited.insert(object.title());
        }
        if is_relevant(&object) || self.saved.contains(&object.key()) {
            self.size += object.to_string().len();
            if self.size <= MAX_EXPORT_BYTES {
                self.live.objects.push(object);
            }
        } else if matches!(self.purpose, Purpose::Restore(_)) && object.built_in_kind() != "Pod" {
            self.live.others.push(json!({
                "apiVersion": resource.api_version,
                "kind": resource.kind,
                "metadata": { "name": object.name(), "uid": object["metadata"]["uid"] },
            }));
        }
    }
}

impl Live {
    /// Reads the namespace's objects.
    pub async fn read(
        storage: &Storage,
        resources: &Resources,
        application: &str,
        purpose: Purpose<'_>,
    ) -> Result<Live, Diagnostic> {
        let mut reader = Reader {
            storage,
            purpose,
            saved: BTreeSet::new(),
            size: 0,
            live: Live::default(),
        };
        if let Purpose::Restore(objects) = purpose {
            reader.saved.extend(objects.iter().map(Object::key));
        } else {
            reader.live.omitted.cluster_objects =
                cluster_scoped::list(storage, application).await?;
        }
        for resource in resources.preferred() {
            reader.list(resource, application).await?;
            if resource.is_helm() {
                reader.list(resource, CHART_NAMESPACE).await?;
            }
        }
        if reader.size > MAX_EXPORT_BYTES {
            let limit = MAX_EXPORT_BYTES >> 20;
            return Err(diagnostic!(E_OBJECTS_EXPORT::too_large, application, limit));
        }
        if !matches!(purpose, Purpose::Restore(_)) {
            reader.live.static_volumes =
                bindings::static_volumes(storage, &reader.live.objects).await?;
        }
        // Last, so that it shows whether a deletion of the namespace has removed any object.
        let path = format!("/api/v1/namespaces/{application}{}", reader.query());
        let namespace = storage.json.get(&path).await.map_err(unreadable(&path))?;
        let mut live = reader.live;
        live.namespace = namespace.unwrap_or_default();
        live.remove_other_charts(application);
        for group in &resources.unavailable_groups {
            let error = "its APIService is unavailable";
            live.unreadable.insert(group.clone(), error.into());
        }
        live.unavailable_groups
            .clone_from(&resources.unavailable_groups);
        Ok(live)
    }

    /// Reads the objects for a decision about what to restore.
    pub async fn current(storage: &Storage, application: &str) -> Result<Live, Diagnostic> {
        let resources = Resources::discover(storage).await?;
        Live::read(storage, &resources, application, Purpose::Restore(&[])).await
    }

    /// A HelmChartConfig has the name of its chart.
    fn remove_other_charts(&mut self, application: &str) {
        let charts = self.objects.iter();
        let charts = charts.filter(|object| object["spec"]["targetNamespace"] == application);
        let charts: Vec<String> = charts.map(|chart| chart.name().into()).collect();
        self.objects.retain(|object| {
            object["metadata"]["namespace"] == application
                || charts.iter().any(|name| name == object.name())
        });
    }

    /// Returns whether the namespace exists, and is not being deleted.
    pub fn exists(&self) -> bool {
        !self.namespace.is_null() && !self.namespace.is_terminating()
    }

    /// Returns the current version of an exported object.
    pub fn find(&self, object: &Value) -> Option<&Value> {
        self.objects
            .iter()
            .find(|other| other.name() == object.name() && other.key() == object.key())
    }

    /// Returns at least the name and the UID of every object that is not a pod.
    pub fn all(&self) -> impl Iterator<Item = &Value> {
        self.objects.iter().chain(&self.others)
    }

    /// Returns whether the object's kind could be listed.
    pub fn is_readable(&self, object: &Value) -> bool {
        !self.unreadable.keys().any(|kind| is_of_kind(object, kind))
    }

    /// Returns the objects that go into an export.
    pub fn exported(&self) -> impl Iterator<Item = &Value> {
        self.objects
            .iter()
            .filter(|object| is_exported(object, &self.objects))
    }

    /// Returns when an object was last created or updated, by the API server's clock.
    pub fn changed_at(&self) -> Option<Timestamp> {
        let times = self.exported().flat_map(|object| {
            let managers = object.items("/metadata/managedFields").iter();
            let managers = managers.filter(|manager| manager["subresource"] != "status");
            let updates = managers.map(|manager| manager.text("/time"));
            updates.chain([object.text("/metadata/creationTimestamp")])
        });
        let time = humantime::parse_rfc3339(times.max()?).ok()?;
        Some(Timestamp(time.duration_since(UNIX_EPOCH).ok()?.as_secs()))
    }
}
