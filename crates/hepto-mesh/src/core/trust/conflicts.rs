//! Finds the conflicts in the log.

use std::collections::BTreeSet;

use super::Trust;
use super::compat::{self, Lift};
use super::latest;
use super::log::{Decision, Key};
use super::merge::Holder;
use crate::core::conflict::Conflict;
use crate::statement::StatementKind::{Accept, Keys, Revoke};
use hepto_base::name::NodeName;

impl Trust {
    /// `members` are the identities that this node lists, its own included.
    pub fn conflicts(&self, members: &BTreeSet<Key>) -> Vec<Conflict> {
        let mut conflicts = self.disputes();
        let overruled = self.names_of(|revocation| {
            members.contains(&revocation.content.subject) && self.is_overruled(revocation)
        });
        conflicts.extend(overruled.map(|name| Conflict::Overruled { name }));
        for is_revoked in [true, false] {
            let names = self.names_of(|revocation| {
                let subject = &revocation.content.subject;
                let applies = if is_revoked {
                    self.view.is_in_force(revocation)
                } else {
                    members.contains(subject) && !self.is_revoked(subject)
                };
                applies && self.has_doubtful_accept(revocation)
            });
            conflicts.extend(names.map(|name| Conflict::LegacyAccept { name, is_revoked }));
        }
        for (name, (holder, sequence)) in &self.view.holders {
            let name = name.clone();
            // A revocation after the rotation is the usual case, and its command recommends a new
            // key.
            let predates_key = |clock: u64| {
                self.rotation()
                    .is_some_and(|rotation| clock <= rotation.clock())
            };
            match holder {
                Holder::Contested => conflicts.push(Conflict::Contested { name }),
                Holder::Revoked(_)
                    if predates_key(sequence >> 8) && self.share(&name).is_some() =>
                {
                    conflicts.push(Conflict::KeyExposed { name });
                }
                _ => {}
            }
        }
        let count = self
            .unbacked()
            .filter(|decision| decision.content.kind != Keys)
            .count();
        if count > 0 {
            conflicts.push(Conflict::Unconfirmed { count });
        }
        conflicts
    }

    /// The names of the revocations that match, each once.
    fn names_of(&self, matches: impl Fn(&Decision) -> bool) -> impl Iterator<Item = NodeName> {
        let revocations = self
            .log
            .of_kind(Revoke)
            .filter(|revocation| matches(revocation));
        let names: BTreeSet<NodeName> = revocations
            .filter_map(|revocation| revocation.content.name.clone())
            .collect();
        names.into_iter()
    }

    fn disputes(&self) -> Vec<Conflict> {
        let dispute = |pair: &[Key; 2]| {
            let mut names = self.names_of(|revocation| {
                self.view.is_in_force(revocation) && pair.contains(&revocation.content.subject)
            });
            let one = names.next()?;
            let other = names.next()?;
            Some(Conflict::Dispute { one, other })
        };
        self.view.disputes.iter().filter_map(dispute).collect()
    }

    /// Whether a revocation is void, and neither its author nor anyone else has lifted it.
    fn is_overruled(&self, revocation: &Decision) -> bool {
        let lifts = |accept: &Decision| {
            let is_by_author = revocation
                .signers()
                .any(|(key, _)| accept.is_signed_by(key));
            let is_named = accept.tail.lifts == Some(revocation.id);
            (is_named || compat::lift(&self.log, accept, revocation).is_some())
                && (is_by_author || self.view.valid.contains(&accept.id))
        };
        !self.view.valid.contains(&revocation.id)
            && !self.view.revoked.contains_key(&revocation.content.subject)
            && !self.log.of_kind(Accept).any(lifts)
    }

    /// Whether a legacy accept outranks the revocation without being a `node accept` that lifts it.
    fn has_doubtful_accept(&self, revocation: &Decision) -> bool {
        let log = &self.log;
        let view = &self.view;
        let accepts = || {
            let accepts = view.valid(log, Accept).filter(|accept| accept.is_legacy());
            accepts.filter(|accept| accept.content.subject == revocation.content.subject)
        };
        if view.is_in_force(revocation) {
            return accepts().any(|accept| latest::outranks_revocation(log, view, accept));
        }
        let has =
            |lift| accepts().any(|accept| compat::lift(log, accept, revocation) == Some(lift));
        !view.lifted.contains(&revocation.id) && has(Lift::Presumed) && !has(Lift::Explicit)
    }
}
