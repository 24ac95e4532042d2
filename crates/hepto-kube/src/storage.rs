//! What the volume controller and the `volume` commands need from Kubernetes, as plain data.
//!
//! Every request needs a master's credentials.

mod demand;
mod objects;
mod persistent_volume;
mod pods;
mod projection;
mod reader;
mod record;
mod resources;
mod rewind;
mod scheduling;
mod template;
mod view;

use std::collections::BTreeMap;
use std::sync::Arc;

use k8s_openapi::api::core::v1::ObjectReference;
use kube::{Client, ResourceExt};
use serde_json::json;
use tokio::sync::watch;

pub use self::demand::Demand;
pub use self::objects::{
    Annotations, Claim, ClaimTemplate, Cluster, ForeignVolume, LocalVolume, NewClaim, Node,
    StoredRecord,
};
pub use self::persistent_volume::retained_volume;
pub use self::pods::{Pod, Readiness, Workloads};
use self::reader::Reader;
pub use self::resources::Resources;
pub use self::scheduling::{Obstacle, Scheduler};
pub use self::template::Template;
pub use crate::backup_offer::Offer;
use crate::cache::Cache;
pub use crate::client::FIELD_MANAGER;
use crate::client::Https;
use crate::context::{Change, Context};
use crate::json::{Consistency, JsonClient};
use crate::node::{ASSIGNED_ZONE_ANNOTATION, ZONE};
use crate::spawner::Spawner;
use crate::{Error, MeshView, Target};

/// A handle that may be used from any thread. Requests run on the runtime that created it.
#[derive(Clone)]
pub struct Storage {
    /// For the objects that have no method here.
    pub json: JsonClient,
    /// For periodic reads of those objects.
    pub cache: Cache,
    reader: Reader,
    context: Context,
    spawner: Spawner,
}

impl Storage {
    pub(crate) fn new(context: Context, spawner: Spawner) -> Storage {
        let json = JsonClient::with_spawner(context.client.clone(), spawner.clone());
        Storage {
            json,
            cache: context.cache.clone(),
            reader: Reader::new(context.cache.clone()),
            context,
            spawner,
        }
    }

    /// Returns a handle for a command, which uses only the node's local endpoint. Call it inside
    /// the node's network namespace, and inside a runtime.
    pub fn connect(target: &Target) -> Storage {
        let transport = Https::new(target.credentials.clone());
        let mut context = Context::new(target.clone(), MeshView::default(), transport);
        context.client = context.client_for([target.local_api]);
        Storage::new(context, Spawner::current())
    }

    /// Removes the zone of a node that has moved, unless a person set it. The node then gets its
    /// new home's zone at once, instead of after an hour.
    pub async fn reset_zone(&self, name: &str) -> Result<(), Error> {
        let node = self.context.nodes().get_opt(name).await?;
        let is_assigned = node.is_some_and(|node| {
            node.labels().get(ZONE) == node.annotations().get(ASSIGNED_ZONE_ANNOTATION)
        });
        if is_assigned {
            let patch = json!({ "metadata": { "labels": { ZONE: null } } });
            self.context.patch_node(name, &patch).await?;
        }
        Ok(())
    }

    /// Whether both handles come from the same client.
    pub fn is_same(&self, other: &Storage) -> bool {
        Arc::ptr_eq(&self.context.target, &other.context.target)
    }

    /// Watches the cluster until the receiver is dropped. The value is `None` while it cannot be
    /// kept current, and always for a handle from [`Storage::connect`].
    pub fn watch(&self) -> watch::Receiver<Option<Arc<Cluster>>> {
        let (sender, receiver) = watch::channel(None);
        let context = self.context.clone();
        self.spawner.spawn(Box::pin(async move {
            tokio::select! {
                () = sender.closed() => {}
                () = view::watch(&context, &sender) => {}
            }
        }));
        receiver
    }

    /// Reads the cluster once.
    ///
    /// # Errors
    /// Like every method, fails if the API server is unreachable or rejects a request.
    pub async fn cluster(&self) -> Result<Cluster, Error> {
        self.run(view::list).await
    }

    /// Reads a record. The read is linearizable: it sees every write that completed before it.
    pub async fn record(&self, application: &str) -> Result<Option<StoredRecord>, Error> {
        let application = application.to_owned();
        self.run(|client| record::read(client, application)).await
    }

    /// Reads all records with one linearizable request, by application.
    pub async fn records(&self) -> Result<BTreeMap<String, StoredRecord>, Error> {
        self.run(|client| async {
            let labelled = kube::api::ListParams::default().labels(record::LABEL);
            let objects = record::api(client).list(&labelled).await?;
            Ok(objects.iter().filter_map(record::parse).collect())
        })
        .await
    }

    /// Returns the version of each application's record, from one linearizable list.
    pub async fn record_versions(&self) -> Result<BTreeMap<String, String>, Error> {
        record::versions(&self.json).await
    }

    /// Writes a record, or deletes it if `json` is `None`, unless it has changed since `version`
    /// was read. Without a version, it must not exist. Returns false on a conflict.
    pub async fn write_record(
        &self,
        application: &str,
        version: Option<String>,
        json: Option<String>,
    ) -> Result<bool, Error> {
        let application = application.to_owned();
        self.run(|client| record::write(client, application, version, json))
            .await
    }

    /// Lists all Nodes, pods and pod templates.
    pub async fn scheduler(&self) -> Result<Scheduler, Error> {
        self.reader.scheduler(Consistency::Linearizable).await
    }

    /// Returns what runs in a namespace. The list of pods is linearizable. In a running master, their
    /// controllers come from the [`Cache`], unless it lacks one.
    pub async fn workloads(&self, namespace: &str) -> Result<Workloads, Error> {
        self.reader.current_workloads(namespace).await
    }

    /// Like [`Storage::scheduler`], from the [`Cache`]. It parses only what has changed.
    pub async fn cached_scheduler(&self) -> Result<Scheduler, Error> {
        self.reader.scheduler(Consistency::Cached).await
    }

    /// Like [`Storage::workloads`], from the [`Cache`].
    pub async fn cached_workloads(&self, namespace: &str) -> Result<Workloads, Error> {
        self.reader.cached_workloads(namespace).await
    }

    /// Like [`Storage::cached_workloads`]. In a command, it costs four lists for any number of namespaces.
    pub async fn workloads_by_namespace(
        &self,
        namespaces: Vec<String>,
    ) -> Result<BTreeMap<String, Workloads>, Error> {
        self.reader.workloads_by_namespace(namespaces).await
    }

    /// Deletes a pod if it still exists. With `force`, does not wait for its kubelet.
    pub async fn delete_pod(&self, namespace: &str, pod: &Pod, force: bool) -> Result<(), Error> {
        let namespace = namespace.to_owned();
        let pod = pod.clone();
        self.run(|client| pods::delete(client, namespace, pod, force))
            .await
    }

    /// Replaces a PersistentVolume with `manifest`, pinned to `node`. With `None`, no pod can use
    /// it, and it is retained. Idempotent, and completes a replacement that was interrupted.
    pub async fn place_volume(&self, manifest: &str, node: Option<&str>) -> Result<(), Error> {
        let manifest = manifest.to_owned();
        let node = node.map(str::to_owned);
        self.run(|client| persistent_volume::place(client, manifest, node))
            .await
    }

    /// Creates a PersistentVolume for an existing directory, and its claim. It does nothing if
    /// the claim exists.
    pub async fn create_claim(&self, claim: NewClaim) -> Result<(), Error> {
        self.run(|client| persistent_volume::create_claim(client, claim))
            .await
    }

    /// Creates only the PersistentVolume, unless it exists. Kubernetes binds an unbound claim of
    /// that name to it.
    pub async fn reserve_volume(&self, claim: NewClaim) -> Result<(), Error> {
        self.run(|client| persistent_volume::reserve(client, claim))
            .await
    }

    /// Has the provisioner delete the directory that was meant for a claim, unless that is bound to it.
    pub async fn release_directory(&self, claim: NewClaim) -> Result<(), Error> {
        self.run(|client| persistent_volume::release(client, claim))
            .await
    }

    /// Sets the ID from which the namespace's pods learn that their data was rewound.
    pub async fn write_rewind_id(&self, namespace: &str, id: &str) -> Result<(), Error> {
        rewind::write(&self.json, namespace, id).await
    }

    /// Logs a change, and records it as an Event on a claim. Does not wait for the API server.
    pub fn publish(&self, claim: &Claim, is_warning: bool, reason: &'static str, note: String) {
        let object = ObjectReference {
            api_version: Some("v1".into()),
            kind: Some("PersistentVolumeClaim".into()),
            namespace: Some(claim.namespace.clone()),
            name: Some(claim.name.clone()),
            uid: Some(claim.uid.clone()),
            ..ObjectReference::default()
        };
        let change = if is_warning {
            Change::warning(reason, note)
        } else {
            Change::normal(reason, note)
        };
        let context = self.context.clone();
        self.spawner.spawn(Box::pin(
            async move { context.record(object, change).await },
        ));
    }

    async fn run<T, F>(&self, requests: impl FnOnce(Client) -> F) -> Result<T, Error>
    where
        T: Send + 'static,
        F: Future<Output = Result<T, Error>> + Send + 'static,
    {
        self.spawner.run(&self.context.client, requests).await
    }
}
