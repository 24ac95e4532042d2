//! Restores an export's objects. Every function can be repeated after an interruption.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, SystemTime};

use hepto_diagnostic::{Diagnostic, diagnostic};
use hepto_kube::Error;
use hepto_kube::storage::{FIELD_MANAGER, Storage};
use serde_json::{Value, json};

use super::changes::{Action, is_equal, may_delete, outdated_replica_sets, plan};
use super::clean::content;
use super::discovery::{Resources, unreadable};
use super::export::{Export, Live};
use super::object::{CLAIM, Object, items_mut};

const INVALID: Option<u16> = Some(422);
/// How long controllers usually take to see a change.
const SETTLE_TIME: Duration = Duration::from_millis(500);
/// The fields that name cluster-scoped objects, and the collections of those.
const REFERENCES: [(&str, &str); 6] = [
    (
        "/spec/template/spec/priorityClassName",
        "/apis/scheduling.k8s.io/v1/priorityclasses",
    ),
    (
        "/spec/template/spec/runtimeClassName",
        "/apis/node.k8s.io/v1/runtimeclasses",
    ),
    (
        "/spec/ingressClassName",
        "/apis/networking.k8s.io/v1/ingressclasses",
    ),
    (
        "/spec/storageClassName",
        "/apis/storage.k8s.io/v1/storageclasses",
    ),
    ("/spec/volumeName", "/api/v1/persistentvolumes"),
    (
        "/roleRef/name",
        "/apis/rbac.authorization.k8s.io/v1/clusterroles",
    ),
];

/// What a restore would do to the objects, each as `KIND/NAME`.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Preview {
    /// They are missing.
    pub created: Vec<String>,
    /// They return to their state in the backup.
    pub reverted: Vec<String>,
    /// They are newer than the backup.
    pub deleted: Vec<String>,
    /// They differ from the backup or are newer, and stay as they are.
    pub kept: Vec<String>,
    /// The claims that are created without data.
    pub empty_claims: Vec<String>,
    /// The cluster-scoped objects that the restored ones name, and that do not exist.
    pub unresolved: BTreeSet<String>,
    pub(crate) expected: BTreeMap<String, usize>,
}

impl Preview {
    pub(crate) fn has_changes(&self) -> bool {
        [&self.created, &self.reverted, &self.deleted]
            .iter()
            .any(|list| !list.is_empty())
    }
}

fn rejected(object: &Value) -> impl FnOnce(Error) -> Diagnostic {
    move |error| {
        let error: String = error.to_string().chars().take(500).collect();
        diagnostic!(E_OBJECTS_REFUSED::rejected, object = object.title(), error)
    }
}

/// An export, and the objects that exist.
pub struct Restore<'a> {
    storage: &'a Storage,
    export: &'a Export,
    reverts: bool,
    resources: Resources,
    live: Live,
}

impl<'a> Restore<'a> {
    /// Fails if a kind is not served, or if something to restore is still being deleted.
    pub async fn new(
        storage: &'a Storage,
        export: &'a Export,
        reverts: bool,
    ) -> Result<Restore<'a>, Diagnostic> {
        let resources = Resources::discover(storage).await?;
        let live = Live::read(storage, &resources, export.namespace.name(), false).await?;
        let existing = export.objects.iter().filter_map(|saved| live.find(saved));
        if let Some(object) = [&live.namespace]
            .into_iter()
            .chain(existing)
            .find(|object| object.is_terminating())
        {
            return Err(diagnostic!(
                E_OBJECTS_REFUSED::terminating,
                object = object.title()
            ));
        }
        let mut kinds = Vec::new();
        for (action, object) in plan(export, &live, reverts) {
            if action != Action::Keep && resources.collection(object).is_none() {
                kinds.push(format!(
                    "{} ({})",
                    object.text("/kind"),
                    object.text("/apiVersion")
                ));
            }
        }
        if !kinds.is_empty() {
            kinds.dedup();
            return Err(diagnostic!(
                E_OBJECTS_REFUSED::missing_kind,
                kinds = kinds.join(", ")
            ));
        }
        Ok(Restore {
            storage,
            export,
            reverts,
            resources,
            live,
        })
    }

    /// Changes nothing. If the namespace exists, the API server validates each change.
    /// `restored_claims` are the names of the claims that get their data back.
    pub async fn preview(&self, restored_claims: &[&str]) -> Result<Preview, Diagnostic> {
        let mut preview = Preview::default();
        preview
            .created
            .extend((!self.live.exists()).then(|| self.export.namespace.title()));
        for (action, object) in plan(self.export, &self.live, self.reverts) {
            let list = match action {
                Action::Create => &mut preview.created,
                Action::Revert => &mut preview.reverted,
                Action::Delete => &mut preview.deleted,
                Action::Keep => &mut preview.kept,
            };
            list.push(object.title());
            let kind = object.built_in_kind();
            let has_data = kind == CLAIM && restored_claims.contains(&object.name());
            if has_data || matches!(action, Action::Keep | Action::Delete) {
                continue;
            }
            preview
                .empty_claims
                .extend((kind == CLAIM).then(|| object.name().into()));
            preview.unresolved.extend(self.unresolved(object).await?);
            // A pod is admitted only once its ServiceAccount exists, and a renamed object may
            // conflict with its successor until that is deleted.
            let has_successor = preview
                .deleted
                .iter()
                .any(|title| title.split('/').next() == Some(kind));
            if self.live.exists() && kind != "Pod" && !has_successor {
                self.change(action, object, true)
                    .await
                    .map_err(rejected(object))?;
            }
        }
        for object in &self.export.objects {
            let is_restarted = self.reverts || preview.created.contains(&object.title());
            if is_restarted && matches!(object.built_in_kind(), "Deployment" | "StatefulSet") {
                let replicas = object["spec"]["replicas"].as_u64().unwrap_or(1);
                preview.expected.insert(object.title(), replicas as usize);
            }
        }
        Ok(preview)
    }

    async fn unresolved(&self, object: &Value) -> Result<Vec<String>, Diagnostic> {
        let mut missing = Vec::new();
        for (field, collection) in REFERENCES {
            let name = object.text(field);
            if name.is_empty()
                || object.built_in_kind().is_empty()
                || object["roleRef"]["kind"] == "Role"
            {
                continue;
            }
            let path = format!("{collection}/{name}");
            if self
                .storage
                .get(&path)
                .await
                .map_err(unreadable(&path))?
                .is_none()
            {
                missing.push(format!(
                    "{}/{name}",
                    collection.rsplit('/').next().unwrap_or_default()
                ));
            }
        }
        Ok(missing)
    }

    /// Creates the Namespace, or adds the labels and annotations that it lacks.
    pub async fn create_namespace(&self) -> Result<(), Diagnostic> {
        let (saved, collection) = (&self.export.namespace, "/api/v1/namespaces");
        let mut namespace = content(saved);
        let result = if self.live.exists() {
            for field in ["labels", "annotations"] {
                if let Some(Value::Object(entries)) = namespace["metadata"].get_mut(field) {
                    entries
                        .retain(|name, _| self.live.namespace["metadata"][field][name].is_null());
                }
            }
            self.storage
                .patch(&format!("{collection}/{}", saved.name()), &namespace)
                .await
        } else {
            self.storage.create(collection, &namespace).await
        };
        result.map(drop).map_err(rejected(saved))
    }

    /// Makes every change that Kubernetes accepts, and returns the first error.
    pub async fn apply(mut self) -> Result<(), Diagnostic> {
        let mut result = Ok(());
        for (action, object) in plan(self.export, &self.live, self.reverts) {
            let changed = self.change(action, object, false).await;
            // Pods must not start without their restrictions, nor wait for one timeout per object.
            let is_fatal = changed.as_ref().is_err_and(|error| {
                error.status().is_none_or(|code| code >= 500) || object["kind"] == "NetworkPolicy"
            });
            result = result.and(changed.map_err(rejected(object)));
            if is_fatal {
                return result;
            }
        }
        tokio::time::sleep(SETTLE_TIME).await;
        self.live = Live::read(
            self.storage,
            &self.resources,
            self.export.namespace.name(),
            false,
        )
        .await?;
        for saved in &self.export.objects {
            result = result.and(self.hand_back(saved).await.map_err(rejected(saved)));
        }
        if result.is_err() || !self.reverts {
            return result;
        }
        // A controller that has not seen the change would replace a pod with another outdated one.
        let mut workloads = self
            .live
            .objects
            .iter()
            .filter(|object| object.is_workload());
        if let Some(late) = workloads.find(|object| {
            object["status"]["observedGeneration"] != object["metadata"]["generation"]
        }) {
            return Err(diagnostic!(
                E_OBJECTS_FAILED::not_observed,
                object = late.title()
            ));
        }
        for set in outdated_replica_sets(&self.live) {
            self.storage
                .delete(&self.path(set))
                .await
                .map_err(rejected(set))?;
        }
        Ok(())
    }

    fn collection(&self, object: &Value) -> String {
        self.resources.collection(object).unwrap_or_default()
    }

    fn path(&self, object: &Value) -> String {
        format!("{}/{}", self.collection(object), object.name())
    }

    async fn change(&self, action: Action, object: &Value, is_dry_run: bool) -> Result<(), Error> {
        let (storage, path) = (self.storage, self.path(object));
        let query = if is_dry_run { "?dryRun=All" } else { "" };
        match (action, self.live.find(object)) {
            (Action::Keep, _) => return Ok(()),
            (Action::Delete, _) if is_dry_run => return Ok(()),
            (Action::Delete, _) => return storage.delete(&path).await,
            (_, None) => {}
            (_, Some(current)) => {
                let mut body = content(object);
                // The status of a failing workload changes too often for the version that was listed.
                let fresh = storage.get(&path).await?.unwrap_or_default();
                for field in ["resourceVersion", "finalizers", "ownerReferences"] {
                    body["metadata"][field] = fresh["metadata"][field].clone();
                }
                match storage.replace(&format!("{path}{query}"), &body).await {
                    // An immutable field differs.
                    Err(error) if error.status() == INVALID && may_delete(current, &self.live) => {}
                    result => return result.map(drop),
                }
                // Validation and admission precede the check of the name.
                match self.create(object, "?dryRun=All").await {
                    Err(error) if error.status() != Some(409) => return Err(error),
                    _ if is_dry_run => return Ok(()),
                    _ => storage.delete(&path).await?,
                }
            }
        }
        self.create(object, query).await
    }

    async fn create(&self, object: &Value, query: &str) -> Result<(), Error> {
        let (collection, mut body) = (self.collection(object) + query, content(object));
        match self.storage.create(&collection, &body).await {
            // Another Service has taken a node port.
            Err(error) if error.status() == INVALID && object.built_in_kind() == "Service" => {
                body.remove("/spec", &["healthCheckNodePort"]);
                for port in items_mut(&mut body, "/spec/ports") {
                    port.remove("", &["nodePort"]);
                }
                self.storage.create(&collection, &body).await.map(drop)
            }
            result => result.map(drop),
        }
    }

    /// Gives a restored object its former owners and field managers.
    async fn hand_back(&self, saved: &Value) -> Result<(), Error> {
        let Some(current) = self.live.find(saved) else {
            return Ok(());
        };
        let is_ours = |object: &Value| {
            object
                .items("/metadata/managedFields")
                .iter()
                .any(|entry| entry["manager"] == FIELD_MANAGER)
        };
        let is_claim = saved.built_in_kind() == CLAIM;
        if !is_ours(current)
            || is_ours(saved)
            || !(is_claim || self.reverts || is_equal(saved, current))
        {
            return Ok(());
        }
        let (path, mut metadata) = (self.path(current), saved["metadata"].clone());
        let owners = saved.owners().iter().filter_map(|reference| {
            let mut objects = self.live.objects.iter();
            let owner = objects.find(|object| {
                (object.group(), &object["kind"]) == (reference.group(), &reference["kind"])
                    && reference["name"] == object.name()
            });
            let mut reference = reference.clone();
            reference["uid"] = owner?["metadata"]["uid"].clone();
            Some(reference)
        });
        // A claim was created from the record, which has only a part of its metadata.
        if is_claim || !saved.owners().is_empty() {
            let mut patch = json!({ "metadata": content(saved)["metadata"] });
            patch["metadata"]["ownerReferences"] = owners.collect();
            self.storage.patch(&path, &patch).await?;
        }
        let now = humantime::format_rfc3339_seconds(SystemTime::now()).to_string();
        for manager in items_mut(&mut metadata, "/managedFields") {
            manager["time"] = now.as_str().into();
        }
        // In a request of its own: a manager takes over the fields that its request changes.
        let patch = json!({ "metadata": { "managedFields": metadata["managedFields"] } });
        self.storage.patch(&path, &patch).await.map(drop)
    }
}
