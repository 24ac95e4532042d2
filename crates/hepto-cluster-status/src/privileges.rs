//! Finds the pods on agents whose credentials control the cluster, or read all its Secrets.
//!
//! A node can request a token for any of its pods, even a finished one. So the agent's owner has those
//! permissions too.

use std::collections::{BTreeMap, BTreeSet};

use hepto_diagnostic::{Diagnostic, diagnostic, text};
use hepto_kube::feature::{CONTROL_PLANE_LABEL, SYSTEM_NAMESPACE};
use hepto_kube::rbac::{Binding, Privilege, Rbac};
use serde_json::Value;

use crate::object::{identifier, qualified, text, workload};

/// On a ServiceAccount: the agents that may have its token, separated by commas, or `*`.
const TRUSTED_NODES: &str = "hepto-node/trusted-nodes";
/// Its pods run only on the nodes that an administrator has approved.
const INGRESS_NAMESPACE: &str = "hepto-ingress";
const ENFORCE_LABEL: &str = "/metadata/labels/pod-security.kubernetes.io~1enforce";
const CHART_LABEL: &str = "/metadata/labels/helmcharts.helm.cattle.io~1chart";

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Access {
    AllSecrets,
    Cluster,
}

/// Takes the pods last.
#[derive(Default)]
pub struct Privileges {
    pub rbac: Rbac,
    masters: BTreeSet<String>,
    /// The namespaces in which a pod cannot become root on its node.
    confined: BTreeSet<String>,
    /// By `NAMESPACE/ACCOUNT`.
    trusted_nodes: BTreeMap<String, String>,
    /// By `NAMESPACE/WORKLOAD`.
    pub problems: BTreeMap<String, Diagnostic>,
}

impl Privileges {
    pub fn add_node(&mut self, node: &Value) {
        if !node["metadata"]["labels"][CONTROL_PLANE_LABEL].is_null() {
            self.masters.insert(text(node, "/metadata/name").into());
        }
    }

    pub fn add_namespace(&mut self, namespace: &Value) {
        if matches!(text(namespace, ENFORCE_LABEL), "baseline" | "restricted") {
            self.confined
                .insert(text(namespace, "/metadata/name").into());
        }
    }

    pub fn add_account(&mut self, account: &Value) {
        if let Some(nodes) = account["metadata"]["annotations"][TRUSTED_NODES].as_str() {
            let name = qualified(account, text(account, "/metadata/name"));
            self.trusted_nodes.insert(name, nodes.into());
        }
    }

    fn access(&self, binding: &Binding) -> Option<Access> {
        // The accounts of Kubernetes' own controllers are there, so it is as good as the cluster.
        let namespace = binding.namespace.as_ref();
        let limit = namespace.filter(|name| *name != SYSTEM_NAMESPACE);
        let access = |privilege: &Privilege| match (privilege, limit) {
            (Privilege::ReadSecrets, _) if namespace.is_none() => Some(Access::AllSecrets),
            (Privilege::ControlCluster, _) => namespace.is_none().then_some(Access::Cluster),
            (Privilege::Deploy | Privilege::Escalate, _) | (_, None) => Some(Access::Cluster),
            // It can start a privileged pod on a master.
            (Privilege::RunPods, Some(name)) => {
                (!self.confined.contains(name)).then_some(Access::Cluster)
            }
            (Privilege::ActAsOthers | Privilege::ReadSecrets, Some(_)) => None,
        };
        binding.privileges.iter().filter_map(access).max()
    }

    pub fn add_pod(&mut self, pod: &Value) {
        let namespace = text(pod, "/metadata/namespace");
        let node = text(pod, "/spec/nodeName");
        let account = text(pod, "/spec/serviceAccountName");
        let trusted = self.trusted_nodes.get(&qualified(pod, account));
        let trusted = trusted.into_iter().flat_map(|nodes| nodes.split(','));
        let mut trusted: Vec<_> = trusted.map(str::trim).map(String::from).collect();
        if node.is_empty()
            || self.masters.contains(node)
            || namespace == INGRESS_NAMESPACE
            || pod["metadata"]["deletionTimestamp"].is_string()
            || trusted.iter().any(|name| name == node || name == "*")
        {
            return;
        }
        let is_own = |binding: &&Binding| {
            let mut subjects = binding.subjects.iter();
            subjects.any(|subject| subject.includes(namespace, account))
        };
        let bindings = self.rbac.bindings.iter().filter(is_own);
        let widest = bindings.filter_map(|binding| Some((self.access(binding)?, &binding.name)));
        let Some((access, binding)) = widest.max() else {
            return;
        };
        trusted.push(node.into());
        let trusted: Vec<_> = trusted.iter().map(|name| identifier(name)).collect();
        let problem = diagnostic!(
            W_WORKLOAD_PRIVILEGED,
            namespace,
            workload = workload(pod),
            node,
            account,
            binding = hepto_base::plain_text(binding),
            access = match access {
                Access::AllSecrets => text!(privilege_secrets),
                Access::Cluster => text!(privilege_cluster),
            },
            confinement = confinement(pod),
            trusted = trusted.join(",")
        );
        self.problems
            .insert(qualified(pod, &workload(pod)), problem);
    }
}

/// Returns how to keep the pod on the masters.
fn confinement(pod: &Value) -> hepto_diagnostic::Text {
    let namespace = text(pod, "/metadata/namespace");
    let chart = identifier(text(pod, CHART_LABEL));
    let is_deployed = !text(pod, "/metadata/labels/pod-template-hash").is_empty();
    let kind = match text(pod, "/metadata/ownerReferences/0/kind") {
        "Job" if !chart.is_empty() => return text!(privilege_confine_chart, namespace, chart),
        "ReplicaSet" if is_deployed => "deployment",
        "StatefulSet" => "statefulset",
        "DaemonSet" => "daemonset",
        _ => return text!(privilege_confine_pod),
    };
    text!(
        privilege_confine_workload,
        namespace,
        kind,
        name = workload(pod)
    )
}
