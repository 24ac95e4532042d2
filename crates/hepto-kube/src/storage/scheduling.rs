//! Predicts whether the scheduler would place pods on a node.
//!
//! It leaves out topology spread constraints, the nodes' readiness and volumes. Where it is in
//! doubt, it finds no obstacle: an operation waits for its pods in any case.

use std::collections::BTreeMap;
use std::sync::Arc;

use k8s_openapi::api::core::v1::{
    self as core, NodeSelector, NodeSelectorRequirement, PodAffinityTerm, PodSpec, Taint,
};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::LabelSelector;
use kube::ResourceExt;
use kube::core::{Selector, SelectorExt};

use super::pods::{self, Pod};
use super::resources;
use super::template::Template;
use crate::node::NodeExt;
use crate::pod::qualified_name;

/// These follow the Ready condition with a delay.
const READINESS_TAINTS: [&str; 3] = [
    "node.kubernetes.io/not-ready",
    "node.kubernetes.io/out-of-service",
    "node.kubernetes.io/unreachable",
];
/// This follows `spec.unschedulable` with a delay.
const CORDON_TAINT: &str = "node.kubernetes.io/unschedulable";
const MEMORY_PRESSURE_TAINT: &str = "node.kubernetes.io/memory-pressure";

/// The objects on which the scheduler's decisions depend. A clone is cheap.
#[derive(Debug, Clone, Default)]
pub struct Scheduler {
    /// All Nodes.
    pub nodes: Arc<Vec<core::Node>>,
    /// The unfinished pods of all namespaces.
    pub pods: Arc<Vec<core::Pod>>,
    /// Of all namespaces.
    pub templates: Arc<Vec<Template>>,
}

/// Why a pod cannot run on a node. Its text is a detail for a coded message.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[allow(missing_docs, reason = "the messages document them")]
pub enum Obstacle {
    #[error("its nodeName, nodeSelector or node affinity excludes that node")]
    NodeSelector,
    #[error("that node is cordoned")]
    Cordon,
    #[error("it does not tolerate the taint {0}")]
    Taint(String),
    #[error("it requests more {0} than that node has left")]
    Resource(String),
    #[error("the pod {0} uses the same host port")]
    HostPort(String),
    #[error("a required anti-affinity keeps it away from the pod {0}")]
    AntiAffinity(String),
    #[error("its required pod affinity matches no pod there")]
    Affinity,
}

/// A pod on the node that it has after the operation.
#[derive(Clone, Copy)]
struct Placed<'a> {
    pod: &'a core::Pod,
    spec: &'a PodSpec,
    node: &'a core::Node,
}

impl Scheduler {
    /// Returns all pods with their namespaces. A pod's workload is its direct controller.
    pub fn namespaced_pods(&self) -> impl Iterator<Item = (&str, Pod)> {
        self.pods.iter().filter_map(|object| {
            let namespace = object.metadata.namespace.as_deref()?;
            Some((namespace, pods::parse(object, &BTreeMap::new())?))
        })
    }

    /// Returns the node of a template's pods, if it selects only one.
    pub fn only_node(&self, template: &Template) -> Option<String> {
        let mut nodes = self
            .nodes
            .iter()
            .filter(|node| matches_node(&template.spec, node));
        match (&template.pod.pinned_to, nodes.next(), nodes.next()) {
            (None, Some(node), None) => Some(node.name().to_owned()),
            (pinned_to, ..) => pinned_to.clone(),
        }
    }

    /// Checks that `target` accepts a template's pods. The other pods may differ by the time that
    /// one is created, so they do not count.
    pub fn check_template(&self, template: &Template, target: &str) -> Result<(), Obstacle> {
        let pinned_to = template.pod.pinned_to.as_deref();
        if pinned_to.is_some_and(|node| node != target) {
            return Err(Obstacle::NodeSelector);
        }
        let Some(node) = self.nodes.iter().find(|node| node.name() == target) else {
            return Ok(());
        };
        let placed = Placed {
            pod: &core::Pod::default(),
            spec: &template.spec,
            node,
        };
        placed.check_node(pinned_to.is_some())
    }

    /// Returns the nodes of the pods that have this label, and are not terminating.
    pub fn nodes_running(&self, name: &str, value: &str) -> Vec<&str> {
        let pods = self.pods.iter().filter(|pod| {
            pod.metadata.deletion_timestamp.is_none()
                && pod.labels().get(name).is_some_and(|label| label == value)
        });
        pods.filter_map(|pod| pod.spec.as_ref()?.node_name.as_deref())
            .collect()
    }

    /// Returns whether the selectors and tolerations of the pod with this UID allow `target`.
    pub fn accepts(&self, uid: &str, target: &str) -> bool {
        if let Some(pod) = self
            .pods
            .iter()
            .find(|pod| pod.metadata.uid.as_deref() == Some(uid))
            && let Some(spec) = &pod.spec
            && let Some(node) = self.nodes.iter().find(|node| node.name() == target)
        {
            return Placed { pod, spec, node }.check_node(false).is_ok();
        }
        false
    }

    /// Returns a pod that could not start if all of `pods` were deleted, and replaced on `target`.
    pub fn obstacle<'p>(&self, pods: &[&'p Pod], target: &str) -> Option<(&'p Pod, Obstacle)> {
        self.obstacle_after(pods, target, &BTreeMap::new())
    }

    /// Like [`Scheduler::obstacle`], once other pods are on the nodes in `relocated`, by UID.
    pub fn obstacle_after<'p>(
        &self,
        pods: &[&'p Pod],
        target: &str,
        relocated: &BTreeMap<String, String>,
    ) -> Option<(&'p Pod, Obstacle)> {
        let is_same =
            |pod: &Pod, object: &core::Pod| object.metadata.uid.as_ref() == Some(&pod.uid);
        let place = self.pods.iter().filter_map(|object| {
            let spec = object.spec.as_ref()?;
            let name = if pods.iter().any(|pod| is_same(pod, object)) {
                target
            } else if let Some(node) = object
                .metadata
                .uid
                .as_ref()
                .and_then(|uid| relocated.get(uid))
            {
                node.as_str()
            } else if object.metadata.deletion_timestamp.is_some() {
                return None;
            } else {
                spec.node_name.as_deref()?
            };
            let node = self.nodes.iter().find(|node| node.name() == name)?;
            Some(Placed {
                pod: object,
                spec,
                node,
            })
        });
        let all: Vec<Placed> = place.collect();
        pods.iter().find_map(|&pod| {
            if pod.pinned_to.as_ref().is_some_and(|node| node != target) {
                return Some((pod, Obstacle::NodeSelector));
            }
            let (own, others): (Vec<Placed>, Vec<Placed>) =
                all.iter().partition(|placed| is_same(pod, placed.pod));
            let result = own.first()?.check(&others, pod.pinned_to.is_some());
            Some((pod, result.err()?))
        })
    }
}

impl<'a> Placed<'a> {
    /// Only the kubelet checks a pod that `is_pinned`.
    fn check(self, others: &[Placed], is_pinned: bool) -> Result<(), Obstacle> {
        self.check_node(is_pinned)?;
        // The scheduler preempts pods of a lower priority.
        let neighbours = others.iter().filter(|other| {
            other.node.name() == self.node.name() && other.spec.priority >= self.spec.priority
        });
        let specs = neighbours.clone().map(|other| other.spec);
        if let Some(resource) = resources::lacking(self.spec, specs, self.node) {
            return Err(Obstacle::Resource(resource));
        }
        for other in neighbours {
            if (self.host_ports()).any(|port| other.host_ports().any(|used| used == port)) {
                return Err(Obstacle::HostPort(qualified_name(other.pod)));
            }
        }
        if is_pinned {
            Ok(())
        } else {
            self.check_affinities(others)
        }
    }

    fn check_node(self, is_pinned: bool) -> Result<(), Obstacle> {
        if !matches_node(self.spec, self.node) {
            return Err(Obstacle::NodeSelector);
        }
        let cordon = Taint {
            key: CORDON_TAINT.into(),
            effect: "NoSchedule".into(),
            ..Taint::default()
        };
        let is_cordoned = self.node.spec.as_ref().and_then(|spec| spec.unschedulable) == Some(true);
        if is_cordoned && !is_pinned && !tolerates(self.spec, &cordon) {
            return Err(Obstacle::Cordon);
        }
        let applies = |taint: &&Taint| match taint.key.as_str() {
            key if key == CORDON_TAINT || READINESS_TAINTS.contains(&key) => false,
            // The kubelet admits no pod under disk or PID pressure.
            key if key.ends_with("-pressure") && key != MEMORY_PRESSURE_TAINT => true,
            _ => taint.effect == "NoExecute" || (taint.effect == "NoSchedule" && !is_pinned),
        };
        let mut taints = self.node.taints().iter().filter(applies);
        match taints.find(|taint| !tolerates(self.spec, taint)) {
            Some(taint) => Err(Obstacle::Taint(taint.key.clone())),
            None => Ok(()),
        }
    }

    fn check_affinities(self, others: &[Placed]) -> Result<(), Obstacle> {
        let conflicts = |other: &&Placed| self.repels(**other) || other.repels(self);
        if let Some(other) = others.iter().find(conflicts) {
            return Err(Obstacle::AntiAffinity(qualified_name(other.pod)));
        }
        let rules = self
            .spec
            .affinity
            .iter()
            .flat_map(|rules| &rules.pod_affinity);
        let terms =
            rules.flat_map(|rules| &rules.required_during_scheduling_ignored_during_execution);
        for term in terms.flatten() {
            let mut matching = others
                .iter()
                .filter(|other| self.selects(term, **other) != Some(false));
            // The first pod of a group that attracts itself may go anywhere.
            let is_first =
                matching.clone().next().is_none() && self.selects(term, self) != Some(false);
            if !is_first && !matching.any(|other| self.shares_topology(term, *other)) {
                return Err(Obstacle::Affinity);
            }
        }
        Ok(())
    }

    fn repels(self, other: Placed) -> bool {
        let rules = self
            .spec
            .affinity
            .iter()
            .flat_map(|rules| &rules.pod_anti_affinity);
        let terms =
            rules.flat_map(|rules| &rules.required_during_scheduling_ignored_during_execution);
        (terms.flatten()).any(|term| {
            self.selects(term, other) == Some(true) && self.shares_topology(term, other)
        })
    }

    /// Returns whether one of this pod's terms selects `other`. `None` if that depends on the labels
    /// of a namespace.
    fn selects(self, term: &PodAffinityTerm, other: Placed) -> Option<bool> {
        let selector = term.label_selector.clone().map(Selector::try_from);
        if !matches!(selector, Some(Ok(selector)) if selector.matches(other.pod.labels())) {
            return Some(false);
        }
        let listed = term.namespaces.as_deref().unwrap_or_default();
        let is_listed = listed.contains(&other.pod.namespace().unwrap_or_default());
        match &term.namespace_selector {
            None if listed.is_empty() => Some(self.pod.namespace() == other.pod.namespace()),
            None => Some(is_listed),
            Some(selector) => (is_listed || *selector == LabelSelector::default()).then_some(true),
        }
    }

    fn shares_topology(self, term: &PodAffinityTerm, other: Placed) -> bool {
        let own = self.node.labels().get(&term.topology_key);
        own.is_some() && own == other.node.labels().get(&term.topology_key)
    }

    fn host_ports(self) -> impl Iterator<Item = (i32, Option<&'a str>, Option<&'a str>)> {
        let ports = self
            .spec
            .containers
            .iter()
            .flat_map(|container| &container.ports);
        ports.flatten().filter_map(|port| {
            Some((
                port.host_port?,
                port.protocol.as_deref(),
                port.host_ip.as_deref(),
            ))
        })
    }
}

fn matches_node(spec: &PodSpec, node: &core::Node) -> bool {
    let rules = spec.affinity.iter().flat_map(|rules| &rules.node_affinity);
    let mut required =
        rules.flat_map(|rules| &rules.required_during_scheduling_ignored_during_execution);
    let has_affinity = required.all(|affinity| selects_node(affinity, node));
    let mut selector = spec.node_selector.iter().flatten();
    has_affinity && selector.all(|(key, value)| node.labels().get(key) == Some(value))
}

pub fn selects_node(selector: &NodeSelector, node: &core::Node) -> bool {
    selector.node_selector_terms.iter().any(|term| {
        let mut labels = term.match_expressions.iter().flatten();
        // The only supported field is `metadata.name`.
        let mut fields = term.match_fields.iter().flatten();
        labels.all(|label| satisfies(label, node.labels().get(&label.key)))
            && fields.all(|field| satisfies(field, node.metadata.name.as_ref()))
    })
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
    spec.tolerations.iter().flatten().any(|toleration| {
        is_any_or(&toleration.key, &taint.key)
            && is_any_or(&toleration.effect, &taint.effect)
            && (text(&toleration.operator) == "Exists"
                || text(&toleration.value) == text(&taint.value))
    })
}

#[cfg(test)]
mod tests;
