//! The namespaced kinds that the cluster serves.

use hepto_diagnostic::{Diagnostic, diagnostic};
use hepto_kube::storage::Storage;
use hepto_volume::object::Object;
use serde_json::Value;

/// These kinds only describe the running cluster.
const TRANSIENT: [(&str, &str); 6] = [
    ("", "Event"),
    ("events.k8s.io", "Event"),
    ("coordination.k8s.io", "Lease"),
    ("apps", "ControllerRevision"),
    ("storage.k8s.io", "CSIStorageCapacity"),
    ("k3s.cattle.io", "Addon"),
];

/// A kind in one API version.
pub struct Resource {
    /// The version that is used, with its group.
    pub api_version: String,
    /// Such as `Deployment`.
    pub kind: String,
    /// Empty for the core group.
    pub group: String,
    plural: String,
    is_preferred: bool,
}

impl Resource {
    /// Returns the path of the collection in one namespace, or in all.
    pub fn path(&self, namespace: Option<&str>) -> String {
        let root = if self.group.is_empty() { "api" } else { "apis" };
        let scope = namespace
            .map(|name| format!("/namespaces/{name}"))
            .unwrap_or_default();
        format!("/{root}/{}{scope}/{}", self.api_version, self.plural)
    }

    /// Adds `apiVersion` and `kind`, which the items of a list may lack.
    pub fn with_type(&self, mut object: Value) -> Value {
        object["apiVersion"] = self.api_version.as_str().into();
        object["kind"] = self.kind.as_str().into();
        object
    }

    /// Returns whether it is one of the kinds from which k3s installs charts.
    pub fn is_helm(&self) -> bool {
        self.group == "helm.cattle.io"
    }
}

/// The kinds that the API server has.
#[derive(Default)]
pub struct Resources {
    all: Vec<Resource>,
    /// Their objects can be owners.
    cluster_scoped: Vec<Resource>,
    /// The groups whose extension API server does not respond, so that their kinds are unknown.
    pub unavailable_groups: Vec<String>,
}

/// Returns `None` for a name that is not safe in a URL. Kubernetes does not validate those in references.
pub fn object_path(collection: &str, name: &str) -> Option<String> {
    let is_plain = name
        .bytes()
        .all(|byte| byte.is_ascii_alphanumeric() || b"-.:_".contains(&byte));
    (is_plain && !matches!(name, "" | "." | "..")).then(|| format!("{collection}/{name}"))
}

/// Returns the conversion for an error of a request to this path.
pub fn unreadable(path: &str) -> impl FnOnce(hepto_kube::Error) -> Diagnostic {
    move |error| diagnostic!(E_OBJECTS_EXPORT::unreadable, path, error)
}

impl Resources {
    /// Queries the API server.
    pub async fn discover(storage: &Storage) -> Result<Resources, Diagnostic> {
        let mut resources = Resources::default();
        for path in ["/api", "/apis"] {
            let document = storage
                .json
                .discover(path)
                .await
                .map_err(unreadable(path))?;
            for group in document.items("/items") {
                resources.add_group(group);
            }
        }
        Ok(resources)
    }

    /// A group lists its versions in the order of preference.
    fn add_group(&mut self, document: &Value) {
        let group = document.name();
        let versions = document.items("/versions");
        let is_stale = versions
            .iter()
            .any(|version| version["freshness"] == "Stale");
        if is_stale
            && versions
                .iter()
                .all(|version| version.items("/resources").is_empty())
        {
            // The metrics APIs store nothing, and are often unavailable.
            if !group.ends_with("metrics.k8s.io") {
                self.unavailable_groups.push(group.into());
            }
        }
        for version in versions {
            let api_version = format!("{group}/{}", version.text("/version"));
            for resource in version.items("/resources") {
                let kind = resource.text("/responseKind/kind");
                let has_verb = |verb: &str| resource.items("/verbs").contains(&verb.into());
                let is_restorable = has_verb("list") && has_verb("create");
                let is_known = |other: &Resource| other.group == group && other.kind == kind;
                let entry = Resource {
                    api_version: api_version.trim_start_matches('/').into(),
                    kind: kind.into(),
                    group: group.into(),
                    plural: resource.text("/resource").into(),
                    is_preferred: !self.all.iter().any(is_known),
                };
                if resource["scope"] != "Namespaced" {
                    self.cluster_scoped.push(entry);
                } else if is_restorable && !TRANSIENT.contains(&(group, kind)) {
                    self.all.push(entry);
                }
            }
        }
    }

    /// Returns the path of the object that an owner reference in this namespace names.
    pub fn owner_path(&self, reference: &Value, namespace: &str) -> Option<String> {
        let is_match = |resource: &&Resource| {
            reference.group() == resource.group && reference["kind"] == resource.kind
        };
        let collection = match self.all.iter().find(is_match) {
            Some(resource) => resource.path(Some(namespace)),
            None => self.cluster_scoped.iter().find(is_match)?.path(None),
        };
        object_path(&collection, reference.text("/name"))
    }

    /// Returns each kind once.
    pub fn preferred(&self) -> impl Iterator<Item = &Resource> {
        self.all.iter().filter(|resource| resource.is_preferred)
    }

    /// Returns the path of an object's collection, if the cluster serves its kind and version.
    pub fn collection(&self, object: &Value) -> Option<String> {
        let resource = self.all.iter().find(|resource| {
            object["apiVersion"] == resource.api_version && object["kind"] == resource.kind
        });
        Some(resource?.path(Some(object.text("/metadata/namespace"))))
    }
}
