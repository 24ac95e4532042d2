//! Confirmation: an authority signs a decision again, so that it outlives its author.
//!
//! A node that joins later trusts only the authorities in its own config. And when a master is
//! revoked, only those of its decisions stay valid that another master has signed too.

use std::collections::BTreeMap;

use super::Trust;
use super::log::{Decision, Key, Role, SIGNER_QUOTA};
use crate::statement::Content;
use crate::statement::StatementKind::{Accept, Invite, Keys, Lock, Revoke, Rotate};

/// Automatic confirmations stop here, so that a flood by another master leaves room for commands.
const AUTOMATIC_QUOTA: usize = SIGNER_QUOTA * 3 / 4;

impl Trust {
    /// Returns the decisions that the master with this key signs automatically:
    ///
    /// - decisions that no current authority backs: those of a former master, and both revocations
    ///   of a tie;
    /// - claims on its own invitations;
    /// - revocations of nodes that are not masters. Nothing that admits a node is confirmed
    ///   automatically, since its author may be revoked already without this master knowing.
    pub fn to_confirm(&self, master: &Key) -> Vec<Content> {
        let is_due = |decision: &&Decision| {
            let is_revocation = decision.content.kind == Revoke && !self.is_vote(decision);
            let is_own_claim = self
                .invitation_behind(decision)
                .is_some_and(|decision| decision.is_signed_by(master));
            !decision.is_signed_by(master)
                && (is_revocation || is_own_claim || !self.is_backed(decision))
        };
        let mut room = BTreeMap::new();
        let has_room = |decision: &&Decision| {
            let kind = decision.content.kind;
            let used = room
                .entry(kind)
                .or_insert_with(|| self.log.count(master, kind));
            *used += 1;
            *used <= AUTOMATIC_QUOTA
        };
        let due = self.confirmable().filter(is_due).filter(has_room);
        due.map(|decision| decision.content.clone()).collect()
    }

    /// Returns the decisions that a command confirms: all that `master` has not signed, or with
    /// `None` all that no current authority has signed. Revocations of masters are returned
    /// separately, since signing one is a vote.
    pub fn unsigned(&self, master: Option<&Key>) -> (Vec<Content>, Vec<Content>) {
        let is_unsigned = |decision: &&Decision| match master {
            Some(master) if decision.content.kind != Keys => !decision.is_signed_by(master),
            _ => !self.view.is_signed(decision, Role::Current),
        };
        let mut others = Vec::new();
        let mut votes = Vec::new();
        let mut unsigned: Vec<&Decision> = self.confirmable().filter(is_unsigned).collect();
        // A node checks that the last statement of a command has its effect.
        unsigned.sort_by_cached_key(|decision| self.is_effective(&decision.content));
        for decision in unsigned {
            let list = if self.is_vote(decision) {
                &mut votes
            } else {
                &mut others
            };
            list.push(decision.content.clone());
        }
        (others, votes)
    }

    /// Decisions that are valid here, and that a node which joins now would refuse.
    pub(super) fn unbacked(&self) -> impl Iterator<Item = &Decision> {
        self.confirmable()
            .filter(|decision| !self.is_backed(decision))
    }

    /// The valid decisions that still have an effect. An invitation is never signed twice: the join
    /// token names its signer.
    fn confirmable(&self) -> impl Iterator<Item = &Decision> {
        let log = &self.log;
        let view = &self.view;
        let valid = log
            .decisions()
            .filter(|decision| view.valid.contains(&decision.id));
        valid.filter(|decision| match decision.content.kind {
            Accept => {
                decision.tail.lifts.is_some()
                    || !view.revoked.contains_key(&decision.content.subject)
            }
            Revoke => view.blocks_name(log, decision),
            Lock => decision.is_negative() || view.locks.contains(&decision.id),
            Rotate => true,
            Invite => decision.is_negative(),
            Keys => self
                .rotation()
                .is_some_and(|rotation| rotation.subject == decision.content.subject),
        })
    }

    fn is_backed(&self, decision: &Decision) -> bool {
        let mut sources = [Some(decision), self.invitation_behind(decision)]
            .into_iter()
            .flatten();
        sources.any(|source| self.view.is_signed(source, Role::Current))
    }

    fn is_vote(&self, decision: &Decision) -> bool {
        decision.content.kind == Revoke && self.authorities.contains(&decision.content.subject)
    }

    /// The invitation that a claim redeems.
    pub(super) fn invitation_behind(&self, claim: &Decision) -> Option<&Decision> {
        let mut signatures = claim.signatures.iter();
        let (guest, _) = signatures.find(|(_, signature)| signature.role == Role::Guest)?;
        self.log.invitation_of(guest, &claim.content)
    }
}
