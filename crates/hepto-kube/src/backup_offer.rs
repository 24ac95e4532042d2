//! The annotations with which a node offers space for backups, and includes its own directories.

use k8s_openapi::api::core::v1 as core;
use kube::ResourceExt;

/// Bytes, in decimal.
pub const SPACE_ANNOTATION: &str = "hepto-node/backup-space";
/// A JSON array of paths.
pub const INCLUDE_ANNOTATION: &str = "hepto-node/backup-include";

/// What a node announces about backups.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Offer {
    /// Bytes for other nodes' backups.
    pub space: u64,
    /// Its own directories of `node.data` that are to be backed up.
    pub directories: Vec<String>,
}

impl Offer {
    /// A node can write any annotation on itself, so a malformed one counts as absent.
    pub(crate) fn of(node: &core::Node) -> Offer {
        let space = node.annotations().get(SPACE_ANNOTATION);
        let directories = node.annotations().get(INCLUDE_ANNOTATION);
        let directories = directories.and_then(|json| serde_json::from_str(json).ok());
        Offer {
            space: space
                .and_then(|space| space.parse().ok())
                .unwrap_or_default(),
            directories: directories.unwrap_or_default(),
        }
    }
}
