//! Reasons for the peer store to refuse a record.

use super::cluster_size::MAX_NODES;
use crate::record::RecordError;
use hepto_base::name::NodeName;

/// The reason why a record was refused.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Refusal {
    /// It is malformed or has an invalid signature.
    #[error(transparent)]
    Record(#[from] RecordError),
    /// The identity differs from the pinned one.
    #[error("{name} is pinned to another identity")]
    Identity {
        /// Node name.
        name: NodeName,
        /// The pinned ed25519 key.
        pinned: [u8; 32],
        /// The ed25519 key in the record.
        presented: [u8; 32],
    },
    /// Another identity uses our own name.
    #[error("it uses the name of this node")]
    NameTaken {
        /// The identity presented.
        presented: [u8; 32],
    },
    /// Another name uses our own identity.
    #[error("{name} has the identity of this node")]
    CopiedIdentity {
        /// The other name.
        name: NodeName,
    },
    /// Its WireGuard key is another node's.
    #[error("{name} has the WireGuard key of {holder}")]
    TunnelKey {
        /// Name in the refused record.
        name: NodeName,
        /// Node that already uses the key.
        holder: NodeName,
    },
    /// The store has reached [`MAX_NODES`].
    #[error("{name} is refused: {MAX_NODES} names are known already")]
    Full {
        /// Name in the refused record.
        name: NodeName,
    },
    /// The rate limit for new names is exceeded.
    #[error("{name} is rate-limited: too many new names at once")]
    Limited {
        /// Name in the refused record, which can be retried later.
        name: NodeName,
    },
    /// The operator has revoked the name or the identity.
    #[error("{name} was revoked by the cluster's operator")]
    Revoked {
        /// Name in the refused record.
        name: NodeName,
    },
    /// The cluster admits only accepted nodes.
    #[error("{name} is new, and the cluster admits only invited or accepted nodes")]
    Closed {
        /// Name in the refused record.
        name: NodeName,
    },
    /// The node is unknown and uses an overlay key that was replaced.
    #[error("{name} is new, and has a retired overlay key")]
    EarlierKey {
        /// Name in the refused record.
        name: NodeName,
    },
    /// A stale record of a node that the operator has forgotten.
    #[error("{name} was forgotten")]
    Forgotten {
        /// Node name.
        name: NodeName,
    },
    /// The name's hash collides with another in digests.
    #[error("{name} has the same hash as another name; give the node another name")]
    Hash {
        /// Name in the refused record.
        name: NodeName,
    },
}
