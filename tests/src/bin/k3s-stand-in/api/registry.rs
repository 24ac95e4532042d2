//! The objects that clients create through the API, with resource versions, finalizers and graceful
//! deletion (<https://kubernetes.io/docs/reference/using-api/api-concepts/>).

use std::collections::BTreeMap;
use std::time::{Duration, UNIX_EPOCH};

use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::next_version;
use super::route::{Kind, Route};
use super::write::{self, CONFLICT, meets_preconditions};
use crate::http::status_object;

/// The namespaces that exist in every cluster.
const BUILT_IN_NAMESPACES: [&str; 2] = ["default", "kube-system"];
/// The maximum size of a `ConfigMap`'s data.
const MAX_CONFIG_MAP_BYTES: usize = 1 << 20;
/// The fields of a `PersistentVolume` that cannot be updated.
const IMMUTABLE_VOLUME_FIELDS: [&str; 3] = ["nodeAffinity", "local", "hostPath"];
/// The metadata that only the server sets.
const SERVER_FIELDS: [&str; 4] = [
    "uid",
    "resourceVersion",
    "creationTimestamp",
    "deletionTimestamp",
];

/// A status code and a response body.
pub type Outcome = (u16, Value);

/// The resource version and the object, by `KIND/NAMESPACE/NAME`. A deleted object is null, so that
/// its deletion is replicated.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct Registry(BTreeMap<String, (u64, Value)>);

impl Registry {
    /// Keeps the newer version of each object.
    pub fn merge(&mut self, theirs: &Registry) {
        for (key, entry) in &theirs.0 {
            if self.0.get(key).is_none_or(|own| own.0 < entry.0) {
                self.0.insert(key.clone(), entry.clone());
            }
        }
    }

    pub fn list(&self, kind: Kind) -> Vec<Value> {
        let objects = self.entries(kind).map(|(_, object)| object);
        objects
            .filter(|object| !object.is_null())
            .cloned()
            .collect()
    }

    /// Returns a number that increases with every change to the objects of a kind.
    pub fn revision(&self, kind: Kind) -> u128 {
        let versions = self.entries(kind).map(|(version, _)| u128::from(*version));
        versions.sum()
    }

    /// Like [`Registry::revision`], for all kinds.
    pub fn total_revision(&self) -> u128 {
        self.0
            .values()
            .map(|(version, _)| u128::from(*version))
            .sum()
    }

    fn entries(&self, kind: Kind) -> impl Iterator<Item = &(u64, Value)> {
        // `0` is the character after `/`.
        let keys = format!("{}/", kind.name())..format!("{}0", kind.name());
        self.0.range(keys).map(|(_, entry)| entry)
    }

    pub fn get(&self, kind: Kind, namespace: &str, name: &str) -> Option<&Value> {
        let (_, object) = self.0.get(&format!("{}/{namespace}/{name}", kind.name()))?;
        (!object.is_null()).then_some(object)
    }

    /// Stores an object if it has changed, or removes it if nothing delays its deletion any more.
    /// Returns it with its new resource version.
    pub fn store(&mut self, mut object: Value) -> Value {
        let key = key(&object);
        let previous = self.0.get(&key);
        if previous.is_some_and(|(_, stored)| *stored == object) {
            return object;
        }
        let version = next_version(previous.map_or(0, |(version, _)| *version));
        object["metadata"]["resourceVersion"] = version.to_string().into();
        let metadata = &object["metadata"];
        let is_gone = is_terminating(&object)
            && metadata["finalizers"].as_array().is_none_or(Vec::is_empty)
            && metadata["deletionGracePeriodSeconds"] == 0;
        let stored = if is_gone { Value::Null } else { object.clone() };
        self.0.insert(key, (version, stored));
        object
    }

    pub fn create(&mut self, kind: Kind, namespace: &str, mut object: Value) -> Outcome {
        let name = text(&object["metadata"]["name"]).to_owned();
        if name.is_empty() || namespace.is_empty() == kind.is_namespaced() {
            return failure(422, "the name or the namespace is invalid");
        }
        if !text(&object["metadata"]["resourceVersion"]).is_empty() {
            return failure(500, "resourceVersion must not be set on a new object");
        }
        if kind.is_namespaced()
            && !BUILT_IN_NAMESPACES.contains(&namespace)
            && self.get(Kind::Namespace, "", namespace).is_none()
        {
            return failure(404, &format!("Namespace {namespace:?} not found"));
        }
        if self.get(kind, namespace, &name).is_some() {
            let message = format!("{} {name:?} already exists", kind.name());
            let (code, mut status) = failure(409, &message);
            status["reason"] = "AlreadyExists".into();
            return (code, status);
        }
        let micros = next_version(0);
        let patch = json!({
            "kind": kind.name(), "apiVersion": kind.api_version(), "status": null,
            "metadata": {
                "namespace": kind.is_namespaced().then_some(namespace),
                "uid": format!("00000000-0000-4000-{:04x}-{:012x}", micros >> 48, micros % (1 << 48)),
                "creationTimestamp": timestamp(),
                "deletionTimestamp": null, "deletionGracePeriodSeconds": null,
            },
        });
        write::merge(&mut object, &patch);
        match kind {
            Kind::Namespace => object["status"]["phase"] = "Active".into(),
            Kind::ConfigMap | Kind::Secret | Kind::Lease | Kind::StatefulSet => {}
            _ => object["status"]["phase"] = "Pending".into(),
        }
        // The admission plugin StorageObjectInUseProtection.
        set_protection(kind, &mut object, true);
        (201, self.store(object))
    }

    /// Replaces an object (`PUT`), or applies a JSON merge patch to it (`PATCH`).
    pub fn update(&mut self, method: &str, route: &Route, body: &Value) -> Outcome {
        let Some(old) = self.get(route.kind, &route.namespace, &route.name) else {
            return failure(404, &route.not_found());
        };
        if !meets_preconditions(old, &body["metadata"]) {
            return failure(409, CONFLICT);
        }
        let mut new = match method {
            "PUT" => json!({ "kind": old["kind"], "apiVersion": old["apiVersion"] }),
            _ => old.clone(),
        };
        write::merge(&mut new, body);
        // An update of the status changes only the status, and other updates never do.
        if route.subresource == "status" {
            let status = std::mem::replace(&mut new, old.clone())["status"].take();
            new["status"] = status;
        } else if let Some(status) = old.get("status") {
            new["status"] = status.clone();
        }
        for field in SERVER_FIELDS.iter().chain(&["name", "namespace"]) {
            if let Some(value) = old["metadata"].get(field) {
                new["metadata"][field] = value.clone();
            }
        }
        let is_changed = |field: &&&str| old["spec"][**field] != new["spec"][**field];
        if route.kind == Kind::PersistentVolume
            && let Some(field) = IMMUTABLE_VOLUME_FIELDS.iter().find(is_changed)
        {
            return failure(422, &format!("spec.{field}: field is immutable"));
        }
        if new["data"].to_string().len() > MAX_CONFIG_MAP_BYTES {
            return failure(422, "the data is too long");
        }
        (200, self.store(new))
    }

    /// Starts a deletion. A pod on a node stays until its kubelet confirms, unless the grace period
    /// in `options` is zero.
    pub fn delete(&mut self, route: &Route, options: &Value) -> Outcome {
        let Some(object) = self.get(route.kind, &route.namespace, &route.name) else {
            return failure(404, &route.not_found());
        };
        if !meets_preconditions(object, &options["preconditions"]) {
            return failure(409, "precondition failed");
        }
        let grace_period = if object["spec"]["nodeName"].is_string() {
            options["gracePeriodSeconds"].as_u64().unwrap_or(30)
        } else {
            // A namespace stays until its controller has emptied it.
            u64::from(route.kind == Kind::Namespace)
        };
        (200, self.terminate(object.clone(), grace_period))
    }

    /// Marks an object for deletion, after `grace_period` seconds.
    pub fn terminate(&mut self, mut object: Value, grace_period: u64) -> Value {
        if !is_terminating(&object) {
            object["metadata"]["deletionTimestamp"] = timestamp().into();
        }
        object["metadata"]["deletionGracePeriodSeconds"] = grace_period.into();
        self.store(object)
    }
}

/// Adds or removes the finalizer that protects a volume or a claim in use.
pub fn set_protection(kind: Kind, object: &mut Value, is_protected: bool) {
    let finalizer = match kind {
        Kind::PersistentVolume => json!("kubernetes.io/pv-protection"),
        Kind::PersistentVolumeClaim => json!("kubernetes.io/pvc-protection"),
        _ => return,
    };
    let mut finalizers = items(&object["metadata"]["finalizers"]).to_vec();
    if finalizers.contains(&finalizer) != is_protected {
        finalizers.retain(|other| *other != finalizer);
        if is_protected {
            finalizers.push(finalizer);
        }
        object["metadata"]["finalizers"] = finalizers.into();
    }
}

pub fn is_terminating(object: &Value) -> bool {
    !object["metadata"]["deletionTimestamp"].is_null()
}

/// Returns a string, which is empty if the value is missing.
pub fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

/// Returns an array, which is empty if the value is missing.
pub fn items(value: &Value) -> &[Value] {
    value.as_array().map_or(&[], Vec::as_slice)
}

pub fn failure(code: u16, message: &str) -> Outcome {
    (code, status_object(code, message))
}

fn key(object: &Value) -> String {
    let metadata = &object["metadata"];
    let parts = [&object["kind"], &metadata["namespace"], &metadata["name"]];
    parts.map(text).join("/")
}

fn timestamp() -> String {
    let now = UNIX_EPOCH + Duration::from_micros(next_version(0));
    humantime::format_rfc3339_seconds(now).to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn update_with_a_stale_resource_version_conflicts() {
        let route = Route::parse("/api/v1/namespaces/default/configmaps/record").unwrap();
        let mut registry = Registry::default();
        let object = json!({ "metadata": { "name": "record" } });
        let (_, mut created) = registry.create(Kind::ConfigMap, "default", object.clone());
        assert_eq!(registry.create(Kind::ConfigMap, "default", object).0, 409);
        created["data"] = json!({ "step": "1" });
        assert_eq!(registry.update("PUT", &route, &created).0, 200);
        assert_eq!(registry.update("PUT", &route, &created).0, 409);
    }

    #[test]
    fn deletion_is_replicated() {
        let route = Route::parse("/api/v1/namespaces/default/secrets/blog").unwrap();
        let mut ours = Registry::default();
        let secret = json!({ "metadata": { "name": "blog" } });
        ours.create(Kind::Secret, "default", secret);
        let mut theirs = ours.clone();
        ours.delete(&route, &Value::Null);
        ours.merge(&theirs);
        theirs.merge(&ours);
        assert!(ours == theirs && ours.list(Kind::Secret).is_empty());
    }
}
