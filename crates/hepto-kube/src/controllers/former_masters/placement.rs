//! Decides which pods run on a node because it was a master.

use k8s_openapi::api::core::v1::{NodeSelectorTerm, Pod, PodSpec};
use kube::ResourceExt;

use crate::node::{CONTROL_PLANE_LABEL, ETCD_LABEL};
use crate::pod::has_finished;

/// The labels of a master. Only older k3s versions set the last one.
pub const ROLE_LABELS: [&str; 3] = [
    CONTROL_PLANE_LABEL,
    ETCD_LABEL,
    "node-role.kubernetes.io/master",
];

/// What a demotion means for a pod on that node.
#[derive(Debug, PartialEq, Eq)]
pub enum Disposition {
    Unaffected,
    /// Its controller starts another on a master.
    Evict,
    /// It requires a master, but no other would start: it has no controller, or its data is here.
    Stuck,
}

/// `demoted_at` is in Unix seconds. A later pod was scheduled without the labels.
pub fn disposition(pod: &Pod, demoted_at: i64) -> Disposition {
    let mut owners = pod.owner_references().iter();
    let owner = owners.find(|owner| owner.controller == Some(true));
    // Kubernetes removes the pods of DaemonSets, and static pods belong to their node.
    let is_bound = owner.is_some_and(|owner| matches!(&*owner.kind, "DaemonSet" | "Node"));
    let created = pod.creation_timestamp().map(|time| time.0.as_second());
    let is_leaving = has_finished(pod) || pod.metadata.deletion_timestamp.is_some();
    let Some(spec) = &pod.spec else {
        return Disposition::Unaffected;
    };
    if is_bound || is_leaving || created > Some(demoted_at) {
        return Disposition::Unaffected;
    }
    let mut volumes = spec.volumes.iter().flatten();
    let has_claim = volumes.any(|volume| volume.persistent_volume_claim.is_some());
    let can_move = owner.is_some() && !has_claim;
    match (attraction(spec), can_move) {
        (Some(_), true) => Disposition::Evict,
        (Some(Attraction::Required), false) => Disposition::Stuck,
        _ => Disposition::Unaffected,
    }
}

enum Attraction {
    Required,
    Preferred,
}

fn attraction(spec: &PodSpec) -> Option<Attraction> {
    let affinity = spec.affinity.as_ref();
    let affinity = affinity.and_then(|affinity| affinity.node_affinity.clone());
    let affinity = affinity.unwrap_or_default();
    let required = affinity.required_during_scheduling_ignored_during_execution;
    // A node needs to match only one of these.
    let alternatives = required.unwrap_or_default().node_selector_terms;
    let preferred = affinity.preferred_during_scheduling_ignored_during_execution;
    let mut preferred = preferred.iter().flatten().map(|term| &term.preference);
    let mut selector = spec.node_selector.iter().flatten();
    if selector.any(|(label, _)| ROLE_LABELS.contains(&&**label))
        || !alternatives.is_empty() && alternatives.iter().all(selects_masters)
    {
        return Some(Attraction::Required);
    }
    let is_preferred = alternatives.iter().any(selects_masters) || preferred.any(selects_masters);
    is_preferred.then_some(Attraction::Preferred)
}

fn selects_masters(term: &NodeSelectorTerm) -> bool {
    term.match_expressions.iter().flatten().any(|expression| {
        ROLE_LABELS.contains(&&*expression.key) && matches!(&*expression.operator, "Exists" | "In")
    })
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::Disposition::{Evict, Stuck, Unaffected};
    use super::*;
    use crate::testing::fixture::object;

    /// The pod was created at second 60.
    fn of(owner: &str, mut spec: Value, demoted_at: i64) -> Disposition {
        let owners = json!([{
            "apiVersion": "apps/v1", "kind": owner, "name": "a", "uid": "a", "controller": !owner.is_empty(),
        }]);
        spec["containers"] = json!([]);
        let metadata =
            json!({ "ownerReferences": owners, "creationTimestamp": "1970-01-01T00:01:00Z" });
        let pod = object(json!({ "metadata": metadata, "spec": spec }));
        disposition(&pod, demoted_at)
    }

    fn term(label: &str, operator: &str) -> Value {
        json!({ "matchExpressions": [{ "key": label, "operator": operator }] })
    }

    fn required(terms: &[Value]) -> Value {
        let required = json!({ "nodeSelectorTerms": terms });
        json!({ "affinity": { "nodeAffinity": { "requiredDuringSchedulingIgnoredDuringExecution": required } } })
    }

    #[test]
    fn pods_that_select_masters_leave_if_another_can_start() {
        let selector = json!({ "nodeSelector": { CONTROL_PLANE_LABEL: "true" } });
        let masters = term(ETCD_LABEL, "Exists");
        let preference = json!([{ "weight": 1, "preference": masters }]);
        let preferred = json!({ "affinity": { "nodeAffinity": {
            "preferredDuringSchedulingIgnoredDuringExecution": preference,
        } } });
        let cases = [
            (selector, Evict, Stuck),
            (required(std::slice::from_ref(&masters)), Evict, Stuck),
            (required(&[masters, term("a", "Exists")]), Evict, Unaffected),
            (preferred, Evict, Unaffected),
            (
                required(&[term(CONTROL_PLANE_LABEL, "DoesNotExist")]),
                Unaffected,
                Unaffected,
            ),
            (json!({}), Unaffected, Unaffected),
        ];
        for (mut spec, movable, immovable) in cases {
            assert_eq!(of("ReplicaSet", spec.clone(), 60), movable, "{spec}");
            assert_eq!(of("ReplicaSet", spec.clone(), 59), Unaffected, "{spec}");
            assert_eq!(of("DaemonSet", spec.clone(), 60), Unaffected, "{spec}");
            assert_eq!(of("", spec.clone(), 60), immovable, "{spec}");
            spec["volumes"] =
                json!([{ "name": "a", "persistentVolumeClaim": { "claimName": "a" } }]);
            assert_eq!(of("StatefulSet", spec.clone(), 60), immovable, "{spec}");
        }
    }
}
