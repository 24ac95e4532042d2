//! The paths of Kubernetes resources.

use serde::{Deserialize, Serialize};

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
