//! What a heartbeat exchanges about pods and volumes. It stands for the kubelet's watches and status
//! updates, and for the helper pod of the local-path provisioner.

use serde_json::{Value, json};

use super::controllers::{admits, bound_volume, claim_names};
use super::registry::{Registry, is_terminating, items, text};
use super::route::{Kind, Route};
use crate::container::VolumeMount;
use crate::pod_manager::{Assignment, NodeReport, PodSpec};

/// Returns the pods of a node, and the directories that it must remove.
pub fn assignment(registry: &Registry, node: &str) -> Assignment {
    let pods = pods_on(registry, node).filter(|pod| !is_terminating(pod));
    let released = released_volumes(registry, node);
    Assignment {
        pods: pods.map(|pod| pod_spec(registry, &pod)).collect(),
        released: released
            .map(|volume| directory(&volume).to_owned())
            .collect(),
    }
}

/// Updates the status of a node's pods, and completes the deletions that waited for the node.
pub fn apply_report(registry: &mut Registry, node: &str, report: &NodeReport) {
    for mut pod in pods_on(registry, node).collect::<Vec<_>>() {
        match report.pods.get(text(&pod["metadata"]["uid"])) {
            None if is_terminating(&pod) => _ = registry.terminate(pod, 0),
            Some(true) => {
                let ready = json!({ "type": "Ready", "status": "True" });
                pod["status"] = json!({ "phase": "Running", "conditions": [ready] });
                registry.store(pod);
            }
            _ => {}
        }
    }
    for volume in released_volumes(registry, node).collect::<Vec<_>>() {
        if report.removed.iter().any(|path| path == directory(&volume)) {
            registry.terminate(volume, 0);
        }
    }
}

/// Whether a pod on `node` uses this claim or volume. A kubelet may read no others.
pub fn is_used_by(registry: &Registry, node: &str, route: &Route) -> bool {
    pods_on(registry, node).any(|pod| {
        let namespace = text(&pod["metadata"]["namespace"]);
        claim_names(&pod).any(|claim| match route.kind {
            Kind::PersistentVolumeClaim => route.namespace == namespace && route.name == claim,
            _ => bound_volume(registry, namespace, claim)
                .is_some_and(|volume| volume["metadata"]["name"] == route.name),
        })
    })
}

fn pods_on(registry: &Registry, node: &str) -> impl Iterator<Item = Value> {
    let pods = registry.list(Kind::Pod).into_iter();
    pods.filter(move |pod| pod["spec"]["nodeName"] == node)
}

fn released_volumes(registry: &Registry, node: &str) -> impl Iterator<Item = Value> {
    let labels = json!({ "kubernetes.io/hostname": node });
    let volumes = registry.list(Kind::PersistentVolume).into_iter();
    volumes.filter(move |volume| {
        volume["status"]["phase"] == "Released"
            && volume["spec"]["persistentVolumeReclaimPolicy"] == "Delete"
            && admits(volume, &labels)
    })
}

fn directory(volume: &Value) -> &str {
    let spec = &volume["spec"];
    text(&spec.get("local").unwrap_or(&spec["hostPath"])["path"])
}

fn pod_spec(registry: &Registry, pod: &Value) -> PodSpec {
    let namespace = text(&pod["metadata"]["namespace"]);
    let labels = json!({ "kubernetes.io/hostname": pod["spec"]["nodeName"] });
    let mount = |mount: &Value| {
        let mut sources = items(&pod["spec"]["volumes"]).iter();
        let source = sources.find(|source| source["name"] == mount["name"])?;
        let claim = text(&source["persistentVolumeClaim"]["claimName"]);
        let volume =
            bound_volume(registry, namespace, claim).filter(|volume| admits(volume, &labels))?;
        Some(VolumeMount {
            volume: text(&volume["metadata"]["name"]).to_owned(),
            source: directory(volume).into(),
            target: text(&mount["mountPath"]).into(),
        })
    };
    let mounts = items(&pod["spec"]["containers"][0]["volumeMounts"]);
    PodSpec {
        uid: text(&pod["metadata"]["uid"]).to_owned(),
        namespace: namespace.to_owned(),
        mounts: mounts.iter().map(mount).collect(),
    }
}
