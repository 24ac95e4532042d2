//! Reads the fields of Kubernetes objects.

use hepto_base::Timestamp;
use hepto_diagnostic::Diagnostic;
use hepto_kube::field;
use serde_json::Value;

/// Identifies an object in a namespace.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Key {
    pub namespace: String,
    pub kind: String,
    pub name: String,
}

/// A problem of an object in this namespace.
#[derive(Clone)]
pub struct NamespacedProblem {
    pub namespace: String,
    pub problem: Diagnostic,
}

impl Key {
    pub fn problem(&self, problem: Diagnostic) -> NamespacedProblem {
        NamespacedProblem {
            namespace: self.namespace.clone(),
            problem,
        }
    }

    /// The items of a list have no kind.
    pub fn of(kind: &str, object: &Value) -> Key {
        Key {
            namespace: text(object, "/metadata/namespace").into(),
            kind: kind.into(),
            name: identifier(text(object, "/metadata/name")),
        }
    }

    /// Returns its controller or first owner, or the Deployment in place of a ReplicaSet.
    pub fn of_owner(object: &Value) -> Option<Key> {
        let owners = || items(object, "/metadata/ownerReferences");
        let controller = owners().find(|owner| owner["controller"] == true);
        let owner = controller.or_else(|| owners().next())?;
        let kind = text(owner, "/kind");
        let name = text(owner, "/name");
        let suffix = format!("-{}", text(object, "/metadata/labels/pod-template-hash"));
        let (kind, name) = match name.strip_suffix(&suffix) {
            Some(deployment) if kind == "ReplicaSet" => ("Deployment", deployment),
            _ => (kind, name),
        };
        Some(Key {
            namespace: text(object, "/metadata/namespace").into(),
            kind: identifier(kind),
            name: identifier(name),
        })
    }

    /// Returns the pod's Deployment or other owner, or else the pod.
    pub fn of_workload(pod: &Value) -> Key {
        Key::of_owner(pod).unwrap_or_else(|| Key::of("Pod", pod))
    }
}

/// The name of the pod's Deployment or other owner, or else its own.
pub fn workload(pod: &Value) -> String {
    Key::of_workload(pod).name
}

/// Whether an annotation turns off the reports about this object.
pub fn is_unmonitored(object: &Value) -> bool {
    object["metadata"]["annotations"]["hepto-node/monitor"] == "false"
}

/// Returns the condition of this type, if it has this status.
pub fn condition<'a>(object: &'a Value, kind: &str, status: &str) -> Option<&'a Value> {
    items(object, "/status/conditions")
        .find(|condition| condition["type"] == kind && condition["status"] == status)
}

/// Returns a number, which Kubernetes omits if it is 0.
pub fn count(object: &Value, pointer: &str) -> u64 {
    object.pointer(pointer).and_then(Value::as_u64).unwrap_or(0)
}

/// Returns the time in a field.
pub fn time(field: &Value) -> Option<Timestamp> {
    let time = humantime::parse_rfc3339(field.as_str()?).ok()?;
    Some(Timestamp::from(time))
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
    object.pointer(pointer).map_or("", field::text)
}

pub fn items<'a>(object: &'a Value, pointer: &str) -> std::slice::Iter<'a, Value> {
    field::items(object.pointer(pointer).unwrap_or(&Value::Null)).iter()
}
