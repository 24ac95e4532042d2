//! Pod templates, which show what a workload needs while it has no pod.

use std::collections::BTreeSet;

use k8s_openapi::api::core::v1::PodSpec;
use serde_json::Value;

use super::pods::Pod;
use crate::cache::Object;
use crate::field::{is_terminating, items, text};
use crate::pod_volumes::PodVolumes;

/// The name and the collection of each kind.
pub const KINDS: [(&str, &str); 5] = [
    ("Deployment", "/apis/apps/v1/deployments"),
    // This leaves out the ReplicaSets of Deployments, most of which are earlier revisions.
    (
        "ReplicaSet",
        "/apis/apps/v1/replicasets?labelSelector=!pod-template-hash",
    ),
    ("StatefulSet", "/apis/apps/v1/statefulsets"),
    ("CronJob", "/apis/batch/v1/cronjobs"),
    ("Job", "/apis/batch/v1/jobs"),
];

/// The pod template of a workload that has persistent data.
#[derive(Debug, Clone)]
pub struct Template {
    /// The workload's namespace.
    pub namespace: String,
    /// A future pod, without the claims of a StatefulSet's `volumeClaimTemplates`.
    pub pod: Pod,
    /// The names of those claims, without the ordinal.
    claim_prefixes: Vec<String>,
    /// Only the fields that select nodes.
    pub(super) spec: PodSpec,
}

impl Template {
    pub(super) fn of(kind: &str, object: &Object) -> Option<Template> {
        let value: Value = object.parse().ok()?;
        if is_terminating(&value) {
            return None;
        }
        Template::parse(
            &object.version.namespace,
            kind,
            &object.version.name,
            &value,
        )
    }

    /// Returns `None` unless the object is a workload that may yet create a pod with persistent data.
    pub fn parse(namespace: &str, kind: &str, name: &str, object: &Value) -> Option<Template> {
        let has_finished = items(&object["status"]["conditions"])
            .iter()
            .any(|condition| {
                matches!(text(&condition["type"]), "Complete" | "Failed")
                    && condition["status"] == "True"
            });
        if has_finished || KINDS.iter().all(|(known, _)| *known != kind) {
            return None;
        }
        let owner = object["spec"].get("jobTemplate").unwrap_or(object);
        // `from_value` would add a second deserializer for all of a pod's types to the binary.
        let json = owner["spec"]["template"]["spec"].to_string();
        let spec: PodSpec = serde_json::from_str(&json).ok()?;
        let volumes = spec.volumes.iter().flatten();
        let claims = volumes.filter_map(|volume| volume.persistent_volume_claim.as_ref());
        let pod = Pod {
            workload: format!("{kind}/{name}"),
            pinned_to: spec.node_name.clone().filter(|node| !node.is_empty()),
            claims: claims.map(|claim| claim.claim_name.clone()).collect(),
            volumes: PodVolumes::of(&spec),
            ..Pod::default()
        };
        let claim_prefixes: Vec<_> = items(&object["spec"]["volumeClaimTemplates"])
            .iter()
            .map(|claim| format!("{}-{name}-", text(&claim["metadata"]["name"])))
            .collect();
        if pod.claims.is_empty() && claim_prefixes.is_empty() && pod.volumes.host_paths.is_empty() {
            return None;
        }
        Some(Template {
            namespace: namespace.into(),
            pod,
            claim_prefixes,
            spec: PodSpec {
                affinity: spec.affinity,
                node_selector: spec.node_selector,
                tolerations: spec.tolerations,
                ..PodSpec::default()
            },
        })
    }

    /// Returns a future pod. For a StatefulSet, returns one for each ordinal among `claims`.
    pub fn pods<'a>(&self, claims: impl Iterator<Item = &'a str>) -> Vec<Pod> {
        let mut ordinals = BTreeSet::new();
        for claim in claims {
            let prefixes = self.claim_prefixes.iter();
            let suffixes = prefixes.filter_map(|prefix| claim.strip_prefix(prefix.as_str()));
            ordinals.extend(suffixes.filter_map(|suffix| suffix.parse::<u32>().ok()));
        }
        if ordinals.is_empty() {
            return vec![self.pod.clone()];
        }
        let with_claims = |ordinal: u32| {
            let mut pod = self.pod.clone();
            for prefix in &self.claim_prefixes {
                pod.claims.insert(format!("{prefix}{ordinal}"));
            }
            pod
        };
        ordinals.into_iter().map(with_claims).collect()
    }
}
