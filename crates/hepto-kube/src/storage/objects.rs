//! The plain data of [`crate::storage`], and its extraction from Kubernetes objects.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;

use k8s_openapi::api::core::v1 as core;
use kube::ResourceExt;
use serde::{Deserialize, Serialize};

use crate::Ready;
use crate::backup_offer::Offer;
use crate::node::{CONTROL_PLANE_LABEL, NodeExt};

const ANNOTATION_PREFIX: &str = "hepto-node/";
const ARCHITECTURE_LABEL: &str = "kubernetes.io/arch";
/// Kubernetes sets these when it provisions and binds a claim.
const BINDING_PREFIXES: [&str; 3] = [
    "pv.kubernetes.io/",
    "volume.kubernetes.io/",
    "volume.beta.kubernetes.io/",
];
/// The templates of a namespace's claims, deleted ones too, must fit into one ConfigMap.
const MAX_TEMPLATE_BYTES: usize = 3072;
const MAX_FIELD_BYTES: usize = 512;

/// The annotations whose names start with `hepto-node/`.
pub type Annotations = BTreeMap<String, String>;

/// The objects that concern volumes.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Cluster {
    /// This master runs the cluster-wide controllers.
    pub is_leader: bool,
    /// By name.
    pub nodes: BTreeMap<String, Node>,
    /// Names that the operator has removed from the cluster.
    pub removed: BTreeSet<String>,
    /// By name.
    pub namespaces: BTreeMap<String, Annotations>,
    /// By UID.
    pub claims: BTreeMap<String, Claim>,
    /// The PersistentVolumes of the local-path provisioner, by the UID of their claim.
    pub volumes: BTreeMap<String, LocalVolume>,
    /// All other PersistentVolumes, by the UID of their claim.
    pub foreign_volumes: BTreeMap<String, ForeignVolume>,
    /// By application.
    pub records: BTreeMap<String, StoredRecord>,
}

/// A Node.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Node {
    /// Its home, once that is known.
    pub zone: Option<String>,
    /// Its CPU architecture, such as `amd64` or `arm64`.
    pub architecture: Option<String>,
    /// Its `Ready` condition is true.
    pub is_ready: bool,
    /// It runs an API server.
    pub is_master: bool,
    /// It is unschedulable.
    pub is_cordoned: bool,
    /// From its annotations.
    pub offer: Offer,
}

/// A PersistentVolumeClaim.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Claim {
    /// Its namespace.
    pub namespace: String,
    /// Its name.
    pub name: String,
    /// Its UID.
    pub uid: String,
    /// The PersistentVolume that it names.
    pub volume_name: Option<String>,
    /// Its policy.
    pub annotations: Annotations,
    /// A custom resource owns it, such as a database cluster.
    pub has_operator: bool,
    /// It is a generic ephemeral volume: a pod owns it, and it is deleted with that pod.
    pub is_ephemeral: bool,
    /// It is being deleted.
    pub is_terminating: bool,
    /// For its restore.
    pub template: ClaimTemplate,
}

/// A PersistentVolume of the local-path provisioner.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct LocalVolume {
    /// The node that it is pinned to. `None` while it is detached or being deleted.
    pub node: Option<String>,
    /// Its directory as k3s sees it.
    pub path: PathBuf,
    /// A Kubernetes quantity.
    pub capacity: String,
    /// The storage class.
    pub class: String,
    /// JSON from which it can be created again, with its original reclaim policy and no node.
    pub manifest: String,
}

/// A PersistentVolume that is hand-written, or from another provisioner.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ForeignVolume {
    /// Its name.
    pub name: String,
    /// The Nodes that its node affinity selects, if it has one.
    pub nodes: Option<BTreeSet<String>>,
    /// Set for a `local` or `hostPath` volume.
    pub path: Option<String>,
}

/// The contents of a record's ConfigMap.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct StoredRecord {
    /// The resource version.
    pub version: String,
    /// The record.
    pub json: String,
}

/// What a restored claim takes over from the original.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ClaimTemplate {
    /// Its labels.
    pub labels: BTreeMap<String, String>,
    /// Its annotations, without those about its binding.
    pub annotations: BTreeMap<String, String>,
    /// Immutable, so a manifest applies only if they match. Empty stands for `ReadWriteOnce`.
    pub access_modes: Vec<String>,
    /// The other immutable fields of its spec that few claims have.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub spec: BTreeMap<String, serde_json::Value>,
}

/// A claim to create for an existing directory.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct NewClaim {
    /// The claim's namespace.
    pub namespace: String,
    /// The claim's name.
    pub name: String,
    /// The PersistentVolume's name.
    pub volume_name: String,
    /// The node that has the directory.
    pub node: String,
    /// The directory as k3s sees it.
    pub path: PathBuf,
    /// A Kubernetes quantity.
    pub capacity: String,
    /// The storage class.
    pub class: String,
    /// The reclaim policy is `Retain` instead of `Delete`.
    pub is_retained: bool,
    /// Its metadata and access modes.
    pub template: ClaimTemplate,
}

impl Node {
    pub(crate) fn of(node: &core::Node) -> Node {
        Node {
            zone: node.zone().map(str::to_owned),
            architecture: node.labels().get(ARCHITECTURE_LABEL).cloned(),
            is_ready: node.is_ready(),
            is_master: node.labels().contains_key(CONTROL_PLANE_LABEL),
            is_cordoned: node.spec.as_ref().and_then(|spec| spec.unschedulable) == Some(true),
            offer: Offer::of(node),
        }
    }
}

impl Claim {
    pub(crate) fn of(claim: &core::PersistentVolumeClaim) -> Claim {
        Claim {
            namespace: claim.namespace().unwrap_or_default(),
            name: claim.name_any(),
            uid: claim.uid().unwrap_or_default(),
            volume_name: claim
                .spec
                .as_ref()
                .and_then(|spec| spec.volume_name.clone()),
            annotations: own_annotations(claim),
            // Unlike `apps`, the group of a custom resource contains a dot.
            has_operator: claim
                .owner_references()
                .iter()
                .any(|owner| owner.api_version.contains('.')),
            is_ephemeral: claim
                .owner_references()
                .iter()
                .any(|owner| owner.api_version == "v1" && owner.kind == "Pod"),
            is_terminating: claim.metadata.deletion_timestamp.is_some(),
            template: ClaimTemplate::of(claim),
        }
    }
}

impl ClaimTemplate {
    /// Above the size limit, the longest annotations are left out.
    fn of(claim: &core::PersistentVolumeClaim) -> ClaimTemplate {
        let mut size = 0;
        let mut take = |entries: &BTreeMap<String, String>| -> BTreeMap<String, String> {
            let mut entries: Vec<_> = entries.clone().into_iter().collect();
            entries.retain(|(name, _)| {
                !BINDING_PREFIXES
                    .iter()
                    .any(|prefix| name.starts_with(prefix))
            });
            entries.sort_by_key(|(_, value)| value.len());
            entries.retain(|entry| {
                size += serde_json::json!(entry).to_string().len();
                size <= MAX_TEMPLATE_BYTES
            });
            entries.into_iter().collect()
        };
        let modes = claim
            .spec
            .as_ref()
            .and_then(|spec| spec.access_modes.clone());
        ClaimTemplate {
            labels: take(claim.labels()),
            annotations: take(claim.annotations()),
            access_modes: modes.unwrap_or_default(),
            spec: optional_fields(claim),
        }
    }

    /// Returns the template for a copy beside the original. It keeps the backup policy, but must
    /// not look like a part of the original's release.
    pub fn for_copy(mut self) -> ClaimTemplate {
        self.labels.clear();
        self.annotations
            .retain(|name, _| name.starts_with(ANNOTATION_PREFIX));
        self
    }
}

/// A manifest no longer applies to a claim that has lost one of these.
fn optional_fields(claim: &core::PersistentVolumeClaim) -> BTreeMap<String, serde_json::Value> {
    let spec = serde_json::json!(claim.spec);
    let mut fields = BTreeMap::new();
    for name in ["dataSource", "dataSourceRef", "selector"] {
        if let Some(value) = spec.get(name)
            && value.to_string().len() <= MAX_FIELD_BYTES
        {
            fields.insert(name.into(), value.clone());
        }
    }
    fields
}

pub(crate) fn own_annotations(object: &impl ResourceExt) -> Annotations {
    let mut annotations = object.annotations().clone();
    annotations.retain(|name, _| name.starts_with(ANNOTATION_PREFIX));
    annotations
}
