//! The requests of the command and the controller, to Kubernetes and to the nodes.

use futures_util::future::join_all;
use hepto_diagnostic::{Diagnostic, diagnostic};
use hepto_kube::Ready;
use hepto_kube::feature::CONTROL_PLANE_LABEL;
use hepto_kube::field::text;
use hepto_kube::storage::Storage;
use hepto_rpc::Members;
use serde_json::{Value, json};

use crate::health::Health;
use crate::node::{Node, Report, Response, UpgradeRequest};
use crate::{Rollout, Version};

const CONFIG_MAPS: &str = "/api/v1/namespaces/kube-system/configmaps";
const NAME: &str = "hepto-upgrade";
/// An incompatible format gets another key.
const KEY: &str = "v1.json";
/// A change of it on any Node wakes the controller, which therefore needs no watch of its own.
pub const WAKE_ANNOTATION: &str = "hepto-node/upgrade";

/// A master's access to the cluster. Use it in the node's network namespace.
pub struct Cluster {
    /// The Kubernetes client.
    pub storage: Storage,
    /// The routes to the nodes.
    pub members: Members,
}

impl Cluster {
    /// Returns the stored rollout, and the resource version for [`Cluster::store`].
    pub async fn load(&self) -> Result<(Option<Rollout>, Value), Diagnostic> {
        let object = self
            .storage
            .json
            .get(&format!("{CONFIG_MAPS}/{NAME}"))
            .await;
        let Some(object) = object.map_err(api_error)? else {
            return Ok((None, Value::Null));
        };
        let rollout = serde_json::from_slice(text(&object["data"][KEY]).as_bytes());
        let rollout = rollout.map_err(|error| diagnostic!(E_UPGRADE_RECORD, error))?;
        Ok((Some(rollout), object["metadata"]["resourceVersion"].clone()))
    }

    /// Stores the rollout unless it has changed since `revision`. Returns the new revision.
    pub async fn store(&self, rollout: &Rollout, revision: &Value) -> Result<Value, Diagnostic> {
        let object = json!({
            "metadata": { "name": NAME, "resourceVersion": revision },
            "data": { KEY: json!(rollout).to_string() },
        });
        let stored = if revision.is_null() {
            self.storage.json.create(CONFIG_MAPS, &object).await
        } else {
            self.storage
                .json
                .replace(&format!("{CONFIG_MAPS}/{NAME}"), &object)
                .await
        };
        Ok(stored.map_err(api_error)?["metadata"]["resourceVersion"].clone())
    }

    /// Makes the controller read the rollout of this revision.
    pub async fn wake(&self, node: &str, revision: &Value) -> Result<(), Diagnostic> {
        let patch = json!({ "metadata": { "annotations": { WAKE_ANNOTATION: revision } } });
        let path = format!("/api/v1/nodes/{node}");
        self.storage
            .json
            .patch(&path, &patch)
            .await
            .map(drop)
            .map_err(api_error)
    }

    /// Queries all nodes, and returns the masters first.
    pub async fn nodes(&self) -> Result<Vec<Node>, Diagnostic> {
        let objects = self
            .storage
            .json
            .list("/api/v1/nodes")
            .await
            .map_err(api_error)?;
        let mut nodes = join_all(objects.iter().map(|object| self.node(object))).await;
        let agents: Vec<_> = nodes.extract_if(.., |node| !node.is_master).collect();
        nodes.extend(agents);
        Ok(nodes)
    }

    async fn node(&self, object: &Value) -> Node {
        let name = text(&object["metadata"]["name"]);
        let kubelet = text(&object["status"]["nodeInfo"]["kubeletVersion"]);
        Node {
            name: name.into(),
            is_master: !object["metadata"]["labels"][CONTROL_PLANE_LABEL].is_null(),
            has_etcd: !object["metadata"]["labels"]["node-role.kubernetes.io/etcd"].is_null(),
            is_ready: object.is_ready(),
            kubelet: hepto_base::plain_text(kubelet),
            response: match self.request(name, None).await {
                Ok(report) => report.map_or(Response::OptedOut, Response::OptedIn),
                Err(error) if error.is_unsupported() => Response::Unsupported,
                Err(_) => Response::Offline,
            },
        }
    }

    pub(crate) async fn request(
        &self,
        node: &str,
        version: Option<Version>,
    ) -> Result<Option<Report>, hepto_rpc::Error> {
        let route = self.members.route(node)?;
        route.call(&UpgradeRequest { version }).await
    }

    /// Reads the pods.
    pub async fn health(&self, nodes: &[Node]) -> Result<Health, Diagnostic> {
        let mut health = Health::default();
        let mut add = |pod: Value| health.add(&pod, nodes);
        self.storage
            .json
            .visit("/api/v1/pods", &mut add)
            .await
            .map_err(api_error)?;
        Ok(health)
    }

    /// Counts the pods that a volume operation may have stopped as Ready.
    pub(crate) async fn exempt_operations(&self, health: &mut Health) -> Result<(), Diagnostic> {
        for namespace in health.unhealthy_namespaces() {
            let record = self.storage.record(&namespace).await.map_err(api_error)?;
            let record = record.and_then(|record| serde_json::from_str::<Value>(&record.json).ok());
            if record.is_some_and(|record| record["operation"].is_object()) {
                health.exempt(&namespace);
            }
        }
        Ok(())
    }
}

fn api_error(error: hepto_kube::Error) -> Diagnostic {
    diagnostic!(E_UPGRADE_COMMAND::api, error)
}
