//! Sends a master's requests to nodes, including itself.

use hepto_rpc::{Error, Members, Request};

use crate::clock;
use crate::requests::{SyncRequest, SyncResponse};

/// Sends one request. It times out by itself, and is cancel-safe.
pub async fn call<R: Request>(
    members: &Members,
    node: &str,
    request: &R,
) -> Result<R::Response, Error> {
    members.route(node)?.call(request).await
}

/// Polls a node, and exchanges the time with it.
pub async fn sync(
    members: &Members,
    node: &str,
    mut request: SyncRequest,
) -> Result<SyncResponse, Error> {
    let sent = clock::boot_time();
    request.time = Some(clock::master_time());
    request.accepts_unstored = true;
    let response = call(members, node, &request).await?;
    if let Some(time) = response.time {
        clock::record(node, time, sent);
    }
    Ok(response)
}
