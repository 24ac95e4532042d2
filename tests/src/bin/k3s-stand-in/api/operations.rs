//! Writes to the registry. The first reachable etcd member performs all of them, so that a
//! compare-and-swap holds across servers, and a Lease never has two holders.

use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::registry::{Outcome, Registry, failure};
use super::route::Route;
use super::write::MERGE_PATCH;
use super::{Api, Store, assignments, controllers, lock};
use crate::http::{Request, Response, response, status};
use crate::pod_manager::NodeReport;

/// Path to which a server forwards an [`Operation`].
pub const FORWARD_PATH: &str = "/stand-in/etcd/registry";

/// A transaction on the registry.
#[derive(Serialize, Deserialize)]
pub enum Operation {
    /// Changes nothing. Afterwards this server has every earlier write.
    Sync,
    /// The method, the route and the body of a request.
    Write(String, Route, Value),
    /// Runs the controllers, with these Nodes.
    Reconcile(Vec<Value>),
    /// The name of a node, and its report.
    Report(String, NodeReport),
}

impl Operation {
    fn apply(&self, registry: &mut Registry) -> Outcome {
        match self {
            Operation::Sync => {}
            Operation::Write(method, route, body) => {
                return match method.as_str() {
                    "POST" => registry.create(route.kind, &route.namespace, body.clone()),
                    "DELETE" => registry.delete(route, body),
                    _ => registry.update(method, route, body),
                };
            }
            Operation::Reconcile(nodes) => controllers::reconcile(registry, nodes),
            Operation::Report(node, report) => assignments::apply_report(registry, node, report),
        }
        (200, Value::Null)
    }
}

impl Api {
    /// Creates, replaces, patches or deletes an object.
    pub(super) fn write(&self, request: &Request, route: Route) -> Response {
        if request.method == "PATCH" && request.header("content-type") != MERGE_PATCH {
            return status(415, "the stand-in supports only JSON merge patches");
        }
        let operation = Operation::Write(request.method.clone(), route, request.json());
        let (code, body) = match request.parameter("dryRun") {
            "" => self.perform(&operation),
            _ => operation.apply(&mut lock(&self.registry).clone()),
        };
        response(code, body)
    }

    /// Performs an operation only if it changes this server's copy, so that an idle cluster sends
    /// nothing.
    pub(super) fn perform_if_needed(&self, operation: &Operation) {
        let mut copy = lock(&self.registry).clone();
        let before = copy.total_revision();
        operation.apply(&mut copy);
        if copy.total_revision() != before {
            self.perform(operation);
        }
    }

    pub(super) fn perform(&self, operation: &Operation) -> Outcome {
        let forwarded = self.etcd().and_then(|etcd| {
            let text = etcd.forward(FORWARD_PATH, &json!(operation).to_string())?;
            serde_json::from_str(&text).ok()
        });
        let (outcome, theirs) = forwarded.unwrap_or_else(|| self.perform_locally(operation));
        lock(&self.registry).merge(&theirs);
        outcome
    }

    /// Performs an operation on this server. Also returns the resulting registry.
    pub(super) fn perform_locally(&self, operation: &Operation) -> (Outcome, Registry) {
        let mut registry = lock(&self.registry);
        let mut after = registry.clone();
        let outcome = operation.apply(&mut after);
        let stored = match &self.datastore {
            Store::Sqlite(_) if after == *registry => Ok(()),
            Store::Sqlite(datastore) => datastore
                .set_registry(&json!(after).to_string())
                .map(|()| registry.clone_from(&after)),
            // Even a read needs a quorum.
            Store::Etcd(_) => {
                registry.clone_from(&after);
                drop(registry);
                self.persist()
            }
        };
        match stored {
            Ok(()) => (outcome, after),
            Err(error) => (failure(500, &error.to_string()), Registry::default()),
        }
    }
}
