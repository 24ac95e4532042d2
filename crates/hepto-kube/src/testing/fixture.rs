//! Runs the jobs of a node against the mock API server.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use hepto_base::name::NodeName;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use tempfile::TempDir;
use tokio::sync::watch;

use super::mock::{Cluster, Fault, status};
use crate::context::Context;
use crate::{Credentials, Home, K3sState, Kube, Master, MeshView, Role, Target};

const NAMES: [&str; 4] = ["mars", "venus", "ceres", "pluto"];
pub const THREE_MASTERS: &str = "mars venus ceres";

/// Returns the address of a node's API endpoint.
pub fn api(name: &str) -> SocketAddr {
    let index = NAMES.iter().position(|other| *other == name).unwrap();
    ([127, 0, 1, u8::try_from(index).unwrap() + 1], 6443).into()
}

pub fn name(text: &str) -> NodeName {
    text.parse().unwrap()
}

/// Parses a space-separated list.
pub fn names(text: &str) -> BTreeSet<NodeName> {
    text.split_whitespace().map(name).collect()
}

/// Each home is a space-separated list of names.
pub fn homes(lists: &[&str]) -> Vec<Home> {
    lists.iter().copied().map(names).collect()
}

pub fn object<K: DeserializeOwned>(json: Value) -> K {
    serde_json::from_value(json).unwrap()
}

/// Advances the simulated time.
pub async fn pass(seconds: u64) {
    tokio::time::sleep(Duration::from_secs(seconds)).await;
}

pub fn reject(code: u16) -> Fault {
    Fault::Respond(code, status(code))
}

/// Returns a cluster with a Ready Node for each of the space-separated names.
pub fn cluster(names: &str) -> Cluster {
    let cluster = Cluster::default();
    for name in names.split_whitespace() {
        let status = json!({
            "addresses": [{ "type": "InternalIP", "address": api(name).ip() }],
            "conditions": [{ "type": "Ready", "status": "True" }],
        });
        cluster.put(&format!("nodes/{name}"), json!({ "status": status }));
    }
    cluster
}

/// Returns a label of a Node, or `Null`.
pub fn label(cluster: &Cluster, node: &str, label: &str) -> Value {
    cluster.get(&format!("nodes/{node}"))["metadata"]["labels"][label].clone()
}

pub fn set_label(cluster: &Cluster, node: &str, label: &str, value: &str) {
    let labels = json!({ label: value });
    cluster.set(&format!("nodes/{node}"), "metadata.labels", labels);
}

pub fn set_zone(cluster: &Cluster, node: &str, zone: &str) {
    set_label(cluster, node, crate::node::ZONE, zone);
}

/// Sets the status of a Node's `Ready` condition.
pub fn set_ready(cluster: &Cluster, node: &str, status: &str) {
    let conditions = json!([{ "type": "Ready", "status": status }]);
    cluster.set(&format!("nodes/{node}"), "status.conditions", conditions);
}

pub struct TestNode {
    pub kube: Kube,
    pub context: Context,
    pub view: watch::Sender<MeshView>,
    pub directory: TempDir,
}

impl TestNode {
    /// Starts a node whose k3s is healthy, and that reaches all of the space-separated `masters`.
    pub fn start(cluster: &Cluster, name: &str, masters: &str) -> TestNode {
        let role = if masters.split(' ').any(|master| master == name) {
            Role::Master
        } else {
            Role::Agent
        };
        TestNode::start_as(role, cluster, name, masters)
    }

    /// Like [`TestNode::start`], in a new [`cluster`] of `nodes`.
    pub fn in_cluster(nodes: &str, name: &str, masters: &str) -> (Cluster, TestNode) {
        let cluster = cluster(nodes);
        (cluster.clone(), TestNode::start(&cluster, name, masters))
    }

    pub fn start_as(role: Role, cluster: &Cluster, name: &str, masters: &str) -> TestNode {
        let master = |name: &str| Master {
            name: self::name(name),
            api: Some(api(name)),
            is_live: true,
            is_serving: true,
        };
        let view = watch::Sender::new(MeshView {
            masters: masters.split(' ').map(master).collect(),
            ..MeshView::default()
        });
        let directory = tempfile::tempdir().unwrap();
        let target = target(role, name, &directory);
        let context = Context::new(target, view.borrow().clone(), Arc::new(cluster.clone()));
        let runtime = tokio::runtime::Handle::current();
        let kube = Kube::with_context(context.clone(), view.subscribe(), &runtime);
        kube.set_k3s_state(K3sState::Healthy);
        TestNode {
            kube,
            context,
            view,
            directory,
        }
    }

    pub fn set_homes(&self, lists: &[&str]) {
        self.view.send_modify(|view| view.homes = homes(lists));
    }

    pub fn set_removed(&self, nodes: &str) {
        self.view.send_modify(|view| view.removed = names(nodes));
    }

    pub fn set_live(&self, master: &str, is_live: bool) {
        self.view.send_modify(|view| {
            let mut masters = view.masters.iter_mut();
            masters
                .find(|other| other.name.as_str() == master)
                .unwrap()
                .is_live = is_live;
        });
    }

    pub fn is_leader(&self) -> bool {
        self.kube.report().is_leader
    }
}

pub fn target(role: Role, name: &str, directory: &TempDir) -> Target {
    Target {
        role,
        node: name.into(),
        directory: directory.path().into(),
        local_api: api(name),
        credentials: Credentials {
            ca_file: directory.path().join("ca.crt"),
            certificate: directory.path().join("client.crt"),
            key: directory.path().join("client.key"),
        },
    }
}
