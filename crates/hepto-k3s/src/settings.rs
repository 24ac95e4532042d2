//! What a node tells the supervisor of its k3s.

use std::path::PathBuf;
use std::time::Duration;

use zeroize::Zeroizing;

use crate::acquire::Store;
use crate::argument::Arguments;
use crate::server_settings::ServerSettings;

/// What is supervised, and how.
#[derive(Debug)]
pub struct Settings {
    /// What the config file is made from; `founded` is found out here.
    pub arguments: Arguments,
    /// The previous server settings, which replace those in `arguments` until all masters have the new ones; found out here too.
    pub held: Option<ServerSettings>,
    /// The tokens.
    pub secret: Secret,
    /// The node's own folder, `<storage>/<node>`.
    pub directory: PathBuf,
    /// The node's `/etc/hosts`, as the host sees it.
    pub hosts: PathBuf,
    /// Where k3s lies, also as the node sees it.
    pub store: Store,
    /// The resolvers that pods get: the text of a resolv.conf.
    pub resolv_conf: String,
    /// Names and prefixes of the cluster, which no proxy may see.
    pub unproxied: Vec<String>,
    /// How long k3s and its pods may take to end.
    pub drain: Duration,
}

/// The secrets that k3s is given; in files alone.
pub enum Secret {
    /// The master's: the cluster key, and the agents' key derived from it.
    Server {
        /// The cluster key.
        token: Zeroizing<String>,
        /// What agents join with.
        agent_token: Zeroizing<String>,
    },
    /// An agent's.
    Agent {
        /// The agents' key.
        token: Zeroizing<String>,
    },
}
