//! The parts of the controller manager and the scheduler that local volumes depend on.
//!
//! A `StatefulSet` has one pod. Volumes are not provisioned dynamically: a test creates them as the
//! local-path provisioner would.

use serde_json::{Value, json};

use super::registry::{Registry, is_terminating, items, set_protection, text};
use super::route::{APPLICATION_KINDS, Kind};

/// Runs every controller once.
pub fn reconcile(registry: &mut Registry, nodes: &[Value]) {
    for namespace in registry
        .list(Kind::Namespace)
        .into_iter()
        .filter(is_terminating)
    {
        empty_namespace(registry, namespace);
    }
    for volume in registry.list(Kind::PersistentVolume) {
        sync_volume(registry, volume);
    }
    for claim in registry.list(Kind::PersistentVolumeClaim) {
        sync_claim(registry, claim);
    }
    for set in registry.list(Kind::StatefulSet) {
        sync_stateful_set(registry, &set);
    }
    for mut pod in registry.list(Kind::Pod) {
        if pod["spec"]["nodeName"].is_null()
            && let Some(node) = select_node(registry, &pod, nodes)
        {
            pod["spec"]["nodeName"] = node.clone();
            registry.store(pod);
        }
    }
}

/// Deletes the objects of a namespace, and then the namespace.
fn empty_namespace(registry: &mut Registry, namespace: Value) {
    let mut objects = APPLICATION_KINDS.map(|kind| registry.list(kind)).concat();
    objects.retain(|object| object["metadata"]["namespace"] == namespace["metadata"]["name"]);
    if objects.is_empty() {
        registry.terminate(namespace, 0);
    }
    for object in objects.into_iter().filter(|object| !is_terminating(object)) {
        let grace_period = 30 * u64::from(object["spec"]["nodeName"].is_string());
        registry.terminate(object, grace_period);
    }
}

/// Returns the names of a pod's claims.
pub fn claim_names(pod: &Value) -> impl Iterator<Item = &str> {
    let volumes = items(&pod["spec"]["volumes"]).iter();
    volumes.filter_map(|volume| volume["persistentVolumeClaim"]["claimName"].as_str())
}

/// Returns the volume of a claim, if they are bound.
pub fn bound_volume<'a>(registry: &'a Registry, namespace: &str, claim: &str) -> Option<&'a Value> {
    let claim = registry.get(Kind::PersistentVolumeClaim, namespace, claim)?;
    let name = text(&claim["spec"]["volumeName"]);
    let volume = registry.get(Kind::PersistentVolume, "", name)?;
    (claim["status"]["phase"] == "Bound").then_some(volume)
}

/// Whether the node affinity of a volume admits a node with these labels.
pub fn admits(volume: &Value, labels: &Value) -> bool {
    let matches = |expression: &Value| {
        let label = &labels[text(&expression["key"])];
        match text(&expression["operator"]) {
            "In" => items(&expression["values"]).contains(label),
            "NotIn" => !items(&expression["values"]).contains(label),
            "Exists" => !label.is_null(),
            "DoesNotExist" => label.is_null(),
            _ => false,
        }
    };
    let terms = &volume["spec"]["nodeAffinity"]["required"]["nodeSelectorTerms"];
    let matches_term = |term: &Value| {
        let expressions = items(&term["matchExpressions"]);
        !expressions.is_empty() && expressions.iter().all(matches)
    };
    terms.is_null() || items(terms).iter().any(matches_term)
}

/// Binds a volume to the claim that it is reserved for, or releases it once that claim is gone.
fn sync_volume(registry: &mut Registry, mut volume: Value) {
    let reference = volume["spec"]["claimRef"].clone();
    let namespace = text(&reference["namespace"]);
    let name = text(&reference["name"]);
    let claim = registry.get(Kind::PersistentVolumeClaim, namespace, name);
    let claim = claim.filter(|claim| {
        let uid = &reference["uid"];
        let wanted = &claim["spec"]["volumeName"];
        (uid.is_null() || *uid == claim["metadata"]["uid"])
            && (wanted.is_null() || *wanted == volume["metadata"]["name"])
    });
    let phase = match claim.cloned() {
        Some(mut claim) => {
            volume["spec"]["claimRef"]["uid"] = claim["metadata"]["uid"].clone();
            claim["spec"]["volumeName"] = volume["metadata"]["name"].clone();
            claim["status"] = json!({ "phase": "Bound", "capacity": volume["spec"]["capacity"] });
            registry.store(claim);
            "Bound"
        }
        None if reference["uid"].is_null() => "Available",
        None => "Released",
    };
    volume["status"]["phase"] = phase.into();
    // The controller adds a missing finalizer again, but not during a deletion.
    if !is_terminating(&volume) || phase != "Bound" {
        let is_protected = !is_terminating(&volume);
        set_protection(Kind::PersistentVolume, &mut volume, is_protected);
    }
    registry.store(volume);
}

fn sync_claim(registry: &mut Registry, mut claim: Value) {
    let metadata = claim["metadata"].clone();
    let name = text(&claim["spec"]["volumeName"]);
    match registry.get(Kind::PersistentVolume, "", name).cloned() {
        Some(mut volume) if volume["spec"]["claimRef"].is_null() => {
            volume["spec"]["claimRef"] =
                json!({ "namespace": metadata["namespace"], "name": metadata["name"] });
            registry.store(volume);
        }
        Some(volume) if volume["spec"]["claimRef"]["uid"] == metadata["uid"] => {}
        _ if claim["status"]["phase"] == "Bound" => claim["status"]["phase"] = "Lost".into(),
        _ => {}
    }
    let uses_claim = |pod: &Value| {
        pod["metadata"]["namespace"] == metadata["namespace"]
            && pod["spec"]["nodeName"].is_string()
            && claim_names(pod).any(|name| metadata["name"] == name)
    };
    if is_terminating(&claim) && !registry.list(Kind::Pod).iter().any(uses_claim) {
        set_protection(Kind::PersistentVolumeClaim, &mut claim, false);
    }
    registry.store(claim);
}

/// Creates the pod once its predecessor is gone, or deletes it if there are to be no replicas.
fn sync_stateful_set(registry: &mut Registry, set: &Value) {
    let metadata = &set["metadata"];
    let mut template = set["spec"]["template"].clone();
    let namespace = text(&metadata["namespace"]);
    let name = format!("{}-0", text(&metadata["name"]));
    let is_wanted = set["spec"]["replicas"] != 0;
    match registry.get(Kind::Pod, namespace, &name).cloned() {
        None if is_wanted => {
            template["metadata"]["name"] = name.into();
            template["metadata"]["ownerReferences"] = json!([{
                "apiVersion": "apps/v1", "kind": "StatefulSet", "controller": true,
                "name": metadata["name"], "uid": metadata["uid"],
            }]);
            registry.create(Kind::Pod, namespace, template);
        }
        Some(pod) if !is_wanted && !is_terminating(&pod) => {
            let grace_period = 30 * u64::from(pod["spec"]["nodeName"].is_string());
            registry.terminate(pod, grace_period);
        }
        _ => {}
    }
}

/// Returns the name of the first node on which a pod can run.
fn select_node<'a>(registry: &Registry, pod: &Value, nodes: &'a [Value]) -> Option<&'a Value> {
    let namespace = text(&pod["metadata"]["namespace"]);
    let volume = |name| {
        let claim = registry.get(Kind::PersistentVolumeClaim, namespace, name)?;
        if is_terminating(claim) {
            return None;
        }
        bound_volume(registry, namespace, name)
    };
    let volumes: Vec<&Value> = claim_names(pod).map(volume).collect::<Option<_>>()?;
    let fits = |node: &&Value| {
        let labels = &node["metadata"]["labels"];
        let mut selector = pod["spec"]["nodeSelector"]
            .as_object()
            .into_iter()
            .flatten();
        node["status"]["conditions"][0]["status"] == "True"
            && node["spec"]["unschedulable"] != true
            && selector.all(|(key, value)| labels[key] == *value)
            && volumes.iter().all(|volume| admits(volume, labels))
    };
    Some(&nodes.iter().find(fits)?["metadata"]["name"])
}
