//! Notices for the user. Each is emitted once, and has a message, a stable code and a fix.

use std::fmt;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use hepto_diagnostic::{Code, Diagnostic, Severity, diagnostic};

use crate::address::Addressing;
use crate::anchor::Anchor;
use crate::record::RecordError;
use hepto_base::name::NodeName;

/// An event or a problem to report to the user.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Notice {
    /// No anchor has responded since startup, or since the last session was lost.
    AnchorsUnresponsive {
        /// The anchors that were contacted.
        anchors: Vec<Anchor>,
        /// Whether messages under another key came from one of them.
        foreign: bool,
    },
    /// An anchor responds again after [`Notice::AnchorsUnresponsive`].
    AnchorResponsive {
        /// Address of the anchor.
        address: SocketAddr,
    },
    /// A host uses our protocol with another overlay key.
    ForeignKey {
        /// Source of the first such datagram.
        from: SocketAddr,
    },
    /// A second identity presented a name that is already pinned.
    IdentityRefused {
        /// Node name.
        name: NodeName,
        /// Fingerprint that the name is pinned to.
        pinned: String,
        /// Fingerprint that was refused.
        presented: String,
    },
    /// Another identity uses the name of this node.
    NameTaken {
        /// Fingerprint of the other identity.
        presented: String,
    },
    /// A second name with the WireGuard key of another node.
    TunnelKeyRefused {
        /// Name in the refused record.
        name: NodeName,
        /// Node that already uses the key.
        holder: NodeName,
    },
    /// Another node runs with the identity of this one: the storage of one is a copy of the
    /// other's.
    CopiedIdentity {
        /// Name of the other node.
        name: NodeName,
    },
    /// A new name was refused because the store already has 256.
    PeerStoreFull {
        /// Name in the refused record.
        name: NodeName,
    },
    /// A record is malformed or has an invalid signature.
    BadRecord {
        /// The parse or verification error.
        error: RecordError,
    },
    /// Another machine was restored as this node from a snapshot.
    Moved,
    /// The machine that ran this node before its restore is running again.
    OldMachine,
    /// Another machine runs as this node, on a copy of its disk.
    DuplicateNode,
    /// A peer had our own record with a higher sequence. A backup was restored here, or the disk
    /// was full.
    SequenceBehind,
    /// This node changed its overlay addresses because another node already had its IPv4 address.
    AddressMoved {
        /// The node that keeps the address.
        holder: NodeName,
        /// The address that collided.
        from: Ipv4Addr,
        /// Our new address.
        to: Ipv4Addr,
    },
    /// Two nodes compute the same IPv4 overlay address, and neither can change it.
    AddressConflict {
        /// The node that loses the address.
        name: NodeName,
        /// The node that keeps the address.
        holder: NodeName,
        /// The address that collides.
        address: Ipv4Addr,
    },
    /// A node uses a different IPv4 addressing scheme than this one.
    AddressingDiffers {
        /// Name of the affected node.
        name: NodeName,
        /// The scheme that it uses.
        theirs: Addressing,
    },
    /// A node uses our scheme again, after [`Notice::AddressingDiffers`].
    AddressingAgrees {
        /// Name of the affected node.
        name: NodeName,
    },
    /// The operator has revoked this node.
    Revoked,
    /// The cluster admits only invited or accepted nodes, and this node is neither.
    Closed,
    /// The operator has admitted this node, after [`Notice::Revoked`] or [`Notice::Closed`].
    Admitted,
    /// A revoked node tried to rejoin.
    RevokedNodeReturned {
        /// Node name.
        name: NodeName,
        /// Source address of its request.
        from: IpAddr,
    },
    /// A node that is neither invited nor accepted tried to join.
    Uninvited {
        /// Node name.
        name: NodeName,
        /// Fingerprint of its identity.
        presented: String,
    },
    /// This node has switched to the rotated overlay key.
    KeyReplaced,
    /// The operator has rotated the overlay key, and this node did not get the new one.
    OldKey,
    /// The key file had a key that a rotation retired; the node uses the current one.
    RetiredKeyInFile,
    /// The key file has a key that no rotation made, and the node uses it.
    KeyChangedByHand,
    /// An unknown node tried to join with an overlay key that was replaced.
    EarlierKey {
        /// The name that it applied for.
        name: NodeName,
        /// Source address of its request.
        from: IpAddr,
    },
    /// The operator has accepted, revoked or forgotten a name.
    NameDecided {
        /// Node name.
        name: NodeName,
    },
    /// Every observer sees a different port, so this node is unreachable from outside without a
    /// port forward.
    SymmetricNat {
        /// The public address.
        address: IpAddr,
    },
}

impl Notice {
    /// Returns the code of [`Notice::diagnostic`] without allocating. The core calls this for every
    /// refused datagram or record, to suppress duplicates.
    pub fn code(&self) -> Code {
        match self {
            Notice::AnchorsUnresponsive { .. } => Code::E_MESH_ANCHORS,
            Notice::AnchorResponsive { .. } => Code::I_MESH_ANCHOR,
            Notice::ForeignKey { .. } => Code::W_MESH_FOREIGN_KEY,
            Notice::IdentityRefused { .. } => Code::E_MESH_IDENTITY,
            Notice::NameTaken { .. } => Code::E_MESH_NAME_TAKEN,
            Notice::TunnelKeyRefused { .. } => Code::E_MESH_TUNNEL_KEY,
            Notice::CopiedIdentity { .. } => Code::E_MESH_COPY,
            Notice::PeerStoreFull { .. } => Code::E_MESH_FULL,
            Notice::BadRecord { .. } => Code::W_MESH_RECORD,
            Notice::Moved => Code::E_MESH_MOVED,
            Notice::OldMachine => Code::W_MESH_OLD_MACHINE,
            Notice::DuplicateNode => Code::E_MESH_TWIN,
            Notice::SequenceBehind => Code::I_MESH_SEQUENCE,
            Notice::AddressMoved { .. } => Code::I_MESH_ADDRESS,
            Notice::AddressConflict { .. } => Code::E_MESH_ADDRESS,
            Notice::AddressingDiffers { .. } => Code::E_MESH_ADDRESSING,
            Notice::AddressingAgrees { .. } => Code::I_MESH_ADDRESSING,
            Notice::Revoked => Code::E_MESH_SHUT_OUT,
            Notice::Closed => Code::E_MESH_CLOSED,
            Notice::Admitted => Code::I_MESH_LET_IN,
            Notice::RevokedNodeReturned { .. } => Code::W_MESH_RETURNED,
            Notice::Uninvited { .. } => Code::W_MESH_UNINVITED,
            Notice::KeyReplaced => Code::I_MESH_KEY,
            Notice::OldKey => Code::E_MESH_OLD_KEY,
            Notice::RetiredKeyInFile => Code::W_MESH_KEY_IGNORED,
            Notice::KeyChangedByHand => Code::W_MESH_KEY_MANUAL,
            Notice::EarlierKey { .. } => Code::W_MESH_EARLIER_KEY,
            Notice::NameDecided { .. } => Code::I_MESH_SETTLED,
            Notice::SymmetricNat { .. } => Code::W_MESH_SYMMETRIC_NAT,
        }
    }

    /// Whether the notice needs manual action.
    pub fn is_problem(&self) -> bool {
        self.code().severity() != Severity::Info
    }

    /// Whether this notice clears `earlier`.
    pub fn resolves(&self, earlier: &Notice) -> bool {
        match (self, earlier) {
            (Notice::AnchorResponsive { .. }, Notice::AnchorsUnresponsive { .. }) => true,
            (Notice::AddressingAgrees { name }, Notice::AddressingDiffers { name: other, .. }) => {
                name == other
            }
            (Notice::Admitted, Notice::Revoked | Notice::Closed | Notice::NameTaken { .. }) => true,
            // Other nodes may have received the new key first.
            (
                Notice::KeyReplaced,
                Notice::OldKey
                | Notice::KeyChangedByHand
                | Notice::EarlierKey { .. }
                | Notice::ForeignKey { .. },
            ) => true,
            (
                Notice::NameDecided { name },
                Notice::IdentityRefused { name: other, .. }
                | Notice::RevokedNodeReturned { name: other, .. }
                | Notice::EarlierKey { name: other, .. }
                | Notice::Uninvited { name: other, .. },
            ) => name == other,
            _ => false,
        }
    }

    /// Returns the code, message and fix.
    pub fn diagnostic(&self) -> Diagnostic {
        match self {
            Notice::AnchorsUnresponsive { anchors, foreign } => {
                let anchors: Vec<String> = anchors.iter().map(Anchor::to_string).collect();
                let anchors = anchors.join(", ");
                if *foreign {
                    diagnostic!(E_MESH_ANCHORS::foreign_key, anchors)
                } else {
                    diagnostic!(E_MESH_ANCHORS::no_response, anchors)
                }
            }
            Notice::AnchorResponsive { address } => diagnostic!(I_MESH_ANCHOR, address),
            Notice::ForeignKey { from } => diagnostic!(W_MESH_FOREIGN_KEY, address = from),
            Notice::IdentityRefused {
                name,
                pinned,
                presented,
            } => diagnostic!(E_MESH_IDENTITY, name, pinned, identity = presented),
            Notice::NameTaken { presented } => diagnostic!(E_MESH_NAME_TAKEN, identity = presented),
            // The first node seen may not be the original, so these two fixes must not delete
            // anything.
            Notice::TunnelKeyRefused { name, holder } => {
                diagnostic!(E_MESH_TUNNEL_KEY, name, peer = holder)
            }
            Notice::CopiedIdentity { name } => diagnostic!(E_MESH_COPY, name),
            Notice::PeerStoreFull { name } => diagnostic!(E_MESH_FULL, name),
            Notice::BadRecord { error } => match error {
                RecordError::Version(_) => diagnostic!(W_MESH_RECORD::newer_version, error),
                _ => diagnostic!(W_MESH_RECORD::invalid, error),
            },
            Notice::Moved => diagnostic!(E_MESH_MOVED::restored_elsewhere),
            Notice::OldMachine => diagnostic!(W_MESH_OLD_MACHINE),
            Notice::DuplicateNode => diagnostic!(E_MESH_TWIN),
            Notice::SequenceBehind => diagnostic!(I_MESH_SEQUENCE),
            Notice::AddressMoved { holder, from, to } => diagnostic!(
                I_MESH_ADDRESS,
                peer = holder,
                address = from,
                new_address = to
            ),
            Notice::AddressConflict {
                name,
                holder,
                address,
            } => diagnostic!(E_MESH_ADDRESS, name, peer = holder, address),
            Notice::AddressingDiffers { name, theirs } => {
                diagnostic!(E_MESH_ADDRESSING, name, scheme = theirs.name())
            }
            Notice::AddressingAgrees { name } => diagnostic!(I_MESH_ADDRESSING, name),
            Notice::Revoked => diagnostic!(E_MESH_SHUT_OUT),
            Notice::Closed => diagnostic!(E_MESH_CLOSED),
            Notice::Admitted => diagnostic!(I_MESH_LET_IN),
            Notice::RevokedNodeReturned { name, from } => {
                diagnostic!(W_MESH_RETURNED, name, address = from)
            }
            Notice::Uninvited { name, presented } => {
                diagnostic!(W_MESH_UNINVITED, name, identity = presented)
            }
            Notice::KeyReplaced => diagnostic!(I_MESH_KEY),
            Notice::OldKey => diagnostic!(E_MESH_OLD_KEY),
            Notice::RetiredKeyInFile => diagnostic!(W_MESH_KEY_IGNORED),
            Notice::KeyChangedByHand => diagnostic!(W_MESH_KEY_MANUAL),
            Notice::EarlierKey { name, from } => {
                diagnostic!(W_MESH_EARLIER_KEY, name, address = from)
            }
            Notice::NameDecided { name } => diagnostic!(I_MESH_SETTLED, name),
            Notice::SymmetricNat { address } => diagnostic!(W_MESH_SYMMETRIC_NAT, address),
        }
    }
}

impl fmt::Display for Notice {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.diagnostic().message_text().fmt(f)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fix_names_the_node_to_update() {
        let error = RecordError::Version(2);
        assert_eq!(
            Notice::BadRecord { error }.diagnostic(),
            diagnostic!(W_MESH_RECORD::newer_version, error)
        );
        let error = RecordError::Signature;
        assert_eq!(
            Notice::BadRecord { error }.diagnostic(),
            diagnostic!(W_MESH_RECORD::invalid, error)
        );
    }
}
