//! The steps that the command line has its node perform. Each may be repeated.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use hepto_base::name::NodeName;
use hepto_cluster_status::Node;
use hepto_config::master_state::{ListedMaster, MasterList};
use hepto_diagnostic::{Diagnostic, diagnostic};
use hepto_k3s::{api_target, migration};
use hepto_kube::JsonClient;
use hepto_service::{MeshReport, Peer, Responder, View};
use serde::{Deserialize, Serialize};
use tokio::runtime::Handle;
use tokio::task::spawn_blocking;
use tokio::time::timeout;

use crate::history;
use crate::local::Local;
use crate::observation::{self, Attempts};
use crate::requests::{Deliver, Exchange};
use crate::survey::Survey;

/// The name under which the node receives a [`Command`].
pub const SERVICE_NAME: &str = "masters";
const API_TIMEOUT: Duration = Duration::from_secs(15);

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Command {
    /// Returns a [`Survey`].
    Survey,
    /// Gives or withdraws the owner's consent.
    Consent(bool),
    /// Sends the grant to a node.
    Deliver(NodeName),
    Propose(Proposal),
}

/// A new list, which only `arbiter` receives. That master adopts the first list of each version, so
/// it serializes concurrent commands.
#[derive(Serialize, Deserialize)]
pub struct Proposal {
    pub version: u64,
    pub masters: Vec<NodeName>,
    pub arbiter: NodeName,
}

/// Starts a command.
pub fn run(
    local: Arc<Local>,
    runtime: &Handle,
    view: &View,
    mesh: &MeshReport,
    command: Command,
    responder: Responder,
) {
    match command {
        Command::Consent(has_consent) => responder.respond(local.set_consent(has_consent)),
        Command::Survey => {
            let peers = view.peers.clone();
            let nodes = view
                .cluster_status()
                .map_or(Vec::new(), |status| status.nodes);
            runtime
                .spawn(async move { responder.respond(Ok(survey(&local, &peers, &nodes).await)) });
        }
        Command::Deliver(node) => {
            runtime.spawn(async move { responder.respond(deliver(&local, &node).await) });
        }
        Command::Propose(proposal) => {
            let identities = local.trust(mesh).members;
            runtime.spawn(async move {
                responder.respond(propose(&local, proposal, &identities).await)
            });
        }
    }
}

async fn survey(local: &Local, peers: &[Peer], nodes: &[Node]) -> Survey {
    observation::refresh_etcd(local, peers).await;
    let mut own = local.report();
    // During a migration, the datastore belongs to that.
    let may_migrate = own.listed.len() == 1 || own.migration_error.is_some();
    if own.is_master && own.has_sqlite && own.is_ready && may_migrate && own.obstacle.is_none() {
        let directory = local.directory.clone();
        let args = local.k3s_args.clone();
        let checked = spawn_blocking(move || migration::check(&directory, &args)).await;
        own.obstacle = checked.ok().and_then(Result::err);
    }
    let survey = observation::survey(local, own, peers, Attempts::Several).await;
    let version = |node: &Node| Some((node.name.clone(), node.k3s_version.clone()?));
    let ingress = nodes
        .iter()
        .filter(|node| node.reports(|summary| summary.ingress_active || summary.ingress_standby));
    Survey {
        k3s_versions: nodes.iter().filter_map(version).collect(),
        ingress: ingress.map(|node| node.name.clone()).collect(),
        ..survey
    }
}

async fn deliver(local: &Local, node: &NodeName) -> Result<(), Diagnostic> {
    let Some(grant) = local.own_grant.clone() else {
        return Err(diagnostic!(
            E_MASTERS_AGENT,
            node = local.name,
            masters = local.running.join(" or ")
        ));
    };
    let response = local.call(node, &Deliver { grant }).await;
    response.map_err(|error| diagnostic!(E_MASTERS_REQUEST, node, error))?
}

fn api(local: &Local) -> Result<JsonClient, Diagnostic> {
    let target = api_target::last_started(&local.directory).ok_or_else(|| no_api(local))?;
    Ok(JsonClient::connect(&target))
}

fn no_api(local: &Local) -> Diagnostic {
    diagnostic!(E_MASTERS_QUORUM::no_api, node = local.name)
}

async fn propose(
    local: &Local,
    proposal: Proposal,
    identities: &BTreeMap<NodeName, String>,
) -> Result<(), Diagnostic> {
    let version = local.report().version;
    if version >= proposal.version {
        return Ok(());
    }
    let client = api(local)?;
    // A linearizable read needs the quorum. Readiness follows its loss only after a delay.
    let path = format!("/api/v1/nodes/{}", local.name);
    if !matches!(timeout(API_TIMEOUT, client.get(&path)).await, Ok(Ok(_))) {
        return Err(no_api(local));
    }
    let mut list = MasterList {
        version: proposal.version,
        masters: Vec::new(),
        signatures: BTreeMap::new(),
    };
    for name in proposal.masters {
        let Some(identity) = identities.get(&name).cloned() else {
            return Err(diagnostic!(E_MASTERS_CANDIDATE::unknown, node = name));
        };
        list.masters.push(ListedMaster { name, identity });
    }
    history::sign(&local.cluster, &mut list, &local.identity);
    let mut lists = local.lists();
    if version == 0 {
        // Nodes that join later must recognize the original masters in a config as outdated too.
        let original = local.listed().into_iter().map(|name| ListedMaster {
            name,
            identity: hex::encode([0; 32]),
        });
        lists.push(MasterList {
            version: 0,
            masters: original.collect(),
            signatures: BTreeMap::new(),
        });
    }
    lists.push(list);
    match local.call(&proposal.arbiter, &Exchange { lists }).await {
        Ok(_) => Ok(()),
        Err(error) => Err(diagnostic!(
            E_MASTERS_REQUEST,
            node = proposal.arbiter,
            error
        )),
    }
}
