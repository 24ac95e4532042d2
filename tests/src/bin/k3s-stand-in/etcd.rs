//! A model of k3s's embedded etcd: the membership and the objects that the servers share.
//!
//! With an empty disk, `cluster-init` creates a new cluster even if one exists with the same token,
//! and `server` joins through that server, which must be reachable. With data on disk, both are
//! ignored. A node name that is already a member cannot join again, unless it is a learner that has
//! never started. Reads and writes need a quorum.
//!
//! A joining server is a learner, and serves no requests until another member is asked to promote
//! it (`member_api.rs`). The real k3s also promotes learners by itself every 15 s. Only one learner
//! is allowed at a time.
//!
//! A removed member writes a tombstone and its server exits. At the next start it rejoins through
//! `server`, or fails.

mod create;
mod disk;
mod member;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, MutexGuard, mpsc};

use anyhow::ensure;
use hepto_base::sync::lock;
use serde::{Deserialize, Serialize};
use serde_json::Value;

pub use self::disk::{read, write};
pub use self::member::Member;
use crate::api::Registry;
use crate::client::{self, Auth, basic_auth};
use crate::config::Config;
use crate::etcd_snapshot;

/// Path on which members exchange their state.
pub const EXCHANGE_PATH: &str = "/stand-in/etcd";
/// Path of join requests.
pub const JOIN_PATH: &str = "/stand-in/etcd/join";
/// File next to the datastore that exists from a cluster reset until the next start.
pub const RESET_FLAG: &str = "reset-flag";
/// Error returned to a removed member.
const REMOVED: &str = "the member has been permanently removed from the cluster";
/// File written by a removed member. With it, k3s starts only to rejoin.
const TOMBSTONE: &str = "server/db/etcd/tombstone";
/// Error returned to a server that joins while another one is still a learner.
const TOO_MANY_LEARNERS: &str = "too many learner members in cluster";
/// The CA files that all servers share.
const CA_FILES: [&str; 4] = [
    "server-ca.key",
    "server-ca.crt",
    "client-ca.key",
    "client-ca.crt",
];

/// The replicated state, as stored on disk and sent to other members.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct State {
    /// Unique cluster ID.
    pub cluster: String,
    /// Number of membership changes so far. The membership with the higher count wins.
    pub changes: u64,
    pub members: BTreeSet<String>,
    /// The members that have not been promoted yet.
    pub learners: BTreeSet<String>,
    /// Member name by node name, for members that have started.
    #[serde(default)]
    pub names: BTreeMap<String, String>,
    /// Member name by node name, for members removed on request.
    #[serde(default)]
    pub removed: BTreeMap<String, String>,
    /// Node name of the sender.
    pub from: String,
    /// The nodes, as JSON.
    pub nodes: String,
    #[serde(default)]
    pub registry: Registry,
    /// The CA files, in a join response only.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub files: BTreeMap<String, String>,
}

impl State {
    fn member_list(&self) -> Vec<Member> {
        let member = |node: &String| Member {
            node: node.clone(),
            name: self.names.get(node).cloned(),
            is_learner: self.learners.contains(node),
        };
        self.members.iter().map(member).collect()
    }
}

/// The local etcd member.
#[derive(Debug)]
pub struct Etcd {
    own: String,
    /// Member name: the node name and a random suffix.
    name: String,
    token: String,
    data: PathBuf,
    state: Mutex<State>,
    has_quorum: AtomicBool,
}

impl Etcd {
    /// Opens, creates or joins a cluster. Returns `None` if the datastore is SQLite.
    pub fn open(config: &Config, token: &str) -> anyhow::Result<Option<Etcd>> {
        let _ = std::fs::remove_file(config.data.join("server/db").join(RESET_FLAG));
        if config.data.join(TOMBSTONE).exists() {
            ensure!(
                config.text("server").is_some(),
                "tombstone file has been detected but --server is empty"
            );
            let etcd = config.data.join("server/db/etcd");
            std::fs::rename(&etcd, etcd.with_file_name("etcd-old"))?;
        }
        let state = match read(&config.data)? {
            Some(state) => state,
            None => match (config.server(), config.is_enabled("cluster-init")) {
                (Some(server), _) => create::join(config, server, token)?,
                (None, true) => create::bootstrap(config)?,
                (None, false) => return Ok(None),
            },
        };
        eprintln!("etcd: cluster {}, {:?}", state.cluster, state.members);
        write(&config.data, &state)?;
        let name = config.data.join("server/db/etcd/name");
        if !name.exists() {
            std::fs::write(&name, format!("{}-{}", config.node, &random_id()?[..8]))?;
        }
        let etcd = Etcd {
            own: config.node.clone(),
            name: std::fs::read_to_string(name)?,
            token: token.to_owned(),
            data: config.data.clone(),
            state: Mutex::new(state),
            has_quorum: AtomicBool::new(false),
        };
        Ok(Some(etcd))
    }

    /// Whether a majority of the voters responded in the last exchange.
    pub fn has_quorum(&self) -> bool {
        self.has_quorum.load(Ordering::Relaxed)
    }

    /// Whether an `Authorization` header carries the server token.
    pub fn is_authorized(&self, authorization: &str) -> bool {
        authorization == basic_auth("server", &self.token)
    }

    /// Returns the most recently stored nodes, as JSON.
    pub fn nodes(&self) -> String {
        self.state().nodes.clone()
    }

    pub fn registry(&self) -> Registry {
        self.state().registry.clone()
    }

    /// Sets the objects that the next exchange stores and replicates.
    pub fn set_objects(&self, nodes: String, registry: Registry) {
        let mut state = self.state();
        state.nodes = nodes;
        state.registry = registry;
    }

    pub fn members(&self) -> BTreeSet<String> {
        self.state().members.clone()
    }

    /// Returns the member list that a joining server reads from `/db/info`.
    pub fn info(&self) -> Value {
        let state = self.state();
        let member = |node| serde_json::json!({ "name": state.names.get(node).cloned().unwrap_or_default() });
        let members: Vec<Value> = state.members.iter().map(member).collect();
        serde_json::json!({ "members": members })
    }

    /// Returns the member name of a node, and whether it is a voter.
    pub fn member(&self, node: &str) -> Option<(String, bool)> {
        let state = self.state();
        let name = state.names.get(node)?.clone();
        (state.members.contains(node)).then(|| (name, !state.learners.contains(node)))
    }

    /// Returns the former member name of a node that was removed on request.
    pub fn removed(&self, node: &str) -> Option<String> {
        self.state().removed.get(node).cloned()
    }

    /// Whether this server has joined but has not been promoted.
    pub fn is_learner(&self) -> bool {
        self.state().learners.contains(&self.own)
    }

    pub fn member_list(&self) -> Vec<Member> {
        self.state().member_list()
    }

    /// Promotes a learner that has started.
    pub fn promote(&self, node: &str) -> anyhow::Result<()> {
        let mut state = self.state();
        ensure!(
            state.names.contains_key(node),
            "can only promote a learner member which is in sync with leader"
        );
        ensure!(
            state.learners.remove(node),
            "can only promote a learner member"
        );
        state.changes += 1;
        self.write(&state)
    }

    /// Removes a member on request, or clears the record of its removal.
    pub fn set_removed(&self, node: &str, remove: bool) -> anyhow::Result<()> {
        let mut state = self.state();
        if remove && state.members.contains(node) {
            ensure!(
                state.members.len() > 1,
                "re-configuration failed due to not enough started members"
            );
            state.members.remove(node);
            state.learners.remove(node);
            let name = state.names.remove(node).unwrap_or_default();
            state.removed.insert(node.to_owned(), name);
        } else if remove || state.removed.remove(node).is_none() {
            return Ok(());
        }
        state.changes += 1;
        self.write(&state)
    }

    /// Sends a request to the first reachable member. Returns `None` if that is this one.
    pub fn forward(&self, path: &str, body: &str) -> Option<String> {
        let mut earlier = self
            .members()
            .into_iter()
            .take_while(|name| *name != self.own);
        earlier.find_map(|member| post(&member, path, &self.token, body).ok())
    }

    /// Replicates the state to the other members, and passes their states to `on_response`. Fails
    /// without a quorum.
    pub fn exchange(&self, on_response: impl Fn(&State)) -> anyhow::Result<()> {
        let state = {
            let mut state = self.state();
            // One of two concurrent changes is lost, so repeat this one until it sticks.
            if state.names.get(&self.own) != Some(&self.name) {
                state.names.insert(self.own.clone(), self.name.clone());
                state.changes += 1;
            }
            state.from.clone_from(&self.own);
            self.write(&state)?;
            state.clone()
        };
        let text = serde_json::to_string(&state)?;
        let mut reached = 1;
        let voters = state.members.difference(&state.learners).count();
        let (sender, responses) = mpsc::channel();
        for member in state.members.iter().filter(|member| **member != self.own) {
            let member = member.clone();
            let token = self.token.clone();
            let text = text.clone();
            let sender = sender.clone();
            let tombstone = self.data.join(TOMBSTONE);
            std::thread::spawn(move || {
                let result = post(&member, EXCHANGE_PATH, &token, &text);
                let is_removed = result
                    .as_ref()
                    .is_err_and(|error| error.to_string().contains(REMOVED));
                if is_removed && std::fs::write(tombstone, "").is_ok() {
                    eprintln!(
                        "This node has been removed from the cluster - please restart k3s to rejoin the cluster"
                    );
                    std::process::exit(0);
                }
                let theirs = result
                    .ok()
                    .and_then(|text| serde_json::from_str::<State>(&text).ok());
                // The receiver stops once it has a quorum.
                drop(sender.send(theirs.map(|theirs| (member, theirs))));
            });
        }
        drop(sender);
        for (member, theirs) in responses.iter().flatten() {
            reached += usize::from(!state.learners.contains(&member));
            self.sync_membership(&theirs)?;
            on_response(&theirs);
            if reached * 2 > voters {
                break;
            }
        }
        if self.is_learner() {
            return Ok(());
        }
        let quorum = reached * 2 > voters;
        self.has_quorum.store(quorum, Ordering::Relaxed);
        ensure!(quorum, "etcdserver: request timed out");
        Ok(())
    }

    /// Adopts another member's state if it is newer. Fails for a member of another cluster.
    pub fn sync_membership(&self, theirs: &State) -> anyhow::Result<State> {
        let mut state = self.state();
        ensure!(theirs.cluster == state.cluster, "cluster ID mismatch");
        if theirs.changes > state.changes {
            *state = State {
                from: state.from.clone(),
                nodes: state.nodes.clone(),
                registry: state.registry.clone(),
                ..theirs.clone()
            };
            self.write(&state)?;
        }
        ensure!(state.members.contains(&theirs.from), REMOVED);
        Ok(state.clone())
    }

    /// Adds a server as a learner. Returns the state and the CA files.
    ///
    /// A learner that has never started may repeat the request, because the response can get lost.
    /// k3s resumes such a join too: it recognizes the member without a name by its address (`join`
    /// in pkg/etcd/etcd.go).
    pub fn admit(&self, name: &str) -> anyhow::Result<State> {
        let mut state = self.state();
        let is_retry = state.learners.contains(name) && !state.names.contains_key(name);
        if !is_retry {
            ensure!(
                !state.members.contains(name),
                "duplicate node name found, please use a unique name for this node"
            );
            ensure!(state.learners.is_empty(), TOO_MANY_LEARNERS);
            state.members.insert(name.to_owned());
            state.learners.insert(name.to_owned());
            // A cluster reset leaves the names of former members, which would count as started.
            state.names.remove(name);
            state.removed.remove(name);
            state.changes += 1;
            self.write(&state)?;
        }
        let file = |name: &str| {
            let text = std::fs::read_to_string(self.data.join("server/tls").join(name))?;
            Ok((name.to_owned(), text))
        };
        Ok(State {
            files: CA_FILES
                .into_iter()
                .map(file)
                .collect::<anyhow::Result<_>>()?,
            ..state.clone()
        })
    }

    /// Removes a member, as k3s does when its node is deleted.
    pub fn remove(&self, name: &str) -> anyhow::Result<()> {
        let mut state = self.state();
        if state.members.remove(name) {
            state.names.remove(name);
            state.changes += 1;
        }
        self.write(&state)
    }

    fn state(&self) -> MutexGuard<'_, State> {
        lock(&self.state)
    }

    fn write(&self, state: &State) -> anyhow::Result<()> {
        write(&self.data, state)
    }

    /// Saves or deletes a snapshot. Returns the response body.
    pub fn handle_etcd_snapshot(&self, request: &str) -> anyhow::Result<serde_json::Value> {
        etcd_snapshot::handle(&self.data, &self.own, &self.state(), request)
    }
}

/// Returns a random UUID.
pub fn random_id() -> anyhow::Result<String> {
    let uuid = std::fs::read_to_string("/proc/sys/kernel/random/uuid")?;
    Ok(uuid.trim().to_owned())
}

fn post(server: &str, path: &str, token: &str, body: &str) -> anyhow::Result<String> {
    let headers = [("Authorization", &*basic_auth("server", token))];
    client::request(server, &Auth::Insecure, "POST", path, &headers, body)
}
