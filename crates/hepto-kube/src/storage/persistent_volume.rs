//! Reads, replaces and creates the PersistentVolumes of the local-path provisioner.
//!
//! The node affinity of a PersistentVolume is immutable, so moving one means deleting it and
//! creating it again. Its claim is `Lost` in between, and binds again by the UID in `claimRef`.

use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim};
use kube::api::{ObjectMeta, PostParams};
use kube::{Api, Client, ResourceExt};
use serde_json::{Value, from_value, json};

use super::objects::{LocalVolume, NewClaim};
use crate::error::{CONFLICT, NOT_FOUND, tolerate};
use crate::{Error, client};

const PROVISIONED_BY: &str = "pv.kubernetes.io/provisioned-by";
const PROVISIONER: &str = "rancher.io/local-path";
/// The provisioner deletes a released volume's directory on this node.
const SELECTED_NODE: &str = "local.path.provisioner/selected-node";
/// The reclaim policy to restore, while it is `Retain` for a replacement.
const RECLAIM_POLICY: &str = "hepto-node/reclaim-policy";
const HOSTNAME: &str = "kubernetes.io/hostname";
/// No node has this name (RFC 2606).
const DETACHED: &str = "detached.hepto-node.invalid";
const NO_CLAIM: &str = "00000000-0000-0000-0000-000000000000";

/// Returns the UID of the claim and the volume, if it is one of the local-path provisioner.
pub fn parse(object: &PersistentVolume) -> Option<(String, LocalVolume)> {
    let spec = object.spec.as_ref()?;
    if object.annotations().get(PROVISIONED_BY)? != PROVISIONER {
        return None;
    }
    let local = spec.local.as_ref().map(|source| &source.path);
    let path = local.or(spec.host_path.as_ref().map(|source| &source.path))?;
    let capacity = spec
        .capacity
        .as_ref()
        .and_then(|capacity| capacity.get("storage"));
    let node = pinned_node(object)?;
    let is_attached = node != DETACHED && !is_being_replaced(object);
    let volume = LocalVolume {
        node: is_attached.then(|| node.into()),
        path: path.into(),
        capacity: capacity
            .map(|capacity| capacity.0.clone())
            .unwrap_or_default(),
        class: spec.storage_class_name.clone().unwrap_or_default(),
        manifest: manifest(object)?,
    };
    Some((spec.claim_ref.as_ref()?.uid.clone()?, volume))
}

/// A deletion by someone else does not count: its finalizer keeps the volume usable.
fn is_being_replaced(object: &PersistentVolume) -> bool {
    object.annotations().contains_key(RECLAIM_POLICY)
}

fn pinned_node(object: &PersistentVolume) -> Option<&str> {
    let affinity = object.spec.as_ref()?.node_affinity.as_ref()?;
    let [term] = &affinity.required.as_ref()?.node_selector_terms[..] else {
        return None;
    };
    let [requirement] = term.match_expressions.as_deref()? else {
        return None;
    };
    let [node] = requirement.values.as_deref()? else {
        return None;
    };
    (requirement.key == HOSTNAME && requirement.operator == "In").then_some(node)
}

/// The result does not depend on where the volume is placed.
fn manifest(object: &PersistentVolume) -> Option<String> {
    let mut spec = object.spec.clone()?;
    let mut annotations = object.annotations().clone();
    annotations.remove(SELECTED_NODE);
    if let Some(policy) = annotations.remove(RECLAIM_POLICY) {
        spec.persistent_volume_reclaim_policy = Some(policy);
    }
    spec.node_affinity = None;
    spec.claim_ref.as_mut()?.resource_version = None;
    let manifest = PersistentVolume {
        metadata: ObjectMeta {
            name: object.metadata.name.clone(),
            labels: object.metadata.labels.clone(),
            annotations: Some(annotations),
            ..ObjectMeta::default()
        },
        spec: Some(spec),
        status: None,
    };
    serde_json::to_string(&manifest).ok()
}

/// Returns the name of the PersistentVolume of a manifest, if its reclaim policy is `Retain`.
pub fn retained_volume(manifest: &str) -> Option<String> {
    let volume: PersistentVolume = serde_json::from_str(manifest).ok()?;
    let policy = volume.spec?.persistent_volume_reclaim_policy?;
    if policy != "Retain" {
        return None;
    }
    volume.metadata.name
}

fn malformed(error: serde_json::Error) -> Error {
    Error::Protocol(format!("a saved PersistentVolume is malformed: {error}"))
}

fn pin(mut object: PersistentVolume, node: Option<&str>) -> Result<PersistentVolume, Error> {
    let spec = object.spec.get_or_insert_default();
    let values = [node.unwrap_or(DETACHED)];
    let requirement = json!({ "key": HOSTNAME, "operator": "In", "values": values });
    let terms = json!([{ "matchExpressions": [requirement] }]);
    let affinity = json!({ "required": { "nodeSelectorTerms": terms } });
    spec.node_affinity = Some(from_value(affinity).map_err(malformed)?);
    let (name, value) = match node {
        Some(node) => (SELECTED_NODE, node.into()),
        None => {
            let retain = "Retain".to_owned();
            let policy = spec
                .persistent_volume_reclaim_policy
                .replace(retain.clone());
            (RECLAIM_POLICY, policy.unwrap_or(retain))
        }
    };
    object.annotations_mut().insert(name.into(), value);
    Ok(object)
}

pub async fn place(client: Client, saved: String, node: Option<String>) -> Result<(), Error> {
    let api = Api::<PersistentVolume>::all(client);
    let saved = serde_json::from_str(&saved).map_err(malformed)?;
    let desired = pin(saved, node.as_deref())?;
    if let Some(current) = tolerate(&[NOT_FOUND], api.get(&desired.name_any()).await)? {
        if pinned_node(&current) == pinned_node(&desired)
            && is_being_replaced(&current) == is_being_replaced(&desired)
            && current.metadata.deletion_timestamp.is_none()
        {
            return Ok(());
        }
        delete(&api, &current).await?;
    }
    api.create(&PostParams::default(), &desired).await?;
    Ok(())
}

/// Deletes the object, but not its data.
async fn delete(api: &Api<PersistentVolume>, current: &PersistentVolume) -> Result<(), Error> {
    let name = current.name_any();
    if !is_being_replaced(current) {
        let spec = current.spec.as_ref();
        let policy = spec.and_then(|spec| spec.persistent_volume_reclaim_policy.as_deref());
        let retain = json!({
            "metadata": {
                "resourceVersion": current.resource_version(),
                "annotations": { RECLAIM_POLICY: policy.unwrap_or("Retain") },
            },
            "spec": { "persistentVolumeReclaimPolicy": "Retain" },
        });
        client::patch(api, &name, &retain).await?;
    }
    let params = client::delete_params(current.uid());
    let deleted = tolerate(&[NOT_FOUND], api.delete(&name, &params).await)?;
    // Before the deletion, the protection controller would add its finalizer again.
    if let Some(object) = deleted.and_then(|entry| entry.left())
        && !object.finalizers().is_empty()
    {
        let version = object.resource_version();
        let patch =
            json!({ "metadata": { "resourceVersion": version, "finalizers": Value::Null } });
        tolerate(&[NOT_FOUND], client::patch(api, &name, &patch).await)?;
    }
    Ok(())
}

pub async fn create_claim(client: Client, new: NewClaim) -> Result<(), Error> {
    let claims = Api::<PersistentVolumeClaim>::namespaced(client.clone(), &new.namespace);
    if tolerate(&[NOT_FOUND], claims.get(&new.name).await)?.is_some() {
        return Ok(());
    }
    let (volume, claim) = new_objects(&new)?;
    let post = PostParams {
        field_manager: Some(client::FIELD_MANAGER.into()),
        ..PostParams::default()
    };
    tolerate(&[CONFLICT], Api::all(client).create(&post, &volume).await)?;
    claims.create(&post, &claim).await?;
    Ok(())
}

pub async fn reserve(client: Client, new: NewClaim) -> Result<(), Error> {
    let (volume, _) = new_objects(&new)?;
    let post = PostParams::default();
    tolerate(&[CONFLICT], Api::all(client).create(&post, &volume).await)?;
    Ok(())
}

/// Kubernetes releases a PersistentVolume whose `claimRef` has the UID of no claim.
pub async fn release(client: Client, mut new: NewClaim) -> Result<(), Error> {
    // The directory is only a copy of a backup.
    new.is_retained = false;
    let claims = Api::<PersistentVolumeClaim>::namespaced(client.clone(), &new.namespace);
    let claim = tolerate(&[NOT_FOUND], claims.get(&new.name).await)?;
    if claim.and_then(|claim| claim.spec?.volume_name).as_ref() == Some(&new.volume_name) {
        return Ok(());
    }
    let api = Api::all(client);
    let (mut volume, _) = new_objects(&new)?;
    let reference = volume
        .spec
        .get_or_insert_default()
        .claim_ref
        .get_or_insert_default();
    reference.uid = Some(NO_CLAIM.into());
    if tolerate(
        &[CONFLICT],
        api.create(&PostParams::default(), &volume).await,
    )?
    .is_none()
    {
        let patch = json!({
            "spec": { "claimRef": { "uid": NO_CLAIM }, "persistentVolumeReclaimPolicy": "Delete" },
        });
        tolerate(
            &[NOT_FOUND],
            client::patch(&api, &new.volume_name, &patch).await,
        )?;
    }
    Ok(())
}

fn new_objects(new: &NewClaim) -> Result<(PersistentVolume, PersistentVolumeClaim), Error> {
    let mut modes = new.template.access_modes.clone();
    if modes.is_empty() {
        modes.push("ReadWriteOnce".into());
    }
    let storage = json!({ "storage": new.capacity });
    let volume = json!({
        "metadata": { "name": new.volume_name, "annotations": { PROVISIONED_BY: PROVISIONER } },
        "spec": {
            "accessModes": modes,
            "capacity": storage,
            "claimRef": { "namespace": new.namespace, "name": new.name },
            "local": { "path": new.path.to_string_lossy() },
            "persistentVolumeReclaimPolicy": if new.is_retained { "Retain" } else { "Delete" },
            "storageClassName": new.class,
        },
    });
    let mut claim = json!({
        "metadata": {
            "namespace": new.namespace,
            "name": new.name,
            "labels": new.template.labels,
            "annotations": new.template.annotations,
        },
        "spec": {
            "accessModes": modes,
            "resources": { "requests": storage },
            "storageClassName": new.class,
            "volumeName": new.volume_name,
        },
    });
    // They have no effect on a claim for which its volume is reserved.
    for (field, value) in &new.template.spec {
        claim["spec"][field] = value.clone();
    }
    let volume = pin(from_value(volume).map_err(malformed)?, Some(&new.node))?;
    Ok((volume, from_value(claim).map_err(malformed)?))
}
