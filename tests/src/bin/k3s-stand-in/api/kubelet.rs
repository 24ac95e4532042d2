//! The requests of the stand-in's kubelet: join, registration and heartbeats.

use hepto_base::Timestamp;
use serde_json::{Value, json};
use sha2::{Digest, Sha256};

use super::auth::{Identity, NODE_PREFIX};
use super::operations::Operation;
use super::{Api, assignments, lock, next_version};
use crate::client::basic_auth;
use crate::etcd::Etcd;
use crate::http::{Request, Response, response, status};

/// Follows the node's name in the name of its password's Secret.
pub(super) const PASSWORD_SUFFIX: &str = ".node-password.k3s";

impl Api {
    /// Checks a node's token and password, and issues its client certificate.
    pub(super) fn join(&self, request: &Request) -> Response {
        let mut accepted = self.tokens.iter().map(|token| basic_auth("node", token));
        if !accepted.any(|header| header == request.header("authorization")) {
            eprintln!("a node sent a wrong token");
            return status(401, "Unauthorized");
        }
        let name = request.header("k3s-node-name");
        let password = request.header("k3s-node-password");
        if name.is_empty() || password.is_empty() {
            return status(400, "name or password is missing");
        }
        let common_name = format!("{NODE_PREFIX}{name}");
        let pair = match self.cas.client(&common_name, Some("system:nodes")) {
            Ok(pair) => pair,
            Err(error) => return status(500, error),
        };
        let mut nodes = lock(&self.nodes);
        let node = nodes.entry(name.to_owned()).or_default();
        // New keys remove the passwords from kine's table, which this datastore does not have.
        let prefix = format!("{:02x?}:", &Sha256::digest(&self.tokens[0])[..4]);
        let password = format!("{prefix}{password}");
        if !node.password.starts_with(&prefix) {
            node.password = password;
            node.version = next_version(node.version);
        } else if node.password != password {
            eprintln!("{name} sent a different node password");
            return status(403, "Node password rejected, duplicate hostname");
        }
        drop(nodes);
        self.commit(response(200, pair.certificate + &pair.key))
    }

    /// Deletes a password's Secret, so that the node's next password is accepted.
    pub(super) fn delete_password(&self, path: &str) -> Response {
        let name = path.strip_prefix("/api/v1/namespaces/kube-system/secrets/");
        let name = name.and_then(|name| name.strip_suffix(PASSWORD_SUFFIX));
        let mut nodes = lock(&self.nodes);
        let Some(node) = name.and_then(|name| nodes.get_mut(name)) else {
            return status(404, "secret not found");
        };
        node.password.clear();
        node.version = next_version(node.version);
        drop(nodes);
        self.commit(response(200, "{}"))
    }

    /// Handles a node's registration and its later heartbeats. Responds with the servers' names
    /// and the node's pods.
    pub(super) fn register(&self, identity: &Identity, body: &Value) -> Response {
        let name = body["metadata"]["name"].as_str().unwrap_or_default();
        if *identity != Identity::Node(name.to_owned()) {
            return status(403, "a node may register only itself");
        }
        let is_heartbeat = body["metadata"]["registered"] == true;
        let mut nodes = lock(&self.nodes);
        let node = nodes.entry(name.to_owned()).or_default();
        if !node.registered {
            // A kubelet registers only at startup. Its heartbeats do not recreate a deleted node.
            if is_heartbeat {
                return status(404, format!("Node {name:?} not found"));
            }
            eprintln!("{name} is registered");
            node.registered = true;
            node.created = next_version(0);
        }
        if !is_heartbeat {
            // At every start, k3s applies the labels from its config on top of the existing ones.
            for (label, value) in body["metadata"]["labels"].as_object().into_iter().flatten() {
                let value = value.as_str().unwrap_or_default().to_owned();
                node.labels.insert(label.clone(), value);
            }
            node.kubelet_version = body["status"]["version"].as_str().unwrap_or("").into();
            let addresses = body["status"]["addresses"].clone();
            node.addresses = serde_json::from_value(addresses).unwrap_or_default();
            node.version = next_version(node.version);
        }
        node.last_heartbeat = Timestamp::now();
        drop(nodes);
        let servers = self.etcd().map(Etcd::members).unwrap_or_default();
        if let Ok(report) = serde_json::from_value(body["report"].clone()) {
            self.perform_if_needed(&Operation::Report(name.to_owned(), report));
        }
        let assignment = assignments::assignment(&lock(&self.registry), name);
        let body = json!({ "servers": servers, "assignment": assignment });
        self.commit(response(201, body))
    }
}
