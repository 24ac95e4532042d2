//! Builds the statements to sign for each decision of an administrator.
//!
//! Pure: a node reports its [`Facts`], and a command signs, wherever the operator's key is. In each
//! list, the last statement is the decision itself; those before it prepare it.

use hepto_base::Timestamp;
use serde::{Deserialize, Serialize};

use crate::invitation::Secret;
use crate::key_derivation::short_digest;
use crate::sealed_keys::{AgentKeyNotDerived, Keys};
use crate::statement::{CLOSED, Content, DecisionId, NOBODY, StatementKind, Tail};
use hepto_base::name::{ClusterName, NodeName};

/// The state of a node that commands need in order to build their statements.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Facts {
    /// Cluster name.
    pub cluster: ClusterName,
    /// The highest sequence of any statement that the node has.
    pub sequence: u64,
    /// All known nodes, starting with the reporting one.
    pub nodes: Vec<Node>,
    /// Names that a refused machine has applied for, with its identity.
    pub applicants: Vec<(NodeName, [u8; 32])>,
    /// The accepted overlay keys, current one first. Empty if the node's release does not support
    /// key rotation.
    #[serde(default)]
    pub overlay_keys: Vec<KeyInfo>,
    /// State derived from the statement log; `None` if the node's release keeps no log.
    #[serde(default)]
    pub log: Option<LogFacts>,
}

/// The part of [`Facts`] that comes from the statement log.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LogFacts {
    /// Every revocation, void and lifted ones too.
    pub revocations: Vec<Revocation>,
    /// The locks in force.
    pub locks: Vec<DecisionId>,
    /// Each accepted name with its identity, whether or not this node has met it.
    pub accepted: Vec<(NodeName, [u8; 32])>,
    /// Each forgotten name with the sequence of that decision.
    pub forgotten: Vec<(NodeName, u64)>,
    /// Each invitation that no machine has redeemed.
    pub invitations: Vec<Invitation>,
    /// Valid decisions that lack the local signer's signature, other than `votes`.
    pub unsigned: Vec<Content>,
    /// Valid revocations of masters that lack that signature.
    pub votes: Vec<Content>,
    /// The short digest of the key that the latest rotation made.
    pub rotated_key: Option<[u8; 4]>,
    /// This node's position in `cluster.masters`, or 0.
    pub master_index: usize,
}

/// A revocation in the log.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Revocation {
    /// ID of the decision, which an accept names to lift it.
    pub id: DecisionId,
    /// The name that the node had.
    pub name: NodeName,
    /// The revoked identity.
    pub identity: [u8; 32],
    /// Whether it keeps the identity out.
    pub is_in_force: bool,
    /// Whether an accept has named it as lifted.
    pub is_lifted: bool,
    /// Whether it is one of two by which masters revoked each other.
    pub is_disputed: bool,
    /// Whether the identity is a master's by this node's config.
    pub is_of_master: bool,
}

/// An invitation that no machine has redeemed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Invitation {
    /// The invited name.
    pub name: NodeName,
    /// The sequence of its statement.
    pub sequence: u64,
    /// When it expires.
    pub until: Timestamp,
}

/// The public identifiers of an overlay key.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyInfo {
    /// Prefix of its [digest](crate::key_derivation::OverlayKey::digest).
    pub digest: [u8; 4],
    /// Key ID used on the wire.
    pub id: u8,
}

/// A known node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Node {
    /// Node name.
    pub name: NodeName,
    /// Its identity, an ed25519 public key.
    pub identity: [u8; 32],
    /// The sequence of its newest record.
    pub record: u64,
    /// Whether the operator has accepted it.
    pub accepted: bool,
    /// WireGuard public key.
    #[serde(default)]
    pub wireguard: [u8; 32],
    /// Whether its release supports overlay key rotation.
    #[serde(default, rename = "takes_keys")]
    pub supports_rotation: bool,
    /// Whether it may sign statements, as a master in a cluster without an operator key.
    #[serde(default)]
    pub signs: bool,
}

/// The reason why a command has no statements to sign.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum DecisionError {
    /// No such node.
    #[error("no node named {0} is known here")]
    Unknown(NodeName),
    /// No machine has applied for the name.
    #[error("no node has requested the name {0} recently")]
    NoApplicant(NodeName),
    /// The keys cannot be sealed into a statement.
    #[error(transparent)]
    Keys(#[from] AgentKeyNotDerived),
}

static NO_LOG: LogFacts = LogFacts {
    revocations: Vec::new(),
    locks: Vec::new(),
    accepted: Vec::new(),
    forgotten: Vec::new(),
    invitations: Vec::new(),
    unsigned: Vec::new(),
    votes: Vec::new(),
    rotated_key: None,
    master_index: 0,
};

impl Facts {
    /// Returns the sequence for the next statements. It exceeds all known ones, and includes a byte
    /// of the signer so that concurrent signers differ.
    pub fn next_sequence(&self, signer: &[u8; 32]) -> u64 {
        ((self.sequence >> 8) + 1) << 8 | u64::from(signer[0])
    }

    /// The facts of the log; empty for a node that keeps none.
    pub fn log(&self) -> &LogFacts {
        self.log.as_ref().unwrap_or(&NO_LOG)
    }

    /// The identity that has this name, or that was revoked under it.
    pub fn identity_of(&self, name: &NodeName) -> Option<[u8; 32]> {
        let log = self.log();
        let known = self.node(name).map(|node| node.identity);
        let accepted = log.accepted.iter().find(|(node, _)| node == name);
        let revoked = log
            .revocations
            .iter()
            .find(|revocation| revocation.is_in_force && revocation.name == *name);
        known
            .or(accepted.map(|(_, identity)| *identity))
            .or(revoked.map(|revocation| revocation.identity))
    }

    /// The identity that `node accept` would give this name: the applicant's, or, to settle a
    /// conflict, that of a member or a disputed master with a revocation to lift.
    pub fn candidate(&self, name: &NodeName) -> Option<[u8; 32]> {
        let revocations = || self.log().revocations.iter();
        let is_resolvable = |revocation: &&Revocation| {
            let is_member = self
                .node(name)
                .is_some_and(|node| node.identity == revocation.identity);
            revocation.name == *name
                && !revocation.is_lifted
                && (is_member || revocation.is_disputed)
        };
        let in_conflict = revocations()
            .find(is_resolvable)
            .map(|revocation| revocation.identity);
        let applicant = self.applicants.iter().find(|(node, _)| node == name);
        match applicant.map(|(_, identity)| *identity) {
            // A revoked predecessor keeps applying, and a conflict's command is not meant for it.
            Some(identity)
                if revocations().any(|revocation| {
                    revocation.is_in_force && revocation.identity == identity
                }) =>
            {
                in_conflict.or(Some(identity))
            }
            applicant => applicant.or(in_conflict),
        }
    }

    /// Whether this identity is a master's that signs, or did until it was revoked.
    pub fn is_master(&self, identity: &[u8; 32]) -> bool {
        let mut revocations = self.log().revocations.iter();
        self.nodes
            .iter()
            .any(|master| master.signs && master.identity == *identity)
            || revocations
                .any(|revocation| revocation.is_of_master && revocation.identity == *identity)
    }

    fn node(&self, name: &NodeName) -> Option<&Node> {
        self.nodes.iter().find(|node| node.name == *name)
    }

    fn origin(&self) -> [u8; 4] {
        let own = self.nodes.first().map(|node| short_digest(&node.identity));
        own.unwrap_or_default()
    }

    /// A tail with this node as the origin.
    fn tail(&self) -> Tail {
        Tail {
            origin: Some(self.origin()),
            ..Tail::default()
        }
    }

    fn tail_lifting(&self, id: DecisionId) -> Tail {
        Tail {
            lifts: Some(id),
            ..self.tail()
        }
    }
}

pub(crate) fn node_statement(
    kind: StatementKind,
    sequence: u64,
    name: &NodeName,
    subject: [u8; 32],
    tail: &Tail,
) -> Content {
    Content {
        kind,
        sequence,
        name: Some(name.clone()),
        subject,
        tail: tail.encode(),
    }
}

/// Signs every valid decision that this signer has not signed, except the revocations of masters.
pub fn confirm(facts: &Facts) -> Vec<Content> {
    facts.log().unsigned.clone()
}

/// Admits only names that are accepted or invited. Every present member is accepted, so that it
/// stays one on nodes that have not met it yet.
pub fn close(facts: &Facts, sequence: u64) -> Vec<Content> {
    close_with(facts, sequence, &facts.tail())
}

fn close_with(facts: &Facts, sequence: u64, tail: &Tail) -> Vec<Content> {
    let accept = |node: &Node| {
        // The lowest sequence that takes the name: so a concurrent decision about it wins, on the
        // nodes of older releases too.
        let mut forgotten = facts.log().forgotten.iter();
        let forgotten = forgotten.find(|(name, _)| *name == node.name);
        let sequence = forgotten
            .map_or(0, |(_, sequence)| *sequence)
            .saturating_add(1);
        // Without this node as its origin: masters that lock concurrently sign the same decision.
        Content::claim(&node.name, sequence, node.identity)
    };
    let accepts = facts.nodes.iter().filter(|node| !node.accepted).map(accept);
    let lock = lock(sequence, CLOSED, tail);
    confirm(facts)
        .into_iter()
        .chain(accepts)
        .chain([lock])
        .collect()
}

/// Admits new names again. A concurrent lock stays in force.
pub fn open(facts: &Facts, sequence: u64) -> Vec<Content> {
    let tails = facts.log().locks.iter().map(|id| facts.tail_lifting(*id));
    let tails = tails.chain(facts.log().locks.is_empty().then(|| facts.tail()));
    tails.map(|tail| lock(sequence, NOBODY, &tail)).collect()
}

fn lock(sequence: u64, subject: [u8; 32], tail: &Tail) -> Content {
    Content {
        kind: StatementKind::Lock,
        sequence,
        name: None,
        subject,
        tail: tail.encode(),
    }
}

/// Revokes a node and locks the cluster, because anyone with the overlay key could otherwise rejoin
/// under another name. A node that is already revoked is revoked again.
///
/// # Errors
/// Fails if the node is unknown.
pub fn revoke(
    facts: &Facts,
    sequence: u64,
    name: &NodeName,
) -> Result<Vec<Content>, DecisionError> {
    let identity = facts.identity_of(name);
    let identity = identity.ok_or_else(|| DecisionError::Unknown(name.clone()))?;
    let mut others = facts.clone();
    others
        .nodes
        .iter_mut()
        .for_each(|node| node.accepted |= node.name == *name);
    // Each revocation has its own lock, so an unlock between two of them lifts only the first.
    let lock = Tail {
        origin: Some(std::array::from_fn(|at| facts.origin()[at] ^ identity[at])),
        ..Tail::default()
    };
    let mut contents = close_with(&others, sequence, &lock);
    if facts.is_master(&identity) {
        // Its votes become void, and the masters that it revoked have to stay out.
        contents.extend_from_slice(&facts.log().votes);
    }
    contents.push(node_statement(
        StatementKind::Revoke,
        sequence,
        name,
        identity,
        &facts.tail(),
    ));
    Ok(contents)
}

/// Revokes the master that has this name, unless it is `successor`: a machine that lost the name
/// must not keep its vote.
fn revoke_replaced_master(
    facts: &Facts,
    sequence: u64,
    name: &NodeName,
    successor: &[u8; 32],
) -> Vec<Content> {
    let master = facts
        .node(name)
        .filter(|master| master.signs && master.identity != *successor);
    let Some(master) = master else {
        return Vec::new();
    };
    let revoke = node_statement(
        StatementKind::Revoke,
        sequence,
        name,
        master.identity,
        &facts.tail(),
    );
    let votes = facts.log().votes.iter().cloned();
    confirm(facts)
        .into_iter()
        .chain(votes)
        .chain([revoke])
        .collect()
}

/// Gives a name to its [candidate](Facts::candidate), and lifts every revocation of that identity
/// which is known here.
///
/// # Errors
/// Fails if there is no candidate.
pub fn accept(
    facts: &Facts,
    sequence: u64,
    name: &NodeName,
) -> Result<Vec<Content>, DecisionError> {
    let identity = facts.candidate(name);
    let identity = identity.ok_or_else(|| DecisionError::NoApplicant(name.clone()))?;
    let revocations = facts.log().revocations.iter();
    let revocations =
        revocations.filter(|revocation| revocation.identity == identity && !revocation.is_lifted);
    let mut tails: Vec<Tail> = revocations
        .map(|revocation| facts.tail_lifting(revocation.id))
        .collect();
    if tails.is_empty() {
        tails.push(facts.tail());
    }
    let accept = |tail| node_statement(StatementKind::Accept, sequence, name, identity, tail);
    let mut contents = revoke_replaced_master(facts, sequence, name, &identity);
    contents.extend(tails.iter().map(accept));
    Ok(contents)
}

/// Removes a node from all peer stores and frees its name. If it starts again, it joins as a new
/// node.
///
/// # Errors
/// Fails if the node is unknown.
pub fn forget(
    facts: &Facts,
    sequence: u64,
    name: &NodeName,
) -> Result<Vec<Content>, DecisionError> {
    let is_accepted = facts.log().accepted.iter().any(|(node, _)| node == name);
    let record = match facts.node(name) {
        // Covers every record that it publishes before its next start.
        Some(node) => node.record | u64::from(u32::MAX),
        None if is_accepted => 0,
        None => return Err(DecisionError::Unknown(name.clone())),
    };
    let tail = Tail {
        record: Some(record),
        forgotten: facts.identity_of(name).as_ref().map(short_digest),
        ..facts.tail()
    };
    Ok(vec![node_statement(
        StatementKind::Accept,
        sequence,
        name,
        NOBODY,
        &tail,
    )])
}

/// Invites a machine under `name` until the Unix time `until`. Withdraws any earlier invitation for
/// the name.
///
/// # Errors
/// Fails if the agent key was not derived from a cluster key.
pub fn invite(
    facts: &Facts,
    sequence: u64,
    name: &NodeName,
    secret: &Secret,
    keys: &Keys,
    until: Timestamp,
) -> Result<Vec<Content>, DecisionError> {
    let cluster = &facts.cluster;
    let tail = Tail {
        until: Some(until),
        keys: Some(keys.seal(&secret.seal(cluster), sequence)?),
        ..Tail::default()
    };
    let subject = secret.guest(cluster).public();
    let earlier = facts
        .log()
        .invitations
        .iter()
        .filter(|invitation| invitation.name == *name);
    let between = earlier
        .map(|invitation| invitation.sequence.saturating_add(1))
        .filter(|next| *next < sequence);
    let withdrawn = between.flat_map(|sequence| withdraw(sequence, name));
    let invitation = node_statement(StatementKind::Invite, sequence, name, subject, &tail);
    Ok(withdrawn.chain([invitation]).collect())
}

/// Withdraws an invitation.
pub fn withdraw(sequence: u64, name: &NodeName) -> Vec<Content> {
    vec![node_statement(
        StatementKind::Invite,
        sequence,
        name,
        NOBODY,
        &Tail::default(),
    )]
}
