//! Writes to the datastore, and the requests that need the server token.

use serde_json::json;

use super::operations::{self, Operation};
use super::{Api, Registry, Store, lock, nodes};
use crate::etcd::{self, Etcd, State};
use crate::http::{Request, Response, response, status};

impl Api {
    pub(super) fn has_quorum(&self) -> bool {
        self.etcd().is_none_or(Etcd::has_quorum)
    }

    /// Runs the controllers and the scheduler once.
    pub fn reconcile(&self) {
        if self.has_quorum() && *lock(&self.registry) != Registry::default() {
            self.perform_if_needed(&Operation::Reconcile(self.node_objects()));
        }
    }

    /// Exchanges state with the other etcd members.
    pub fn tick(&self) {
        if self.etcd().is_some()
            && let Err(error) = self.persist()
        {
            eprintln!("etcd: {error:#}");
        }
    }

    /// Writes to the datastore, then returns `result`, or a 500 if the write fails.
    pub(super) fn commit(&self, result: Response) -> Response {
        match self.persist() {
            Ok(()) => result,
            Err(error) => status(500, error),
        }
    }

    pub(super) fn persist(&self) -> anyhow::Result<()> {
        let nodes = lock(&self.nodes);
        let text = serde_json::to_string(&*nodes)?;
        match &self.datastore {
            // The lock keeps a concurrent request from storing an older state afterwards.
            Store::Sqlite(datastore) => datastore.set_nodes(&text),
            Store::Etcd(etcd) => {
                let registry = lock(&self.registry).clone();
                etcd.set_objects(text, registry);
                drop(nodes);
                etcd.exchange(|theirs| self.merge(theirs))
            }
        }
    }

    fn merge(&self, theirs: &State) {
        let records = serde_json::from_str(&theirs.nodes).unwrap_or_default();
        nodes::merge(&mut lock(&self.nodes), records);
        lock(&self.registry).merge(&theirs.registry);
    }

    /// Handles a request of another server, or one for a snapshot.
    pub(super) fn handle_server(&self, request: &Request) -> Response {
        let authorization = request.header("authorization");
        let Some(etcd) = self.etcd().filter(|etcd| etcd.is_authorized(authorization)) else {
            return status(403, "forbidden");
        };
        let body = request.body.as_str();
        let handle = || match request.path.as_str() {
            etcd::JOIN_PATH => Ok(json!(etcd.admit(body)?)),
            etcd::EXCHANGE_PATH => {
                let theirs = serde_json::from_str(body)?;
                let ours = etcd.sync_membership(&theirs)?;
                self.merge(&theirs);
                Ok(json!(ours))
            }
            operations::FORWARD_PATH => {
                Ok(json!(self.perform_locally(&serde_json::from_str(body)?)))
            }
            _ => etcd.handle_etcd_snapshot(body),
        };
        match handle() {
            Ok(result) => response(200, result),
            Err(error) => {
                eprintln!("etcd: {error:#}");
                status(500, error)
            }
        }
    }
}
