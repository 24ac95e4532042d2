//! How the catalog relates a problem to others, and to notifications.

/// The attributes of a code or a variant.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Rules {
    /// Whom it concerns.
    pub scope: Scope,
    /// What may explain it. Without any, it always needs its own action.
    pub caused_by: &'static [CausedBy],
    /// Whether it is notified without a delay.
    pub is_urgent: bool,
}

/// Whom a problem concerns.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Scope {
    /// The node that reports it.
    #[default]
    Node,
    /// The cluster. Several nodes may report the same problem.
    Cluster,
    /// An application. Several nodes may report the same problem.
    Application,
}

/// A failure that explains a problem.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CausedBy {
    /// Its subject `node` is down.
    Node,
    /// Its subject `backup_node` is down, or stores no backups.
    BackupNode,
    /// Its subject `backup_node` stores no backups.
    BackupDisk,
    /// Its subject `unreachable` is down.
    Unreachable,
    /// A node other than its subject is down.
    AnyNode,
    /// An outage or a failed disk has stopped pods of its namespace.
    Pods,
    /// A node cannot start pods, for a cause that the problem quotes.
    Sandbox,
    /// The Kubernetes API is unavailable.
    Api,
}

// Defines `Rules::of`.
include!(concat!(env!("OUT_DIR"), "/rules.rs"));
