//! The paths of Kubernetes resources.

use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

/// The kinds that the stand-in serves.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Kind {
    Node,
    Pod,
    Service,
    PersistentVolume,
    PersistentVolumeClaim,
    Namespace,
    ConfigMap,
    Secret,
    Deployment,
    StatefulSet,
    Lease,
    Event,
}

impl Kind {
    pub fn name(self) -> String {
        format!("{self:?}")
    }

    pub fn api_version(self) -> &'static str {
        match self {
            Kind::Deployment | Kind::StatefulSet => "apps/v1",
            Kind::Lease => "coordination.k8s.io/v1",
            Kind::Event => "events.k8s.io/v1",
            _ => "v1",
        }
    }

    pub fn is_namespaced(self) -> bool {
        !matches!(self, Kind::Node | Kind::PersistentVolume | Kind::Namespace)
    }

    /// Whether clients can create objects of this kind in the registry.
    pub fn is_in_registry(self) -> bool {
        !matches!(
            self,
            Kind::Node | Kind::Service | Kind::Deployment | Kind::Event
        )
    }
}

/// The kinds that make up an application.
pub const APPLICATION_KINDS: [Kind; 5] = [
    Kind::StatefulSet,
    Kind::Pod,
    Kind::PersistentVolumeClaim,
    Kind::ConfigMap,
    Kind::Secret,
];

/// Returns the aggregated discovery document of `/api` or `/apis`.
pub fn discovery(path: &str) -> Value {
    let (group, api_version) = if path == "/api" {
        ("", "v1")
    } else {
        ("apps", "apps/v1")
    };
    let kinds = APPLICATION_KINDS
        .iter()
        .filter(|kind| kind.api_version() == api_version);
    let resources: Value = kinds
        .map(|kind| {
            json!({
                "resource": kind.name().to_lowercase() + "s", "responseKind": { "kind": kind },
                "scope": "Namespaced", "verbs": ["create", "list"],
            })
        })
        .collect();
    let versions = json!([{ "version": "v1", "resources": resources }]);
    json!({ "items": [{ "metadata": { "name": group }, "versions": versions }] })
}

/// A collection, an object or its subresource. Missing parts are empty.
#[derive(Debug, Serialize, Deserialize)]
pub struct Route {
    pub kind: Kind,
    pub namespace: String,
    pub name: String,
    pub subresource: String,
}

impl Route {
    pub fn parse(path: &str) -> Option<Route> {
        let segments: Vec<&str> = path.split('/').collect();
        let (api_version, rest) = match &segments[..] {
            ["", "api", version, rest @ ..] => ((*version).to_owned(), rest),
            ["", "apis", group, version, rest @ ..] => (format!("{group}/{version}"), rest),
            _ => return None,
        };
        let (namespace, rest) = match rest {
            ["namespaces", namespace, rest @ ..] if !rest.is_empty() => (*namespace, rest),
            _ => ("", rest),
        };
        let segment = |index: usize| rest.get(index).copied().unwrap_or_default();
        let kind = match segment(0) {
            "nodes" => Kind::Node,
            "pods" => Kind::Pod,
            "services" => Kind::Service,
            "persistentvolumes" => Kind::PersistentVolume,
            "persistentvolumeclaims" => Kind::PersistentVolumeClaim,
            "namespaces" => Kind::Namespace,
            "configmaps" => Kind::ConfigMap,
            "secrets" => Kind::Secret,
            "statefulsets" => Kind::StatefulSet,
            "deployments" => Kind::Deployment,
            "leases" => Kind::Lease,
            "events" => Kind::Event,
            _ => return None,
        };
        (api_version == kind.api_version() && rest.len() <= 3).then(|| Route {
            kind,
            namespace: namespace.to_owned(),
            name: segment(1).to_owned(),
            subresource: segment(2).to_owned(),
        })
    }

    /// Returns the message for a missing object.
    pub fn not_found(&self) -> String {
        format!("{} {:?} not found", self.kind.name(), self.name)
    }
}
