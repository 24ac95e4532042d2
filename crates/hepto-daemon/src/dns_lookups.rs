//! Resolves the anchors' host names in the host's namespace, where the host's DNS resolver is
//! reachable.

use std::net::SocketAddr;

use hepto_diagnostic::{diagnostic, log};
use hepto_mesh::core::Anchor;
use tokio::net::lookup_host;
use tokio::task::JoinSet;

use hepto_http::host_name::absolute;

/// Each anchor with its addresses. The list is empty if the name does not resolve.
pub type Resolved = Vec<(Anchor, Vec<SocketAddr>)>;

/// Resolves the anchors without blocking the event loop.
#[derive(Default)]
pub struct Resolver(JoinSet<Resolved>);

impl Resolver {
    /// Starts a lookup unless one is in progress.
    pub fn start(&mut self, anchors: Vec<Anchor>) {
        if !self.0.is_empty() {
            return;
        }
        self.0.spawn(async move {
            let mut resolved = Resolved::new();
            for anchor in anchors {
                let addresses = match lookup_host((&*absolute(&anchor.host), anchor.port)).await {
                    Ok(addresses) => addresses.collect(),
                    Err(error) => {
                        log!(WARN, diagnostic!(W_MESH_ANCHOR_NAME), %anchor, %error);
                        Vec::new()
                    }
                };
                resolved.push((anchor, addresses));
            }
            resolved
        });
    }

    /// Waits for the result of the last [`Resolver::start`], if there is one. Cancel-safe.
    pub async fn next(&mut self) -> Option<Resolved> {
        self.0.join_next().await?.ok()
    }
}
