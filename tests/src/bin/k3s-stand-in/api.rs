//! The few paths of k3s's API on port 6443 that matter to supervisor and agents, and the nodes behind them.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Mutex;
use std::time::{SystemTime, UNIX_EPOCH};

use anyhow::Context;
use base64::Engine;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::datastore::Datastore;
use crate::etcd::{self, Etcd};
use crate::eviction::{Evicted, Pods};
use crate::pki::Authorities;
use crate::service::Services;

/// Where Leases are; there is one.
const LEASES: &str = "/apis/coordination.k8s.io/v1/namespaces/kube-system/leases";

/// Seconds without a sign after which a node is not Ready.
const GRACE: u64 = 10;

/// A question, read.
#[derive(Debug, Default)]
pub struct Request {
    pub method: String,
    pub path: String,
    /// Names in lower case.
    pub headers: BTreeMap<String, String>,
    pub body: String,
    /// The certificate (DER) that the client proved; none for an anonymous one.
    pub certificate: Option<Vec<u8>>,
}

/// An answer.
#[derive(Debug)]
pub struct Answer {
    pub status: u16,
    pub body: String,
}

pub fn answer(status: u16, body: impl Into<String>) -> Answer {
    Answer {
        status,
        body: body.into(),
    }
}

/// A registered node.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
struct Node {
    /// `/etc/rancher/node/password` of its first registration: it proves the same node later.
    password: String,
    /// The certificate (DER) that it was given.
    certificate: Vec<u8>,
    addresses: Vec<String>,
    registered: bool,
    /// No new pods.
    #[serde(default)]
    unschedulable: bool,
    /// The field manager that last changed `unschedulable`.
    #[serde(default)]
    cordon_manager: String,
    /// When it was last heard, in seconds since 1970.
    heard: u64,
    #[serde(default)]
    labels: BTreeMap<String, String>,
    #[serde(default)]
    annotations: BTreeMap<String, String>,
}

/// The API's state.
pub struct Api {
    authorities: Authorities,
    datastore: Store,
    token: String,
    agent_token: String,
    nodes: Mutex<BTreeMap<String, Node>>,
    pods: Pods,
    services: Services,
    /// A file with a `PersistentVolumeList`, which a test may write.
    volumes: PathBuf,
}

/// Where the nodes are kept.
pub enum Store {
    /// Of the only server.
    Sqlite(Datastore),
    /// Of one of several.
    Etcd(Box<Etcd>),
}

/// Who asks.
#[derive(PartialEq, Eq)]
enum Who {
    Anonymous,
    Admin,
    Node(String),
}

impl Api {
    pub fn open(
        data: &Path,
        authorities: Authorities,
        datastore: Store,
        token: String,
        agent_token: String,
    ) -> anyhow::Result<Api> {
        let nodes = match &datastore {
            Store::Sqlite(datastore) => datastore.nodes()?,
            Store::Etcd(etcd) => Some(etcd.nodes()),
        };
        let nodes = match nodes {
            Some(text) => serde_json::from_str(&text).context("nodes in the datastore")?,
            None => BTreeMap::new(),
        };
        Ok(Api {
            authorities,
            datastore,
            token,
            agent_token,
            nodes: Mutex::new(nodes),
            pods: Pods::new(data.join("stand-in.pods")),
            services: Services::new(data.join("stand-in.services")),
            volumes: data.join("stand-in.volumes"),
        })
    }

    pub fn answer(&self, request: &Request) -> Answer {
        let path = request.path.split('?').next().unwrap_or_default();
        let who = self.who(request);
        match (request.method.as_str(), path) {
            ("GET", "/cacerts") => {
                match std::fs::read_to_string(self.authorities.path("server-ca.crt")) {
                    Ok(text) => answer(200, text),
                    Err(error) => answer(500, error.to_string()),
                }
            }
            ("POST", etcd::EXCHANGE) => self.exchanged(request),
            ("POST", "/db/snapshot") => match self.etcd(request).map(|it| it.copy(&request.body)) {
                Some(Ok(done)) => answer(200, done.to_string()),
                Some(Err(error)) => {
                    answer(500, json!({ "message": error.to_string() }).to_string())
                }
                None => answer(403, "forbidden"),
            },
            ("GET", "/readyz") if who == Who::Admin && !self.has_quorum() => answer(
                500,
                "[+]ping ok\n[-]etcd failed: reason withheld\nreadyz check failed\n",
            ),
            _ if !self.has_quorum() => answer(500, "etcdserver: request timed out"),
            ("POST", etcd::JOIN) => self.admit(request),
            ("POST", etcd::LEASE) => match self.etcd(request) {
                Some(etcd) => leased(etcd.keep_lease(&request.body)),
                None => answer(403, "forbidden"),
            },
            ("GET", "/v1-k3s/client-kubelet.crt") => self.join(request),
            _ if who == Who::Anonymous => answer(401, "Unauthorized"),
            ("DELETE", path) if who == Who::Admin => match path.strip_prefix("/api/v1/nodes/") {
                Some(name) => self.delete(name),
                None => answer(404, "not found"),
            },
            (_, path) if path.starts_with(LEASES) && who == Who::Admin => self.lease(request),
            ("GET", "/db/info") if who == Who::Admin => match &self.datastore {
                Store::Etcd(etcd) => answer(200, etcd.info().to_string()),
                Store::Sqlite(_) => answer(400, "etcd datastore disabled"),
            },
            ("GET", "/readyz") => answer(200, "[+]ping ok\nreadyz check passed\n"),
            ("GET", "/api/v1/nodes") if who == Who::Admin => self.list(),
            ("POST", "/api/v1/nodes") => self.register(&who, &request.body),
            ("GET", "/api/v1/pods") => self.pods(&who, &request.path),
            ("POST", path) if path.ends_with("/eviction") => self.evict(&who, path),
            ("GET", "/api/v1/persistentvolumes") if who == Who::Admin => {
                let list = std::fs::read_to_string(&self.volumes);
                answer(200, list.unwrap_or_else(|_| "{}".into()))
            }
            ("GET", "/api/v1/services") if who == Who::Admin => {
                answer(200, self.services.list().to_string())
            }
            ("PATCH", path) => match path.strip_prefix("/api/v1/nodes/") {
                Some(name) if name.ends_with("/status") => {
                    self.renew_heartbeat(&who, name.trim_end_matches("/status"), request)
                }
                Some(name) if request.body.contains("\"metadata\"") => {
                    self.annotate(&who, name, request)
                }
                Some(name) => self.cordon(&who, name, request),
                None if who == Who::Admin => self.change(path, request),
                None => answer(403, "forbidden"),
            },
            ("GET", "/version") => {
                let version = json!({ "gitVersion": crate::version::own() });
                answer(200, version.to_string())
            }
            ("GET", path) => match path.strip_prefix("/api/v1/nodes/") {
                Some(name) => self.get(&who, name),
                None => match self.services.get(path).filter(|_| who == Who::Admin) {
                    Some(object) => answer(200, object.to_string()),
                    None => answer(404, "not found"),
                },
            },
            _ => answer(403, "forbidden"),
        }
    }

    fn who(&self, request: &Request) -> Who {
        let Some(certificate) = &request.certificate else {
            return Who::Anonymous;
        };
        // Any server's: the same authority has signed it.
        let group = b"system:masters";
        if certificate.windows(group.len()).any(|bytes| bytes == group) {
            return Who::Admin;
        }
        let nodes = self.nodes();
        let node = nodes
            .iter()
            .find(|(_, node)| node.certificate == *certificate);
        node.map_or(Who::Anonymous, |(name, _)| Who::Node(name.clone()))
    }

    fn nodes(&self) -> std::sync::MutexGuard<'_, BTreeMap<String, Node>> {
        self.nodes
            .lock()
            .expect("no thread panics while it holds the nodes")
    }

    /// A node shows the token and its password, and gets a certificate.
    fn join(&self, request: &Request) -> Answer {
        let header = |name: &str| request.headers.get(name).cloned().unwrap_or_default();
        let shown = header("authorization");
        let basic = |token: &str| {
            let pair = base64::engine::general_purpose::STANDARD.encode(format!("node:{token}"));
            shown == format!("Basic {pair}")
        };
        if !basic(&self.token) && !basic(&self.agent_token) {
            eprintln!("a node showed a wrong token");
            return answer(401, "Unauthorized");
        }
        let (name, password) = (header("k3s-node-name"), header("k3s-node-password"));
        if name.is_empty() || password.is_empty() {
            return answer(400, "name or password is missing");
        }
        let pair = match self
            .authorities
            .client(&format!("system:node:{name}"), Some("system:nodes"))
        {
            Ok(pair) => pair,
            Err(error) => return answer(500, error.to_string()),
        };
        let Ok(certificate) = crate::client::certificate(pair.certificate.as_bytes()) else {
            return answer(500, "an unreadable certificate");
        };
        let mut nodes = self.nodes();
        let node = nodes.entry(name.clone()).or_default();
        if !node.password.is_empty() && node.password != password {
            eprintln!("{name} came with another node password");
            return answer(403, "Node password rejected, duplicate hostname");
        }
        node.password = password;
        node.certificate = certificate.to_vec();
        // Another server is to know it, too.
        node.heard = now();
        drop(nodes);
        self.written(answer(200, pair.certificate + &pair.key))
    }

    /// The answer, once the datastore has the nodes as they are now.
    fn written(&self, done: Answer) -> Answer {
        match self.write() {
            Ok(()) => done,
            Err(error) => answer(500, error.to_string()),
        }
    }

    fn write(&self) -> anyhow::Result<()> {
        let text = serde_json::to_string(&*self.nodes())?;
        match &self.datastore {
            Store::Sqlite(datastore) => datastore.set_nodes(&text),
            Store::Etcd(etcd) => etcd.exchange(text, |theirs| self.merge(theirs)),
        }
    }

    /// Has the members hear of one another.
    pub fn tick(&self) {
        if self.members().is_some()
            && let Err(error) = self.write()
        {
            eprintln!("etcd: {error:#}");
        }
    }

    /// The datastore of several servers, if this is one of them.
    pub fn members(&self) -> Option<&Etcd> {
        match &self.datastore {
            Store::Sqlite(_) => None,
            Store::Etcd(etcd) => Some(etcd),
        }
    }

    fn has_quorum(&self) -> bool {
        self.members().is_none_or(Etcd::has_quorum)
    }

    /// Each node as the member has it that heard of it last.
    fn merge(&self, theirs: &etcd::State) {
        let theirs: BTreeMap<String, Node> =
            serde_json::from_str(&theirs.nodes).unwrap_or_default();
        let mut nodes = self.nodes();
        for (name, node) in theirs {
            if nodes.get(&name).is_none_or(|ours| ours.heard < node.heard) {
                nodes.insert(name, node);
            }
        }
    }

    /// Another member tells what it has.
    fn exchanged(&self, request: &Request) -> Answer {
        let (Some(etcd), Ok(theirs)) = (self.etcd(request), serde_json::from_str(&request.body))
        else {
            return answer(403, "forbidden");
        };
        match etcd.follow(&theirs) {
            Ok(state) => {
                self.merge(&theirs);
                answer(200, serde_json::to_string(&state).unwrap_or_default())
            }
            Err(error) => {
                eprintln!("etcd: {error:#}");
                answer(412, error.to_string())
            }
        }
    }

    /// The Lease of the masters is read, made or patched.
    fn lease(&self, request: &Request) -> Answer {
        match &self.datastore {
            Store::Etcd(etcd) => leased(etcd.lease(&request.body)),
            Store::Sqlite(_) => answer(404, "not found"),
        }
    }

    /// What is said of a node: by an administrator anything, by the node itself nothing that is Kubernetes' own.
    fn annotate(&self, who: &Who, name: &str, request: &Request) -> Answer {
        let patch = serde_json::from_str::<Value>(&request.body).unwrap_or_default();
        let metadata = &patch["metadata"];
        let of_etcd = |key: &String| key.starts_with("etcd.k3s.cattle.io/");
        let annotations = metadata["annotations"].as_object();
        if annotations.is_some_and(|annotations| annotations.keys().any(of_etcd)) {
            return self.retire(who, name, metadata);
        }
        let labels = metadata["labels"].as_object();
        let reserved = |label: &String| label.contains("kubernetes.io/");
        let is_own = *who == Who::Node(name.to_owned())
            && !labels.is_some_and(|labels| labels.keys().any(reserved));
        if *who != Who::Admin && !is_own {
            return answer(403, "is not allowed to modify labels");
        }
        let mut nodes = self.nodes();
        let Some(node) = nodes.get_mut(name).filter(|node| node.registered) else {
            return answer(404, "not found");
        };
        for (now, changes) in [
            (&mut node.labels, labels),
            (&mut node.annotations, annotations),
        ] {
            for (key, value) in changes.into_iter().flatten() {
                match value.as_str() {
                    Some(value) => now.insert(key.clone(), value.to_owned()),
                    None => now.remove(key),
                };
            }
        }
        node.heard = now();
        drop(nodes);
        self.written(answer(200, "{}"))
    }

    /// An administrator asks a member to leave, or to come back.
    fn retire(&self, who: &Who, name: &str, metadata: &Value) -> Answer {
        let (Store::Etcd(etcd), Who::Admin) = (&self.datastore, who) else {
            return answer(403, "forbidden");
        };
        let is_out = metadata["annotations"]["etcd.k3s.cattle.io/remove"] == "true";
        match etcd.retire(name, is_out) {
            Ok(()) => self.written(answer(200, "{}")),
            Err(error) => answer(500, error.to_string()),
        }
    }

    /// A server joins.
    fn admit(&self, request: &Request) -> Answer {
        let Some(etcd) = self.etcd(request) else {
            return answer(403, "forbidden");
        };
        match etcd.admit(&request.body) {
            Ok(state) => answer(200, serde_json::to_string(&state).unwrap_or_default()),
            Err(error) => answer(409, error.to_string()),
        }
    }

    /// For who shows the servers' token.
    fn etcd(&self, request: &Request) -> Option<&Etcd> {
        let shown = request.headers.get("authorization")?;
        match &self.datastore {
            Store::Etcd(etcd) if etcd.knows(shown) => Some(etcd),
            _ => None,
        }
    }

    /// A node goes, and its part of the datastore with it.
    fn delete(&self, name: &str) -> Answer {
        let mut nodes = self.nodes();
        let gone = Node {
            heard: now(),
            // It is still a certificate of this cluster.
            certificate: nodes
                .get(name)
                .map(|node| node.certificate.clone())
                .unwrap_or_default(),
            ..Node::default()
        };
        nodes.insert(name.to_owned(), gone);
        drop(nodes);
        if let Store::Etcd(etcd) = &self.datastore
            && let Err(error) = etcd.remove(name)
        {
            return answer(500, error.to_string());
        }
        self.written(answer(200, "{}"))
    }

    /// A node's first and every later sign of life.
    fn register(&self, who: &Who, body: &str) -> Answer {
        let (Ok(body), Who::Node(own)) = (serde_json::from_str::<Value>(body), who) else {
            return answer(403, "forbidden");
        };
        if body["metadata"]["name"].as_str() != Some(own) {
            return answer(403, "a node may register itself alone");
        }
        let addresses = body["status"]["addresses"].as_array().into_iter().flatten();
        let addresses = addresses
            .filter_map(|address| Some(address["address"].as_str()?.to_owned()))
            .collect();
        let mut nodes = self.nodes();
        let node = nodes.entry(own.clone()).or_default();
        if !node.registered {
            // A kubelet registers once in its life; later it tells of a node that there is.
            if body["metadata"]["registered"] == true {
                return answer(404, format!("nodes {own:?} not found"));
            }
            eprintln!("{own} is registered");
        }
        // k3s lays those of its config over what there is, at each start.
        let labels = body["metadata"]["labels"].as_object().into_iter().flatten();
        for (label, value) in labels {
            let value = value.as_str().unwrap_or_default().to_owned();
            node.labels.insert(label.clone(), value);
        }
        *node = Node {
            addresses,
            registered: true,
            heard: now(),
            ..node.clone()
        };
        drop(nodes);
        let servers = match &self.datastore {
            Store::Sqlite(_) => json!([]),
            Store::Etcd(etcd) => json!(etcd.members()),
        };
        self.written(answer(201, json!({ "servers": servers }).to_string()))
    }

    fn get(&self, who: &Who, name: &str) -> Answer {
        if !matches!(who, Who::Admin) && *who != Who::Node(name.to_owned()) {
            return answer(403, "forbidden");
        }
        match self.nodes().get(name).filter(|node| node.registered) {
            Some(node) => answer(200, self.object(name, node).to_string()),
            None => answer(404, "not found"),
        }
    }

    /// A node lists its own pods alone, as the node authorizer has it.
    fn pods(&self, who: &Who, path: &str) -> Answer {
        let asked = path.split_once("?fieldSelector=spec.nodeName%3D");
        match (asked, who) {
            (Some((_, name)), Who::Admin) => answer(200, self.pods.list(name).to_string()),
            (Some((_, name)), Who::Node(own)) if name == own => {
                answer(200, self.pods.list(name).to_string())
            }
            _ => answer(403, "can only list pods with spec.nodeName set to itself"),
        }
    }

    /// A node evicts its own pods alone, as the admission plugin NodeRestriction has it.
    fn evict(&self, who: &Who, path: &str) -> Answer {
        let own = match who {
            Who::Node(own) => Some(own.as_str()),
            _ => None,
        };
        let status = |message: &str| json!({ "kind": "Status", "message": message }).to_string();
        match self.pods.evict(path, own) {
            Evicted::Gone => answer(201, status("evicted")),
            Evicted::Blocked => answer(429, status("it would violate the pod's disruption budget")),
            Evicted::TwoBudgets => answer(500, status("the pod has two disruption budgets")),
            Evicted::Foreign => answer(403, status("can only evict pods bound to itself")),
            Evicted::Absent => answer(404, status("not found")),
        }
    }

    /// Logs the heartbeat of a patch, without which k3s would enforce no network policy for minutes.
    fn renew_heartbeat(&self, who: &Who, name: &str, request: &Request) -> Answer {
        let patch = serde_json::from_str::<Value>(&request.body).unwrap_or_default();
        let node = self.get(who, name);
        if node.status == 200 && patch["status"]["conditions"][0]["lastHeartbeatTime"].is_string() {
            eprintln!("{name} has a new heartbeat");
        }
        node
    }

    /// The one thing of a node's `spec` that is patched.
    fn cordon(&self, who: &Who, name: &str, request: &Request) -> Answer {
        if !matches!(who, Who::Admin) && *who != Who::Node(name.to_owned()) {
            return answer(403, "forbidden");
        }
        let kind = request.headers.get("content-type").map(String::as_str);
        let patch = serde_json::from_str::<Value>(&request.body).unwrap_or_default();
        let (Some("application/merge-patch+json"), Some(on)) =
            (kind, patch["spec"]["unschedulable"].as_bool())
        else {
            return answer(415, "no merge patch of spec.unschedulable");
        };
        let mut nodes = self.nodes();
        let Some(node) = nodes.get_mut(name) else {
            return answer(404, "not found");
        };
        if node.unschedulable != on {
            let manager = request.path.split_once("?fieldManager=");
            node.cordon_manager = manager.map_or("unknown", |(_, name)| name).to_owned();
        }
        node.unschedulable = on;
        let object = object(name, node).to_string();
        node.heard = now();
        drop(nodes);
        self.written(answer(200, object))
    }

    /// A patch of a service.
    fn change(&self, path: &str, request: &Request) -> Answer {
        let kind = request.headers.get("content-type").map(String::as_str);
        match (kind, serde_json::from_str(&request.body)) {
            (Some("application/merge-patch+json"), Ok(patch)) => {
                let (status, now) = self.services.patch(path, &patch);
                answer(status, now.to_string())
            }
            _ => answer(415, "no merge patch"),
        }
    }

    /// A node, as one of several masters where it is one.
    fn object(&self, name: &str, node: &Node) -> Value {
        let mut object = object(name, node);
        let Store::Etcd(etcd) = &self.datastore else {
            return object;
        };
        let (member, removed) = (etcd.member(name), etcd.removed(name));
        let metadata = &mut object["metadata"];
        if member.is_some() || removed.is_some() {
            metadata["labels"]["node-role.kubernetes.io/etcd"] = "true".into();
        }
        if let Some(removed) = removed {
            metadata["annotations"]["etcd.k3s.cattle.io/removed-node-name"] = removed.into();
        }
        if let Some((member, has_vote)) = member {
            metadata["annotations"]["etcd.k3s.cattle.io/node-name"] = member.into();
            let is_well = has_vote && now().saturating_sub(node.heard) <= GRACE;
            let status = if is_well { "True" } else { "False" };
            let condition = json!({ "type": "EtcdIsVoter", "status": status });
            if let Some(conditions) = object["status"]["conditions"].as_array_mut() {
                conditions.push(condition);
            }
        }
        object
    }

    fn list(&self) -> Answer {
        let nodes = self.nodes();
        let items: Vec<Value> = nodes
            .iter()
            .filter(|(_, node)| node.registered)
            .map(|(name, node)| self.object(name, node))
            .collect();
        answer(
            200,
            json!({ "kind": "NodeList", "apiVersion": "v1", "items": items }).to_string(),
        )
    }
}

/// What became of a question about the Lease.
fn leased(said: anyhow::Result<String>) -> Answer {
    match said {
        Ok(lease) => answer(200, lease),
        Err(error) if format!("{error:#}").contains(": 404 ") => answer(404, "not found"),
        Err(error) if etcd::is_answer(&error) => answer(409, "Conflict"),
        Err(error) => answer(500, error.to_string()),
    }
}

fn object(name: &str, node: &Node) -> Value {
    let ready = if now().saturating_sub(node.heard) <= GRACE {
        "True"
    } else {
        "Unknown"
    };
    let addresses: Vec<Value> = node
        .addresses
        .iter()
        .map(|address| json!({ "type": "InternalIP", "address": address }))
        .collect();
    json!({
        "kind": "Node",
        "apiVersion": "v1",
        "metadata": {
            "name": name, "labels": node.labels, "annotations": node.annotations,
            "managedFields": [{ "manager": node.cordon_manager, "fieldsV1": { "f:spec": { "f:unschedulable": {} } } }],
        },
        "spec": { "unschedulable": node.unschedulable, "podCIDR": "10.42.0.0/24" },
        "status": { "addresses": addresses, "conditions": [{ "type": "Ready", "status": ready }] },
    })
}

fn now() -> u64 {
    SystemTime::now()
        .duration_since(UNIX_EPOCH)
        .unwrap_or_default()
        .as_secs()
}
