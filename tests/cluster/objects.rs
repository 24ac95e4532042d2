//! Reads and builds Kubernetes objects.

use hepto_tests::Node;
use serde_json::{Value, json};

/// Runs `kubectl` with space-separated arguments.
pub fn kubectl(master: &Node, arguments: &str) -> Result<String, String> {
    master.kubectl(&arguments.split(' ').collect::<Vec<_>>())
}

/// Runs `kubectl get` with space-separated arguments, and parses the object or list.
pub fn get(master: &Node, arguments: &str) -> Result<Value, String> {
    let text = kubectl(master, &format!("get {arguments} -o json"))?;
    serde_json::from_str(&text).map_err(|error| format!("{error} in {text}"))
}

/// Iterates over a JSON array. The API omits empty arrays, so any other value has no elements.
pub fn elements(array: &Value) -> impl Iterator<Item = &Value> {
    array.as_array().into_iter().flatten()
}

/// Whether the object's condition of this type is true.
pub fn has_condition(object: &Value, kind: &str) -> bool {
    elements(&object["status"]["conditions"])
        .any(|condition| condition["type"] == kind && condition["status"] == "True")
}

/// Builds a Deployment whose pods have its name as their `app` label.
pub fn deployment_of(name: &str, replicas: u32, pod_spec: &Value) -> Value {
    let labels = json!({ "app": name });
    json!({
        "apiVersion": "apps/v1", "kind": "Deployment", "metadata": { "name": name },
        "spec": {
            "replicas": replicas, "selector": { "matchLabels": labels },
            "template": { "metadata": { "labels": labels }, "spec": pod_spec },
        },
    })
}

/// Builds a local volume and its claim, as the local-path provisioner creates them.
pub fn local_volume(name: &str, node: &Node, path: &str) -> [Value; 2] {
    let size = json!({ "storage": "1Mi" });
    let hostname =
        json!({ "key": "kubernetes.io/hostname", "operator": "In", "values": [node.name()] });
    let volume = format!("pvc-{name}");
    [
        json!({
            "apiVersion": "v1", "kind": "PersistentVolume", "metadata": { "name": volume },
            "spec": {
                "capacity": size, "accessModes": ["ReadWriteOnce"], "storageClassName": "manual",
                "local": { "path": path },
                "nodeAffinity": { "required": { "nodeSelectorTerms": [{ "matchExpressions": [hostname] }] } },
            },
        }),
        json!({
            "apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": { "name": name },
            "spec": {
                "accessModes": ["ReadWriteOnce"], "storageClassName": "manual", "volumeName": volume,
                "resources": { "requests": size },
            },
        }),
    ]
}
