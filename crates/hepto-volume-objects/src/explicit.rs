//! Tells what a person has set in an object from what the cluster has assigned, by its field
//! managers. No I/O.

use hepto_kube::storage::FIELD_MANAGER;
use hepto_volume::object::Object;
use serde_json::Value;

pub const LAST_APPLIED: &str = "kubectl.kubernetes.io/last-applied-configuration";

/// The field managers of the tools that apply manifests. k3s appends `@NODE` to `deploy`.
const MANIFEST_TOOLS: [&str; 10] = [
    "Terraform",
    "argocd-controller",
    "deploy",
    "helm",
    "helm-controller",
    "kubectl",
    "kubectl-client-side-apply",
    "kubectl-create",
    "kubectl-replace",
    "kustomize-controller",
];

fn is_manifest_tool(manager: &str) -> bool {
    let name = manager.split_once('@').map_or(manager, |(name, _)| name);
    MANIFEST_TOOLS.contains(&name)
}

/// Also covers `kubectl edit`, `kubectl patch` and similar commands.
fn is_person(manager: &str) -> bool {
    is_manifest_tool(manager) || manager.starts_with("kubectl-")
}

/// Returns the field sets of the matching managers.
fn field_sets(object: &Value, is_match: fn(&str) -> bool) -> impl Iterator<Item = &Value> {
    let entries = object.items("/metadata/managedFields").iter();
    entries
        .filter(move |entry| entry["subresource"].is_null() && is_match(entry.text("/manager")))
        .map(|entry| &entry["fieldsV1"])
}

/// Returns the manifest that `kubectl apply` has recorded, or null.
pub fn last_applied(object: &Value) -> Value {
    let text = object["metadata"]["annotations"][LAST_APPLIED].as_str();
    serde_json::from_str(text.unwrap_or_default()).unwrap_or_default()
}

/// Returns whether a client other than a restore has set this string in `spec`. What the API server
/// allocates has no manager, even after a manifest has repeated the value.
pub fn has_spec_field(object: &Value, field: &str) -> bool {
    let key = format!("f:{field}");
    let mut sets = field_sets(object, |manager| manager != FIELD_MANAGER);
    sets.any(|set| set["f:spec"].get(&key).is_some())
        || !last_applied(object)
            .text(&format!("/spec/{field}"))
            .is_empty()
}

/// Returns whether a claim was created for one particular PersistentVolume.
pub fn has_volume_name(claim: &Value) -> bool {
    field_sets(claim, is_person).any(|set| set["f:spec"].get("f:volumeName").is_some())
        || !last_applied(claim).text("/spec/volumeName").is_empty()
}

/// Returns the entries of a map or list in `metadata` that a person has set, without the prefix
/// that denotes their type.
pub fn metadata_entries<'a>(object: &'a Value, field: &str) -> Vec<&'a str> {
    let key = format!("f:{field}");
    let maps = field_sets(object, is_person).filter_map(|set| set["f:metadata"][&key].as_object());
    let entries = maps.flat_map(|map| map.keys());
    entries
        .filter_map(|entry| Some(entry.split_once(':')?.1))
        .collect()
}

/// Returns the finalizers that a person has added. Controllers add their own again.
pub fn finalizers(object: &Value) -> Vec<Value> {
    let entries = metadata_entries(object, "finalizers").into_iter();
    entries
        .filter_map(|entry| serde_json::from_str(entry).ok())
        .collect()
}

/// Returns whether a person has given the object an owner.
pub fn has_owner(object: &Value) -> bool {
    !metadata_entries(object, "ownerReferences").is_empty() && !is_chart_helper(object)
}

/// Returns whether an object that has an owner is from a person, so that no controller recreates it.
pub fn is_authored(object: &Value) -> bool {
    let is_applied = field_sets(object, is_manifest_tool).next().is_some();
    has_owner(object) || (is_applied && !is_chart_helper(object))
}

/// Returns whether a person has changed any field.
pub fn is_edited(object: &Value) -> bool {
    field_sets(object, is_person).next().is_some() && !is_chart_helper(object)
}

/// k3s's Helm controller has the same name as Flux's, but creates only objects of its own.
fn is_chart_helper(object: &Value) -> bool {
    let mut owners = object.owners().iter();
    owners.any(|owner| owner.group() == "helm.cattle.io")
}
