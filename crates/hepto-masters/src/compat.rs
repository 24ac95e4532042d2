//! What a demoted master does for remaining masters of earlier releases.

use std::net::SocketAddr;
use std::time::Duration;

use hepto_k3s::api_target;
use hepto_k3s::argument::API_PORT;
use hepto_kube::JsonClient;
use hepto_kube::ha::demotion_patch;
use hepto_service::Peer;
use tokio::time::timeout;

use crate::local::Local;
use crate::survey::Survey;

const API_TIMEOUT: Duration = Duration::from_secs(10);

/// Removes the master's labels from this node's Node, if a master that may lead would not.
pub async fn demote_own_node(local: &Local, survey: &Survey, peers: &[Peer]) {
    let old = peers.iter().find(|peer| {
        survey.masters.contains(&peer.name)
            && survey.serves(&peer.name)
            && survey
                .state(&peer.name)
                .is_none_or(|state| state.has_etcd && state.etcd.is_none())
    });
    let Some((peer, mut target)) = old.zip(api_target::last_started(&local.directory)) else {
        return;
    };
    let address = peer
        .overlay_ipv4
        .map_or(peer.overlay_ipv6.into(), Into::into);
    target.local_api = SocketAddr::new(address, API_PORT);
    let path = format!("/api/v1/nodes/{}", local.name);
    let client = JsonClient::connect(&target);
    let result = timeout(API_TIMEOUT, client.patch(&path, &demotion_patch())).await;
    if !matches!(result, Ok(Ok(_))) {
        tracing::info!("this node keeps a master's labels until the masters are upgraded");
    }
}
