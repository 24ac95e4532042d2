//! The roles of subjects. The build script includes this module too.

/// The part that a name plays in a diagnostic.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Role {
    /// A node. For a volume, usually its primary.
    Node,
    /// A node that stores the backups in question.
    BackupNode,
    /// An application.
    Namespace,
    /// A volume: `NAMESPACE/NAME`, or `NODE:PATH` for a host directory.
    Claim,
    /// A host name.
    Site,
    /// `NAMESPACE/NAME`.
    Workload,
    /// A target of notifications.
    Target,
    /// Whatever else tells two problems apart, such as a disk, an image or a DNS name.
    Object,
    /// The time of an event's data, in RFC 3339 format.
    Time,
    /// A namespace whose pods the problem stops.
    Stopped,
    /// A node whose absence causes the problem.
    Unreachable,
}

impl Role {
    /// All roles.
    pub const ALL: [Role; 11] = [
        Role::Node,
        Role::BackupNode,
        Role::Namespace,
        Role::Claim,
        Role::Site,
        Role::Workload,
        Role::Target,
        Role::Object,
        Role::Time,
        Role::Stopped,
        Role::Unreachable,
    ];

    /// Returns its key in the catalog and in JSON.
    pub fn as_str(self) -> &'static str {
        match self {
            Role::Node => "node",
            Role::BackupNode => "backup_node",
            Role::Namespace => "namespace",
            Role::Claim => "claim",
            Role::Site => "site",
            Role::Workload => "workload",
            Role::Target => "target",
            Role::Object => "object",
            Role::Time => "time",
            Role::Stopped => "stopped",
            Role::Unreachable => "unreachable",
        }
    }

    /// Parses a key of the catalog.
    pub fn parse(key: &str) -> Option<Role> {
        Role::ALL.into_iter().find(|role| role.as_str() == key)
    }
}
