//! Volumes whose data exists on one node only.
//!
//! There are two sources. The API server knows every kind of volume and the pods that use it, but
//! shows an agent only the volumes of its current pods. The directories of k3s's local-path
//! provisioner name their claims, also while k3s is stopped.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use k8s_openapi::api::core::v1::{
    NodeSelectorRequirement, NodeSelectorTerm, PersistentVolume, PersistentVolumeClaim, Pod,
};
use kube::api::ListParams;
use kube::{Api, Client, ResourceExt};

use crate::pod::{has_finished, on_node, qualified_name};
use crate::pod_volumes::{PodVolumes, host_path_name, is_node_agent};
use crate::{Error, Role};

/// Labels with this prefix select several nodes, even if their value is the name of one: a home's
/// zone is named after a node.
const TOPOLOGY_PREFIX: &str = "topology.kubernetes.io/";

/// Volumes by `namespace/claim`, or by their own name if they have no claim.
pub type Volumes = BTreeMap<String, Volume>;

/// One volume.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Volume {
    /// Its directory as the node sees it. `None` if a CSI driver manages it.
    pub path: Option<PathBuf>,
    /// The pods that use it, as `namespace/name`.
    pub pods: BTreeSet<String>,
    /// What happens to their replacements.
    pub kind: Kind,
}

/// What a volume means for a pod that leaves its node.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Kind {
    /// Its node affinity keeps the pod from starting elsewhere.
    #[default]
    Pinned,
    /// The pod may start elsewhere, without the data.
    HostPath,
    /// It is deleted with the pod.
    Ephemeral,
}

/// The pods that use each claim.
type Users = BTreeMap<String, BTreeSet<String>>;

/// See [`crate::blocking::volumes`].
pub(crate) async fn query(client: &Client, role: Role, node: &str) -> Result<Volumes, Error> {
    let params = ListParams::default().fields(&on_node(node));
    let pods: Vec<Pod> = Api::all(client.clone()).list(&params).await?.items;
    let users = pods_by_claim(&pods);
    let mut objects = Vec::new();
    match role {
        Role::Master => {
            objects = Api::all(client.clone())
                .list(&ListParams::default())
                .await?
                .items
        }
        Role::Agent => {
            for claim in users.keys() {
                objects.extend(bound_volume(client, claim).await?);
            }
        }
    }
    let mut volumes = local_volumes(&objects, node, &users);
    for pod in pods.iter().filter(|pod| !has_finished(pod)) {
        add_pod_volumes(&mut volumes, pod);
    }
    Ok(volumes)
}

fn add_pod_volumes(volumes: &mut Volumes, pod: &Pod) {
    let namespace = pod.namespace().unwrap_or_default();
    let owner = pod.owner_references().first();
    if is_node_agent(&namespace, owner.map_or("Pod", |owner| &owner.kind)) {
        return;
    }
    let mut add = |name: String, path: Option<PathBuf>, kind: Kind| {
        let volume = volumes.entry(name).or_default();
        volume.path = path;
        volume.kind = kind;
        volume.pods.insert(qualified_name(pod));
    };
    let own = pod.spec.as_ref().map(PodVolumes::of).unwrap_or_default();
    for path in own.host_paths {
        add(
            host_path_name(&namespace, &path),
            Some(path.into()),
            Kind::HostPath,
        );
    }
    for name in own.ephemeral {
        // The claim of a generic ephemeral volume has this name.
        add(
            format!("{}-{name}", qualified_name(pod)),
            None,
            Kind::Ephemeral,
        );
    }
}

/// The volumes that these directories of the local-path provisioner hold. It creates them in `root`,
/// and names them `VOLUME_NAMESPACE_CLAIM`.
pub fn from_directories(root: &Path, names: impl IntoIterator<Item = String>) -> Volumes {
    let volume = |directory: String| {
        let name = match directory.split('_').collect::<Vec<_>>()[..] {
            [_, namespace, claim] => format!("{namespace}/{claim}"),
            _ => directory.clone(),
        };
        let path = Some(root.join(directory));
        (
            name,
            Volume {
                path,
                ..Volume::default()
            },
        )
    };
    names.into_iter().map(volume).collect()
}

/// The `PersistentVolume` of a claim. A kubelet may get both objects, but may not list them.
async fn bound_volume(client: &Client, claim: &str) -> kube::Result<Option<PersistentVolume>> {
    let (namespace, name) = claim.split_once('/').unwrap_or_default();
    let claims = Api::<PersistentVolumeClaim>::namespaced(client.clone(), namespace);
    match claims
        .get_opt(name)
        .await?
        .and_then(|object| object.spec?.volume_name)
    {
        Some(name) => Api::all(client.clone()).get_opt(&name).await,
        None => Ok(None),
    }
}

fn pods_by_claim(pods: &[Pod]) -> Users {
    let mut users = Users::new();
    for pod in pods.iter().filter(|pod| !has_finished(pod)) {
        let namespace = pod.namespace().unwrap_or_default();
        let volumes = pod.spec.iter().flat_map(|spec| &spec.volumes).flatten();
        for source in volumes.filter_map(|volume| volume.persistent_volume_claim.as_ref()) {
            let claim = format!("{namespace}/{}", source.claim_name);
            users.entry(claim).or_default().insert(qualified_name(pod));
        }
    }
    users
}

fn local_volumes(objects: &[PersistentVolume], node: &str, users: &Users) -> Volumes {
    // An `Available` volume has never been claimed, and holds no data of the cluster.
    let has_data = |object: &&PersistentVolume| {
        object
            .status
            .as_ref()
            .and_then(|status| status.phase.as_deref())
            != Some("Available")
    };
    let volume = |object: &PersistentVolume| {
        let spec = object.spec.as_ref()?;
        let selector = spec
            .node_affinity
            .as_ref()
            .and_then(|affinity| affinity.required.as_ref());
        let claim = spec.claim_ref.as_ref();
        let claim = claim.and_then(|claim| claim.namespace.as_ref().zip(claim.name.as_ref()));
        let name = match claim {
            Some((namespace, name)) => format!("{namespace}/{name}"),
            None => object.name_any(),
        };
        let local = spec.local.as_ref().map(|source| &source.path);
        let host_path = spec.host_path.as_ref().map(|source| &source.path);
        let path = local.or(host_path).map(PathBuf::from);
        let pods = users.get(&name).cloned().unwrap_or_default();
        let kind = match selector {
            Some(selector) if selects_only(&selector.node_selector_terms, node) => Kind::Pinned,
            _ if path.is_some() && users.contains_key(&name) => Kind::HostPath,
            _ => return None,
        };
        Some((name, Volume { path, pods, kind }))
    };
    objects.iter().filter(has_data).filter_map(volume).collect()
}

/// Whether the node affinity of a `PersistentVolume` admits no other node. Provisioners use
/// different labels for the node's name, so the value decides.
fn selects_only(terms: &[NodeSelectorTerm], node: &str) -> bool {
    let names_node = |requirement: &NodeSelectorRequirement| {
        requirement.operator == "In"
            && matches!(requirement.values.as_deref(), Some([only]) if only == node)
            && !requirement.key.starts_with(TOPOLOGY_PREFIX)
    };
    // Terms are alternatives; the requirements of one term all apply.
    let selects_node = |term: &NodeSelectorTerm| {
        let lists = term.match_expressions.iter().chain(&term.match_fields);
        lists.flatten().any(names_node)
    };
    !terms.is_empty() && terms.iter().all(selects_node)
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, from_value, json};

    use super::*;

    const HOSTNAME: &str = "kubernetes.io/hostname";

    fn term(key: &str, values: &[&str]) -> Value {
        json!({ "matchExpressions": [{ "key": key, "operator": "In", "values": values }] })
    }

    fn volume(claim: &str, terms: &[Value]) -> Value {
        json!({
            "metadata": { "name": "pvc-1" },
            "spec": {
                "claimRef": { "namespace": "blog", "name": claim },
                "local": { "path": "/data" },
                "nodeAffinity": { "required": { "nodeSelectorTerms": terms } },
            },
            "status": { "phase": "Bound" },
        })
    }

    #[test]
    fn only_volumes_without_another_node_are_local() {
        let by_field = json!({ "matchFields": [{ "key": "metadata.name", "operator": "In", "values": ["venus"] }] });
        let mut unclaimed = volume("unclaimed", &[term(HOSTNAME, &["venus"])]);
        unclaimed["status"]["phase"] = "Available".into();
        let objects = [
            volume("hostname", &[term(HOSTNAME, &["venus"])]),
            volume("field", &[by_field]),
            volume("csi", &[term("openebs.io/nodename", &["venus"])]),
            volume("elsewhere", &[term(HOSTNAME, &["mars"])]),
            volume("two-values", &[term(HOSTNAME, &["venus", "mars"])]),
            volume(
                "two-terms",
                &[term(HOSTNAME, &["venus"]), term(HOSTNAME, &["mars"])],
            ),
            volume("zone", &[term("topology.kubernetes.io/zone", &["venus"])]),
            json!({ "metadata": { "name": "nfs" }, "spec": { "nfs": {} } }),
            unclaimed,
        ];
        let objects = objects.map(|object| from_value(object).unwrap());
        let volumes = local_volumes(&objects, "venus", &BTreeMap::new());
        let names: Vec<&String> = volumes.keys().collect();
        assert_eq!(names, ["blog/csi", "blog/field", "blog/hostname"]);
    }

    #[test]
    fn volume_lists_its_path_and_unfinished_pods() {
        let pod = |name: &str, phase: &str| {
            json!({
                "metadata": { "namespace": "blog", "name": name },
                "spec": { "volumes": [{ "emptyDir": {} }, { "persistentVolumeClaim": { "claimName": "data" } }] },
                "status": { "phase": phase },
            })
        };
        let pods = [pod("db-0", "Running"), pod("backup", "Succeeded")];
        let users = pods_by_claim(&pods.map(|pod| from_value(pod).unwrap()));
        let objects = [from_value(volume("data", &[term(HOSTNAME, &["venus"])])).unwrap()];
        let expected = Volume {
            path: Some("/data".into()),
            pods: ["blog/db-0".to_owned()].into(),
            kind: Kind::Pinned,
        };
        assert_eq!(
            local_volumes(&objects, "venus", &users)["blog/data"],
            expected
        );
    }

    #[test]
    fn host_paths_and_ephemeral_volumes_are_listed_with_their_kinds() {
        let pod = json!({
            "metadata": { "namespace": "blog", "name": "web" },
            "spec": { "volumes": [
                { "name": "tmp", "emptyDir": {} },
                { "hostPath": { "path": "/mnt/photos" } },
                { "hostPath": { "path": "/etc/localtime" } },
                { "persistentVolumeClaim": { "claimName": "data" } },
            ] },
        });
        let pods = [from_value(pod).unwrap()];
        let objects = [from_value(volume("data", &[term(HOSTNAME, &["venus", "mars"])])).unwrap()];
        let mut volumes = local_volumes(&objects, "venus", &pods_by_claim(&pods));
        add_pod_volumes(&mut volumes, &pods[0]);
        assert_eq!(volumes["blog (hostPath /mnt/photos)"].kind, Kind::HostPath);
        assert_eq!(volumes["blog/data"].kind, Kind::HostPath);
        assert_eq!(volumes["blog/web-tmp"].kind, Kind::Ephemeral);
        assert_eq!(volumes.len(), 3);
    }

    #[test]
    fn directory_names_its_claim() {
        let volumes = from_directories(
            Path::new("/volumes"),
            ["pvc-1a_blog_data-db-0", "copied-by-hand"].map(String::from),
        );
        let names: Vec<&String> = volumes.keys().collect();
        assert_eq!(names, ["blog/data-db-0", "copied-by-hand"]);
    }
}
