//! The changes that operations make to a database. Each is idempotent.

use hepto_kube::Error;
use hepto_kube::storage::Storage;
use serde_json::{Value, json};

use super::{CLUSTER_LABEL, GROUP, INSTANCE_LABEL};
use crate::object::Object;

/// Stops PostgreSQL in the instances that it lists, without waiting for their clients.
pub const FENCE_ANNOTATION: &str = "cnpg.io/fencedInstances";
/// Pauses the operator. It would promote a replica. It would also take a claim whose PersistentVolume
/// is being replaced for a missing instance, and start a Job that copies a replica into it.
pub const PAUSE_ANNOTATION: &str = "cnpg.io/reconciliationLoop";
/// Marks both as an operation's, and holds their earlier values as JSON.
pub const OWN_FENCE_ANNOTATION: &str = "hepto-node/fenced";

/// What happens to the directory of a deleted claim.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Disposal {
    /// The reclaim policy applies.
    Delete,
    /// Its node keeps it as diverged data, so the PersistentVolume is deleted without it.
    SetAside,
    /// It stays in a released PersistentVolume.
    Retain,
}

/// A change to one database.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Change {
    /// Stops all instances, and pauses the operator.
    Fence,
    /// Only pauses the operator.
    Pause,
    /// Undoes either. It fails until the claims are bound again.
    Resume,
    /// Deletes a claim, with the pod and the Job of its instance.
    Remove {
        /// The instance's name.
        instance: String,
        /// The claim's name.
        claim: String,
        /// The claim's UID.
        uid: String,
        /// What happens to its directory.
        data: Disposal,
    },
    /// Makes this instance the primary one.
    Promote(String),
}

struct Database<'a> {
    storage: &'a Storage,
    namespace: &'a str,
    path: String,
}

/// Returns the API path of a `Cluster`.
pub fn cluster_path(namespace: &str, name: &str) -> String {
    format!("/apis/{GROUP}/v1/namespaces/{namespace}/clusters/{name}")
}

/// Makes the change. Only a removal needs no `Cluster`.
pub async fn apply(
    storage: &Storage,
    namespace: &str,
    name: &str,
    change: &Change,
) -> Result<(), Error> {
    let database = Database {
        storage,
        namespace,
        path: cluster_path(namespace, name),
    };
    if let Change::Remove {
        instance,
        claim,
        uid,
        data,
    } = change
    {
        return database.remove(instance, claim, uid, *data).await;
    }
    let Some(object) = storage.json.get(&database.path).await? else {
        return Ok(());
    };
    if let Change::Promote(instance) = change {
        return database.promote(&object, instance).await;
    }
    let Some(patch) = fence_patch(&object, change) else {
        return Ok(());
    };
    if *change == Change::Resume {
        database.check_bound(name).await?;
    }
    storage.json.patch(&database.path, &patch).await.map(drop)
}

/// Returns `None` if there is nothing to do. A person's own fence or pause outlives the operation.
fn fence_patch(database: &Value, change: &Change) -> Option<Value> {
    let current = &database["metadata"]["annotations"];
    let annotations = match (current[OWN_FENCE_ANNOTATION].as_str(), change) {
        (None, Change::Fence | Change::Pause) => json!({
            FENCE_ANNOTATION: if *change == Change::Fence { Some(r#"["*"]"#) } else { current[FENCE_ANNOTATION].as_str() },
            PAUSE_ANNOTATION: "disabled",
            OWN_FENCE_ANNOTATION: json!([current[FENCE_ANNOTATION], current[PAUSE_ANNOTATION]]).to_string(),
        }),
        (Some(earlier), Change::Resume) => {
            let earlier: Value = serde_json::from_str(earlier).unwrap_or_default();
            json!({
                FENCE_ANNOTATION: earlier[0],
                PAUSE_ANNOTATION: earlier[1],
                OWN_FENCE_ANNOTATION: null,
            })
        }
        _ => return None,
    };
    Some(json!({ "metadata": { "annotations": annotations } }))
}

impl Database<'_> {
    fn core_path(&self, rest: &str) -> String {
        format!("/api/v1/namespaces/{}/{rest}", self.namespace)
    }

    async fn check_bound(&self, name: &str) -> Result<(), Error> {
        let path = self.core_path(&format!(
            "persistentvolumeclaims?labelSelector={CLUSTER_LABEL}%3D{name}"
        ));
        let claims = self.storage.json.list(&path).await?;
        match claims
            .iter()
            .find(|claim| claim.text("/status/phase") == "Lost" && !claim.is_terminating())
        {
            Some(claim) => Err(Error::Protocol(format!(
                "the claim {} is not bound yet",
                claim.name()
            ))),
            None => Ok(()),
        }
    }

    /// Keeps the provisioner from deleting the directory once the claim is gone.
    async fn keep_directory(&self, claim: &Value, data: Disposal) -> Result<(), Error> {
        let client = &self.storage.json;
        let name = claim.text("/spec/volumeName");
        if data == Disposal::Delete || name.is_empty() {
            return Ok(());
        }
        let path = format!("/api/v1/persistentvolumes/{name}");
        let volume = client.get(&path).await?.unwrap_or_default();
        // A claim can name any PersistentVolume.
        if volume.text("/spec/claimRef/uid") != claim.text("/metadata/uid") {
            return Ok(());
        }
        let retain = json!({ "spec": { "persistentVolumeReclaimPolicy": "Retain" } });
        client.patch(&path, &retain).await?;
        if data == Disposal::SetAside {
            // Its finalizer keeps it for as long as the claim exists.
            client.delete(&path).await?;
        }
        Ok(())
    }

    /// The claim goes first, or the operator would give it another pod.
    async fn remove(
        &self,
        instance: &str,
        claim: &str,
        uid: &str,
        data: Disposal,
    ) -> Result<(), Error> {
        let storage = self.storage;
        let claim = self.core_path(&format!("persistentvolumeclaims/{claim}"));
        let current = storage.json.get(&claim).await?;
        // The instance's successor has the same names.
        let Some(current) = current.filter(|current| current.text("/metadata/uid") == uid) else {
            return Ok(());
        };
        self.keep_directory(&current, data).await?;
        let precondition = json!({ "preconditions": { "uid": uid } });
        storage.json.delete_with(&claim, &precondition).await?;
        let query = selector(instance);
        let jobs = format!("/apis/batch/v1/namespaces/{}/jobs{query}", self.namespace);
        storage.json.delete(&jobs).await?;
        // Its node may be lost, and its data no longer matters.
        let pods = self.core_path(&format!("pods{query}"));
        let force = json!({ "gracePeriodSeconds": 0 });
        storage.json.delete_with(&pods, &force).await
    }

    /// The operator does this by itself only for a new `Cluster`, and only with claims that have no
    /// owner (internal/controller/cluster_restore.go).
    async fn promote(&self, database: &Value, instance: &str) -> Result<(), Error> {
        if database.text("/status/targetPrimary").is_empty() {
            return Ok(());
        }
        if database.text("/status/targetPrimary") != instance
            || database.text("/status/currentPrimary") != instance
        {
            let status = json!({ "currentPrimary": instance, "targetPrimary": instance });
            let path = format!("{}/status", self.path);
            self.storage
                .json
                .patch(&path, &json!({ "status": status }))
                .await?;
        }
        let owner = json!({
            "apiVersion": database["apiVersion"],
            "kind": database["kind"],
            "name": database.name(),
            "uid": database["metadata"]["uid"],
            "controller": true,
        });
        let patch = json!({ "metadata": { "ownerReferences": [owner] } });
        let claims = self.core_path("persistentvolumeclaims");
        for claim in self
            .storage
            .json
            .list(&(claims.clone() + &selector(instance)))
            .await?
        {
            if claim.owners().is_empty() {
                let path = format!("{claims}/{}", claim.name());
                self.storage.json.patch(&path, &patch).await?;
            }
        }
        Ok(())
    }
}

fn selector(instance: &str) -> String {
    format!("?labelSelector={INSTANCE_LABEL}%3D{instance}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fence_is_set_once_and_gives_way_to_the_earlier_value() {
        for earlier in [Value::Null, json!(r#"["db-2"]"#)] {
            let database = json!({ "metadata": { "annotations": { FENCE_ANNOTATION: earlier } } });
            assert_eq!(fence_patch(&database, &Change::Resume), None);
            let fenced = fence_patch(&database, &Change::Fence).unwrap();
            assert_eq!(
                fenced["metadata"]["annotations"][FENCE_ANNOTATION],
                r#"["*"]"#
            );
            assert_eq!(fence_patch(&fenced, &Change::Fence), None);
            assert_eq!(
                fence_patch(&fenced, &Change::Resume).unwrap()["metadata"]["annotations"],
                json!({ FENCE_ANNOTATION: earlier, PAUSE_ANNOTATION: null, OWN_FENCE_ANNOTATION: null })
            );
        }
    }
}
