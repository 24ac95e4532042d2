//! Finds the objects that an object refers to. Objects are named as `KIND/NAME`.

use std::collections::BTreeSet;

use hepto_volume::object::{CLAIM, Object};
use serde_json::Value;

/// Returns the template of the object's pods, or the pod itself.
pub fn pod_template(object: &Value) -> Option<&Value> {
    match object.built_in_kind() {
        "Pod" => Some(object),
        "CronJob" => object.pointer("/spec/jobTemplate/spec/template"),
        "" => None,
        _ => object.pointer("/spec/template"),
    }
}

/// Returns what the object names, and which of `all` it selects or gets from its claim templates.
pub fn targets(object: &Value, all: &[&Value]) -> BTreeSet<String> {
    let mut targets = BTreeSet::new();
    for field in ["spec", "roleRef", "subjects", "imagePullSecrets"] {
        collect(field, &object[field], &mut targets);
    }
    let selector = match object.built_in_kind() {
        "Service" => &object["spec"]["selector"],
        "NetworkPolicy" => &object["spec"]["podSelector"]["matchLabels"],
        "PodDisruptionBudget" => &object["spec"]["selector"]["matchLabels"],
        _ => &Value::Null,
    };
    let others = all.iter();
    let others = others.filter(|other| selects(selector, other) || is_claim_of(object, other));
    targets.extend(others.map(|other| other.title()));
    targets
}

/// Recognizes the field names of Kubernetes, which most custom resources use too.
fn collect(field: &str, value: &Value, targets: &mut BTreeSet<String>) {
    let kind = match field {
        "claimName" | "existingClaim" => CLAIM,
        "configMap" | "configMapKeyRef" | "configMapRef" => "ConfigMap",
        "imagePullSecrets" | "secret" | "secretKeyRef" | "secretName" | "secretRef" => "Secret",
        "backendRefs" | "service" | "services" => "Service",
        "serviceAccountName" => "ServiceAccount",
        _ => "",
    };
    match value {
        Value::Array(items) => items.iter().for_each(|item| collect(field, item, targets)),
        Value::String(name) if !kind.is_empty() => {
            targets.insert(format!("{kind}/{name}"));
        }
        Value::Object(fields) => {
            let kind = value["kind"].as_str().unwrap_or(kind);
            if !kind.is_empty()
                && let Some(name) = value["name"].as_str()
            {
                targets.insert(format!("{kind}/{name}"));
            }
            for (field, value) in fields {
                collect(field, value, targets);
            }
        }
        _ => {}
    }
}

fn selects(selector: &Value, workload: &Value) -> bool {
    let Some(required) = selector.as_object().filter(|labels| !labels.is_empty()) else {
        return false;
    };
    pod_template(workload).is_some_and(|template| {
        let labels = &template["metadata"]["labels"];
        required.iter().all(|(key, value)| labels[key] == *value)
    })
}

/// A StatefulSet names its claims `TEMPLATE-SET-ORDINAL`.
fn is_claim_of(set: &Value, claim: &Value) -> bool {
    set.items("/spec/volumeClaimTemplates")
        .iter()
        .any(|template| {
            let prefix = format!("{}-{}-", template.name(), set.name());
            let ordinal = claim.name().strip_prefix(&prefix);
            claim.built_in_kind() == CLAIM
                && ordinal.is_some_and(|text| text.parse::<u32>().is_ok())
        })
}
