//! Which objects an export contains, without which fields, and in which order.

use hepto_volume::cloudnative_pg::requests::{
    FENCE_ANNOTATION, OWN_FENCE_ANNOTATION, PAUSE_ANNOTATION,
};
use hepto_volume::object::{CLAIM, Object, items_mut};
use serde_json::Value;

use crate::explicit;

/// The prefixes of the annotations that controllers maintain.
const RUNTIME_ANNOTATIONS: [&str; 13] = [
    PAUSE_ANNOTATION,
    FENCE_ANNOTATION,
    OWN_FENCE_ANNOTATION,
    "control-plane.alpha.kubernetes.io/leader",
    "deployment.kubernetes.io/",
    "deprecated.daemonset.template.generation",
    "endpoints.kubernetes.io/",
    "hepto-node/last-rehearsal",
    "kubernetes.io/service-account.uid",
    "pv.kubernetes.io/",
    "reconcile.fluxcd.io/",
    "volume.beta.kubernetes.io/storage-provisioner",
    "volume.kubernetes.io/",
];
const KEPT_METADATA: [&str; 6] = [
    "name",
    "namespace",
    "labels",
    "annotations",
    "ownerReferences",
    "managedFields",
];
/// The scheduler sets it, unless a person has chosen the node of a claim.
const SELECTED_NODE: &str = "volume.kubernetes.io/selected-node";
/// What Kubernetes generates in the Secret of a ServiceAccount's token.
pub const TOKEN_KEYS: [&str; 3] = ["ca.crt", "namespace", "token"];
const JOB_UID_LABELS: [&str; 2] = ["controller-uid", "batch.kubernetes.io/controller-uid"];

/// Returns whether a person has excluded the object.
pub fn is_excluded(object: &Value) -> bool {
    object["metadata"]["labels"]["hepto-node/backup"] == "false" && object.built_in_kind() != CLAIM
}

pub fn is_token(object: &Value) -> bool {
    object.built_in_kind() == "Secret" && object["type"] == "kubernetes.io/service-account-token"
}

pub fn is_finished_job(object: &Value) -> bool {
    let is_final = |condition: &Value| {
        matches!(condition.text("/type"), "Complete" | "Failed") && condition["status"] == "True"
    };
    object.built_in_kind() == "Job" && object.items("/status/conditions").iter().any(is_final)
}

/// Returns whether only a backup can bring the object back. `all` are the objects of its namespace.
pub fn is_exported(object: &Value, all: &[Value]) -> bool {
    let name = object.name();
    let kind = object.built_in_kind();
    let is_api_server = (object.text("/metadata/namespace"), name) == ("default", "kubernetes");
    match kind {
        _ if is_excluded(object) => false,
        // A claim stays in use, and is backed up, until its pods are gone.
        CLAIM => object.owners().iter().all(|owner| owner["kind"] != "Pod"),
        _ if object.is_terminating() => false,
        // An operator would generate another password than the one in the restored data.
        "Secret" => true,
        _ if !object.owners().is_empty() && !explicit::is_authored(object) => false,
        "ConfigMap" => name != "kube-root-ca.crt",
        "Service" | "Endpoints" | "EndpointSlice" if is_api_server => false,
        "Endpoints" => !all.iter().any(|other| {
            other.built_in_kind() == "Service"
                && other.name() == name
                && !other["spec"]["selector"].is_null()
        }),
        "Job" => !is_finished_job(object),
        "Pod" => !matches!(object.text("/status/phase"), "Succeeded" | "Failed"),
        _ => true,
    }
}

/// Returns the object without what the cluster has assigned to it.
pub fn clean(object: &Value) -> Value {
    let mut clean = object.clone();
    match object.built_in_kind() {
        "Service" if object["spec"]["clusterIP"] != "None" => {
            clean.remove("/spec", &["clusterIP", "clusterIPs"]);
        }
        "Secret" if is_token(object) => {
            clean.remove("/data", &TOKEN_KEYS);
            if clean["data"].as_object().is_none_or(|data| data.is_empty()) {
                clean.remove("", &["data"]);
            }
        }
        "Pod" => {
            clean.remove("/spec", &["priority", "ephemeralContainers"]);
            if !explicit::has_spec_field(object, "nodeName") {
                clean.remove("/spec", &["nodeName"]);
            }
        }
        "Job" if object["spec"]["manualSelector"] != true => {
            clean.remove("/spec", &["selector"]);
            clean.remove("/metadata/labels", &JOB_UID_LABELS);
            clean.remove("/spec/template/metadata/labels", &JOB_UID_LABELS);
        }
        // A volume with another name was made by hand, and outlives the claim.
        CLAIM
            if object.text("/spec/volumeName").starts_with("pvc-")
                && !explicit::has_volume_name(object) =>
        {
            clean.remove("/spec", &["volumeName"])
        }
        _ => {}
    }
    clean.remove("", &["status"]);
    if let Some(Value::Object(annotations)) = clean.pointer_mut("/metadata/annotations") {
        let chosen = explicit::metadata_entries(object, "annotations");
        annotations.retain(|name, _| {
            let is_runtime = RUNTIME_ANNOTATIONS
                .iter()
                .any(|prefix| name.starts_with(prefix));
            !is_runtime || (name == SELECTED_NODE && chosen.contains(&SELECTED_NODE))
        });
    }
    // Server-side apply, which Helm 4 uses, refuses to change the fields of another manager.
    if let Some(Value::Array(managers)) = clean.pointer_mut("/metadata/managedFields") {
        managers.retain(|manager| manager["subresource"] != "status");
        managers
            .iter_mut()
            .for_each(|manager| manager.remove("", &["time"]));
    }
    for owner in items_mut(&mut clean, "/metadata/ownerReferences") {
        owner.remove("", &["uid"]);
    }
    if let Some(Value::Object(metadata)) = clean.get_mut("metadata") {
        metadata.retain(|field, value| {
            KEPT_METADATA.contains(&field.as_str())
                && value.as_object().is_none_or(|map| !map.is_empty())
        });
    }
    clean
}

/// Returns a clean object as it can be created: without its owners and field managers.
pub fn content(object: &Value) -> Value {
    let mut content = object.clone();
    content.remove("/metadata", &["ownerReferences", "managedFields"]);
    content
}

/// Sort key: what pods use, and what restricts them, comes before anything that creates pods.
pub fn creation_order(object: &Value) -> u8 {
    match object.built_in_kind() {
        "ServiceAccount" | "Role" => 0,
        "" if object["kind"] == "HelmChart" => 4,
        "" => 2,
        "Deployment"
        | "StatefulSet"
        | "DaemonSet"
        | "ReplicaSet"
        | "ReplicationController"
        | "Job"
        | "CronJob"
        | "Pod" => 3,
        // A new quota rejects everything until its usage is known.
        "ResourceQuota" => 5,
        _ => 1,
    }
}
