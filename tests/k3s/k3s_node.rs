//! Configures a node with the stand-in, and reads its files and state. `tests/mixed` includes this.

use std::fs;
use std::path::PathBuf;
use std::process::Command;

use hepto_tests::{Lab, Node, NodeSpec, Outcome, stand_in};

use crate::PROGRAM;

pub const ZONE: &str = "topology.kubernetes.io/zone";

/// Configures a node to run the stand-in as k3s.
pub fn with_k3s(spec: NodeSpec) -> NodeSpec {
    spec.with_k3s(&stand_in(PROGRAM))
}

/// Returns the host path of an entry in the node's directory.
pub fn node_path(node: &Node, name: &str) -> PathBuf {
    node.spec.storage.join(node.name()).join(name)
}

/// Returns the path of a stand-in file in k3s's data directory.
pub fn stand_in_file(node: &Node, name: &str) -> PathBuf {
    node_path(node, "rancher").join(format!("stand-in.{name}"))
}

/// Reads k3s's log.
pub fn k3s_log(node: &Node) -> String {
    fs::read_to_string(node_path(node, "log").join("k3s.log")).unwrap_or_default()
}

/// Returns the nodes that `kubectl get nodes` lists as Ready.
pub fn ready_nodes(server: &Node) -> Vec<String> {
    let text = server.kubectl(&["get", "nodes"]).unwrap_or_default();
    let lines = text.lines().filter(|line| line.contains(" Ready "));
    lines
        .filter_map(|line| line.split(' ').next())
        .map(str::to_owned)
        .collect()
}

/// Generates an operator key. Returns its path and the recipient line for the master's config.
pub fn generate_operator_key(lab: &Lab, name: &str) -> (PathBuf, String) {
    let path = lab.directory.join(name);
    let generate = ["keys", "generate", "operator", "--out"];
    let recipient = Outcome::of(Command::new(PROGRAM).args(generate).arg(&path)).success();
    (path, recipient.trim().to_owned())
}
