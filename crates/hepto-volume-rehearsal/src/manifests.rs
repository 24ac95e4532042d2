//! Turns an export into the objects of a copy. No I/O.

use std::collections::BTreeSet;

use hepto_kube::pod_volumes::is_system_path;
use hepto_volume::model::ExpectedPods;
use hepto_volume::object::{CLAIM, Object, items_mut};
use serde_json::{Value, json};

/// Marks the copy's DNS server, the only pod that may connect to another namespace.
pub const DNS_LABEL: &str = "hepto-node/rehearsal-dns";
/// Any other source is storage outside the copy, which the original may be using.
const VOLUME_SOURCES: [&str; 7] = [
    "configMap",
    "downwardAPI",
    "emptyDir",
    "image",
    "persistentVolumeClaim",
    "projected",
    "secret",
];
/// Those of the Pod Security level `baseline`.
const CAPABILITIES: &str = "AUDIT_WRITE CHOWN DAC_OVERRIDE FOWNER FSETID KILL MKNOD NET_BIND_SERVICE SETFCAP SETGID SETPCAP SETUID SYS_CHROOT";
const UNUSED_SECRETS: [&str; 2] = ["helm.sh/release.v1", "kubernetes.io/service-account-token"];
const PING_SYSCTL: &str = "net.ipv4.ping_group_range";

/// The objects of a copy, and how it differs from the original.
#[derive(Default)]
pub struct Manifests {
    /// In the order of their creation. Their pods are not isolated yet.
    pub objects: Vec<Value>,
    pub expected: ExpectedPods,
    /// The kinds that are not copied.
    pub omitted_kinds: BTreeSet<String>,
    /// The volumes that have no backup.
    pub empty_volumes: BTreeSet<String>,
}

/// Returns the pod that an object is, or the template of those that it creates.
pub fn pod_mut(object: &mut Value) -> Option<&mut Value> {
    match object.text("/kind") {
        "Pod" => Some(object),
        _ => object.pointer_mut("/spec/template"),
    }
}

impl Manifests {
    /// `restored` names the claims that the restore creates.
    pub fn new(originals: &[Value], restored: &BTreeSet<&str>, copy: &str) -> Manifests {
        let mut manifests = Manifests::default();
        for original in originals {
            let object = manifests.convert(original, restored, copy);
            manifests.objects.extend(object);
        }
        manifests
    }

    fn convert(
        &mut self,
        original: &Value,
        restored: &BTreeSet<&str>,
        copy: &str,
    ) -> Option<Value> {
        let mut object = original.clone();
        let name = original.name();
        // Labels and annotations make controllers act: publish a DNS name, replicate a Secret.
        object["metadata"] = json!({ "name": name });
        match original.built_in_kind() {
            "Secret" if UNUSED_SECRETS.contains(&original.text("/type")) => return None,
            "ConfigMap" | "Secret" | "ServiceAccount" => {}
            CLAIM if restored.contains(name) => return None,
            CLAIM => {
                self.empty_volumes.insert(name.into());
                object = empty_claim(original);
            }
            "Service" => object["spec"] = internal_service(original, copy),
            "Pod" => {
                object["metadata"] =
                    select(&original["metadata"], &["name", "labels", "annotations"])
            }
            "DaemonSet" | "Deployment" | "ReplicaSet" | "StatefulSet" => {
                object.remove("/spec", &["paused"]);
                for template in items_mut(&mut object, "/spec/volumeClaimTemplates") {
                    *template = empty_claim(template);
                }
            }
            _ => {
                self.omitted_kinds.insert(original.text("/kind").into());
                return None;
            }
        }
        if let Some(pod) = pod_mut(&mut object) {
            self.restrict_pod(pod);
            let replicas = original["spec"]["replicas"].as_u64().unwrap_or(1) as usize;
            if replicas > 0 {
                self.expected.insert(original.title(), replicas);
            }
        }
        Some(object)
    }

    /// Removes whatever bypasses a NetworkPolicy, or constrains the choice of the node.
    fn restrict_pod(&mut self, pod: &mut Value) {
        pod.remove("/metadata/labels", &[DNS_LABEL]);
        pod.remove("/metadata/annotations", &["k8s.v1.cni.cncf.io/networks"]);
        pod.remove(
            "/spec",
            &["hostIPC", "hostNetwork", "hostPID", "resourceClaims"],
        );
        pod.remove(
            "/spec",
            &["affinity", "nodeName", "topologySpreadConstraints"],
        );
        pod.remove("/spec", &["preemptionPolicy", "priority", "readinessGates"]);
        remove_system_mounts(pod);
        for volume in items_mut(pod, "/spec/volumes") {
            if VOLUME_SOURCES
                .iter()
                .all(|source| volume.get(source).is_none())
            {
                self.empty_volumes.insert(volume.text("/name").into());
                *volume = json!({ "name": volume["name"], "emptyDir": {} });
            }
        }
        for list in ["/spec/initContainers", "/spec/containers"] {
            items_mut(pod, list).iter_mut().for_each(restrict_container);
        }
        // kube-router lets ICMP echo pass every policy. This empty range applies to IPv6 too.
        let mut sysctls = pod.items("/spec/securityContext/sysctls").to_vec();
        sysctls.retain(|sysctl| sysctl["name"] != PING_SYSCTL);
        sysctls.push(json!({ "name": PING_SYSCTL, "value": "1 0" }));
        pod["spec"]["securityContext"]["sysctls"] = sysctls.into();
    }
}

/// The image's own files take their place. An `emptyDir` cannot replace a file like `/etc/localtime`.
fn remove_system_mounts(pod: &mut Value) {
    let Some(Value::Array(volumes)) = pod.pointer_mut("/spec/volumes") else {
        return;
    };
    let is_system = |volume: &mut Value| is_system_path(volume.text("/hostPath/path"), false);
    let removed: Vec<Value> = volumes.extract_if(.., is_system).collect();
    for list in ["/spec/initContainers", "/spec/containers"] {
        for container in items_mut(pod, list) {
            if let Some(Value::Array(mounts)) = container.get_mut("volumeMounts") {
                mounts.retain(|mount| removed.iter().all(|volume| volume["name"] != mount["name"]));
            }
        }
    }
}

fn restrict_container(container: &mut Value) {
    container.remove("/securityContext", &["privileged"]);
    container.remove("/resources", &["claims"]);
    let capabilities = &mut container["securityContext"]["capabilities"];
    let mut added = capabilities.items("/add").to_vec();
    let mut dropped = capabilities.items("/drop").to_vec();
    added.retain(|name| CAPABILITIES.split(' ').any(|allowed| name == allowed));
    dropped.push("NET_RAW".into());
    *capabilities = json!({ "add": added, "drop": dropped });
    for port in items_mut(container, "/ports") {
        port.remove("", &["hostIP", "hostPort"]);
    }
    for mount in items_mut(container, "/volumeMounts") {
        mount.remove("", &["mountPropagation"]);
    }
    // The kubelet sends these requests, and no policy applies to it.
    for handler in [
        "livenessProbe",
        "readinessProbe",
        "startupProbe",
        "lifecycle/postStart",
        "lifecycle/preStop",
    ] {
        for action in ["httpGet", "tcpSocket"] {
            container.remove(&format!("/{handler}/{action}"), &["host"]);
        }
    }
}

/// With its own class or selector, the claim could bind to real data, or leave a volume behind.
fn empty_claim(original: &Value) -> Value {
    let mut spec = select(&original["spec"], &["resources"]);
    spec["accessModes"] = json!(["ReadWriteOnce"]);
    spec["storageClassName"] = "local-path".into();
    json!({ "apiVersion": "v1", "kind": CLAIM, "metadata": { "name": original.name() }, "spec": spec })
}

/// Returns the spec of a Service without a node port, load balancer or external address.
fn internal_service(original: &Value, copy: &str) -> Value {
    if original["spec"]["type"] == "ExternalName" {
        let own = format!(".{}.svc", original.text("/metadata/namespace"));
        let name = original
            .text("/spec/externalName")
            .replace(&own, &format!(".{copy}.svc"));
        return json!({ "type": "ExternalName", "externalName": name });
    }
    // An export has a `clusterIP` only for a headless Service.
    let fields = [
        "clusterIP",
        "ipFamilies",
        "ipFamilyPolicy",
        "ports",
        "publishNotReadyAddresses",
        "selector",
    ];
    let mut spec = select(&original["spec"], &fields);
    for port in items_mut(&mut spec, "/ports") {
        port.remove("", &["nodePort"]);
    }
    spec
}

fn select(map: &Value, fields: &[&str]) -> Value {
    let entries = fields
        .iter()
        .filter_map(|field| Some((*field, map.get(field)?.clone())));
    entries.collect()
}
