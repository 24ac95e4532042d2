//! Reads the fields of Kubernetes objects.

use serde_json::Value;

/// The name of the pod's Deployment or other owner, or else its own.
pub fn workload(pod: &Value) -> String {
    let owner = pod["metadata"]["ownerReferences"][0]["name"].as_str();
    let name = owner.unwrap_or(text(pod, "/metadata/name"));
    let suffix = format!("-{}", text(pod, "/metadata/labels/pod-template-hash"));
    identifier(name.strip_suffix(&suffix).unwrap_or(name))
}

/// Restricts a name that the API server does not validate. It may become part of a command.
pub fn identifier(name: &str) -> String {
    let is_allowed = |letter: &char| letter.is_ascii_alphanumeric() || "-.+".contains(*letter);
    name.chars().filter(is_allowed).take(253).collect()
}

pub fn qualified(object: &Value, name: &str) -> String {
    format!("{}/{name}", text(object, "/metadata/namespace"))
}

pub fn text<'a>(object: &'a Value, pointer: &str) -> &'a str {
    object
        .pointer(pointer)
        .and_then(Value::as_str)
        .unwrap_or("")
}

pub fn items<'a>(object: &'a Value, pointer: &str) -> std::slice::Iter<'a, Value> {
    let array = object.pointer(pointer).and_then(Value::as_array);
    array.map(|array| array.iter()).unwrap_or_default()
}
