//! Collects a [`Survey`]: from the local etcd, and from the other nodes.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures_util::future::join_all;
use hepto_base::sync::lock;
use hepto_k3s::etcd_members;
use hepto_mesh::record::Datastore;
use hepto_rpc::Error;
use tokio::time::sleep;

use crate::local::Local;
use crate::requests::QueryRole;
use crate::survey::{Etcd, NodeState, Peer, Survey};

const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// How often to query a node that rejects the request. One that reloads does so briefly, like one
/// of an earlier release.
#[derive(Clone, Copy)]
pub enum Attempts {
    One = 1,
    Several = 5,
}

/// Reads etcd's members again: from the running etcd if it has a quorum, or else from its database.
pub async fn refresh_etcd(local: &Local, peers: &[hepto_service::Peer]) {
    let mut etcd = None;
    if local.has_etcd() {
        let client = local.etcd_client();
        let current = client.members().await.ok();
        let has_quorum = current.is_some();
        let members = current.unwrap_or_else(|| etcd_members::stored(&local.directory));
        etcd = Etcd::describe(&members, peers).map(|etcd| Etcd { has_quorum, ..etcd });
        if has_quorum
            && !local.is_master()
            && let Some(etcd) = &mut etcd
        {
            let own = etcd.member(&local.name).map(|member| member.id);
            etcd.is_leader = own.is_some() && client.leader().await.ok() == own;
        }
    }
    *lock(&local.etcd) = etcd;
}

/// Queries these peers. `own` is this node's report.
pub async fn survey(
    local: &Local,
    own: NodeState,
    peers: &[hepto_service::Peer],
    attempts: Attempts,
) -> Survey {
    let queries = peers.iter().map(|peer| async move {
        let state = if peer.is_online {
            query(local, &peer.name, attempts).await
        } else {
            Peer::Offline
        };
        (peer.name.clone(), state)
    });
    let mut nodes: BTreeMap<_, _> = join_all(queries).await.into_iter().collect();
    let masters = own.listed.clone();
    nodes.insert(local.name.clone(), Peer::Online(Box::new(own)));
    let serving = peers
        .iter()
        .filter(|peer| peer.is_online && peer.datastore == Datastore::Serving);
    Survey {
        own: local.name.clone(),
        masters,
        nodes,
        k3s_versions: BTreeMap::new(),
        ingress: BTreeSet::new(),
        announced: serving.map(|peer| peer.name.clone()).collect(),
    }
}

async fn query(local: &Local, node: &str, attempts: Attempts) -> Peer {
    for attempt in 0..attempts as u32 {
        if attempt > 0 {
            sleep(RETRY_INTERVAL).await;
        }
        match local.call(node, &QueryRole {}).await {
            Ok(state) => return Peer::Online(Box::new(state)),
            Err(Error::Io(_) | Error::UnknownNode(_)) => return Peer::Offline,
            Err(_) => {}
        }
    }
    Peer::OldRelease
}
