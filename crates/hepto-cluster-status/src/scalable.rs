//! Finds the custom resources that declare a number of replicas, as operators' objects do.

use serde_json::Value;

use crate::object::{items, text};

/// A namespaced custom kind with the `scale` subresource.
#[derive(Debug, PartialEq, Eq)]
pub struct ScalableKind {
    /// Such as `Pooler`.
    pub name: String,
    /// The group and the version.
    api_version: String,
    plural: String,
}

impl ScalableKind {
    /// Reads the aggregated discovery document of `/apis`, which lists preferred versions first.
    pub fn discover(document: &Value) -> Vec<ScalableKind> {
        let mut kinds = Vec::new();
        for group in items(document, "/items") {
            let name = text(group, "/metadata/name");
            // The group of a custom resource has a dot. Of Kubernetes' own, only `apps` has scales.
            if name.contains('.') {
                kinds.extend(ScalableKind::of_group(name, group));
            }
        }
        kinds
    }

    fn of_group(name: &str, group: &Value) -> Vec<ScalableKind> {
        let mut kinds: Vec<ScalableKind> = Vec::new();
        for version in items(group, "/versions") {
            for resource in items(version, "/resources") {
                let plural = text(resource, "/resource");
                let has_scale =
                    items(resource, "/subresources").any(|entry| entry["subresource"] == "scale");
                let is_new = kinds.iter().all(|kind| kind.plural != plural);
                if resource["scope"] == "Namespaced" && has_scale && is_new {
                    kinds.push(ScalableKind {
                        name: text(resource, "/responseKind/kind").into(),
                        api_version: format!("{name}/{}", text(version, "/version")),
                        plural: plural.into(),
                    });
                }
            }
        }
        kinds
    }

    /// Returns the path of its objects in all namespaces.
    pub fn collection(&self) -> String {
        format!("/apis/{}/{}", self.api_version, self.plural)
    }

    /// Returns the path of an object's `scale` subresource.
    pub fn scale(&self, object: &Value) -> String {
        let namespace = text(object, "/metadata/namespace");
        let name = text(object, "/metadata/name");
        format!(
            "/apis/{}/namespaces/{namespace}/{}/{name}/scale",
            self.api_version, self.plural
        )
    }
}
