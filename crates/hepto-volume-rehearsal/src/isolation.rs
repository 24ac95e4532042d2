//! Isolates a copy with a NetworkPolicy, a DNS server of its own, and a probe in every pod.
//!
//! k3s applies a policy only some time after a pod has started, and possibly never. So each pod's
//! first init container waits until it observes the policy.

use std::time::Duration;

use hepto_diagnostic::{Diagnostic, diagnostic};
use hepto_kube::Ready;
use hepto_kube::storage::Storage;
use hepto_volume::object::Object;
use hepto_volume_operations::api_error;
use serde_json::{Value, json};
use tokio::time::{Instant, sleep};

use crate::manifests::DNS_LABEL;
use crate::namespace::{Namespace, POLL_INTERVAL, path};

pub const PROBE_SCRIPT: &str = include_str!("probe.sh");
/// Exit codes of the script.
const NOT_ENFORCED: u64 = 3;
const DNS_UNREACHABLE: u64 = 4;
const PROBE_TIMEOUT: Duration = Duration::from_secs(150);
const PROBE: &str = "hepto-isolation-probe";
const DNS: &str = "hepto-rehearsal-dns";
/// The targets of the DNS Service's ports 53 and 54.
const ALLOWED_PORT: u16 = 5353;
const BLOCKED_PORT: u16 = 5354;
/// Any other pod may preempt the copy's, and the kubelet evicts them first.
const PRIORITY: i32 = -1_000_000_000;
const NOBODY: u32 = 65534;

/// What the isolation takes from the cluster. Its images are those of k3s's add-ons.
pub struct Environment {
    /// The local-path provisioner's BusyBox.
    probe_image: String,
    /// A CoreDNS pod. The copy's server runs on the same node, which has the image.
    coredns: Value,
    domain: String,
    /// The masters' addresses as peers of a policy, for `--expect`.
    masters: Vec<Value>,
}

impl Environment {
    pub async fn read(storage: &Storage, node: &str) -> Result<Environment, Diagnostic> {
        let system = path("kube-system");
        let missing = |name: &str| diagnostic!(E_REHEARSAL_ISOLATION::missing_add_on, name);
        let setting = async |config_map: &str, file: &str, key: &str| {
            let object = storage
                .json
                .get(&format!("{system}/configmaps/{config_map}"))
                .await;
            let object = object.map_err(api_error)?.unwrap_or_default();
            let words = object["data"][file]
                .as_str()
                .unwrap_or_default()
                .split_whitespace();
            let value = words.skip_while(|word| *word != key).nth(1);
            Ok::<_, Diagnostic>(value.map(|value| value.trim_matches(['"', '\'']).to_owned()))
        };
        let probe_image = setting("local-path-config", "helperPod.yaml", "image:").await?;
        let domain = setting("coredns", "Corefile", "kubernetes").await?;
        let servers = storage
            .json
            .list(&format!("{system}/pods?labelSelector=k8s-app%3Dkube-dns"))
            .await;
        let servers = servers
            .map_err(api_error)?
            .into_iter()
            .filter(Ready::is_ready);
        let coredns = servers.max_by_key(|pod| pod["spec"]["nodeName"] == node);
        let masters = storage
            .json
            .list("/api/v1/nodes?labelSelector=node-role.kubernetes.io/control-plane");
        let masters = masters.await.map_err(api_error)?;
        let addresses = masters
            .iter()
            .flat_map(|master| master.items("/status/addresses"));
        let peers = addresses
            .filter(|entry| entry["type"] == "InternalIP")
            .map(|entry| {
                let address = entry.text("/address");
                let length = if address.contains(':') { 128 } else { 32 };
                json!({ "ipBlock": { "cidr": format!("{address}/{length}") } })
            });
        Ok(Environment {
            probe_image: probe_image.ok_or_else(|| missing("local-storage"))?,
            coredns: coredns.ok_or_else(|| missing("coredns"))?,
            domain: domain.ok_or_else(|| missing("coredns"))?,
            masters: peers.collect(),
        })
    }

    fn policy(&self) -> Value {
        let copy =
            json!({ "matchExpressions": [{ "key": DNS_LABEL, "operator": "DoesNotExist" }] });
        let own = [json!({ "podSelector": copy })];
        let sources = [&own[..], &self.masters].concat();
        let dns = json!([{ "podSelector": { "matchLabels": { DNS_LABEL: "true" } } }]);
        let ports =
            ["TCP", "UDP"].map(|protocol| json!({ "protocol": protocol, "port": ALLOWED_PORT }));
        json!({
            "apiVersion": "networking.k8s.io/v1", "kind": "NetworkPolicy", "metadata": { "name": "isolation" },
            "spec": {
                "podSelector": copy,
                "policyTypes": ["Ingress", "Egress"],
                "ingress": [{ "from": sources }],
                "egress": [{ "to": own }, { "to": dns, "ports": ports }],
            },
        })
    }
}

/// The isolation of one copy.
pub struct Isolation<'a> {
    environment: &'a Environment,
    copy: &'a Namespace<'a>,
    node: &'a str,
    priority_class: String,
    /// Of the DNS Service, one for each address family.
    addresses: Vec<Value>,
}

impl<'a> Isolation<'a> {
    /// Sets it up, and verifies it with a pod that has nothing of the application.
    pub async fn create(
        environment: &'a Environment,
        copy: &'a Namespace<'a>,
        application: &str,
        node: &'a str,
    ) -> Result<Isolation<'a>, Diagnostic> {
        let priority_class = format!("hepto-rehearsal-{}", copy.uid);
        let owner =
            json!({ "apiVersion": "v1", "kind": "Namespace", "name": copy.name, "uid": copy.uid });
        let class = json!({
            "metadata": { "name": priority_class, "ownerReferences": [owner] },
            "value": PRIORITY, "preemptionPolicy": "Never",
        });
        let classes = "/apis/scheduling.k8s.io/v1/priorityclasses";
        copy.storage
            .json
            .create(classes, &class)
            .await
            .map_err(api_error)?;
        copy.add(&environment.policy()).await?;
        copy.add(&core_object("ServiceAccount", "default")).await?;
        let addresses = copy
            .add(&dns_service())
            .await?
            .items("/spec/clusterIPs")
            .to_vec();
        let isolation = Isolation {
            environment,
            copy,
            node,
            priority_class,
            addresses,
        };
        copy.add(&isolation.dns_config(application)).await?;
        copy.add(&isolation.dns_pod()).await?;
        isolation.verify().await?;
        Ok(isolation)
    }

    /// Adds the probe to a pod or template, and sets its node and its DNS server.
    pub fn apply(&self, pod: &mut Value) {
        let spec = &mut pod["spec"];
        self.place(spec, self.node);
        spec["initContainers"] = [&[self.probe()], spec.items("/initContainers")]
            .concat()
            .into();
        let copy = &self.copy.name;
        let domain = &self.environment.domain;
        spec["dnsPolicy"] = "None".into();
        spec["dnsConfig"] = json!({
            "nameservers": self.addresses,
            "searches": [format!("{copy}.svc.{domain}"), format!("svc.{domain}"), domain],
            "options": [{ "name": "ndots", "value": "5" }],
        });
    }

    fn place(&self, spec: &mut Value, node: &str) {
        spec["nodeSelector"] = json!({ "kubernetes.io/hostname": node });
        spec["priorityClassName"] = self.priority_class.as_str().into();
        // Its data is discarded. With 0, the object would disappear before the processes.
        spec["terminationGracePeriodSeconds"] = 1.into();
    }

    fn probe(&self) -> Value {
        let mut probe = container(PROBE, &self.environment.probe_image);
        probe["command"] = json!(["sh", "-c", PROBE_SCRIPT, PROBE]);
        probe["args"] = self.addresses.clone().into();
        probe
    }

    fn helper_pod(&self, container: &Value, node: &str) -> Value {
        let mut pod = core_object("Pod", container.text("/name"));
        pod["spec"] = json!({
            "containers": [container],
            "automountServiceAccountToken": false,
            "tolerations": [{ "operator": "Exists" }],
        });
        self.place(&mut pod["spec"], node);
        pod
    }

    fn dns_config(&self, application: &str) -> Value {
        let copy = &self.copy.name;
        let domain = &self.environment.domain;
        let rewrite = format!(
            "rewrite name suffix .{application}.svc.{domain}. .{copy}.svc.{domain}. answer auto"
        );
        let mut config = core_object("ConfigMap", DNS);
        config["data"]["Corefile"] = format!(
            ".:{ALLOWED_PORT} .:{BLOCKED_PORT} {{\n{rewrite}\nforward . /etc/resolv.conf\n}}\n"
        )
        .into();
        config
    }

    fn dns_pod(&self) -> Value {
        let coredns = &self.environment.coredns;
        let mut server = container(DNS, coredns.text("/spec/containers/0/image"));
        server["args"] = json!(["-conf", "/etc/coredns/Corefile"]);
        server["volumeMounts"] = json!([{ "name": DNS, "mountPath": "/etc/coredns" }]);
        // The allowed port is then reachable only if the blocked one is open too.
        server["readinessProbe"] =
            json!({ "tcpSocket": { "port": BLOCKED_PORT }, "periodSeconds": 2 });
        // The binary has this file capability, and cannot be executed without it.
        server["securityContext"]["capabilities"]["add"] = json!(["NET_BIND_SERVICE"]);
        let mut pod = self.helper_pod(&server, coredns.text("/spec/nodeName"));
        pod["metadata"]["labels"][DNS_LABEL] = "true".into();
        pod["spec"]["volumes"] = json!([{ "name": DNS, "configMap": { "name": DNS } }]);
        pod
    }

    async fn verify(&self) -> Result<(), Diagnostic> {
        self.wait_for(DNS, Ready::is_ready).await?;
        let mut pod = self.helper_pod(&self.probe(), self.node);
        pod["spec"]["restartPolicy"] = "Never".into();
        self.copy.add(&pod).await?;
        let has_exited = |pod: &Value| matches!(pod.text("/status/phase"), "Succeeded" | "Failed");
        let status = &self.wait_for(PROBE, has_exited).await?["status"];
        let node = self.node;
        let cause = match status["containerStatuses"][0]["state"]["terminated"]["exitCode"].as_u64()
        {
            Some(0) if status.items("/podIPs").len() <= self.addresses.len() => return Ok(()),
            Some(0) => "Services lack one of the pods' address families",
            Some(NOT_ENFORCED) => {
                return Err(diagnostic!(E_REHEARSAL_ISOLATION::not_enforced, node));
            }
            Some(DNS_UNREACHABLE) => "the probe cannot reach the copy's DNS server",
            _ => "the probe was evicted, or the local-path helper image has no shell",
        };
        Err(diagnostic!(E_REHEARSAL_ISOLATION::unproved, node, cause))
    }

    async fn wait_for(&self, name: &str, is_done: fn(&Value) -> bool) -> Result<Value, Diagnostic> {
        let storage = self.copy.storage;
        let start = Instant::now();
        while start.elapsed() < PROBE_TIMEOUT {
            match storage
                .json
                .get(&format!("{}/pods/{name}", path(&self.copy.name)))
                .await
            {
                Ok(Some(pod)) if is_done(&pod) => return Ok(pod),
                _ => sleep(POLL_INTERVAL).await,
            }
        }
        let pods = storage
            .workloads(&self.copy.name)
            .await
            .map_err(api_error)?
            .pods;
        let reason = pods
            .iter()
            .find(|pod| pod.name == name)
            .map_or("it is gone", |pod| &pod.reason);
        let cause = format!("the pod {name} has timed out ({reason})");
        Err(diagnostic!(
            E_REHEARSAL_ISOLATION::unproved,
            node = self.node,
            cause
        ))
    }
}

fn core_object(kind: &str, name: &str) -> Value {
    json!({ "apiVersion": "v1", "kind": kind, "metadata": { "name": name } })
}

/// Returns a container that meets the Pod Security level `restricted`.
fn container(name: &str, image: &str) -> Value {
    json!({
        "name": name, "image": image, "imagePullPolicy": "IfNotPresent",
        "securityContext": {
            "runAsUser": NOBODY, "runAsNonRoot": true, "allowPrivilegeEscalation": false,
            "capabilities": { "drop": ["ALL"] }, "seccompProfile": { "type": "RuntimeDefault" },
        },
    })
}

fn dns_service() -> Value {
    let mut service = core_object("Service", DNS);
    service["spec"] = json!({
        "selector": { DNS_LABEL: "true" },
        "ipFamilyPolicy": "PreferDualStack",
        "ports": [
            { "name": "udp", "port": 53, "targetPort": ALLOWED_PORT, "protocol": "UDP" },
            { "name": "tcp", "port": 53, "targetPort": ALLOWED_PORT },
            { "name": "blocked", "port": 54, "targetPort": BLOCKED_PORT },
        ],
    });
    service
}
