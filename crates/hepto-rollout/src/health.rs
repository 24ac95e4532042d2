//! Decides from their pods which workloads are unhealthy.

use std::collections::BTreeSet;

use serde_json::Value;

use crate::node::Node;

/// Workloads as `NAMESPACE/NAME`, by the state of their pods.
#[derive(Default)]
pub struct Health {
    not_ready: BTreeSet<String>,
    unscheduled: BTreeSet<String>,
    offline: BTreeSet<String>,
}

impl Health {
    pub fn add(&mut self, pod: &Value, nodes: &[Node]) {
        let (metadata, host) = (&pod["metadata"], text(&pod["spec"]["nodeName"]));
        let owner = metadata.pointer("/ownerReferences/0").unwrap_or(metadata);
        let hash = format!("-{}", text(&metadata["labels"]["pod-template-hash"]));
        let name = text(&owner["name"]).trim_end_matches(&hash);
        let is_temporary = owner["kind"] == "Job"
            || !metadata["deletionTimestamp"].is_null()
            || matches!(text(&pod["status"]["phase"]), "Succeeded" | "Failed");
        let set = if nodes
            .iter()
            .any(|node| node.name == host && node.is_offline())
        {
            &mut self.offline
        } else if is_temporary || is_ready(pod) {
            return;
        } else if host.is_empty() {
            &mut self.unscheduled
        } else {
            &mut self.not_ready
        };
        set.insert(format!("{}/{name}", text(&metadata["namespace"])));
    }

    /// An offline home's pods, and replacements that fit nowhere, say nothing about the upgrade.
    pub fn unhealthy(mut self) -> BTreeSet<String> {
        self.not_ready.extend(&self.unscheduled - &self.offline);
        self.not_ready
    }
}

/// Whether a pod or a Node has the condition `Ready`.
pub fn is_ready(object: &Value) -> bool {
    let mut conditions = object["status"]["conditions"]
        .as_array()
        .into_iter()
        .flatten();
    conditions.any(|condition| condition["type"] == "Ready" && condition["status"] == "True")
}

pub fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}
