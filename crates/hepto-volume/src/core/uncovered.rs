//! The data of applications that is not in local-path claims, so that no operation copies it.
//!
//! The checks, the prompts and the predictions all get it from [`of_pod`].

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use hepto_kube::pod_volumes::{host_path_name, is_node_agent};
use hepto_kube::storage::{Claim, ForeignVolume, Pod, Scheduler, Template};
use serde::{Deserialize, Serialize};

use super::view::View;

/// On a namespace: the host paths that every node has, or that may start empty.
const PORTABLE_PATHS: &str = "hepto-node/portable-paths";

/// A host path, external storage, or a claim with a foreign PersistentVolume.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Uncovered {
    /// The namespace.
    pub application: String,
    /// `NAMESPACE/CLAIM`, `NAMESPACE (hostPath PATH)` or `NAMESPACE (volume NAME)`.
    pub name: String,
    /// The only node that has the data, if there is one and it is known.
    pub node: Option<String>,
    /// Its host path, unless that is portable.
    pub path: Option<String>,
    /// It is mounted over the network.
    pub is_external: bool,
    /// The nodes that can mount it. `None` stands for all.
    pub allowed_nodes: Option<BTreeSet<String>>,
}

/// Returns the paths in the namespace's annotation.
pub fn portable_paths<'a>(view: &'a View, application: &str) -> Vec<&'a str> {
    let annotations = view.cluster.namespaces.get(application);
    let value = annotations.and_then(|annotations| annotations.get(PORTABLE_PATHS));
    let paths = value.into_iter().flat_map(|value| value.split([',', '\n']));
    paths
        .map(str::trim)
        .filter(|path| !path.is_empty())
        .collect()
}

/// `used_on` is the node of a pod that mounts it.
fn classify(
    view: &View,
    application: &str,
    name: String,
    volume: &ForeignVolume,
    used_on: Option<&str>,
) -> Uncovered {
    let portable = portable_paths(view, application);
    let is_portable = |path: &str| {
        portable
            .iter()
            .any(|parent| Path::new(path).starts_with(parent))
    };
    let path = volume.path.clone().filter(|path| !is_portable(path));
    let node = match &volume.nodes {
        Some(nodes) if nodes.len() == 1 => nodes.first().cloned(),
        _ if path.is_some() => used_on.map(str::to_owned),
        _ => None,
    };
    Uncovered {
        application: application.into(),
        name,
        is_external: volume.path.is_none() && node.is_none(),
        node,
        path,
        allowed_nodes: volume.nodes.clone(),
    }
}

/// Returns the selected claims that have a foreign PersistentVolume.
fn of_claims(
    view: &View,
    used_on: Option<&str>,
    is_selected: impl Fn(&Claim) -> bool,
) -> Vec<Uncovered> {
    let mut all = Vec::new();
    for (uid, volume) in &view.cluster.foreign_volumes {
        if let Some(claim) = view.cluster.claims.get(uid)
            && is_selected(claim)
            && !claim.is_ephemeral
        {
            let name = format!("{}/{}", claim.namespace, claim.name);
            all.push(classify(view, &claim.namespace, name, volume, used_on));
        }
    }
    all
}

/// Returns what a pod mounts.
pub fn of_pod(view: &View, application: &str, pod: &Pod) -> Vec<Uncovered> {
    let is_mounted =
        |claim: &Claim| claim.namespace == application && pod.claims.contains(&claim.name);
    // A pod that is not scheduled yet can only run beside its claims.
    let node = pod.node.as_deref().or_else(|| {
        let mut claims = view.claims.iter().filter(|(_, claim)| is_mounted(claim));
        claims.find_map(|(id, _)| view.attached_to(*id))
    });
    let mut all = of_claims(view, node, is_mounted);
    for path in &pod.volumes.host_paths {
        let volume = ForeignVolume {
            path: Some(path.clone()),
            ..ForeignVolume::default()
        };
        let name = host_path_name(application, path);
        all.push(classify(view, application, name, &volume, node));
    }
    for name in &pod.volumes.external {
        let name = format!("{application} (volume {name})");
        all.push(classify(
            view,
            application,
            name,
            &ForeignVolume::default(),
            node,
        ));
    }
    all
}

fn of_template(view: &View, scheduler: &Scheduler, template: &Template) -> Vec<Uncovered> {
    let claims = view
        .claims
        .values()
        .filter(|claim| claim.namespace == template.namespace);
    let mut all = Vec::new();
    for mut pod in template.pods(claims.map(|claim| claim.name.as_str())) {
        pod.node = scheduler.only_node(template);
        all.extend(of_pod(view, &template.namespace, &pod));
    }
    all
}

/// Returns what an application has, whether or not one of its `pods` mounts it now.
pub fn of_application(
    view: &View,
    application: &str,
    pods: &[Pod],
    scheduler: &Scheduler,
) -> Vec<Uncovered> {
    let mut all = of_claims(view, None, |claim| claim.namespace == application);
    for pod in pods {
        if !is_node_agent(application, pod.kind()) {
            all.extend(of_pod(view, application, pod));
        }
    }
    for template in scheduler.templates.iter() {
        if template.namespace == application && !is_node_agent(application, template.pod.kind()) {
            all.extend(of_template(view, scheduler, template));
        }
    }
    // Sort key: an entry with a node precedes the same one without, and replaces it.
    all.sort_by_cached_key(|data| (data.name.clone(), data.node.is_none(), data.node.clone()));
    all.dedup_by(|next, kept| {
        next.name == kept.name && (next.node.is_none() || next.node == kept.node)
    });
    all
}

/// Returns what exists on only one node, in all namespaces.
pub fn node_local(view: &View, scheduler: &Scheduler) -> Vec<Uncovered> {
    let mut by_namespace = BTreeMap::<&str, Vec<Pod>>::new();
    for (namespace, pod) in scheduler.namespaced_pods() {
        by_namespace.entry(namespace).or_default().push(pod);
    }
    let mut all = Vec::new();
    for namespace in view.cluster.namespaces.keys() {
        let pods = by_namespace.remove(namespace.as_str()).unwrap_or_default();
        all.extend(of_application(view, namespace, &pods, scheduler));
    }
    all.retain(|data| data.node.is_some());
    all
}
