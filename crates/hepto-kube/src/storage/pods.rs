//! The pods that use claims, and the nodes on which their replacements could run.

use std::collections::BTreeSet;

use k8s_openapi::api::core::v1::{self as core, NodeSelectorRequirement, PodSpec, Taint};
use kube::api::{ApiResource, DynamicObject, GroupVersionKind, ListParams};
use kube::{Api, Client, ResourceExt};

use crate::Error;
use crate::client::delete_params;
use crate::error::{CONFLICT, NOT_FOUND, tolerate};
use crate::node::NodeExt;
use crate::pod::has_finished;
use crate::storage_objects::Pod;

/// These taints reflect a node's current conditions, which the caller checks by itself.
const CONDITION_TAINTS: &str = "node.kubernetes.io/";

pub async fn list(client: Client, namespace: String) -> Result<Vec<Pod>, Error> {
    let all = ListParams::default();
    let api = Api::<core::Pod>::namespaced(client.clone(), &namespace);
    let objects = api.list(&all).await?;
    let nodes = Api::<core::Node>::all(client.clone()).list(&all).await?;
    let mut pods = Vec::new();
    for object in objects.iter().filter(|pod| !has_finished(pod)) {
        let Some(spec) = &object.spec else {
            continue;
        };
        let sources = spec.volumes.iter().flatten();
        let claims = sources.filter_map(|it| match &it.persistent_volume_claim {
            Some(source) => Some(source.claim_name.clone()),
            None => (it.ephemeral.as_ref()).map(|_| format!("{}-{}", object.name_any(), it.name)),
        });
        let claims: BTreeSet<String> = claims.collect();
        if claims.is_empty() {
            continue;
        }
        let mut owners = object.owner_references().iter();
        let owner = owners.find(|owner| owner.controller == Some(true));
        let pinned = match owner {
            Some(owner) => template_node(&client, &namespace, &owner.kind, &owner.name).await?,
            None => None,
        };
        let eligible = nodes.iter().filter(|node| match &pinned {
            Some(name) => name == node.name(),
            None => is_eligible(spec, node),
        });
        pods.push(Pod {
            name: object.name_any(),
            uid: object.uid().unwrap_or_default(),
            node: spec.node_name.clone().filter(|name| !name.is_empty()),
            claims,
            has_controller: owner.is_some(),
            is_terminating: object.metadata.deletion_timestamp.is_some(),
            eligible_nodes: eligible.map(|node| node.name().into()).collect(),
        });
    }
    Ok(pods)
}

/// Returns the `nodeName` in the owner's template. In a pod, the scheduler may have set it.
async fn template_node(
    client: &Client,
    namespace: &str,
    kind: &str,
    name: &str,
) -> Result<Option<String>, Error> {
    if !matches!(kind, "ReplicaSet" | "StatefulSet") {
        return Ok(None);
    }
    let resource = ApiResource::from_gvk(&GroupVersionKind::gvk("apps", "v1", kind));
    let api = Api::<DynamicObject>::namespaced_with(client.clone(), namespace, &resource);
    let owner = tolerate(&[NOT_FOUND], api.get(name).await)?;
    let node = |owner: DynamicObject| {
        let node = owner.data.pointer("/spec/template/spec/nodeName")?.as_str();
        node.map(str::to_owned)
    };
    Ok(owner.and_then(node))
}

fn is_eligible(spec: &PodSpec, node: &core::Node) -> bool {
    let mut selector = spec.node_selector.iter().flatten();
    let affinity = spec.affinity.as_ref().and_then(|it| {
        let affinity = it.node_affinity.as_ref()?;
        affinity
            .required_during_scheduling_ignored_during_execution
            .as_ref()
    });
    let has_affinity = affinity.is_none_or(|affinity| {
        affinity.node_selector_terms.iter().any(|term| {
            let mut labels = term.match_expressions.iter().flatten();
            // The only supported field is `metadata.name`.
            let mut fields = term.match_fields.iter().flatten();
            labels.all(|it| satisfies(it, node.labels().get(&it.key)))
                && fields.all(|it| satisfies(it, node.metadata.name.as_ref()))
        })
    });
    has_affinity
        && selector.all(|(key, value)| node.labels().get(key) == Some(value))
        && node.taints().iter().all(|taint| tolerates(spec, taint))
}

fn satisfies(requirement: &NodeSelectorRequirement, value: Option<&String>) -> bool {
    let values = requirement.values.as_deref().unwrap_or_default();
    let is_listed = value.is_some_and(|value| values.contains(value));
    let number = |text: Option<&String>| text?.parse::<i64>().ok();
    let numbers = number(value).zip(number(values.first()));
    match requirement.operator.as_str() {
        "In" => is_listed,
        "NotIn" => !is_listed,
        "Exists" => value.is_some(),
        "DoesNotExist" => value.is_none(),
        "Gt" => numbers.is_some_and(|(value, limit)| value > limit),
        "Lt" => numbers.is_some_and(|(value, limit)| value < limit),
        _ => false,
    }
}

fn tolerates(spec: &PodSpec, taint: &Taint) -> bool {
    let text = |field: &Option<String>| field.clone().unwrap_or_default();
    let is_any_or = |field, value: &str| text(field).is_empty() || text(field) == value;
    taint.effect == "PreferNoSchedule"
        || taint.key.starts_with(CONDITION_TAINTS)
        || spec.tolerations.iter().flatten().any(|it| {
            is_any_or(&it.key, &taint.key)
                && is_any_or(&it.effect, &taint.effect)
                && (text(&it.operator) == "Exists" || text(&it.value) == text(&taint.value))
        })
}

pub async fn delete(client: Client, namespace: String, pod: Pod, force: bool) -> Result<(), Error> {
    let mut params = delete_params(Some(pod.uid));
    params.grace_period_seconds = force.then_some(0);
    let api = Api::<core::Pod>::namespaced(client, &namespace);
    tolerate(&[NOT_FOUND, CONFLICT], api.delete(&pod.name, &params).await).map(drop)
}
