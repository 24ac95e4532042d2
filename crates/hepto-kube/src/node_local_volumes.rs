//! Persistent volumes whose data exists on one node only.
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
}

/// The pods that use each claim.
type Users = BTreeMap<String, BTreeSet<String>>;

/// See [`crate::blocking::volumes`].
pub(crate) async fn query(client: &Client, role: Role, node: &str) -> Result<Volumes, Error> {
    let params = ListParams::default().fields(&on_node(node));
    let users = pods_by_claim(&Api::all(client.clone()).list(&params).await?.items);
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
    Ok(local_volumes(&objects, node, &users))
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
        let pods = BTreeSet::new();
        (name, Volume { path, pods })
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
        .and_then(|it| it.spec?.volume_name)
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
        for source in volumes.filter_map(|it| it.persistent_volume_claim.as_ref()) {
            let claim = format!("{namespace}/{}", source.claim_name);
            users.entry(claim).or_default().insert(qualified_name(pod));
        }
    }
    users
}

fn local_volumes(objects: &[PersistentVolume], node: &str, users: &Users) -> Volumes {
    // An `Available` volume has never been claimed, and holds no data of the cluster.
    let has_data = |object: &&PersistentVolume| {
        object.status.as_ref().and_then(|it| it.phase.as_deref()) != Some("Available")
    };
    let volume = |object: &PersistentVolume| {
        let spec = object.spec.as_ref()?;
        let terms = &spec
            .node_affinity
            .as_ref()?
            .required
            .as_ref()?
            .node_selector_terms;
        let claim = spec.claim_ref.as_ref();
        let claim = claim.and_then(|it| it.namespace.as_ref().zip(it.name.as_ref()));
        let name = match claim {
            Some((namespace, name)) => format!("{namespace}/{name}"),
            None => object.name_any(),
        };
        let local = spec.local.as_ref().map(|source| &source.path);
        let host_path = spec.host_path.as_ref().map(|source| &source.path);
        let path = local.or(host_path).map(PathBuf::from);
        let pods = users.get(&name).cloned().unwrap_or_default();
        selects_only(terms, node).then_some((name, Volume { path, pods }))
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
        let objects = objects.map(|it| from_value(it).unwrap());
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
        let users = pods_by_claim(&pods.map(|it| from_value(it).unwrap()));
        let objects = [from_value(volume("data", &[term(HOSTNAME, &["venus"])])).unwrap()];
        let expected = Volume {
            path: Some("/data".into()),
            pods: ["blog/db-0".to_owned()].into(),
        };
        assert_eq!(
            local_volumes(&objects, "venus", &users)["blog/data"],
            expected
        );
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
