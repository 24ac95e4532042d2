//! What a person should know, said once: what happened, its stable code, and what to do.

use std::fmt;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use crate::address::Addressing;
use crate::anchor::Anchor;
use crate::name::NodeName;
use crate::record::RecordError;

/// The code of [`Notice::AddressingDiffers`].
pub(super) const ADDRESSING: &str = "E-MESH-ADDRESSING";
/// The code of [`Notice::ForeignKey`].
pub(super) const FOREIGN_KEY: &str = "W-MESH-FOREIGN-KEY";
/// The code of [`Notice::NameTaken`].
pub(super) const NAME_TAKEN: &str = "E-MESH-NAME-TAKEN";
/// The code of [`Notice::EarlierKey`].
pub(super) const EARLIER_KEY: &str = "W-MESH-EARLIER-KEY";

/// Something that a person should know.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Notice {
    /// No anchor has answered since the start, or since the last session was lost.
    NoAnchorAnswers {
        /// Those asked.
        anchors: Vec<Anchor>,
        /// Whether messages under another key came from one of them.
        foreign: bool,
    },
    /// An anchor answers again after [`Notice::NoAnchorAnswers`].
    AnchorAnswers {
        /// Its address.
        address: SocketAddr,
    },
    /// Someone speaks our protocol under another overlay key.
    ForeignKey {
        /// Source of the first such datagram.
        from: SocketAddr,
    },
    /// A second identity under a name that is pinned.
    IdentityRefused {
        /// The name.
        name: NodeName,
        /// Fingerprint that the name is pinned to.
        pinned: String,
        /// Fingerprint that was refused.
        presented: String,
    },
    /// Another identity uses the name of this node.
    NameTaken {
        /// Fingerprint of the other.
        presented: String,
    },
    /// A second name with the WireGuard key of another node.
    TunnelKeyRefused {
        /// The name refused.
        name: NodeName,
        /// The name that has the key.
        holder: NodeName,
    },
    /// Another node runs with the identity of this one: the storage of one is a copy of the other's.
    Copy {
        /// The other's name.
        name: NodeName,
    },
    /// 256 names are known; this one is refused.
    BookFull {
        /// The name refused.
        name: NodeName,
    },
    /// A record that cannot be read or does not hold.
    BadRecord {
        /// What is wrong with it.
        error: RecordError,
    },
    /// Another machine was brought up as this node from a snapshot.
    Moved,
    /// The machine from before this node was brought up from a snapshot runs again.
    OldMachine,
    /// Another machine runs as this node, on a copy of its disk.
    Twin,
    /// Our own record, signed by us, came back with a higher sequence: a backup was restored here, or the disk was full.
    SequenceBehind,
    /// This node took other overlay addresses since a name had its IPv4 address already.
    AddressMoved {
        /// The node that keeps the address.
        holder: NodeName,
        /// What both computed.
        from: Ipv4Addr,
        /// Ours now.
        to: Ipv4Addr,
    },
    /// Two nodes compute one IPv4 overlay address and neither can move any more.
    AddressConflict {
        /// The node that goes without.
        name: NodeName,
        /// The node that keeps it.
        holder: NodeName,
        /// The address.
        address: Ipv4Addr,
    },
    /// A node computes IPv4 overlay addresses in another way than this one.
    AddressingDiffers {
        /// The node.
        name: NodeName,
        /// Its way.
        theirs: Addressing,
    },
    /// A node computes them as this one does, after [`Notice::AddressingDiffers`].
    AddressingAgrees {
        /// The node.
        name: NodeName,
    },
    /// The operator has shut this node out.
    ShutOut,
    /// The cluster takes in only who is invited or accepted, and this node is neither.
    Closed,
    /// This node is a member by the operator's word, after [`Notice::ShutOut`] or [`Notice::Closed`].
    LetIn,
    /// A node that the operator has shut out asks to come in.
    Returned {
        /// Its name.
        name: NodeName,
        /// Where it asked from.
        from: IpAddr,
    },
    /// A node asks to come in that is neither invited nor accepted.
    Uninvited {
        /// Its name.
        name: NodeName,
        /// Its identity's fingerprint.
        presented: String,
    },
    /// This node has the overlay key by which the operator has replaced the one before.
    KeyReplaced,
    /// The operator has replaced the overlay key, and this node was not given the new one.
    OldKey,
    /// The key file had a key that a rotation retired; the node uses the current one.
    RetiredKeyInFile,
    /// The key file has a key that no rotation made, and the node uses it.
    KeyChangedByHand,
    /// A node that nobody knows asks to come in with an overlay key that was replaced.
    EarlierKey {
        /// The name that it would like.
        name: NodeName,
        /// Where it asked from.
        from: IpAddr,
    },
    /// The operator has given the name to an identity, or shut it out, or forgotten it.
    Settled {
        /// The name.
        name: NodeName,
    },
    /// Every observer sees us under another port: unreachable from outside without a port forward.
    SymmetricNat {
        /// The public address.
        address: IpAddr,
    },
}

impl Notice {
    /// The stable code, as printed and documented.
    pub fn code(&self) -> &'static str {
        match self {
            Notice::NoAnchorAnswers { .. } => "E-MESH-ANCHORS",
            Notice::AnchorAnswers { .. } => "I-MESH-ANCHOR",
            Notice::ForeignKey { .. } => FOREIGN_KEY,
            Notice::IdentityRefused { .. } => "E-MESH-IDENTITY",
            Notice::NameTaken { .. } => NAME_TAKEN,
            Notice::TunnelKeyRefused { .. } => "E-MESH-TUNNEL-KEY",
            Notice::Copy { .. } => "E-MESH-COPY",
            Notice::BookFull { .. } => "E-MESH-FULL",
            Notice::BadRecord { .. } => "W-MESH-RECORD",
            Notice::Moved => "E-MESH-MOVED",
            Notice::OldMachine => "W-MESH-OLD-MACHINE",
            Notice::Twin => "E-MESH-TWIN",
            Notice::SequenceBehind => "I-MESH-SEQUENCE",
            Notice::AddressMoved { .. } => "I-MESH-ADDRESS",
            Notice::AddressConflict { .. } => "E-MESH-ADDRESS",
            Notice::AddressingDiffers { .. } => ADDRESSING,
            Notice::AddressingAgrees { .. } => "I-MESH-ADDRESSING",
            Notice::ShutOut => "E-MESH-SHUT-OUT",
            Notice::Closed => "E-MESH-CLOSED",
            Notice::LetIn => "I-MESH-LET-IN",
            Notice::Returned { .. } => "W-MESH-RETURNED",
            Notice::Uninvited { .. } => "W-MESH-UNINVITED",
            Notice::KeyReplaced => "I-MESH-KEY",
            Notice::OldKey => "E-MESH-OLD-KEY",
            Notice::RetiredKeyInFile => "W-MESH-KEY-IGNORED",
            Notice::KeyChangedByHand => "W-MESH-KEY-MANUAL",
            Notice::EarlierKey { .. } => EARLIER_KEY,
            Notice::Settled { .. } => "I-MESH-SETTLED",
            Notice::SymmetricNat { .. } => "W-MESH-SYMMETRIC-NAT",
        }
    }

    /// Whether something needs a person.
    pub fn is_problem(&self) -> bool {
        !self.code().starts_with('I')
    }

    /// Whether `earlier` is over with this one.
    pub fn ends(&self, earlier: &Notice) -> bool {
        match (self, earlier) {
            (Notice::AnchorAnswers { .. }, Notice::NoAnchorAnswers { .. }) => true,
            (Notice::AddressingAgrees { name }, Notice::AddressingDiffers { name: other, .. }) => {
                name == other
            }
            (Notice::LetIn, Notice::ShutOut | Notice::Closed | Notice::NameTaken { .. }) => true,
            // Others may have had the new key before.
            (
                Notice::KeyReplaced,
                Notice::OldKey
                | Notice::KeyChangedByHand
                | Notice::EarlierKey { .. }
                | Notice::ForeignKey { .. },
            ) => true,
            (
                Notice::Settled { name },
                Notice::IdentityRefused { name: other, .. }
                | Notice::Returned { name: other, .. }
                | Notice::EarlierKey { name: other, .. }
                | Notice::Uninvited { name: other, .. },
            ) => name == other,
            _ => false,
        }
    }

    /// What to do about it.
    pub fn fix(&self) -> Option<String> {
        Some(match self {
            Notice::NoAnchorAnswers { foreign: true, .. } => {
                "compare overlay_key_file and cluster.name with the other nodes: an anchor answers under another key".into()
            }
            Notice::NoAnchorAnswers { foreign: false, .. } => {
                "check, in this order: an anchor runs; its UDP port is open in its firewall and forwarded by its router; \
                 the addresses in cluster.anchors; that overlay_key_file and cluster.name are the same on all nodes"
                    .into()
            }
            Notice::ForeignKey { .. } => {
                "if it is a node of this cluster, give it the same overlay key and cluster name; else nothing is wrong".into()
            }
            Notice::IdentityRefused { name, .. } => {
                format!(
                    "if {name} lost its storage, give it the name again, on a master: hepto-node node accept {name}; \
                     else someone poses as it"
                )
            }
            Notice::NameTaken { .. } => "give one of the two nodes another name".into(),
            Notice::Moved => {
                "take the node off this machine: hepto-node uninstall --config FILE; to have it here again, restore a \
                 snapshot of the other here, with hepto-node restore --force"
                    .into()
            }
            Notice::OldMachine => {
                "see that no node of this name is left there: hepto-node uninstall --config FILE".into()
            }
            Notice::Twin => {
                "stop the copy; to make it a node of its own, move its folder in node.storage and <config>.identity away \
                 there, and give it another name"
                    .into()
            }
            // Who came first need not be the original: nothing is to be removed on a guess.
            Notice::Copy { .. } | Notice::TunnelKeyRefused { .. } => {
                "the original stays as it is; where the storage was copied to, stop the node, move its folder in node.storage \
                 and <config>.identity away, and start it again: it makes an identity of its own"
                    .into()
            }
            Notice::BookFull { .. } => {
                "a cluster holds 256 names: take over that of a node that is gone, with its identity folder, without which \
                 the name is refused"
                    .into()
            }
            Notice::BadRecord {
                error: RecordError::Version(_),
            } => "update this node: the one that sends it has a newer version".into(),
            Notice::BadRecord { .. } => "update the node that sends it; the others are not affected".into(),
            Notice::AddressConflict { name, .. } => {
                format!("rename {name}, or move the cluster to a larger mesh.ipv4 prefix")
            }
            Notice::AddressingDiffers { .. } => {
                "give all nodes of the cluster the same mesh.addressing, and restart those that had another".into()
            }
            Notice::ShutOut => {
                "if that was a mistake, ask the cluster's administrators: hepto-node node accept NAME, on a master".into()
            }
            Notice::Closed => {
                "ask the cluster's administrators to let it in: hepto-node node accept NAME, on a master".into()
            }
            Notice::Returned { .. } => {
                "nothing has to be done; the address may tell where the machine is".into()
            }
            Notice::Uninvited { name, .. } => {
                format!("if it is one of yours, compare its identity with its own status, then: hepto-node node accept {name}")
            }
            Notice::OldKey => {
                "copy the overlay key's file from another node, then: hepto-node reload; or ask the cluster's administrators for an \
                 invitation"
                    .into()
            }
            Notice::EarlierKey { name, .. } => {
                format!("if it is one of yours, compare its identity with its own status, then: hepto-node node accept {name}")
            }
            Notice::RetiredKeyInFile => {
                "copy the key file's content into whatever wrote the retired key, such as the Ansible inventory".into()
            }
            Notice::KeyChangedByHand => {
                "nothing, if you replaced the key on all nodes; if an old inventory or backup wrote it: hepto-node keys rotate".into()
            }
            Notice::SymmetricNat { .. } => {
                "forward a UDP port to this node and write it into mesh.endpoints; otherwise some nodes reach it only \
                 through an anchor, which is slower"
                    .into()
            }
            Notice::AnchorAnswers { .. }
            | Notice::SequenceBehind
            | Notice::AddressMoved { .. }
            | Notice::AddressingAgrees { .. }
            | Notice::LetIn
            | Notice::KeyReplaced
            | Notice::Settled { .. } => return None,
        })
    }
}

impl fmt::Display for Notice {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Notice::NoAnchorAnswers { anchors, .. } => {
                let list: Vec<String> = anchors.iter().map(Anchor::to_string).collect();
                write!(f, "no anchor answers: {}", list.join(", "))
            }
            Notice::AnchorAnswers { address } => write!(f, "the anchor {address} answers"),
            Notice::ForeignKey { from } => {
                write!(f, "{from} speaks under another overlay key; it is ignored")
            }
            Notice::IdentityRefused {
                name,
                pinned,
                presented,
            } => {
                write!(
                    f,
                    "{name} is pinned to identity {pinned}; {presented} under this name is refused"
                )
            }
            Notice::NameTaken { presented } => {
                write!(
                    f,
                    "another node, identity {presented}, uses the name of this one"
                )
            }
            Notice::TunnelKeyRefused { name, holder } => {
                write!(
                    f,
                    "{name} is refused: it has the keys of {holder}, so the storage of one is a copy of the other's"
                )
            }
            Notice::Copy { name } => {
                write!(
                    f,
                    "{name} runs with the identity of this node: the storage of one is a copy of the other's, and only one of the \
                     two is reached"
                )
            }
            Notice::BookFull { name } => {
                write!(f, "{name} is refused: 256 names are known already")
            }
            Notice::BadRecord { error } => write!(f, "a record was skipped: {error}"),
            Notice::Moved => {
                write!(
                    f,
                    "this node was brought up from a snapshot on another machine since, and is there now"
                )
            }
            Notice::OldMachine => {
                write!(
                    f,
                    "the machine that this node was moved from has run again beside this one"
                )
            }
            Notice::Twin => {
                write!(
                    f,
                    "another machine runs as this node, with the same identity: now one is reached, now the other"
                )
            }
            Notice::SequenceBehind => {
                write!(
                    f,
                    "others know a newer record of this node than its storage does; it went past that one"
                )
            }
            Notice::AddressMoved { holder, from, to } => {
                write!(
                    f,
                    "{holder} has the overlay address {from}; this node took {to}"
                )
            }
            Notice::AddressConflict {
                name,
                holder,
                address,
            } => {
                write!(
                    f,
                    "{name} and {holder} both compute {address}; {name} is reached over IPv6 alone"
                )
            }
            Notice::AddressingDiffers { name, theirs } => {
                let theirs = theirs.name();
                write!(
                    f,
                    "{name} has mesh.addressing = \"{theirs}\", this node has another; it is reached over IPv6 alone"
                )
            }
            Notice::AddressingAgrees { name } => {
                write!(f, "{name} has the same mesh.addressing now")
            }
            Notice::ShutOut => write!(f, "the cluster's administrators have revoked this node"),
            Notice::Closed => write!(
                f,
                "the cluster is closed: it takes in only nodes that are invited or accepted"
            ),
            Notice::LetIn => write!(f, "this node is a member by the operator's word"),
            Notice::Returned { name, from } => write!(
                f,
                "{name}, which is revoked, tried to rejoin from {from}, and was refused"
            ),
            Notice::Uninvited { name, presented } => write!(
                f,
                "{name}, identity {presented}, asks to come in and was refused: the cluster is closed"
            ),
            Notice::KeyReplaced => write!(f, "the operator has replaced the overlay key"),
            Notice::RetiredKeyInFile => write!(
                f,
                "the key file had a retired overlay key; the node keeps the current key, and writes it back"
            ),
            Notice::KeyChangedByHand => write!(
                f,
                "the key file has another overlay key than the last rotation made, and the node uses it"
            ),
            Notice::OldKey => write!(
                f,
                "the cluster's overlay key was replaced, and this node has an earlier one"
            ),
            Notice::EarlierKey { name, from } => write!(
                f,
                "{name}, which is new, asked from {from} to come in with an overlay key that was replaced, and was refused"
            ),
            Notice::Settled { name } => {
                write!(f, "the operator has decided who {name} is")
            }
            Notice::SymmetricNat { address } => {
                write!(
                    f,
                    "the NAT at {address} gives this node another port for every peer"
                )
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn who_is_older_is_told_to_update() {
        let fix = |error| Notice::BadRecord { error }.fix().expect("a fix");
        assert!(fix(RecordError::Version(2)).contains("update this node"));
        assert!(fix(RecordError::Signature).contains("update the node that sends it"));
    }
}
