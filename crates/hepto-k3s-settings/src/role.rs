//! The two k3s roles, server and agent.

/// The role of this node's k3s.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Role {
    /// A master: API server, datastore and kubelet.
    Server,
    /// Every other node.
    Agent,
}

impl Role {
    /// Returns the k3s subcommand for this role.
    pub fn command(self) -> &'static str {
        match self {
            Role::Server => "server",
            Role::Agent => "agent",
        }
    }
}
