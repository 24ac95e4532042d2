//! Reads the common fields of an object's JSON.

use hepto_kube::field;
use serde_json::Value;

/// The kind of a claim.
pub const CLAIM: &str = "PersistentVolumeClaim";

/// Accessors for an object in JSON.
pub trait Object {
    /// Returns the string at a JSON pointer, which is empty if it is missing.
    fn text(&self, pointer: &str) -> &str;
    /// Returns the array at a JSON pointer, which is empty if it is missing.
    fn items(&self, pointer: &str) -> &[Value];
    /// Removes fields from the map at a JSON pointer.
    fn remove(&mut self, pointer: &str, fields: &[&str]);

    /// Returns `metadata.name`.
    fn name(&self) -> &str {
        self.text("/metadata/name")
    }

    /// Returns its API group, which is empty for the core group.
    fn group(&self) -> &str {
        self.text("/apiVersion")
            .split_once('/')
            .map_or("", |(group, _)| group)
    }

    /// Returns its kind if Kubernetes defines that. A custom resource may be called `Service` too.
    fn built_in_kind(&self) -> &str {
        if field::BUILT_IN_GROUPS.contains(&self.group()) {
            self.text("/kind")
        } else {
            ""
        }
    }

    /// Returns `KIND/NAME`.
    fn title(&self) -> String {
        format!("{}/{}", self.text("/kind"), self.name())
    }

    /// Returns what identifies it in an export.
    fn key(&self) -> String {
        format!(
            "{}/{}/{}",
            self.group(),
            self.text("/metadata/namespace"),
            self.title()
        )
    }

    /// Returns `metadata.ownerReferences`.
    fn owners(&self) -> &[Value] {
        self.items("/metadata/ownerReferences")
    }

    /// Returns whether an owner reference names this object, whatever its UID.
    fn is_named_by(&self, reference: &Value) -> bool {
        self.group() == reference.group()
            && reference["kind"] == self.text("/kind")
            && reference["name"] == self.name()
    }

    /// Returns whether it was deleted, and waits for its finalizers.
    fn is_terminating(&self) -> bool;

    /// Returns whether it is a Deployment, a StatefulSet or a DaemonSet.
    fn is_workload(&self) -> bool {
        matches!(
            self.built_in_kind(),
            "Deployment" | "StatefulSet" | "DaemonSet"
        )
    }
}

impl Object for Value {
    fn text(&self, pointer: &str) -> &str {
        self.pointer(pointer).map_or("", field::text)
    }

    fn items(&self, pointer: &str) -> &[Value] {
        self.pointer(pointer).map_or(&[], field::items)
    }

    fn is_terminating(&self) -> bool {
        field::is_terminating(self)
    }

    fn remove(&mut self, pointer: &str, fields: &[&str]) {
        if let Some(Value::Object(map)) = self.pointer_mut(pointer) {
            map.retain(|field, _| !fields.contains(&field.as_str()));
        }
    }
}

/// Returns the elements of the array at a JSON pointer.
pub fn items_mut<'a>(object: &'a mut Value, pointer: &str) -> &'a mut [Value] {
    let array = object.pointer_mut(pointer).and_then(Value::as_array_mut);
    array.map_or(&mut [], Vec::as_mut_slice)
}
