//! The API endpoint and credentials of a node's own k3s.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::Path;

use hepto_kube::{self as kube, Credentials, Target};

use crate::Role;
use crate::argument::API_PORT;
use crate::config_files;
use crate::paths::{DATA_DIR, host_path};

const LOOPBACK: IpAddr = IpAddr::V4(Ipv4Addr::LOCALHOST);
/// An agent's k3s proxies the API server here.
const AGENT_PROXY: SocketAddr = SocketAddr::new(LOOPBACK, 6444);
/// The kubelet's `/healthz`.
pub(crate) const KUBELET_HEALTH: SocketAddr = SocketAddr::new(LOOPBACK, 10248);
/// etcd's JSON gateway (`listenClientHTTPURLs` in k3s's pkg/etcd).
pub(crate) const ETCD_GATEWAY: SocketAddr = SocketAddr::new(LOOPBACK, 2382);

/// Returns the target for the node in `directory`. `bind_address` is the server's overlay address
/// if it does not listen on loopback.
pub fn new(role: Role, node: String, directory: &Path, bind_address: Option<IpAddr>) -> Target {
    let (role, local_api, credentials) = match role {
        Role::Server => {
            let api = SocketAddr::new(bind_address.unwrap_or(LOOPBACK), API_PORT);
            (kube::Role::Master, api, admin_credentials(directory))
        }
        Role::Agent => {
            let kubelet = credentials(directory, "agent", "client-kubelet");
            (kube::Role::Agent, AGENT_PROXY, kubelet)
        }
    };
    Target {
        role,
        node,
        directory: directory.to_owned(),
        local_api,
        credentials,
    }
}

/// Returns the target for the k3s last started in `directory`, or `None` if there was none. For
/// commands, which do not have the node's config.
pub fn last_started(directory: &Path) -> Option<Target> {
    let role = if config_files::was_server(directory) {
        Role::Server
    } else {
        Role::Agent
    };
    let node = config_files::last_node_name(directory)?;
    let bind_address = config_files::last_bind_address(directory);
    Some(new(role, node, directory, bind_address))
}

/// Returns the admin credentials of the master in `directory`.
pub fn admin_credentials(directory: &Path) -> Credentials {
    credentials(directory, "server/tls", "client-admin")
}

/// Returns the credentials for the etcd of the master in `directory`.
pub(crate) fn etcd_credentials(directory: &Path) -> Credentials {
    credentials(directory, "server/tls/etcd", "client")
}

/// Returns the paths of a client's credentials in k3s's data directory, following k3s's naming.
fn credentials(directory: &Path, subdirectory: &str, client: &str) -> Credentials {
    let dir = host_path(directory, DATA_DIR).join(subdirectory);
    Credentials {
        ca_file: dir.join("server-ca.crt"),
        certificate: dir.join(format!("{client}.crt")),
        key: dir.join(format!("{client}.key")),
    }
}
