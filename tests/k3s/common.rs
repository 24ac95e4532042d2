//! The helpers that `tests/mixed` includes too, for the fixtures of the volume tests.

use std::fs;
use std::path::PathBuf;
use std::process::Command;

use hepto_tests::{Lab, Node, NodeSpec, stand_in};
use serde_json::Value;

use crate::PROGRAM;

pub const ZONE: &str = "topology.kubernetes.io/zone";

/// Configures a node to run the stand-in as k3s.
pub fn with_k3s(spec: NodeSpec) -> NodeSpec {
    let binary = format!("binary = {:?}", stand_in(PROGRAM));
    spec.without("k3s").with("k3s", &binary)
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

/// Returns the `k3s` object of `status --json`.
pub fn k3s(node: &Node) -> Result<Value, String> {
    Ok(node.status()?["k3s"].clone())
}

/// Returns the nodes that `kubectl get nodes` lists as Ready.
pub fn ready_nodes(server: &Node) -> Vec<String> {
    let output = server.cli(&["kubectl", "get", "nodes"]);
    let text = String::from_utf8_lossy(&output.stdout).into_owned();
    let lines = text.lines().filter(|line| line.contains(" Ready "));
    lines
        .filter_map(|line| line.split(' ').next())
        .map(str::to_owned)
        .collect()
}

/// Generates an operator key. Returns its path and the recipient line for the master's config.
pub fn generate_operator_key(lab: &Lab, name: &str) -> (PathBuf, String) {
    let path = lab.directory.join(name);
    let created = Command::new(PROGRAM)
        .args(["keys", "generate", "operator", "--out"])
        .arg(&path)
        .output();
    let created = created.expect("hepto-node starts");
    assert!(created.status.success(), "{created:?}");
    (
        path,
        String::from_utf8(created.stdout)
            .expect("UTF-8")
            .trim()
            .to_owned(),
    )
}
