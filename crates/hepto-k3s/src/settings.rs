//! The settings that a node passes to the supervisor.

use std::path::PathBuf;
use std::time::Duration;

use zeroize::Zeroizing;

use crate::acquire::Store;
use crate::argument::Arguments;
use crate::server_settings::ServerSettings;

/// Configuration of a [`Supervisor`](crate::Supervisor).
#[derive(Debug)]
pub struct Settings {
    /// Inputs for the config file. The supervisor fills in `created_by_hepto`.
    pub arguments: Arguments,
    /// The previous server settings, which override `arguments` until all masters have the new
    /// ones. Filled in by the supervisor.
    pub held: Option<ServerSettings>,
    /// Tokens for this node's role.
    pub secret: Secret,
    /// The node directory, `<storage>/<node>`.
    pub directory: PathBuf,
    /// The store of k3s binaries. It has the same path inside the node.
    pub store: Store,
    /// Content of the pods' resolv.conf.
    pub resolv_conf: String,
    /// Names and prefixes of the cluster, which must bypass any proxy.
    pub unproxied: Vec<String>,
    /// Grace period for stopping k3s and its pods.
    pub drain: Duration,
}

/// k3s's tokens. They are passed only in files.
pub enum Secret {
    /// Tokens of a master: the cluster key, and the agent key derived from it.
    Server {
        /// The cluster key.
        token: Zeroizing<String>,
        /// The key with which agents join.
        agent_token: Zeroizing<String>,
    },
    /// Token of an agent.
    Agent {
        /// The agent key.
        token: Zeroizing<String>,
    },
}

impl std::fmt::Debug for Secret {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Secret(hidden)")
    }
}
