//! Turns the Node of a master that has left etcd into that of an agent.
//!
//! k3s keeps its labels, and Kubernetes checks a pod's node selector only when it schedules the pod.
//! So pods that are confined to the masters would stay, with their credentials. An annotation
//! records the unfinished work, so that another leader continues it.

mod placement;

use hepto_base::Timestamp;
use hepto_diagnostic::{Diagnostic, diagnostic};
use k8s_openapi::api::core::v1::{Node, Pod};
use kube::api::{ListParams, Patch, PatchParams};
use kube::{Api, Resource, ResourceExt};
use serde_json::{Map, Value, json};

use self::placement::{Disposition, ROLE_LABELS};
use crate::Error;
use crate::context::{Change, Context};
use crate::error::{CONFLICT, NOT_FOUND, TOO_MANY_REQUESTS, tolerate};
use crate::node::{ETCD_LABEL, NodeExt};
use crate::pod::{evict_params, on_node, qualified_name};
use crate::reconciler::{Outcome, Reconciler, Requeue};
use crate::state::{Nodes, State};

/// Holds the Unix time at which the node lost its labels, until its pods have followed.
const DEMOTED_ANNOTATION: &str = "hepto-node/demoted-at";
/// What k3s adds to a server's Node.
const SERVER_ANNOTATIONS: [&str; 7] = [
    "etcd.k3s.cattle.io/node-name",
    "etcd.k3s.cattle.io/node-address",
    "etcd.k3s.cattle.io/remove",
    "etcd.k3s.cattle.io/removed-node-name",
    "etcd.k3s.cattle.io/local-snapshots-timestamp",
    "etcd.k3s.cattle.io/s3-snapshots-timestamp",
    "k3s.io/encryption-config-hash",
];
/// k3s updates this condition only while the Node has [`ETCD_LABEL`].
const VOTER_CONDITION: &str = "EtcdIsVoter";

/// Why a former master is not an ordinary agent yet.
#[derive(Debug, thiserror::Error)]
pub enum Failure {
    #[error(transparent)]
    Request(#[from] Error),
    #[error("these pods cannot leave {node}: {pods}")]
    Pods { node: String, pods: String },
}

/// Removes the labels of former masters, and evicts the pods that those have attracted.
#[derive(Default)]
pub struct FormerMasters;

impl Reconciler for FormerMasters {
    const NAME: &'static str = "former-masters";
    type Input = Nodes;
    type Error = Failure;

    fn is_active(state: &State) -> bool {
        state.is_leading()
    }

    fn input(state: &State) -> Nodes {
        let Some(members) = &state.etcd_members else {
            return Nodes::new();
        };
        let is_master = |node: &Node| {
            let mut masters = state.view.masters.iter();
            members.contains(node.name()) || masters.any(|master| *master.name == *node.name())
        };
        let nodes = state.cached_nodes().iter().filter(|node| {
            let is_marked = node.labels().contains_key(ETCD_LABEL)
                || node.annotations().contains_key(DEMOTED_ANNOTATION);
            is_marked && !is_master(node)
        });
        nodes.cloned().collect()
    }

    async fn reconcile(&mut self, context: &Context, nodes: &Nodes) -> Outcome<Failure> {
        let mut result = Ok(Requeue::Never);
        for node in nodes {
            // One node whose pods cannot leave must not block the others.
            if let Err(failure) = advance(context, node).await {
                result = Err(failure);
            }
        }
        result
    }

    fn diagnostic(failure: &Failure) -> Option<Diagnostic> {
        match failure {
            Failure::Pods { node, pods } => Some(diagnostic!(W_MASTERS_PODS, node, pods)),
            // An outage of the API server has its own warning.
            Failure::Request(_) => None,
        }
    }
}

/// Returns the patch that removes the master role from a Node, and has its pods checked.
pub fn demotion_patch() -> Value {
    let labels = ROLE_LABELS.map(|label| (label.to_owned(), Value::Null));
    let labels: Map<_, _> = labels.into_iter().collect();
    let mut annotations = json!({ DEMOTED_ANNOTATION: Timestamp::now().0.to_string() });
    for name in SERVER_ANNOTATIONS {
        annotations[name] = Value::Null;
    }
    json!({ "metadata": { "labels": labels, "annotations": annotations } })
}

/// Performs the next step. Its change of the Node causes another run.
async fn advance(context: &Context, node: &Node) -> Result<(), Failure> {
    let patch = if node.labels().contains_key(ETCD_LABEL) {
        let change = Change::normal("MasterDemoted", "removed the labels of a former master");
        context.record(node.object_ref(&()), change).await;
        demotion_patch()
    } else {
        remove_voter_condition(context, node).await?;
        evict_pods(context, node).await?;
        json!({ "metadata": { "annotations": { DEMOTED_ANNOTATION: null } } })
    };
    tolerate(&[NOT_FOUND], context.patch_node(node.name(), &patch).await)?;
    Ok(())
}

fn has_voter_condition(node: &Node) -> bool {
    let conditions = node.status.iter().flat_map(|status| &status.conditions);
    let mut conditions = conditions.flatten();
    conditions.any(|condition| condition.type_ == VOTER_CONDITION)
}

async fn remove_voter_condition(context: &Context, node: &Node) -> Result<(), Error> {
    if has_voter_condition(node) {
        let removal = json!({ "type": VOTER_CONDITION, "$patch": "delete" });
        let patch = Patch::Strategic(json!({ "status": { "conditions": [removal] } }));
        let nodes = context.nodes();
        let params = PatchParams::default();
        nodes.patch_status(node.name(), &params, &patch).await?;
    }
    Ok(())
}

async fn evict_pods(context: &Context, node: &Node) -> Result<(), Failure> {
    let demoted_at = node.annotations().get(DEMOTED_ANNOTATION);
    let demoted_at = demoted_at.and_then(|text| text.parse().ok());
    let params = ListParams::default().fields(&on_node(node.name()));
    let pods = Api::<Pod>::all(context.client.clone()).list(&params).await;
    let mut remaining = Vec::new();
    for pod in pods.map_err(Error::from)? {
        let has_left = match placement::disposition(&pod, demoted_at.unwrap_or(i64::MAX)) {
            Disposition::Unaffected => true,
            Disposition::Evict => evict(context, &pod).await?,
            Disposition::Stuck => false,
        };
        if !has_left {
            remaining.push(qualified_name(&pod));
        }
    }
    if remaining.is_empty() {
        return Ok(());
    }
    Err(Failure::Pods {
        node: node.name().to_owned(),
        pods: remaining.join(", "),
    })
}

/// Returns `false` if a PodDisruptionBudget forbids it.
async fn evict(context: &Context, pod: &Pod) -> Result<bool, Error> {
    let namespace = pod.namespace().unwrap_or_default();
    let api = Api::<Pod>::namespaced(context.client.clone(), &namespace);
    let evicted = api.evict(&pod.name_any(), &evict_params(pod.uid())).await;
    match tolerate(&[NOT_FOUND, CONFLICT], evicted) {
        Ok(_) => {
            let change = Change::normal("MasterDemoted", "evicted from a former master");
            context.record(pod.object_ref(&()), change).await;
            Ok(true)
        }
        Err(error) if error.status() == Some(TOO_MANY_REQUESTS) => Ok(false),
        Err(error) => Err(error),
    }
}
