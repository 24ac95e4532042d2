//! Restores an export's objects. Every function can be repeated after an interruption.

use std::collections::BTreeSet;
use std::time::{Duration, SystemTime};

use hepto_diagnostic::{Diagnostic, diagnostic};
use hepto_kube::Error;
use hepto_kube::storage::{FIELD_MANAGER, Storage};
use hepto_volume::cloudnative_pg::{Instance, revert};
use hepto_volume::object::{CLAIM, Object, items_mut};
use hepto_volume::object_rules::Rules;
use serde_json::{Value, json};

use crate::addresses::{self, Allocations, SavedService};
use crate::bindings::{self, Binding};
use crate::changes::{Action, is_equal, may_delete, outdated_replica_sets, plan};
use crate::clean::{TOKEN_KEYS, content, is_token};
use crate::discovery::{Resources, unreadable};
use crate::explicit;
use crate::export::Export;
use crate::live::{Live, Purpose, is_of_kind};
use crate::suspension;

const SERVICES: &str = "/api/v1/services";
const INVALID: Option<u16> = Some(422);
/// How long controllers usually take to see a change.
const SETTLE_TIME: Duration = Duration::from_millis(500);

fn excerpt(error: &Error) -> String {
    error.to_string().chars().take(500).collect()
}

pub(super) fn rejected(object: &Value) -> impl FnOnce(Error) -> Diagnostic {
    move |error| {
        let error = excerpt(&error);
        diagnostic!(E_OBJECTS_REFUSED::rejected, object = object.title(), error)
    }
}

/// Returns `KIND (API_VERSION)`.
pub(super) fn versioned_kind(object: &Value) -> String {
    format!("{} ({})", object.text("/kind"), object.text("/apiVersion"))
}

/// Fails if there are any.
fn refuse_kinds<'a>(objects: impl Iterator<Item = &'a Value>) -> Result<(), Diagnostic> {
    let kinds: BTreeSet<_> = objects.map(versioned_kind).collect();
    if kinds.is_empty() {
        return Ok(());
    }
    let kinds = kinds.into_iter().collect::<Vec<_>>().join(", ");
    Err(diagnostic!(E_OBJECTS_REFUSED::missing_kind, kinds))
}

/// An export, and the objects that exist.
pub struct Restore<'a> {
    pub(super) storage: &'a Storage,
    pub(super) export: &'a Export,
    pub(super) rules: Rules<'a>,
    pub(super) resources: Resources,
    pub(super) live: Live,
    /// Those of the whole cluster, if a Service changes.
    pub(super) allocations: Allocations,
    /// All PersistentVolumes, if a claim is missing.
    volumes: Vec<Value>,
}

impl<'a> Restore<'a> {
    /// Fails if something to restore is still being deleted, or if the owner of a claim is of a
    /// kind that is not served: no pod would use the restored data.
    pub async fn new(
        storage: &'a Storage,
        export: &'a Export,
        rules: Rules<'a>,
    ) -> Result<Restore<'a>, Diagnostic> {
        let resources = Resources::discover(storage).await?;
        let purpose = Purpose::Restore(&export.objects);
        let live = Live::read(storage, &resources, export.namespace.name(), purpose).await?;
        let existing = export.objects.iter().filter(|saved| rules.includes(saved));
        let existing = existing.filter_map(|saved| live.find(saved));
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
        // A revert that leaves an object as it is would not match the data.
        for (kind, error) in &live.unreadable {
            let mut saved = export.objects.iter();
            if saved.any(|saved| rules.reverts(saved) && is_of_kind(saved, kind)) {
                return Err(diagnostic!(
                    E_OBJECTS_EXPORT::unreadable,
                    path = kind,
                    error
                ));
            }
        }
        let mut restore = Restore {
            storage,
            export,
            rules,
            resources,
            live,
            allocations: Allocations::default(),
            volumes: Vec::new(),
        };
        let unserved = restore.unserved().into_iter();
        refuse_kinds(unserved.filter(|object| restore.owns_claim(object)))?;
        if restore.writes("Service") {
            restore.read_allocations().await?;
        }
        if restore.writes(CLAIM) {
            let path = bindings::VOLUMES;
            restore.volumes = storage.json.list(path).await.map_err(unreadable(path))?;
        }
        Ok(restore)
    }

    fn writes(&self, kind: &str) -> bool {
        self.changes().iter().any(|(action, object)| {
            matches!(action, Action::Create | Action::Revert) && object.built_in_kind() == kind
        })
    }

    pub(super) async fn read_allocations(&mut self) -> Result<(), Diagnostic> {
        let mut allocations = Allocations::default();
        let mut add = |mut service: Value| {
            service["kind"] = "Service".into();
            allocations.add(&service);
        };
        self.storage
            .json
            .visit(SERVICES, &mut add)
            .await
            .map_err(unreadable(SERVICES))?;
        for (action, object) in self.changes() {
            if action == Action::Delete && object.built_in_kind() == "Service" {
                allocations.release(object);
            }
        }
        self.allocations = allocations;
        Ok(())
    }

    pub(super) fn binding(&self, claim: &Value) -> Binding<'_> {
        let id = self.export.claims.get(claim.name());
        Binding::of(claim, id, &self.volumes, &self.export.volumes)
    }

    /// Returns the UID that the owner has now, if it exists.
    pub(super) async fn owner_uid(&self, reference: &Value) -> Result<Option<Value>, Error> {
        if let Some(owner) = self.live.all().find(|object| object.is_named_by(reference)) {
            return Ok(Some(owner["metadata"]["uid"].clone()));
        }
        // Pods and cluster-scoped objects are not listed.
        let path = self
            .resources
            .owner_path(reference, self.export.namespace.name());
        let owner = match path {
            Some(path) if self.live.is_readable(reference) => self.storage.json.get(&path).await?,
            _ => None,
        };
        let owner = owner.filter(|owner| !owner.is_terminating());
        Ok(owner.map(|owner| owner["metadata"]["uid"].clone()))
    }

    fn owns_claim(&self, object: &Value) -> bool {
        let claims = self.export.objects.iter();
        let claims = claims.filter(|saved| saved.built_in_kind() == CLAIM);
        let mut owners = claims.flat_map(Object::owners);
        owners.any(|reference| object.is_named_by(reference))
    }

    fn is_served(&self, object: &Value) -> bool {
        self.resources.collection(object).is_some() && self.live.is_readable(object)
    }

    /// Returns the changes that are possible, in their order.
    pub(super) fn changes(&self) -> Vec<(Action, &Value)> {
        let mut changes = plan(self.export, &self.live, self.rules);
        changes.retain(|(action, object)| *action == Action::Keep || self.is_served(object));
        changes
    }

    /// Returns the objects that cannot be restored, because the cluster does not serve their kind.
    pub(super) fn unserved(&self) -> Vec<&Value> {
        let mut changes = plan(self.export, &self.live, self.rules);
        changes.retain(|(action, object)| *action != Action::Keep && !self.is_served(object));
        changes.into_iter().map(|(_, object)| object).collect()
    }

    fn check_served(&self, skipped_kinds: &BTreeSet<String>) -> Result<(), Diagnostic> {
        let unserved = self.unserved().into_iter();
        refuse_kinds(unserved.filter(|object| !skipped_kinds.contains(&versioned_kind(object))))
    }

    /// Returns whether the API server cannot reach an admission webhook of this namespace.
    pub(super) fn is_own_webhook_down(&self, error: &Error) -> bool {
        let text = error.to_string();
        let host_suffix = format!(".{}.svc:", self.export.namespace.name());
        text.contains("failed calling webhook") && text.contains(&host_suffix)
    }

    /// Creates the Namespace, or adds the labels and annotations that it lacks.
    pub async fn create_namespace(&self) -> Result<(), Diagnostic> {
        let saved = &self.export.namespace;
        let collection = "/api/v1/namespaces";
        let mut namespace = content(saved);
        let result = if self.live.exists() {
            for field in ["labels", "annotations"] {
                if let Some(Value::Object(entries)) = namespace["metadata"].get_mut(field) {
                    entries
                        .retain(|name, _| self.live.namespace["metadata"][field][name].is_null());
                }
            }
            self.storage
                .json
                .patch(&format!("{collection}/{}", saved.name()), &namespace)
                .await
        } else {
            namespace["metadata"]["finalizers"] = explicit::finalizers(saved).into();
            self.storage.json.create(collection, &namespace).await
        };
        result.map(drop).map_err(rejected(saved))
    }

    /// Makes every change that Kubernetes accepts, and returns the first error. Only the objects of
    /// `skipped_kinds` may be left out, since the preview has named those.
    pub async fn apply(mut self, skipped_kinds: &BTreeSet<String>) -> Result<(), Diagnostic> {
        let mut result = self.check_served(skipped_kinds);
        let mut has_deferred = false;
        for (action, object) in self.changes() {
            let Err(error) = self.change(action, object, false).await else {
                continue;
            };
            // The webhook's own workload comes later, and the next attempt repeats this change.
            let is_restriction = object["kind"] == "NetworkPolicy";
            let is_deferred = self.is_own_webhook_down(&error) && !is_restriction;
            has_deferred |= is_deferred;
            let is_server_error = error.status().is_none_or(|code| code >= 500);
            result = result.and(Err(if is_deferred {
                let error = excerpt(&error);
                diagnostic!(E_OBJECTS_WEBHOOK, object = object.title(), error)
            } else {
                rejected(object)(error)
            }));
            // Pods must not start without their restrictions, nor wait for one timeout per object.
            if (is_server_error && !is_deferred) || is_restriction {
                return result;
            }
        }
        // A deferred object may be an owner, so ownership waits for the next attempt.
        if has_deferred {
            return result;
        }
        tokio::time::sleep(SETTLE_TIME).await;
        let application = self.export.namespace.name();
        let purpose = Purpose::Restore(&self.export.objects);
        self.live = Live::read(self.storage, &self.resources, application, purpose).await?;
        // An owner that is not listed would be removed from its dependents.
        self.check_served(skipped_kinds)?;
        for saved in self
            .export
            .objects
            .iter()
            .filter(|object| self.rules.includes(object))
        {
            result = result.and(self.hand_back(saved).await.map_err(rejected(saved)));
        }
        if result.is_err() || !self.rules.is_reverting {
            return result;
        }
        // A controller that has not seen the change would replace a pod with another outdated one.
        let mut workloads = self
            .live
            .objects
            .iter()
            .filter(|object| object.is_workload() && self.rules.reverts(object));
        if let Some(late) = workloads.find(|object| {
            object["status"]["observedGeneration"] != object["metadata"]["generation"]
        }) {
            return Err(diagnostic!(
                E_OBJECTS_FAILED::not_observed,
                object = late.title()
            ));
        }
        for set in outdated_replica_sets(&self.live, self.rules) {
            self.storage
                .json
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

    /// A rollback lifts no suspension, and starts no controller that would undo it.
    fn desired(&self, saved: &Value) -> Value {
        let service = SavedService::of(saved, &self.export.cluster_ips);
        let service =
            service.map(|service| service.desired(self.live.find(saved), &self.allocations));
        let saved = service.as_ref().unwrap_or(saved);
        if let Some(current) = self.live.find(saved) {
            let mut object = suspension::keep(saved, current);
            revert::keep_sizes(&mut object, current);
            return object;
        }
        let mut object = saved.clone();
        if self.rules.reverts(saved) {
            suspension::suspend(&mut object);
        }
        object
    }

    pub(super) async fn change(
        &self,
        action: Action,
        object: &Value,
        is_dry_run: bool,
    ) -> Result<(), Error> {
        let storage = self.storage;
        let path = self.path(object);
        let query = if is_dry_run { "?dryRun=All" } else { "" };
        let object = &self.desired(object);
        match (action, self.live.find(object)) {
            (Action::Keep, _) => return Ok(()),
            (Action::Delete, _) if is_dry_run => return Ok(()),
            (Action::Delete, _) => return storage.json.delete(&path).await,
            (_, None) => {}
            (_, Some(current)) => {
                let mut body = content(object);
                // The status of a failing workload changes too often for the version that was listed.
                let fresh = storage.json.get(&path).await?.unwrap_or_default();
                for field in ["resourceVersion", "finalizers", "ownerReferences"] {
                    body["metadata"][field] = fresh["metadata"][field].clone();
                }
                for key in TOKEN_KEYS {
                    if is_token(object)
                        && let Some(value) = fresh["data"].get(key)
                    {
                        body["data"][key] = value.clone();
                    }
                }
                match storage.json.replace(&format!("{path}{query}"), &body).await {
                    // An immutable field differs.
                    Err(error) if error.status() == INVALID && may_delete(current, &self.live) => {}
                    result => return result.map(drop),
                }
                // Validation and admission precede the check of the name.
                match self.create(object, "?dryRun=All").await {
                    Err(error) if error.status() != Some(409) => return Err(error),
                    _ if is_dry_run => return Ok(()),
                    _ => storage.json.delete(&path).await?,
                }
            }
        }
        self.create(object, query).await
    }

    async fn create(&self, object: &Value, query: &str) -> Result<(), Error> {
        let collection = self.collection(object) + query;
        let mut body = content(object);
        let kind = object.built_in_kind();
        if kind == CLAIM && query.is_empty() {
            self.binding(object)
                .prepare(self.storage, &mut body)
                .await?;
        }
        loop {
            let Err(error) = self.storage.json.create(&collection, &body).await else {
                return Ok(());
            };
            if kind != "Service" || !addresses::remove_rejected(&mut body, &error.to_string()) {
                return Err(error);
            }
        }
    }

    /// Gives a restored object its former owners, finalizers and field managers.
    async fn hand_back(&self, saved: &Value) -> Result<(), Error> {
        // The operator of a database adopts only claims without an owner, whenever it gets to them.
        if Instance::of_object(saved).is_some() {
            return Ok(());
        }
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
        // These may have got another volume or port.
        let may_differ = is_claim || saved.built_in_kind() == "Service";
        if !is_ours(current)
            || is_ours(saved)
            || !(may_differ || self.rules.reverts(saved) || is_equal(saved, current))
        {
            return Ok(());
        }
        let path = self.path(current);
        let mut metadata = saved["metadata"].clone();
        let mut owners = Vec::new();
        for reference in saved.owners() {
            if let Some(uid) = self.owner_uid(reference).await? {
                let mut reference = reference.clone();
                reference["uid"] = uid;
                owners.push(reference);
            }
        }
        let mut finalizers = explicit::finalizers(saved);
        let present = current.items("/metadata/finalizers");
        finalizers.retain(|finalizer| !present.contains(finalizer));
        if !finalizers.is_empty() {
            finalizers.extend_from_slice(present);
            let patch = json!({ "metadata": { "finalizers": finalizers } });
            self.storage.json.patch(&path, &patch).await?;
        }
        // A claim was created from the record, which has only a part of its metadata.
        if is_claim || !saved.owners().is_empty() {
            let mut patch = json!({ "metadata": content(saved)["metadata"] });
            patch["metadata"]["ownerReferences"] = owners.into();
            self.storage.json.patch(&path, &patch).await?;
        }
        let now = humantime::format_rfc3339_seconds(SystemTime::now()).to_string();
        for manager in items_mut(&mut metadata, "/managedFields") {
            manager["time"] = now.as_str().into();
        }
        // In a request of its own: a manager takes over the fields that its request changes.
        let patch = json!({ "metadata": { "managedFields": metadata["managedFields"] } });
        self.storage.json.patch(&path, &patch).await.map(drop)
    }
}
