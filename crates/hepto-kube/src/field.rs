//! Reads the fields of objects in JSON, and the annotations that several crates act on.

use serde_json::Value;

/// On the namespace of a rehearsal: the namespace of which it is a copy.
pub const REHEARSAL_OF: &str = "hepto-node/rehearsal-of";

/// The API groups of Kubernetes that have namespaced kinds. Custom resources may end in `k8s.io` too.
pub const BUILT_IN_GROUPS: [&str; 11] = [
    "",
    "apps",
    "autoscaling",
    "batch",
    "certificates.k8s.io",
    "discovery.k8s.io",
    "networking.k8s.io",
    "policy",
    "rbac.authorization.k8s.io",
    "resource.k8s.io",
    "scheduling.k8s.io",
];

/// Returns a string field, or an empty string.
pub fn text(field: &Value) -> &str {
    field.as_str().unwrap_or_default()
}

/// Returns the items of an array field, or none.
pub fn items(field: &Value) -> &[Value] {
    field.as_array().map_or(&[], Vec::as_slice)
}

/// Returns whether the object was deleted, and waits for its finalizers.
pub fn is_terminating(object: &Value) -> bool {
    object["metadata"]["deletionTimestamp"].is_string()
}

/// Returns whether a Cluster of CloudNativePG should have no pods.
pub fn is_hibernated(database: &Value) -> bool {
    database["metadata"]["annotations"]["cnpg.io/hibernation"] == "on"
}
