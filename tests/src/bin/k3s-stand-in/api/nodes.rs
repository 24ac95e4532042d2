//! The stored record of each node, and the Node object that is built from it.

use std::collections::BTreeMap;
use std::time::{Duration, UNIX_EPOCH};

use hepto_base::Timestamp;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::route::Route;
use super::{Api, lock, next_version};
use crate::etcd::Etcd;
use crate::http::Request;

/// Time without a heartbeat after which a node is no longer Ready.
const NODE_GRACE: Duration = Duration::from_secs(10);
/// With this annotation, an administrator removes an etcd member, or lets it rejoin.
const REMOVE_ANNOTATION: &str = "etcd.k3s.cattle.io/remove";

/// The records by node name. A deleted node keeps an empty one, so that the deletion is replicated.
pub type Nodes = BTreeMap<String, Node>;

/// A node's record. The datastores in `tests/released` contain these fields.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Node {
    /// Contents of `/etc/rancher/node/password` at the first join. Later joins must match it.
    pub password: String,
    pub addresses: Vec<String>,
    pub kubelet_version: String,
    pub registered: bool,
    /// Time of the registration, in Unix microseconds. It is also the UID.
    pub created: u64,
    #[serde(rename = "heard")]
    pub last_heartbeat: Timestamp,
    /// Increases with every change except a heartbeat.
    pub version: u64,
    pub labels: BTreeMap<String, String>,
    annotations: BTreeMap<String, String>,
    unschedulable: bool,
    /// The field manager that last changed `unschedulable`.
    cordon_manager: String,
}

/// Keeps the newer version of each record, and the later heartbeat.
pub fn merge(ours: &mut Nodes, theirs: Nodes) {
    for (name, theirs) in theirs {
        let node = ours.entry(name).or_insert_with(|| theirs.clone());
        let last_heartbeat = node.last_heartbeat.max(theirs.last_heartbeat);
        if theirs.version > node.version {
            *node = theirs;
        }
        node.last_heartbeat = last_heartbeat;
    }
}

impl Api {
    pub(super) fn node_objects(&self) -> Vec<Value> {
        let nodes = lock(&self.nodes);
        let registered = nodes.iter().filter(|(_, node)| node.registered);
        let objects = registered.map(|(name, node)| object(name, node, self.etcd()));
        objects.collect()
    }

    /// Patches labels, annotations and `spec.unschedulable`. A heartbeat in the status is logged.
    pub(super) fn patch_node(
        &self,
        request: &Request,
        route: &Route,
        patch: &Value,
    ) -> anyhow::Result<()> {
        let name = &route.name;
        let metadata = &patch["metadata"];
        if route.subresource == "status" {
            if patch["status"]["conditions"][0]["lastHeartbeatTime"].is_string() {
                eprintln!("{name} has a new heartbeat");
            }
            return Ok(());
        }
        if let Some(etcd) = self.etcd()
            && let Some(remove) = metadata["annotations"].get(REMOVE_ANNOTATION)
        {
            etcd.set_removed(name, remove == "true")?;
            if !remove.is_null() {
                return Ok(());
            }
        }
        let mut nodes = lock(&self.nodes);
        let node = nodes.entry(name.clone()).or_default();
        for (map, changes) in [
            (&mut node.labels, &metadata["labels"]),
            (&mut node.annotations, &metadata["annotations"]),
        ] {
            for (key, value) in changes.as_object().into_iter().flatten() {
                match value.as_str() {
                    Some(value) => map.insert(key.clone(), value.to_owned()),
                    None => map.remove(key),
                };
            }
        }
        // A patch that does not change the field does not take ownership of it.
        if let Some(value) = patch["spec"].get("unschedulable")
            && node.unschedulable != (value == true)
        {
            node.unschedulable = value == true;
            let manager = request.query.get("fieldManager");
            node.cordon_manager = manager.map_or("unknown", String::as_str).to_owned();
        }
        node.version = next_version(node.version);
        Ok(())
    }

    /// Removes a node and its password.
    pub(super) fn remove_node(&self, name: &str) {
        if let Some(node) = lock(&self.nodes).get_mut(name) {
            *node = Node {
                version: next_version(node.version),
                ..Node::default()
            };
        }
    }
}

fn object(name: &str, node: &Node, etcd: Option<&Etcd>) -> Value {
    let is_ready = Timestamp::now().duration_since(node.last_heartbeat) <= NODE_GRACE;
    let ready = if is_ready { "True" } else { "Unknown" };
    let mut conditions = vec![json!({ "type": "Ready", "status": ready })];
    let created = UNIX_EPOCH + Duration::from_micros(node.created);
    let mut metadata = json!({
        "name": name, "uid": format!("{name}-{}", node.created),
        "creationTimestamp": humantime::format_rfc3339_seconds(created).to_string(),
        "labels": node.labels, "annotations": node.annotations,
    });
    // A test assigns another range by writing this file.
    let assigned = format!("{}/stand-in.pod-cidr-{name}", crate::unpacked::DATA);
    let cidr = std::fs::read_to_string(assigned).unwrap_or_else(|_| "10.42.0.0/24".into());
    let mut spec = json!({ "podCIDR": cidr, "podCIDRs": [cidr] });
    if node.unschedulable {
        spec["unschedulable"] = true.into();
        metadata["managedFields"] = json!([
            { "manager": node.cordon_manager, "fieldsV1": { "f:spec": { "f:unschedulable": {} } } },
        ]);
    }
    if let Some(removed) = etcd.and_then(|etcd| etcd.removed(name)) {
        metadata["labels"]["node-role.kubernetes.io/etcd"] = "true".into();
        metadata["annotations"]["etcd.k3s.cattle.io/removed-node-name"] = removed.into();
    }
    if let Some((member, is_voter)) = etcd.and_then(|etcd| etcd.member(name)) {
        metadata["labels"]["node-role.kubernetes.io/etcd"] = "true".into();
        metadata["annotations"]["etcd.k3s.cattle.io/node-name"] = member.into();
        let is_healthy = is_voter && is_ready;
        let status = if is_healthy { "True" } else { "False" };
        conditions.push(json!({ "type": "EtcdIsVoter", "status": status }));
    }
    let address = |address| json!({ "type": "InternalIP", "address": address });
    let addresses: Value = node.addresses.iter().map(address).collect();
    json!({
        "metadata": metadata, "spec": spec,
        "status": {
            "addresses": addresses, "conditions": conditions,
            "nodeInfo": { "kubeletVersion": node.kubelet_version },
        },
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn heartbeat_on_another_server_does_not_undo_a_patch() {
        let nodes = |version, last_heartbeat, unschedulable| {
            let node = Node {
                last_heartbeat: Timestamp(last_heartbeat),
                version,
                unschedulable,
                ..Node::default()
            };
            Nodes::from([("mars".to_owned(), node)])
        };
        let patched = nodes(2, 10, true);
        let renewed = nodes(1, 11, false);
        for (mut ours, theirs) in [(patched.clone(), renewed.clone()), (renewed, patched)] {
            merge(&mut ours, theirs);
            assert!(ours["mars"].unschedulable && ours["mars"].last_heartbeat == Timestamp(11));
        }
    }
}
