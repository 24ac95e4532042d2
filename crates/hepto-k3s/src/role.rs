//! Server or agent.

/// What this node is to the cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Role {
    /// The master: API server, datastore, and a kubelet too.
    Server,
    /// Every other node.
    Agent,
}

impl Role {
    /// k3s's subcommand.
    pub fn command(self) -> &'static str {
        match self {
            Role::Server => "server",
            Role::Agent => "agent",
        }
    }
}
