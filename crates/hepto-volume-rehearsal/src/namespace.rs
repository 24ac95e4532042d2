//! The copy's namespace: its creation, heartbeat and deletion.

use std::collections::BTreeMap;
use std::time::Duration;

use hepto_diagnostic::{Diagnostic, diagnostic};
use hepto_kube::Error;
use hepto_kube::field::REHEARSAL_OF;
use hepto_kube::storage::{Annotations, Storage};
use hepto_volume::leader::Leader;
use hepto_volume::model::rehearsal::{copy_name, is_copy};
use hepto_volume::object::Object;
use hepto_volume::system::random;
use hepto_volume_operations::api_error;
use serde_json::{Value, json};
use tokio::time::{Instant, sleep};

pub const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// The command keeps changing this annotation. It is not a time, so no clock needs to be right.
pub const HEARTBEAT: &str = "hepto-node/rehearsal-heartbeat";
/// The last heartbeat with `--keep`.
pub const KEPT: &str = "kept";
const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(10);
const HEARTBEAT_TIMEOUT: Duration = Duration::from_secs(60);
const CLEANUP_INTERVAL: Duration = Duration::from_secs(5);
const POD_SECURITY: &str = "pod-security.kubernetes.io/enforce";
const CONFLICT: Option<u16> = Some(409);

pub fn path(namespace: &str) -> String {
    format!("/api/v1/namespaces/{namespace}")
}

/// Fails if the namespace for an application's copy exists.
pub async fn check_absent(storage: &Storage, application: &str) -> Result<(), Diagnostic> {
    let copy = copy_name(application);
    let Some(existing) = storage.json.get(&path(&copy)).await.map_err(api_error)? else {
        return Ok(());
    };
    let annotations = &existing["metadata"]["annotations"];
    Err(if annotations[REHEARSAL_OF] != application {
        diagnostic!(E_REHEARSAL_REFUSED::name_taken, copy)
    } else if annotations[HEARTBEAT] == KEPT && !existing.is_terminating() {
        diagnostic!(E_REHEARSAL_REFUSED::kept, application, copy)
    } else {
        diagnostic!(E_REHEARSAL_REFUSED::running, application, copy)
    })
}

/// A namespace that this command has created.
pub struct Namespace<'a> {
    pub storage: &'a Storage,
    pub name: String,
    pub uid: String,
}

impl<'a> Namespace<'a> {
    pub async fn create(
        storage: &'a Storage,
        original: &Value,
    ) -> Result<Namespace<'a>, Diagnostic> {
        let application = original.name();
        let name = copy_name(original.name());
        let is_restricted = original["metadata"]["labels"][POD_SECURITY] == "restricted";
        let object = json!({ "metadata": {
            "name": name,
            "labels": { POD_SECURITY: if is_restricted { "restricted" } else { "baseline" } },
            "annotations": { REHEARSAL_OF: application, HEARTBEAT: random().to_string(), "hepto-node/backup": "false" },
        } });
        let created = storage.json.create("/api/v1/namespaces", &object).await;
        let created = created.map_err(|error| match error.status() {
            CONFLICT => diagnostic!(E_REHEARSAL_REFUSED::running, application, copy = name),
            _ => api_error(error),
        })?;
        let uid = created.text("/metadata/uid").into();
        Ok(Namespace { storage, name, uid })
    }

    /// Creates an object in it, and returns the result.
    pub async fn add(&self, object: &Value) -> Result<Value, Diagnostic> {
        let root = if object.group().is_empty() {
            "api"
        } else {
            "apis"
        };
        let plural =
            format!("{}s", object.text("/kind").to_lowercase()).replace("policys", "policies");
        let collection = format!(
            "/{root}/{}/namespaces/{}/{plural}",
            object.text("/apiVersion"),
            self.name
        );
        let mut result = self.storage.json.create(&collection, object).await;
        // Kubernetes creates the default ServiceAccount too, and a request may be sent twice.
        if result
            .as_ref()
            .is_err_and(|error| error.status() == CONFLICT)
        {
            result = self
                .storage
                .json
                .patch(&format!("{collection}/{}", object.name()), object)
                .await;
        }
        result.map_err(|error| {
            diagnostic!(E_REHEARSAL_FAILED::rejected, object = object.title(), error)
        })
    }

    /// Sends heartbeats. Completes only if someone else deletes the namespace.
    pub async fn keep_alive(&self) -> Diagnostic {
        loop {
            sleep(HEARTBEAT_INTERVAL).await;
            _ = self.set_heartbeat(&random().to_string()).await;
            if let Err(error) = self.check_exists().await {
                return error;
            }
        }
    }

    /// Fails if the namespace is known to be deleted or terminating.
    pub async fn check_exists(&self) -> Result<(), Diagnostic> {
        match self.read().await {
            Ok(object) if object.as_ref().is_none_or(Value::is_terminating) => Err(diagnostic!(
                E_REHEARSAL_INTERRUPTED::deleted,
                copy = self.name
            )),
            _ => Ok(()),
        }
    }

    pub async fn set_heartbeat(&self, value: &str) -> Result<(), Error> {
        let patch = json!({ "metadata": { "uid": self.uid, "annotations": { HEARTBEAT: value } } });
        self.storage
            .json
            .patch(&path(&self.name), &patch)
            .await
            .map(drop)
    }

    /// A command that was suspended may find the namespace of a later rehearsal.
    async fn read(&self) -> Result<Option<Value>, Error> {
        let object = self.storage.json.get(&path(&self.name)).await?;
        Ok(object.filter(|object| object.text("/metadata/uid") == self.uid))
    }

    /// Continues the deletion, and returns whether the namespace is gone.
    pub async fn delete(&self) -> Result<bool, Error> {
        match self.read().await? {
            Some(object) => delete_step(self.storage, &object).await.map(|()| false),
            None => Ok(true),
        }
    }

    /// The provisioner deletes a PersistentVolume after its directory.
    pub async fn has_volumes(&self) -> Result<bool, Error> {
        let volumes = self.storage.json.list("/api/v1/persistentvolumes").await?;
        Ok(volumes
            .iter()
            .any(|volume| volume.text("/spec/claimRef/namespace") == self.name))
    }
}

/// Deletes the pods, or the namespace once they are gone. Before 1.33, Kubernetes may delete a
/// namespace's NetworkPolicy while its pods still run.
async fn delete_step(storage: &Storage, namespace: &Value) -> Result<(), Error> {
    if namespace.is_terminating() {
        return Ok(());
    }
    let name = namespace.name();
    for kind in ["deployments", "statefulsets", "daemonsets", "replicasets"] {
        storage
            .json
            .delete(&format!("/apis/apps/v1/namespaces/{name}/{kind}"))
            .await?;
    }
    let pods = format!("{}/pods", path(name));
    if !storage.json.list(&pods).await?.is_empty() {
        return storage.json.delete(&pods).await;
    }
    let options = json!({ "preconditions": { "uid": namespace["metadata"]["uid"] } });
    storage.json.delete_with(&path(name), &options).await
}

/// When each copy's current heartbeat was first seen, by namespace and heartbeat.
#[derive(Default)]
pub struct Heartbeats(BTreeMap<(String, String), Instant>);

impl Heartbeats {
    /// Returns the copies whose command has exited, each with its last heartbeat.
    pub fn expired(
        &mut self,
        namespaces: &BTreeMap<String, Annotations>,
        now: Instant,
    ) -> Vec<(String, String)> {
        let copies = namespaces
            .iter()
            .filter(|(name, annotations)| is_copy(name, annotations));
        let current = copies.filter_map(|(name, annotations)| {
            let heartbeat = annotations.get(HEARTBEAT).filter(|value| *value != KEPT)?;
            let key = (name.clone(), heartbeat.clone());
            let since = self.0.get(&key).copied().unwrap_or(now);
            Some((key, since))
        });
        self.0 = current.collect();
        let expired = self
            .0
            .iter()
            .filter(|(_, since)| now >= **since + HEARTBEAT_TIMEOUT);
        expired.map(|(key, _)| key.clone()).collect()
    }
}

/// Deletes abandoned copies, on the leading master. Without any, it sends no request.
pub async fn run(leader: Leader<'_>) {
    let mut heartbeats = Heartbeats::default();
    loop {
        for (name, heartbeat) in
            heartbeats.expired(&leader.view().cluster.namespaces, Instant::now())
        {
            // The view may be stale.
            if let Ok(Some(object)) = leader.storage.json.get(&path(&name)).await
                && object["metadata"]["annotations"][HEARTBEAT] == heartbeat
                && let Err(error) = delete_step(leader.storage, &object).await
            {
                tracing::debug!(%error, namespace = name, "cannot delete a rehearsal's copy");
            }
        }
        sleep(CLEANUP_INTERVAL).await;
    }
}
