//! The kinds and the paths of the objects that ingress reads and writes.

use hepto_kube::feature::FIELD_MANAGER;
use hepto_kube::field::text;
use hepto_kube::{Error, JsonClient};
use k8s_openapi::api::core::v1::ObjectReference;
use kube::Client;
use kube::core::{ApiResource, GroupVersionKind};
use serde_json::{Value, json};

/// Marks the objects that [`Object::manifest`] describes.
const MANAGED_BY_LABEL: &str = "app.kubernetes.io/managed-by";
/// Leaves room for a prefix in an Event, whose note is limited to 1 kB.
const MAX_MESSAGE_CHARS: usize = 600;

/// A type of object.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Kind {
    api_version: &'static str,
    pub name: &'static str,
}

const fn kind(api_version: &'static str, name: &'static str) -> Kind {
    Kind { api_version, name }
}

pub const NAMESPACE: Kind = kind("v1", "Namespace");
pub const POD: Kind = kind("v1", "Pod");
pub const SECRET: Kind = kind("v1", "Secret");
pub const SERVICE: Kind = kind("v1", "Service");
pub const DAEMON_SET: Kind = kind("apps/v1", "DaemonSet");
pub const DEPLOYMENT: Kind = kind("apps/v1", "Deployment");
pub const JOB: Kind = kind("batch/v1", "Job");
pub const ENDPOINT_SLICE: Kind = kind("discovery.k8s.io/v1", "EndpointSlice");
pub const INGRESS: Kind = kind("networking.k8s.io/v1", "Ingress");
pub const INGRESS_CLASS: Kind = kind("networking.k8s.io/v1", "IngressClass");
pub const GATEWAY: Kind = kind(GATEWAY_API, "Gateway");
pub const TLS_ROUTE: Kind = kind(GATEWAY_API, "TLSRoute");
pub const ROLE: Kind = kind(RBAC, "Role");
pub const ROLE_BINDING: Kind = kind(RBAC, "RoleBinding");
pub const HELM_CHART: Kind = kind(HELM, "HelmChart");
pub const HELM_CHART_CONFIG: Kind = kind(HELM, "HelmChartConfig");
pub const CLUSTER_ISSUER: Kind = kind("cert-manager.io/v1", "ClusterIssuer");
pub const CERTIFICATE: Kind = kind("cert-manager.io/v1", "Certificate");
pub const ORDER: Kind = kind(ACME, "Order");
pub const CHALLENGE: Kind = kind(ACME, "Challenge");
pub const ADMISSION_POLICY: Kind = kind(ADMISSION, "MutatingAdmissionPolicy");
pub const ADMISSION_BINDING: Kind = kind(ADMISSION, "MutatingAdmissionPolicyBinding");
pub const CRD: Kind = kind("apiextensions.k8s.io/v1", "CustomResourceDefinition");
const ACME: &str = "acme.cert-manager.io/v1";
const ADMISSION: &str = "admissionregistration.k8s.io/v1";
const GATEWAY_API: &str = "gateway.networking.k8s.io/v1";
const RBAC: &str = "rbac.authorization.k8s.io/v1";
const HELM: &str = "helm.cattle.io/v1";

impl Kind {
    /// Identifies an object. The namespace of a cluster-scoped one is empty.
    pub const fn object<'a>(self, namespace: &'a str, name: &'a str) -> Object<'a> {
        Object {
            kind: self,
            namespace,
            name,
        }
    }

    /// Lists the objects in all namespaces. Returns `None` if the API server lacks the type.
    pub async fn list(self, client: &Client) -> Result<Option<Vec<Value>>, Error> {
        list(client, &self.path("")).await
    }

    /// Lists the objects with all of these labels. An empty namespace means all namespaces.
    pub async fn select(
        self,
        client: &Client,
        namespace: &str,
        labels: &[(&str, &str)],
    ) -> Result<Vec<Value>, Error> {
        let terms = labels.iter().map(|(key, value)| format!("{key}={value}"));
        let selector = terms.collect::<Vec<_>>().join(",");
        let path = format!("{}?labelSelector={selector}", self.path(namespace));
        Ok(list(client, &path).await?.unwrap_or_default())
    }

    /// Returns the path of the collection. An empty namespace means all namespaces.
    pub fn path(self, namespace: &str) -> String {
        let plural = ApiResource::from_gvk(&GroupVersionKind::gvk("", "", self.name)).plural;
        let version = self.api_version;
        let root = if version == "v1" { "api" } else { "apis" };
        match namespace {
            "" => format!("/{root}/{version}/{plural}"),
            _ => format!("/{root}/{version}/namespaces/{namespace}/{plural}"),
        }
    }
}

/// The identity of an object.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Object<'a> {
    kind: Kind,
    namespace: &'a str,
    pub name: &'a str,
}

impl<'a> Object<'a> {
    /// Identifies an item of a list.
    pub fn of(kind: Kind, item: &'a Value) -> Object<'a> {
        let metadata = &item["metadata"];
        kind.object(text(&metadata["namespace"]), text(&metadata["name"]))
    }

    /// Adds the type, the name and hepto-node's label to `fields`.
    pub fn manifest(self, mut fields: Value) -> Value {
        fields["apiVersion"] = self.kind.api_version.into();
        fields["kind"] = self.kind.name.into();
        let metadata = &mut fields["metadata"];
        metadata["name"] = self.name.into();
        if !self.namespace.is_empty() {
            metadata["namespace"] = self.namespace.into();
        }
        metadata["labels"][MANAGED_BY_LABEL] = FIELD_MANAGER.into();
        fields
    }

    /// Returns the `ownerReferences` for objects that are to be deleted with this one.
    pub fn as_owner(self, current: &Value) -> Value {
        json!([{
            "apiVersion": self.kind.api_version,
            "kind": self.kind.name,
            "name": self.name,
            "uid": current["metadata"]["uid"],
        }])
    }

    /// Returns `None` if the object or its type does not exist.
    pub async fn get(self, client: &Client) -> Result<Option<Value>, Error> {
        JsonClient::new(client).get(&self.path()).await
    }

    pub async fn require(self, client: &Client) -> Result<Value, Error> {
        JsonClient::new(client).require(&self.path()).await
    }

    /// Fails with a conflict if the object exists.
    pub async fn create(self, client: &Client, fields: Value) -> Result<Value, Error> {
        let path = self.kind.path(self.namespace);
        JsonClient::new(client)
            .create(&path, &self.manifest(fields))
            .await
    }

    /// Creates or updates the object with server-side apply, which keeps other clients' fields.
    pub async fn apply(self, client: &Client, fields: Value) -> Result<Value, Error> {
        let json = JsonClient::new(client);
        Ok(json
            .apply(&self.path(), &self.manifest(fields))
            .await?
            .object)
    }

    /// Applies a JSON merge patch. `subresource` is empty, or a suffix such as `/status`.
    pub async fn patch(
        self,
        client: &Client,
        subresource: &str,
        patch: &Value,
    ) -> Result<Value, Error> {
        let path = format!("{}{subresource}", self.path());
        JsonClient::new(client).patch(&path, patch).await
    }

    /// Deletes the object, but not a later one of the same name.
    pub async fn delete(self, client: &Client, current: &Value) -> Result<(), Error> {
        let options = json!({
            "preconditions": { "uid": current["metadata"]["uid"] },
            // By default, the pods of a Job would stay.
            "propagationPolicy": "Background",
        });
        JsonClient::new(client)
            .delete_with(&self.path(), &options)
            .await
    }

    /// Returns the end of a pod's log.
    pub async fn log(self, client: &Client) -> Result<String, Error> {
        let path = format!("{}/log?tailLines=50", self.path());
        JsonClient::new(client).text(&path).await
    }

    /// Identifies the object in an Event.
    pub fn reference(self, current: &Value) -> ObjectReference {
        ObjectReference {
            api_version: Some(self.kind.api_version.into()),
            kind: Some(self.kind.name.into()),
            namespace: Some(self.namespace.into()),
            name: Some(self.name.into()),
            uid: current["metadata"]["uid"].as_str().map(Into::into),
            ..ObjectReference::default()
        }
    }

    fn path(self) -> String {
        format!("{}/{}", self.kind.path(self.namespace), self.name)
    }
}

impl std::fmt::Display for Object<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self.namespace {
            "" => write!(f, "{} {}", self.kind.name, self.name),
            namespace => write!(f, "{} {namespace}/{}", self.kind.name, self.name),
        }
    }
}

/// Returns whether hepto-node created the object.
pub fn is_managed(object: &Value) -> bool {
    object["metadata"]["labels"][MANAGED_BY_LABEL] == FIELD_MANAGER
}

/// Returns the value of a label, or an empty string.
pub fn label<'a>(object: &'a Value, key: &str) -> &'a str {
    text(&object["metadata"]["labels"][key])
}

/// Shortens another program's message to one printable line.
pub fn one_line(message: &str) -> String {
    let line = message.split_whitespace().collect::<Vec<_>>().join(" ");
    let printable = line.chars().filter(|character| !character.is_control());
    printable.take(MAX_MESSAGE_CHARS).collect()
}

/// Lists a collection by its path. It is empty if the API server lacks the type.
pub async fn collection(client: &Client, path: &str) -> Result<Vec<Value>, Error> {
    Ok(list(client, path).await?.unwrap_or_default())
}

async fn list(client: &Client, path: &str) -> Result<Option<Vec<Value>>, Error> {
    let list = JsonClient::new(client).get(path).await?;
    Ok(list.map(|mut list| match list["items"].take() {
        Value::Array(items) => items,
        _ => Vec::new(),
    }))
}
