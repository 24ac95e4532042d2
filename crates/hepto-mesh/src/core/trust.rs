//! The operator's decisions, and the membership that follows from them. Decision 022 has the
//! design.
//!
//! Statements are admitted to the `log` by their signer's `authority`. `merge` computes the view, a
//! pure function of the log, after the `vote` has determined which signers are revoked. `latest`
//! selects one statement for each kind and name, `confirm` makes decisions outlive their author,
//! `conflicts` finds states that need manual action, and `compat` interprets earlier releases.

mod authority;
mod compat;
mod confirm;
mod conflicts;
mod latest;
mod log;
mod merge;
mod vote;

use std::collections::BTreeMap;

use blake2::{Blake2s256, Digest};

pub(super) use authority::Authorities;
use log::{Decision, Key, Log, Role};
pub use merge::Holder;
use merge::View;

use super::peer_store_format::LoggedStatement;
use super::refusal::Refusal;
use crate::key_derivation::{OverlayKey, short_digest};
use crate::record::Content as Record;
use crate::revoke_accept_lock::Revocation;
use crate::statement::StatementKind::{Accept, Invite, Keys, Lock, Revoke, Rotate};
use crate::statement::{CLOSED, Content, DecisionId, NOBODY, Statement, StatementKind};
use hepto_base::name::NodeName;

/// Sequences from here on do not advance the clock, so that no signer can make it overflow.
const MAX_SEQUENCE: u64 = 1 << 62;

/// Result of offering a statement to the log.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum StatementOutcome {
    /// The statement was added to the log.
    New,
    /// The statement is already in the log, or obsolete.
    Known,
    /// The signer lacks authority for it, or has used up its quota.
    Refused,
}

/// The log and the state derived from it. [`Trust::merge`] updates the derived state.
#[derive(Debug, Default)]
pub(super) struct Trust {
    authorities: Authorities,
    log: Log,
    /// Whether the log has changed since the last merge.
    is_stale: bool,
    view: View,
    latest: latest::Slots,
    /// Every statement by its hash in digests, and whether peers are offered it.
    index: BTreeMap<u64, (Statement, bool)>,
}

impl Trust {
    /// Restores the log. An older release stored only `latest`, all of which it had admitted.
    pub fn new(
        authorities: Authorities,
        logged: Vec<LoggedStatement>,
        mut latest: Vec<Statement>,
    ) -> Self {
        let mut log = Log::default();
        if !logged.is_empty() {
            latest.clear();
        }
        latest.sort_by_key(|statement| statement.content().kind != Invite);
        let logged = logged
            .into_iter()
            .map(|entry| (entry.statement, Some(entry.is_claim)));
        for (statement, is_claim) in
            logged.chain(latest.into_iter().map(|statement| (statement, None)))
        {
            let invitation = || log.invitation_of(statement.signer(), statement.content());
            let is_claim = is_claim.unwrap_or_else(|| invitation().is_some());
            if !log.contains(&statement) {
                log.insert(statement, if is_claim { Role::Guest } else { Role::Former });
            }
        }
        Self {
            authorities,
            log,
            is_stale: true,
            ..Self::default()
        }
    }

    /// Adds a statement to the log if its signer has authority for it.
    ///
    /// `is_vouched`: a member other than the signer relayed it to a master. A revocation by a
    /// former master is admitted then: that member accepted it in its time, and this master had
    /// missed it.
    pub fn offer(&mut self, statement: Statement, is_vouched: bool) -> StatementOutcome {
        let signer = statement.signer();
        let content = statement.content();
        let is_missed = is_vouched
            && content.kind == Revoke
            && self.authorities.was_master(signer)
            && !self.view.revoked.contains_key(signer)
            && !self.authorities.contains(&content.subject);
        if self.log.contains(&statement) {
            return StatementOutcome::Known;
        }
        let role = if self.authorities.contains(signer) {
            Role::Current
        } else if self.log.invitation_of(signer, content).is_some() {
            Role::Guest
        } else if is_missed {
            Role::Former
        } else {
            return StatementOutcome::Refused;
        };
        if content.kind == Keys && self.is_obsolete_share(content) {
            return StatementOutcome::Known;
        }
        if !self.log.insert(statement, role) {
            return StatementOutcome::Refused;
        }
        self.is_stale = true;
        StatementOutcome::New
    }

    /// Recomputes the view if the log or the masters' identities have changed, and returns whether
    /// they had. `known` gives the identity of a member.
    pub fn merge(&mut self, known: impl Fn(&NodeName) -> Option<Key>) -> bool {
        let log = &self.log;
        let view = &self.view;
        // A revoked master keeps its place in the vote, or the result would depend on arrival
        // order.
        let keeps = |name: &NodeName, pin: &Key| match view.revoked.get(pin) {
            Some(ids) => ids
                .iter()
                .filter_map(|id| log.get(Revoke, id))
                .any(|revocation| !revocation.is_legacy()),
            None => view
                .holder(name)
                .is_none_or(|holder| holder == Holder::Accepted(*pin)),
        };
        let has_changed = self.authorities.resolve(known, keeps);
        if !std::mem::take(&mut self.is_stale) && !has_changed {
            return false;
        }
        self.log
            .set_authorities(|key| self.authorities.contains(key));
        self.view = View::merge(&self.log);
        let shares = self
            .log
            .of_kind(Keys)
            .filter(|share| self.is_obsolete_share(&share.content));
        let obsolete: Vec<DecisionId> = shares.map(|share| share.id).collect();
        obsolete.iter().for_each(|id| self.log.remove_share(id));
        self.latest = latest::slots(&self.log, &self.view);
        self.index = self.build_index();
        true
    }

    /// Whether the share is of a retired key, and its node has a later one.
    fn is_obsolete_share(&self, share: &Content) -> bool {
        let is_later = |other: &Decision| {
            other.content.name == share.name && other.content.sequence > share.sequence
        };
        self.view
            .retired_keys
            .contains(&short_digest(&share.subject))
            && self.view.valid(&self.log, Keys).any(is_later)
    }

    fn build_index(&self) -> BTreeMap<u64, (Statement, bool)> {
        let mut index = BTreeMap::new();
        for decision in self.log.decisions() {
            for (signer, signature) in &decision.signatures {
                let hash = Blake2s256::new_with_prefix(decision.id)
                    .chain_update(signer)
                    .finalize();
                let hash = u64::from_be_bytes(*hash.first_chunk().expect("32 bytes hold 8"));
                let is_shared = self.is_shared(decision, signer, signature.role);
                index.insert(hash, (signature.statement.clone(), is_shared));
            }
        }
        index
    }

    /// Whether peers are offered this signature. One that a node which joined later would refuse is
    /// offered only while it may change the result: otherwise the digests would never be equal.
    fn is_shared(&self, decision: &Decision, signer: &Key, role: Role) -> bool {
        let is_unconfirmed = || !self.view.is_signed(decision, Role::Current);
        let is_revocation = decision.content.kind == Revoke;
        match role {
            Role::Current if !self.view.excluded.contains(signer) => true,
            Role::Current
                if self
                    .view
                    .disputes
                    .iter()
                    .flatten()
                    .any(|party| party == signer) =>
            {
                true
            }
            Role::Current => {
                is_revocation
                    && (is_unconfirmed() || self.authorities.contains(&decision.content.subject))
            }
            Role::Former => is_revocation && is_unconfirmed() && self.view.is_in_force(decision),
            Role::Guest => {
                let invitation = self.invitation_behind(decision);
                is_unconfirmed()
                    && invitation.is_some_and(|invitation| self.view.valid.contains(&invitation.id))
            }
        }
    }

    pub fn view(&self) -> &View {
        &self.view
    }

    pub fn authorities(&self) -> &Authorities {
        &self.authorities
    }

    /// Whether statements by this key take effect.
    pub fn may_sign(&self, key: &Key) -> bool {
        self.authorities.contains(key) && !self.view.excluded.contains(key) && !self.is_revoked(key)
    }

    pub fn contains(&self, statement: &Statement) -> bool {
        self.log.contains(statement)
    }

    /// The whole log, for the peer store.
    pub fn logged(&self) -> Vec<LoggedStatement> {
        let signatures = self
            .log
            .decisions()
            .flat_map(|decision| decision.signatures.values());
        let logged = signatures.map(|signature| LoggedStatement {
            statement: signature.statement.clone(),
            is_claim: signature.role == Role::Guest,
        });
        logged.collect()
    }

    /// The hashes of the statements that peers are offered, ascending.
    pub fn shared(&self) -> impl Iterator<Item = u64> {
        let index = self.index.iter();
        index.filter_map(|(hash, (_, is_shared))| is_shared.then_some(*hash))
    }

    pub fn by_hash(&self, hash: u64) -> Option<&Statement> {
        self.index.get(&hash).map(|(statement, _)| statement)
    }

    /// Returns the latest valid statement of each kind and name.
    pub fn latest_statements(&self) -> impl Iterator<Item = &Statement> {
        self.latest.values()
    }

    /// The latest valid statement of this kind and name.
    pub fn latest(&self, kind: StatementKind, name: Option<&NodeName>) -> Option<&Statement> {
        self.latest.get(&(kind, name.cloned()))
    }

    /// Whether only accepted nodes are members.
    pub fn is_closed(&self) -> bool {
        !self.view.locks.is_empty()
    }

    pub fn is_revoked(&self, identity: &Key) -> bool {
        self.view.revoked.contains_key(identity)
    }

    /// Whether a decision gives the name to this identity.
    pub fn accepts(&self, name: &NodeName, identity: &Key) -> bool {
        self.view.holder(name) == Some(Holder::Accepted(*identity))
    }

    /// Checks that the node with this record may be a member. `ignore_lock` is for existing
    /// members, whose accepts may still be in transit.
    ///
    /// # Errors
    /// Returns the reason for the refusal.
    pub fn check_member(&self, record: &Record, ignore_lock: bool) -> Result<(), Refusal> {
        let name = || record.name.clone();
        let identity = record.identity;
        match self.view.holder(&record.name) {
            _ if self.is_revoked(&identity) => Err(Refusal::Revoked { name: name() }),
            Some(Holder::Accepted(accepted)) if accepted == identity => Ok(()),
            Some(Holder::Accepted(pinned)) => Err(Refusal::Identity {
                name: name(),
                pinned,
                presented: identity,
            }),
            Some(Holder::Revoked(_)) => Err(Refusal::Revoked { name: name() }),
            Some(Holder::Contested) => Err(Refusal::Closed { name: name() }),
            Some(Holder::Forgotten {
                last_record,
                identity: forgotten,
            }) if last_record >= record.sequence.into()
                && forgotten.is_none_or(|digest| digest == short_digest(&identity)) =>
            {
                Err(Refusal::Forgotten { name: name() })
            }
            _ if self.is_closed() && !ignore_lock => Err(Refusal::Closed { name: name() }),
            _ => Ok(()),
        }
    }

    /// Whether the decision is valid, whether or not a later one overrides it.
    pub fn is_valid(&self, content: &Content) -> bool {
        self.view.valid.contains(&content.id())
    }

    /// Whether the view reflects this decision.
    pub fn is_effective(&self, content: &Content) -> bool {
        let holder = content
            .name
            .as_ref()
            .and_then(|name| self.view.holder(name));
        match content.kind {
            Accept if content.subject == NOBODY => matches!(holder, Some(Holder::Forgotten { .. })),
            Accept => holder == Some(Holder::Accepted(content.subject)),
            Revoke => self.is_revoked(&content.subject),
            Lock => self.is_closed() == (content.subject == CLOSED),
            Rotate => self.rotation() == Some(content),
            Invite => self
                .latest(Invite, content.name.as_ref())
                .is_some_and(|statement| statement.content() == content),
            Keys => self.is_valid(content),
        }
    }

    /// The highest sequence in the log.
    pub fn sequence(&self) -> u64 {
        let sequences = self
            .log
            .decisions()
            .map(|decision| decision.content.sequence);
        sequences
            .filter(|sequence| *sequence < MAX_SEQUENCE)
            .max()
            .unwrap_or(0)
    }

    /// Every revocation in the log, void and lifted ones too.
    pub fn revocations(&self) -> Vec<Revocation> {
        let revocation = |decision: &Decision| {
            Some(Revocation {
                id: decision.id,
                name: decision.content.name.clone()?,
                identity: decision.content.subject,
                is_in_force: self.view.is_in_force(decision),
                is_lifted: self.view.lifted.contains(&decision.id),
                is_disputed: self
                    .view
                    .disputes
                    .iter()
                    .any(|pair| pair.contains(&decision.content.subject)),
                is_of_master: self.authorities.contains(&decision.content.subject),
            })
        };
        self.log.of_kind(Revoke).filter_map(revocation).collect()
    }

    /// The latest invitation for each name, if no machine has redeemed it.
    pub fn open_invitations(&self) -> impl Iterator<Item = &Content> {
        let is_open = |invitation: &&Content| {
            let name = invitation.name.as_ref();
            let decided = name.and_then(|name| self.view.holders.get(name));
            invitation.kind == Invite
                && invitation.subject != NOBODY
                && decided.is_none_or(|(_, sequence)| *sequence < invitation.sequence)
        };
        self.latest.values().map(Statement::content).filter(is_open)
    }

    /// Whether a machine other than `identity` has redeemed the invitation.
    pub fn is_claimed_by_other(&self, invitation: &Content, identity: &Key) -> bool {
        self.log.of_kind(Accept).any(|claim| {
            let redeemed = self.log.invitation_of(&invitation.subject, &claim.content);
            claim.content.subject != *identity && redeemed.is_some()
        })
    }

    /// The rotation that made the current overlay key.
    pub fn rotation(&self) -> Option<&Content> {
        let rotation = self.log.get(Rotate, self.view.rotation.as_ref()?)?;
        Some(&rotation.content)
    }

    /// The rotation that made this key, valid or not.
    pub fn rotation_to(&self, key: &OverlayKey) -> Option<&Content> {
        let digest = key.digest();
        let rotations = self
            .log
            .of_kind(Rotate)
            .filter(|rotation| rotation.content.subject == digest);
        let rotation = rotations.max_by_key(|rotation| self.view.valid.contains(&rotation.id))?;
        Some(&rotation.content)
    }

    /// Whether a valid rotation replaced this key, or won against the one that made it.
    pub fn is_superseded(&self, key: &OverlayKey) -> bool {
        let has_lost = |own: &Content| {
            self.is_valid(own)
                && self
                    .rotation()
                    .is_some_and(|rotation| rotation.subject != own.subject)
        };
        self.view.retired_keys.contains(&key.short_digest())
            || self.rotation_to(key).is_some_and(has_lost)
    }

    /// The share of the current key for this name.
    pub fn share(&self, name: &NodeName) -> Option<&Content> {
        let rotation = self.rotation()?;
        let mut shares = self.view.valid(&self.log, Keys).map(|share| &share.content);
        shares.find(|share| share.name.as_ref() == Some(name) && share.subject == rotation.subject)
    }

    /// Whether a member may be sent the current key by a peer.
    ///
    /// A rotation leaves out revoked nodes on purpose, and may arrive before their revocation. So
    /// the accept has to be as recent as the rotation, or this node has to hold as many earlier
    /// revocations as the rotation knew.
    pub fn may_receive_key(&self, record: &Record) -> bool {
        let (Some(rotation), Some((_, accepted_at))) =
            (self.rotation(), self.view.holders.get(&record.name))
        else {
            return false;
        };
        let earlier = self
            .log
            .of_kind(Revoke)
            .filter(|decision| decision.content.sequence < rotation.sequence);
        let known = rotation.tail().revocations.map(usize::from);
        self.accepts(&record.name, &record.identity)
            && (accepted_at >> 8 >= rotation.clock()
                || known.is_some_and(|known| earlier.count() >= known))
    }
}

#[cfg(test)]
mod tests;
