//! Membership conflicts that need manual action, each with the command that resolves it. They are
//! computed from the current state, so they clear automatically.

use std::fmt;

use hepto_diagnostic::{Code, Diagnostic, diagnostic};

use hepto_base::name::NodeName;

/// A membership state that needs manual action.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Conflict {
    /// Two masters revoked each other, and both are excluded.
    Dispute {
        /// The first master.
        one: NodeName,
        /// The second master.
        other: NodeName,
    },
    /// A master revoked this node, and was itself revoked before another master confirmed it.
    Overruled {
        /// The node, which is still a member.
        name: NodeName,
    },
    /// Two machines redeemed one invitation, and neither is a member.
    Contested {
        /// The invited name.
        name: NodeName,
    },
    /// An older release accepted a revoked node, possibly by accident.
    LegacyAccept {
        /// Name of the affected node.
        name: NodeName,
        /// Whether the revocation is in force here. Otherwise the node is a member.
        is_revoked: bool,
    },
    /// Decisions of a former master or operator key are in force here, and no current one has
    /// signed them.
    Unconfirmed {
        /// Number of such decisions.
        count: usize,
    },
    /// The current overlay key was sealed for a node that was revoked at the same time.
    KeyExposed {
        /// Name of the affected node.
        name: NodeName,
    },
    /// The overlay key in use was replaced before.
    KeyRetired,
    /// Reachable members have enforced a different membership for a while.
    Disagreement {
        /// Their names, separated by commas.
        names: String,
    },
}

impl Conflict {
    /// Returns the stable message code.
    pub fn code(&self) -> Code {
        self.diagnostic().code()
    }

    /// Returns the code, the message and the command that resolves the conflict.
    pub fn diagnostic(&self) -> Diagnostic {
        match self {
            Conflict::Dispute { one, other } => diagnostic!(E_MESH_DISPUTE, master = one, other),
            Conflict::Overruled { name } => diagnostic!(W_MESH_OVERRULED, name),
            Conflict::Contested { name } => diagnostic!(W_MESH_CONTESTED, name),
            Conflict::LegacyAccept { name, is_revoked } => {
                if *is_revoked {
                    diagnostic!(W_MESH_LEGACY_ACCEPT::revoked, name)
                } else {
                    diagnostic!(W_MESH_LEGACY_ACCEPT::member, name)
                }
            }
            Conflict::Unconfirmed { count } => diagnostic!(W_MESH_UNCONFIRMED, count),
            Conflict::KeyExposed { name } => diagnostic!(W_MESH_KEY_EXPOSED, name),
            Conflict::KeyRetired => diagnostic!(W_MESH_KEY_RETIRED),
            Conflict::Disagreement { names } => diagnostic!(W_MESH_DISAGREE, nodes = names),
        }
    }
}

impl fmt::Display for Conflict {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.diagnostic().message_text().fmt(f)
    }
}
