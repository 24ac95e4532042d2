//! The cluster-scoped objects that an application needs. A restore only names the missing ones:
//! they affect other namespaces, and may have been removed on purpose.

use std::collections::BTreeSet;

use hepto_diagnostic::Diagnostic;
use hepto_kube::storage::Storage;
use hepto_volume::object::Object;
use serde_json::Value;

use crate::discovery::{object_path, unreadable};

const CLUSTER_ROLES: &str = "/apis/rbac.authorization.k8s.io/v1/clusterroles";
const INGRESS_CLASSES: &str = "/apis/networking.k8s.io/v1/ingressclasses";
const NODES: &str = "/api/v1/nodes";
const PRIORITY_CLASSES: &str = "/apis/scheduling.k8s.io/v1/priorityclasses";
const RUNTIME_CLASSES: &str = "/apis/node.k8s.io/v1/runtimeclasses";
const STORAGE_CLASSES: &str = "/apis/storage.k8s.io/v1/storageclasses";

/// The collections to which charts add objects.
const COLLECTIONS: [&str; 9] = [
    "/apis/admissionregistration.k8s.io/v1/mutatingwebhookconfigurations",
    "/apis/admissionregistration.k8s.io/v1/validatingwebhookconfigurations",
    "/apis/apiregistration.k8s.io/v1/apiservices",
    "/apis/rbac.authorization.k8s.io/v1/clusterrolebindings",
    CLUSTER_ROLES,
    INGRESS_CLASSES,
    PRIORITY_CLASSES,
    RUNTIME_CLASSES,
    STORAGE_CLASSES,
];

/// The fields that name cluster-scoped objects, and the collections of those.
const REFERENCES: [(&str, &str); 12] = [
    (
        "/spec/jobTemplate/spec/template/spec/priorityClassName",
        PRIORITY_CLASSES,
    ),
    (
        "/spec/jobTemplate/spec/template/spec/runtimeClassName",
        RUNTIME_CLASSES,
    ),
    ("/spec/nodeName", NODES),
    ("/spec/priorityClassName", PRIORITY_CLASSES),
    ("/spec/runtimeClassName", RUNTIME_CLASSES),
    ("/spec/template/spec/nodeName", NODES),
    ("/spec/template/spec/priorityClassName", PRIORITY_CLASSES),
    ("/spec/template/spec/runtimeClassName", RUNTIME_CLASSES),
    ("/spec/ingressClassName", INGRESS_CLASSES),
    ("/spec/storageClassName", STORAGE_CLASSES),
    ("/spec/volumeName", "/api/v1/persistentvolumes"),
    ("/roleRef/name", CLUSTER_ROLES),
];

/// Returns whether the object is from a release of the namespace, grants rights to one of its
/// ServiceAccounts, or points to one of its Services.
fn belongs_to(object: &Value, namespace: &str) -> bool {
    let mut subjects = object.items("/subjects").iter();
    let mut webhooks = object.items("/webhooks").iter();
    object["metadata"]["annotations"]["meta.helm.sh/release-namespace"] == namespace
        || object.text("/spec/service/namespace") == namespace
        || subjects.any(|subject| subject["namespace"] == namespace)
        || webhooks.any(|webhook| webhook.text("/clientConfig/service/namespace") == namespace)
}

/// Returns the paths of the objects that belong to the namespace.
pub async fn list(storage: &Storage, namespace: &str) -> Result<BTreeSet<String>, Diagnostic> {
    let mut paths = BTreeSet::new();
    for collection in COLLECTIONS {
        let mut add = |object: Value| {
            if belongs_to(&object, namespace) {
                paths.insert(format!("{collection}/{}", object.name()));
            }
        };
        let mut result = storage
            .cache
            .visit_mentions(collection, namespace, &mut add)
            .await;
        // The collection may be too large for the cache.
        if result.is_err() {
            result = storage.json.visit(collection, &mut add).await;
        }
        result.map_err(unreadable(collection))?;
    }
    Ok(paths)
}

/// Returns the paths of the objects that a namespaced object names.
pub fn references(object: &Value) -> Vec<String> {
    if object.built_in_kind().is_empty() || object["roleRef"]["kind"] == "Role" {
        return Vec::new();
    }
    let paths = REFERENCES
        .into_iter()
        .filter_map(|(field, collection)| object_path(collection, object.text(field)));
    paths.collect()
}

/// Returns those of the paths that have no object, each as `RESOURCE/NAME`.
pub async fn missing(
    storage: &Storage,
    paths: &BTreeSet<String>,
) -> Result<Vec<String>, Diagnostic> {
    let mut missing = Vec::new();
    for path in paths {
        if storage
            .json
            .get(path)
            .await
            .map_err(unreadable(path))?
            .is_none()
        {
            missing.extend(path.split_once("/v1/").map(|(_, name)| name.to_owned()));
        }
    }
    Ok(missing)
}
