//! The statement log: a grow-only set of decisions, each with the signatures that were admitted.

use std::collections::BTreeMap;

use crate::statement::{Content, DecisionId, NOBODY, Statement, StatementKind, Tail};

/// An ed25519 public key.
pub type Key = [u8; 32];

/// Max statements of one kind by one signer. No signer can use up the room of another, and no kind
/// that of revocations.
pub const SIGNER_QUOTA: usize = 2048;
/// Max claims by one invitation. A machine has two forms of its claim, so four show a second
/// machine.
const GUEST_QUOTA: usize = 4;
/// Max statements in total; the peer store counts them in 16 bits.
const MAX_STATEMENTS: usize = 60_000;
/// Above this, only revocations and locks are admitted.
const MAX_ORDINARY_STATEMENTS: usize = MAX_STATEMENTS / 2;

/// The role in which a signature was admitted.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Role {
    /// The one-time key of an invitation.
    Guest,
    /// A key that had authority here while this node held the statement, and has none now.
    Former,
    /// The operator key or a master of today's config. It may be revoked.
    Current,
}

#[derive(Debug, Clone)]
pub struct Signature {
    pub statement: Statement,
    pub role: Role,
}

#[derive(Debug, Clone)]
pub struct Decision {
    pub id: DecisionId,
    pub content: Content,
    pub tail: Tail,
    pub signatures: BTreeMap<Key, Signature>,
}

impl Decision {
    /// The current and former authorities that signed it.
    pub fn signers(&self) -> impl Iterator<Item = (&Key, Role)> {
        let roles = self
            .signatures
            .iter()
            .map(|(key, signature)| (key, signature.role));
        roles.filter(|(_, role)| *role != Role::Guest)
    }

    pub fn is_signed_by(&self, key: &Key) -> bool {
        self.signatures.contains_key(key)
    }

    /// Whether it was made by a release that merges only by sequence.
    pub fn is_legacy(&self) -> bool {
        self.tail.origin.is_none()
    }

    /// Whether it undoes something: a forget, an unlock or a withdrawal.
    pub fn is_negative(&self) -> bool {
        self.content.subject == NOBODY
    }

    /// Sort key: by sequence, with ties broken the same way on every node.
    pub fn rank(&self) -> (u64, DecisionId) {
        (self.content.sequence, self.id)
    }

    /// Whether this invitation entitles `signer` to sign `claim`.
    pub fn entitles(&self, signer: &Key, claim: &Content) -> bool {
        let Some(name) = &self.content.name else {
            return false;
        };
        let expected = Content::claim(name, self.content.sequence, claim.subject);
        let legacy = Content {
            tail: Vec::new(),
            ..expected.clone()
        };
        self.content.subject == *signer
            && claim.subject != NOBODY
            && (*claim == expected || *claim == legacy)
    }
}

#[derive(Debug, Default)]
pub struct Log {
    decisions: BTreeMap<(StatementKind, DecisionId), Decision>,
    counts: BTreeMap<(Key, StatementKind), usize>,
}

impl Log {
    pub fn decisions(&self) -> impl Iterator<Item = &Decision> {
        self.decisions.values()
    }

    pub fn of_kind(&self, kind: StatementKind) -> impl Iterator<Item = &Decision> {
        let range = self.decisions.range((kind, [0; 20])..=(kind, [255; 20]));
        range.map(|(_, decision)| decision)
    }

    pub fn get(&self, kind: StatementKind, id: &DecisionId) -> Option<&Decision> {
        self.decisions.get(&(kind, *id))
    }

    pub fn find(&self, content: &Content) -> Option<&Decision> {
        self.get(content.kind, &content.id())
    }

    pub fn contains(&self, statement: &Statement) -> bool {
        let decision = self.find(statement.content());
        decision.is_some_and(|decision| decision.is_signed_by(statement.signer()))
    }

    /// The invitation that entitles `signer` to sign `claim`.
    pub fn invitation_of(&self, signer: &Key, claim: &Content) -> Option<&Decision> {
        let invitations = self.of_kind(StatementKind::Invite);
        let mut by_key = invitations.filter(|invitation| invitation.content.subject == *signer);
        by_key.find(|invitation| invitation.entitles(signer, claim))
    }

    /// Number of statements of this kind by this signer.
    pub fn count(&self, signer: &Key, kind: StatementKind) -> usize {
        self.counts.get(&(*signer, kind)).copied().unwrap_or(0)
    }

    /// Adds a statement that is not in the log yet. Returns `false` if a limit refuses it.
    pub fn insert(&mut self, statement: Statement, role: Role) -> bool {
        let signer = *statement.signer();
        let content = statement.content();
        let quota = match role {
            Role::Guest => GUEST_QUOTA,
            Role::Former | Role::Current => SIGNER_QUOTA,
        };
        let limit = match content.kind {
            StatementKind::Revoke | StatementKind::Lock => MAX_STATEMENTS,
            _ => MAX_ORDINARY_STATEMENTS,
        };
        if self.count(&signer, content.kind) >= quota
            || self.counts.values().sum::<usize>() >= limit
        {
            return false;
        }
        *self.counts.entry((signer, content.kind)).or_default() += 1;
        let id = content.id();
        let decision = self.decisions.entry((content.kind, id));
        let decision = decision.or_insert_with(|| Decision {
            id,
            tail: content.tail(),
            content: content.clone(),
            signatures: BTreeMap::new(),
        });
        let signature = Signature { statement, role };
        decision.signatures.insert(signer, signature);
        true
    }

    /// Removes a key share: the only kind of decision that becomes obsolete.
    pub fn remove_share(&mut self, id: &DecisionId) {
        let removed = self.decisions.remove(&(StatementKind::Keys, *id));
        for signer in removed
            .iter()
            .flat_map(|decision| decision.signatures.keys())
        {
            let count = self.counts.entry((*signer, StatementKind::Keys));
            count.and_modify(|count| *count -= 1);
        }
    }

    /// Updates the roles after the authorities have changed.
    pub fn set_authorities(&mut self, is_current: impl Fn(&Key) -> bool) {
        let decisions = self.decisions.values_mut();
        for (signer, signature) in decisions.flat_map(|decision| &mut decision.signatures) {
            signature.role = match signature.role {
                _ if is_current(signer) => Role::Current,
                Role::Guest => Role::Guest,
                Role::Former | Role::Current => Role::Former,
            };
        }
    }
}
