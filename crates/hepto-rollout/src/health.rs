//! Decides from their pods which workloads are unhealthy, and which of them a step can have broken.

use std::collections::BTreeSet;

use hepto_kube::Ready;
use hepto_kube::feature::SYSTEM_NAMESPACE;
use hepto_kube::field::text;
use serde_json::Value;

use crate::node::Node;

#[derive(Clone, Copy, PartialEq)]
enum State {
    Ready,
    NotReady,
    Unscheduled,
    Offline,
}

struct Pod {
    namespace: String,
    /// `NAMESPACE/NAME`.
    workload: String,
    /// The workload with the hash of its pod template.
    revision: String,
    node: String,
    state: State,
}

/// The pods that should be Ready.
#[derive(Default)]
pub struct Health(Vec<Pod>);

impl Health {
    pub(crate) fn add(&mut self, pod: &Value, nodes: &[Node]) {
        let metadata = &pod["metadata"];
        let host = text(&pod["spec"]["nodeName"]);
        let owner = metadata.pointer("/ownerReferences/0").unwrap_or(metadata);
        let labels = &metadata["labels"];
        let hash = format!("-{}", text(&labels["pod-template-hash"]));
        let name = text(&owner["name"]).trim_end_matches(&hash);
        let is_temporary = owner["kind"] == "Job"
            || !metadata["deletionTimestamp"].is_null()
            || matches!(text(&pod["status"]["phase"]), "Succeeded" | "Failed");
        let is_offline = |node: &Node| node.name == host && node.is_offline();
        let state = if nodes.iter().any(is_offline) {
            State::Offline
        } else if is_temporary {
            return;
        } else if pod.is_ready() {
            State::Ready
        } else if host.is_empty() {
            State::Unscheduled
        } else {
            State::NotReady
        };
        let namespace = text(&metadata["namespace"]);
        let workload = format!("{namespace}/{name}");
        let revision = text(&labels["controller-revision-hash"]);
        self.0.push(Pod {
            namespace: namespace.into(),
            revision: format!("{workload}{hash}{revision}"),
            workload,
            node: host.into(),
            state,
        });
    }

    /// An offline home's pods, and replacements that fit nowhere, say nothing about the upgrade.
    fn failing(&self) -> impl Iterator<Item = &Pod> {
        let offline = self.0.iter().filter(|pod| pod.state == State::Offline);
        let offline: BTreeSet<_> = offline.map(|pod| &pod.workload).collect();
        self.0.iter().filter(move |pod| match pod.state {
            State::NotReady => true,
            State::Unscheduled => !offline.contains(&pod.workload),
            State::Ready | State::Offline => false,
        })
    }

    /// Returns the workloads with a pod that should be Ready and is not.
    pub fn unhealthy(&self) -> BTreeSet<String> {
        self.failing().map(|pod| pod.workload.clone()).collect()
    }

    pub(crate) fn unhealthy_namespaces(&self) -> BTreeSet<String> {
        self.failing().map(|pod| pod.namespace.clone()).collect()
    }

    /// Counts the namespace's pods as Ready, because something else has stopped them.
    pub(crate) fn exempt(&mut self, namespace: &str) {
        let pods = self.0.iter_mut().filter(|pod| pod.namespace == namespace);
        pods.for_each(|pod| pod.state = State::Ready);
    }

    /// Returns the revisions that depend on a node now: all on a master, and on an agent those of the
    /// applications that have a pod there.
    pub(crate) fn dependents(&self, node: &Node) -> BTreeSet<String> {
        let local = self.0.iter().filter(|pod| pod.node == node.name);
        let mut namespaces: BTreeSet<_> = local.map(|pod| pod.namespace.as_str()).collect();
        namespaces.remove(SYSTEM_NAMESPACE);
        let depends = |pod: &&Pod| {
            node.is_master || pod.node == node.name || namespaces.contains(&*pod.namespace)
        };
        let pods = self.0.iter().filter(depends);
        pods.map(|pod| pod.revision.clone()).collect()
    }

    /// Returns the unhealthy workloads among a node's `dependents`. A master's new k3s may also
    /// replace its add-ons.
    pub(crate) fn broken(&self, node: &Node, dependents: &BTreeSet<String>) -> BTreeSet<String> {
        let is_add_on = |pod: &Pod| node.is_master && pod.namespace == SYSTEM_NAMESPACE;
        let pods = self.failing();
        let pods = pods.filter(|pod| dependents.contains(&pod.revision) || is_add_on(pod));
        pods.map(|pod| pod.workload.clone()).collect()
    }
}
