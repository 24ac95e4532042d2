//! The API on port 6443: its state, and the routing of requests.
//!
//! Requests of clients other than the stand-in are appended to `stand-in.requests` in the data
//! directory, one JSON object per line. Their writes hang while `stand-in.webhook` there holds a
//! prefix of their path.

mod assignments;
mod auth;
mod cache;
mod controllers;
mod files;
mod kubelet;
mod nodes;
mod operations;
mod read;
mod registry;
mod replication;
mod route;
mod write;

use std::collections::BTreeMap;
use std::io::Write;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use anyhow::Context;
use hepto_base::sync::lock;
use serde_json::json;

use self::auth::Identity;
use self::cache::Cache;
use self::nodes::Nodes;
use self::operations::Operation;
pub use self::registry::Registry;
use self::route::{Kind, Route};
use crate::datastore::Datastore;
use crate::etcd::{self, Etcd};
use crate::http::{Request, Response, response, status};
use crate::pki::CertificateAuthorities;
use crate::{client, version};

/// State of the API server. Locks are taken in the order of the fields.
pub struct Api {
    data: PathBuf,
    cas: CertificateAuthorities,
    /// The server token and the agent token.
    tokens: [String; 2],
    /// Also serializes writes, so that their preconditions hold.
    caches: Mutex<BTreeMap<Kind, Cache>>,
    nodes: Mutex<Nodes>,
    registry: Mutex<Registry>,
    datastore: Store,
}

/// The backend that stores the nodes and the registry.
pub enum Store {
    /// Used by a single server.
    Sqlite(Datastore),
    /// Used by each of several servers.
    Etcd(Box<Etcd>),
}

impl Api {
    pub fn open(
        data: &Path,
        cas: CertificateAuthorities,
        datastore: Store,
        tokens: [String; 2],
    ) -> anyhow::Result<Api> {
        let (nodes, registry) = match &datastore {
            Store::Sqlite(store) => (store.nodes()?, serde_json::from_str(&store.registry()?)?),
            Store::Etcd(etcd) => (Some(etcd.nodes()), etcd.registry()),
        };
        let nodes = serde_json::from_str(nodes.as_deref().unwrap_or("{}"));
        Ok(Api {
            data: data.to_owned(),
            cas,
            tokens,
            caches: Mutex::default(),
            nodes: Mutex::new(nodes.context("nodes in the datastore")?),
            registry: Mutex::new(registry),
            datastore,
        })
    }

    /// Returns the etcd member, if this server is one.
    pub fn etcd(&self) -> Option<&Etcd> {
        match &self.datastore {
            Store::Sqlite(_) => None,
            Store::Etcd(etcd) => Some(etcd),
        }
    }

    pub fn handle(self: &Arc<Api>, request: &Request) -> Response {
        let identity = Identity::of(request);
        if request.header("user-agent") != client::USER_AGENT {
            // A test may have filled the disk.
            let _ = self.log(&identity, request);
            self.wait_for_webhook(request);
        }
        match (request.method.as_str(), request.path.as_str()) {
            ("GET", "/cacerts") => match std::fs::read_to_string(self.cas.path("server-ca.crt")) {
                Ok(text) => response(200, text),
                Err(error) => status(500, error),
            },
            ("POST", etcd::EXCHANGE_PATH | "/db/snapshot") => self.handle_server(request),
            ("GET", "/readyz") if !self.has_quorum() => response(
                500,
                "[+]ping ok\n[-]etcd failed: reason withheld\nreadyz check failed\n",
            ),
            _ if !self.has_quorum() => status(500, "etcdserver: request timed out"),
            ("POST", etcd::JOIN_PATH | operations::FORWARD_PATH) => self.handle_server(request),
            ("GET", "/v1-k3s/client-kubelet.crt") => self.join(request),
            _ if identity == Identity::Anonymous => status(401, "Unauthorized"),
            ("DELETE", path) if path.ends_with(kubelet::PASSWORD_SUFFIX) => {
                self.delete_password(path)
            }
            ("GET", "/readyz" | "/livez") => response(200, "ok"),
            ("GET", path @ ("/api" | "/apis")) => response(200, route::discovery(path)),
            ("GET", "/version") => {
                let minor = version::minor().to_string();
                let full = version::current();
                let info = json!({ "major": "1", "minor": minor, "gitVersion": full });
                response(200, info)
            }
            ("GET", "/db/info") if identity == Identity::Admin => match self.etcd() {
                Some(etcd) => response(200, etcd.info()),
                None => status(400, "etcd datastore disabled"),
            },
            (_, path) => match Route::parse(path) {
                Some(route) if identity.may(request, &route, &self.registry) => {
                    self.handle_resource(&identity, request, route)
                }
                Some(_) => status(403, format!("{identity} cannot {} {path}", request.method)),
                None => status(404, "the server could not find the requested resource"),
            },
        }
    }

    fn handle_resource(
        self: &Arc<Api>,
        identity: &Identity,
        request: &Request,
        route: Route,
    ) -> Response {
        let is_collection = route.name.is_empty();
        // Only these reads are linearizable. Others can lag behind a write to another server.
        if request.method == "GET"
            && request.parameter("resourceVersion") != "0"
            && matches!(route.kind, Kind::ConfigMap | Kind::Lease)
            && let (code @ 500.., body) = self.perform(&Operation::Sync)
        {
            return response(code, body);
        }
        match (request.method.as_str(), route.kind, &*route.subresource) {
            ("POST", Kind::Event, "") => write::create_event(request),
            (_, Kind::Event, _) => status(405, "not implemented by the stand-in"),
            ("GET", _, "") if !is_collection => self.get(&route),
            ("GET", _, "") if request.parameter("watch") == "true" => self.watch(request, route),
            ("GET", _, "") => self.list(request, &route),
            ("POST", Kind::Node, "") => self.register(identity, &request.json()),
            ("POST", Kind::Pod, "eviction") => self.evict(identity, route),
            ("PATCH", Kind::Node | Kind::Service | Kind::Deployment, "" | "status") => {
                self.patch(request, &route)
            }
            ("DELETE", Kind::Node, "") => self.delete_node(request, &route),
            ("POST", kind, "") if is_collection && kind.is_in_registry() => {
                self.write(request, route)
            }
            ("PUT" | "PATCH" | "DELETE", kind, "" | "status")
                if !is_collection && kind.is_in_registry() =>
            {
                self.write(request, route)
            }
            _ => status(405, "not implemented by the stand-in"),
        }
    }

    fn wait_for_webhook(&self, request: &Request) {
        let file = self.data.join("stand-in.webhook");
        while request.method != "GET"
            && std::fs::read_to_string(&file).is_ok_and(|prefix| request.path.starts_with(&prefix))
        {
            std::thread::sleep(Duration::from_millis(100));
        }
    }

    fn log(&self, identity: &Identity, request: &Request) -> std::io::Result<()> {
        let entry = json!({
            "time": now().as_secs_f64(), "user": identity.to_string(), "peer": request.peer,
            "method": request.method, "path": request.path, "query": request.query,
        });
        let path = self.data.join("stand-in.requests");
        let mut options = std::fs::File::options();
        let mut file = options.create(true).append(true).open(path)?;
        file.write_all(format!("{entry}\n").as_bytes())
    }
}

/// Returns the time since 1970.
fn now() -> Duration {
    let now = SystemTime::now();
    now.duration_since(UNIX_EPOCH).unwrap_or_default()
}

/// Returns a version greater than `last`, and than any that another server has assigned earlier.
/// All servers of a test share one clock.
fn next_version(last: u64) -> u64 {
    let micros = u64::try_from(now().as_micros()).unwrap_or_default();
    micros.max(last + 1)
}
