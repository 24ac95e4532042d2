//! The pods of a namespace: their workloads, claims and readiness.

use std::collections::{BTreeMap, BTreeSet};

use hepto_base::Timestamp;
use k8s_openapi::api::core::v1::{self as core, ContainerStatus, PodCondition};
use kube::api::ObjectMeta;
use kube::{Api, Client, ResourceExt};
use serde::Deserialize;

use crate::Error;
use crate::Ready;
use crate::cache::Objects;
use crate::client::delete_params;
use crate::error::{CONFLICT, NOT_FOUND, tolerate};
use crate::pod::has_finished;
use crate::pod_volumes::PodVolumes;

/// The kinds whose objects are read, for their replicas and templates.
pub const SCALED_KINDS: [&str; 3] = ["Deployment", "ReplicaSet", "StatefulSet"];
/// The kubelet's reasons for a container that cannot be created.
const BLOCKING_REASONS: [&str; 6] = [
    "CreateContainerConfigError",
    "CreateContainerError",
    "ErrImageNeverPull",
    "ErrImagePull",
    "ImagePullBackOff",
    "InvalidImageName",
];
const MAX_REASON_CHARS: usize = 400;

/// What runs in a namespace.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Workloads {
    /// The pods that have not finished.
    pub pods: Vec<Pod>,
    /// The pods that have finished and are being deleted. Each blocks its name until it is gone.
    pub awaiting_removal: Vec<Pod>,
    /// The desired replicas, by [`Pod::workload`].
    pub replicas: BTreeMap<String, usize>,
}

/// A pod of a namespace.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Pod {
    /// Its name. Empty for the future pod of a template.
    pub name: String,
    /// Its UID.
    pub uid: String,
    /// `KIND/NAME` of its Deployment or other controller, or else of the pod itself.
    pub workload: String,
    /// `None` until it is scheduled.
    pub node: Option<String>,
    /// The `nodeName` in its controller's template. Its replacements bypass the scheduler.
    pub pinned_to: Option<String>,
    /// The names of its claims.
    pub claims: BTreeSet<String>,
    /// Its other volumes.
    pub volumes: PodVolumes,
    /// The colocation policies keep it on one node with the rest of its application.
    pub is_colocated: bool,
    /// It references the ConfigMap that has the ID of the last rewind.
    pub reads_rewind_id: bool,
    /// It is being deleted.
    pub is_terminating: bool,
    /// One of its containers has run.
    pub has_started: bool,
    /// Whether it is Ready.
    pub readiness: Readiness,
    /// Why it is not Ready.
    pub reason: String,
    /// When it was created or its Ready condition last changed.
    pub changed_at: Timestamp,
}

/// Whether a pod is Ready. Sort order: best first.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Readiness {
    /// Its Ready condition is true.
    Ready,
    /// Nothing has failed so far.
    #[default]
    Starting,
    /// A container has exited, and is restarted.
    Crashing,
    /// It is unschedulable, or a container cannot be created.
    Blocked,
}

impl Workloads {
    /// Returns how many pods a workload should have. `None` if its kind does not tell.
    pub fn desired(&self, workload: &str) -> Option<usize> {
        match workload.split_once('/')?.0 {
            "Pod" => Some(self.pods_of(workload).count()),
            kind if SCALED_KINDS.contains(&kind) => {
                Some(self.replicas.get(workload).copied().unwrap_or(0))
            }
            _ => None,
        }
    }

    /// Returns the pods of a workload that are not terminating.
    pub fn pods_of(&self, workload: &str) -> impl Iterator<Item = &Pod> + Clone {
        let pods = self.pods.iter();
        pods.filter(move |pod| pod.workload == workload && !pod.is_terminating)
    }
}

impl Pod {
    /// Returns the kind of its workload, which is `Pod` if it has no controller.
    pub fn kind(&self) -> &str {
        self.workload.split('/').next().unwrap_or_default()
    }

    /// Returns whether it is Ready and not terminating.
    pub fn is_ready(&self) -> bool {
        self.readiness == Readiness::Ready && !self.is_terminating
    }
}

/// The controllers in a namespace, by `KIND/NAME`.
pub type Owners = BTreeMap<String, Owner>;

/// An object of one of the [`SCALED_KINDS`].
#[derive(Default, Deserialize)]
#[serde(default)]
pub struct Owner {
    metadata: ObjectMeta,
    spec: OwnerSpec,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct OwnerSpec {
    replicas: Option<usize>,
    template: OwnerTemplate,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct OwnerTemplate {
    spec: TemplateSpec,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase")]
struct TemplateSpec {
    node_name: Option<String>,
}

pub fn add_owners(owners: &mut Owners, kind: &str, objects: &Objects) -> Result<(), Error> {
    for object in objects.iter() {
        owners.insert(format!("{kind}/{}", object.version.name), object.parse()?);
    }
    Ok(())
}

/// Returns whether a pod or an owner has a controller of this kind that is not among `owners`.
pub fn lacks_owner(pods: &[core::Pod], owners: &Owners, kind: &str) -> bool {
    let dependents = pods.iter().map(|pod| &pod.metadata);
    let dependents = dependents.chain(owners.values().map(|owner| &owner.metadata));
    let mut controllers = dependents.filter_map(controller_of);
    controllers.any(|name| name.split('/').next() == Some(kind) && !owners.contains_key(&name))
}

pub fn workloads(objects: &[core::Pod], owners: Owners) -> Workloads {
    let pods = objects.iter().filter(|pod| !has_finished(pod));
    let pods = pods.filter_map(|pod| parse(pod, &owners)).collect();
    let finished = objects.iter().filter(|pod| has_finished(pod));
    let finished = finished.filter_map(|pod| parse(pod, &owners));
    let awaiting_removal = finished.filter(|pod| pod.is_terminating).collect();
    let replicas = owners
        .into_iter()
        .map(|(name, owner)| (name, owner.spec.replicas.unwrap_or(1)));
    Workloads {
        pods,
        awaiting_removal,
        replicas: replicas.collect(),
    }
}

fn controller_of(metadata: &ObjectMeta) -> Option<String> {
    let mut owners = metadata.owner_references.iter().flatten();
    let owner = owners.find(|owner| owner.controller == Some(true))?;
    Some(format!("{}/{}", owner.kind, owner.name))
}

pub fn parse(object: &core::Pod, owners: &Owners) -> Option<Pod> {
    let spec = object.spec.as_ref()?;
    let name = object.name_any();
    let sources = spec.volumes.iter().flatten();
    let claims = sources.filter_map(|volume| match &volume.persistent_volume_claim {
        Some(source) => Some(source.claim_name.clone()),
        None => (volume.ephemeral.as_ref()).map(|_| format!("{name}-{}", volume.name)),
    });
    let controller = controller_of(&object.metadata).unwrap_or_else(|| format!("Pod/{name}"));
    let owner = owners.get(&controller);
    let deployment = owner.and_then(|owner| controller_of(&owner.metadata));
    let deployment = deployment.filter(|name| name.starts_with("Deployment/"));
    let pinned_to = owner.and_then(|owner| owner.spec.template.spec.node_name.as_deref());
    let phase = object
        .status
        .as_ref()
        .and_then(|status| status.phase.as_deref());
    let has_run = containers(object).any(|container| container.container_id.is_some());
    let changed_at =
        condition(object, "Ready").and_then(|ready| ready.last_transition_time.clone());
    let changed_at = changed_at.or(object.creation_timestamp());
    let (readiness, reason) = readiness(object);
    // Containers and nodes write parts of it, and it reaches terminals.
    let reason = reason.replace(char::is_control, " ");
    Some(Pod {
        uid: object.uid().unwrap_or_default(),
        workload: deployment.unwrap_or(controller),
        node: spec.node_name.clone().filter(|name| !name.is_empty()),
        pinned_to: pinned_to.map(str::to_owned),
        claims: claims.collect(),
        volumes: PodVolumes::of(spec),
        is_colocated: object.labels().contains_key("hepto-node/colocated"),
        reads_rewind_id: super::rewind::is_read_by(spec),
        is_terminating: object.metadata.deletion_timestamp.is_some(),
        has_started: has_run || phase == Some("Running"),
        readiness,
        reason: reason.chars().take(MAX_REASON_CHARS).collect(),
        changed_at: changed_at.map_or(Timestamp::EPOCH, |time| {
            Timestamp(time.0.as_second().try_into().unwrap_or(0))
        }),
        name,
    })
}

fn condition<'a>(pod: &'a core::Pod, kind: &str) -> Option<&'a PodCondition> {
    let mut conditions = pod.status.as_ref()?.conditions.iter().flatten();
    conditions.find(|condition| condition.type_ == kind)
}

fn containers(pod: &core::Pod) -> impl Iterator<Item = &ContainerStatus> {
    let lists = pod.status.iter();
    let lists =
        lists.flat_map(|status| [&status.init_container_statuses, &status.container_statuses]);
    lists.flatten().flatten()
}

fn readiness(pod: &core::Pod) -> (Readiness, String) {
    if pod.is_ready() {
        return (Readiness::Ready, String::new());
    }
    if let Some(scheduled) = condition(pod, "PodScheduled")
        && scheduled.status == "False"
    {
        let message = scheduled.message.as_deref().unwrap_or_default();
        let cause = message.split(". ").next().unwrap_or_default();
        return (Readiness::Blocked, format!("unschedulable: {cause}"));
    }
    let unready = containers(pod).filter(|container| !container.ready);
    let worst = unready.filter_map(container_readiness).max();
    worst.unwrap_or_else(|| {
        (
            Readiness::Starting,
            "its containers have not started".into(),
        )
    })
}

fn container_readiness(container: &ContainerStatus) -> Option<(Readiness, String)> {
    let name = &container.name;
    let state = container.state.as_ref()?;
    if state.running.is_some() {
        let reason = format!("the container {name} runs, but is not ready");
        return Some((Readiness::Starting, reason));
    }
    if let Some(waiting) = &state.waiting
        && let Some(reason) = waiting.reason.as_deref()
        && BLOCKING_REASONS.contains(&reason)
    {
        let message = waiting.message.as_deref().unwrap_or_default();
        return Some((Readiness::Blocked, format!("{reason}: {message}")));
    }
    let mut states = std::iter::once(state).chain(&container.last_state);
    let code = states
        .find_map(|state| state.terminated.as_ref())?
        .exit_code;
    let reason = format!("the container {name} has exited with code {code}");
    Some((Readiness::Crashing, reason))
}

pub async fn delete(client: Client, namespace: String, pod: Pod, force: bool) -> Result<(), Error> {
    let mut params = delete_params(Some(pod.uid));
    params.grace_period_seconds = force.then_some(0);
    let api = Api::<core::Pod>::namespaced(client, &namespace);
    tolerate(&[NOT_FOUND, CONFLICT], api.delete(&pod.name, &params).await).map(drop)
}
