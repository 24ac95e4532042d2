//! The merge: membership as a pure function of the log, whatever order it was filled in.
//!
//! Revocations and locks are remove-wins sets: each stays in force until a decision lifts it by ID.
//! Sequences only order the rest: which identity has a name, and which of two concurrent rotations
//! wins.

use std::collections::{BTreeMap, BTreeSet};

use blake2::{Blake2s256, Digest};

use super::compat;
use super::log::{Decision, Key, Log, Role};
use super::vote;
use crate::key_derivation::short_digest;
use crate::statement::StatementKind::{Accept, Invite, Lock, Revoke, Rotate};
use crate::statement::{CLOSED, DecisionId, StatementKind};
use hepto_base::name::NodeName;

/// The state of a name according to the decisions.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Holder {
    /// The name belongs to this identity.
    Accepted([u8; 32]),
    /// This identity had the name and was revoked. The name is blocked until it is accepted again.
    Revoked([u8; 32]),
    /// The node was forgotten, and the name is free.
    Forgotten {
        /// The forgotten node's records have sequences up to this one.
        last_record: u64,
        /// Prefix of its identity, which older releases do not record.
        identity: Option<[u8; 4]>,
    },
    /// Two machines redeemed one invitation, and no authority has confirmed either.
    Contested,
}

#[derive(Debug, Default)]
pub struct View {
    /// Signers whose signatures are void.
    pub excluded: BTreeSet<Key>,
    /// Pairs of masters that only revoked each other. What both have signed stays valid.
    pub disputes: BTreeSet<[Key; 2]>,
    /// Decisions that an authority signed which is not excluded, and undisputed claims.
    pub valid: BTreeSet<DecisionId>,
    /// Revocations and locks that a valid decision names as lifted.
    pub lifted: BTreeSet<DecisionId>,
    /// The revocations in force, by identity.
    pub revoked: BTreeMap<Key, BTreeSet<DecisionId>>,
    /// The holder of each name, and the sequence of the decision that made it so.
    pub holders: BTreeMap<NodeName, (Holder, u64)>,
    /// The locks in force.
    pub locks: BTreeSet<DecisionId>,
    /// The rotation that made the current overlay key.
    pub rotation: Option<DecisionId>,
    /// Short digests of the overlay keys that a rotation replaced.
    pub retired_keys: BTreeSet<[u8; 4]>,
    hash: Option<[u8; 8]>,
}

impl View {
    pub fn merge(log: &Log) -> Self {
        let vote::Outcome { excluded, upheld } = vote::count(log);
        let mut view = View {
            excluded,
            disputes: vote::disputes(log, &upheld),
            ..View::default()
        };
        view.exclude_void_appointees(log, &upheld);
        let valid = log
            .decisions()
            .filter(|decision| view.is_signed(decision, Role::Former));
        view.valid = valid
            .map(|decision| decision.id)
            .chain(upheld.iter().copied())
            .collect();
        view.keep_undisputed(log, &upheld);
        view.merge_revocations(log, &upheld);
        let contested = view.merge_claims(log);
        view.merge_names(log, contested);
        view.merge_locks(log);
        view.merge_rotations(log);
        view.hash = view.compute_hash(log);
        view
    }

    /// Whether an authority that is not excluded signed it, in at least this role.
    pub fn is_signed(&self, decision: &Decision, least: Role) -> bool {
        let mut signers = decision.signers();
        signers.any(|(key, role)| role >= least && !self.excluded.contains(key))
    }

    pub fn valid<'a>(
        &'a self,
        log: &'a Log,
        kind: StatementKind,
    ) -> impl Iterator<Item = &'a Decision> {
        log.of_kind(kind)
            .filter(|decision| self.valid.contains(&decision.id))
    }

    pub fn is_in_force(&self, revocation: &Decision) -> bool {
        let in_force = self.revoked.get(&revocation.content.subject);
        in_force.is_some_and(|ids| ids.contains(&revocation.id))
    }

    pub fn holder(&self, name: &NodeName) -> Option<Holder> {
        self.holders.get(name).map(|(holder, _)| *holder)
    }

    /// Equal on nodes that enforce the same membership and key; `None` if nothing is enforced.
    pub fn hash(&self) -> Option<[u8; 8]> {
        self.hash
    }

    /// Excludes machines that only a revoked master appointed to a master's name, since they never
    /// had authority. A master that won the vote against its appointer is exempt.
    fn exclude_void_appointees(&mut self, log: &Log, upheld: &BTreeSet<DecisionId>) {
        let signers = log.decisions().flat_map(Decision::signers);
        let former: BTreeSet<&Key> = signers
            .filter(|(_, role)| *role == Role::Former)
            .map(|(key, _)| key)
            .collect();
        let is_void = |key: &&Key| {
            let is_endorsed = |accept: &Decision| {
                let mut signers = accept.signatures.keys();
                signers.any(|signer| signer != *key && !self.excluded.contains(signer))
            };
            let is_by_excluded = |accept: &Decision| {
                self.excluded
                    .iter()
                    .any(|signer| accept.is_signed_by(signer))
            };
            let accepts = || {
                log.of_kind(Accept)
                    .filter(|accept| accept.content.subject == **key)
            };
            let mut upheld = upheld.iter().filter_map(|id| log.get(Revoke, id));
            accepts().any(is_by_excluded)
                && !accepts().any(is_endorsed)
                && !upheld.any(|decision| decision.is_signed_by(key))
        };
        let void: Vec<Key> = former.into_iter().filter(is_void).copied().collect();
        self.excluded.extend(void);
    }

    /// Keeps the common history of two disputing masters, which each confirmed when it revoked the
    /// other, and the lock that came with each revocation.
    fn keep_undisputed(&mut self, log: &Log, upheld: &BTreeSet<DecisionId>) {
        for pair in &self.disputes {
            let common = log
                .decisions()
                .filter(|decision| pair.iter().all(|key| decision.is_signed_by(key)));
            let came_with_revocation = |lock: &&Decision| {
                let mut revocations = upheld.iter().filter_map(|id| log.get(Revoke, id));
                lock.content.subject == CLOSED
                    && pair.iter().any(|key| lock.is_signed_by(key))
                    && revocations
                        .any(|revocation| revocation.content.sequence == lock.content.sequence)
            };
            let locks = log.of_kind(Lock).filter(came_with_revocation);
            self.valid
                .extend(common.chain(locks).map(|decision| decision.id));
        }
    }

    fn merge_revocations(&mut self, log: &Log, upheld: &BTreeSet<DecisionId>) {
        let lifts = self.valid(log, Accept).filter_map(|accept| {
            let revocation = log.get(Revoke, accept.tail.lifts.as_ref()?)?;
            (revocation.content.subject == accept.content.subject).then_some(revocation.id)
        });
        self.lifted = lifts.filter(|id| !upheld.contains(id)).collect();
        let mut revoked: BTreeMap<Key, BTreeSet<DecisionId>> = BTreeMap::new();
        for revocation in self.valid(log, Revoke) {
            let mut accepts = self.valid(log, Accept);
            let is_lifted = self.lifted.contains(&revocation.id)
                || revocation.is_legacy()
                    && accepts.any(|accept| compat::lift(log, accept, revocation).is_some());
            if !is_lifted {
                revoked
                    .entry(revocation.content.subject)
                    .or_default()
                    .insert(revocation.id);
            }
        }
        self.revoked = revoked;
    }

    /// Validates the claims that no authority has confirmed. Returns the contested invitations.
    fn merge_claims<'a>(&mut self, log: &'a Log) -> Vec<&'a Decision> {
        let mut claims: BTreeMap<&Key, Vec<&Decision>> = BTreeMap::new();
        for claim in log.of_kind(Accept) {
            let guests = claim
                .signatures
                .iter()
                .filter(|(_, signature)| signature.role == Role::Guest);
            guests.for_each(|(key, _)| claims.entry(key).or_default().push(claim));
        }
        let mut valid = Vec::new();
        let mut contested = Vec::new();
        for invitation in log
            .of_kind(Invite)
            .filter(|invitation| self.valid.contains(&invitation.id))
        {
            let guest = &invitation.content.subject;
            let Some(claims) = claims.get_mut(guest) else {
                continue;
            };
            let is_same_name = |other: &&Decision| other.content.name == invitation.content.name;
            let mut accepts = self.valid(log, Accept).filter(is_same_name);
            let is_confirmed = accepts.any(|accept| invitation.entitles(guest, &accept.content));
            let later = self.valid(log, Invite).filter(is_same_name);
            let next = later
                .filter(|other| other.rank() > invitation.rank())
                .min_by_key(|other| other.rank());
            if is_confirmed || next.is_some_and(Decision::is_negative) {
                continue;
            }
            claims.retain(|claim| invitation.entitles(guest, &claim.content));
            let machines: BTreeSet<&Key> =
                claims.iter().map(|claim| &claim.content.subject).collect();
            match machines.len() {
                0 | 1 => valid.extend(claims.iter().map(|claim| claim.id)),
                _ => contested.push(invitation),
            }
        }
        self.valid.extend(valid);
        contested
    }

    fn merge_names(&mut self, log: &Log, contested: Vec<&Decision>) {
        // At equal sequences an accept wins over a revocation, so that one command can replace a
        // machine.
        let mut ranked = Vec::new();
        for accept in self.valid(log, Accept) {
            let holder = match accept.content.subject {
                _ if accept.is_negative() => Holder::Forgotten {
                    last_record: accept.tail.record.unwrap_or(0),
                    identity: accept.tail.forgotten,
                },
                identity if self.revoked.contains_key(&identity) => continue,
                identity => Holder::Accepted(identity),
            };
            ranked.push((accept, true, holder));
        }
        // Revoking an identity again does not take the name from a successor accepted in between.
        let is_repeated = |revocation: &Decision| {
            let in_force = self
                .revoked
                .get(&revocation.content.subject)
                .into_iter()
                .flatten();
            let mut others = in_force.filter_map(|id| log.get(Revoke, id));
            others.any(|other| {
                other.content.name == revocation.content.name && other.rank() < revocation.rank()
            })
        };
        let blocking = self
            .valid(log, Revoke)
            .filter(|revocation| self.blocks_name(log, revocation) && !is_repeated(revocation));
        ranked.extend(blocking.map(|revocation| {
            (
                revocation,
                false,
                Holder::Revoked(revocation.content.subject),
            )
        }));
        ranked.extend(
            contested
                .into_iter()
                .map(|decision| (decision, false, Holder::Contested)),
        );
        ranked.sort_by_key(|(decision, is_accept, _)| {
            (decision.content.sequence, *is_accept, decision.id)
        });
        let holders = ranked.into_iter().filter_map(|(decision, _, holder)| {
            Some((
                decision.content.name.clone()?,
                (holder, decision.content.sequence),
            ))
        });
        self.holders = holders.collect();
    }

    /// A revocation keeps its name taken even if the machine is accepted under another name.
    pub fn blocks_name(&self, log: &Log, revocation: &Decision) -> bool {
        let restores_name = |accept: &Decision| {
            accept.tail.lifts == Some(revocation.id)
                && accept.content.name == revocation.content.name
        };
        !self.lifted.contains(&revocation.id) || !self.valid(log, Accept).any(restores_name)
    }

    fn merge_locks(&mut self, log: &Log) {
        let (locks, unlocks): (Vec<&Decision>, Vec<&Decision>) = self
            .valid(log, Lock)
            .partition(|lock| lock.content.subject == CLOSED);
        let lifted: BTreeSet<DecisionId> = unlocks
            .iter()
            .filter_map(|unlock| unlock.tail.lifts)
            .collect();
        let legacy = unlocks.iter().filter(|unlock| unlock.is_legacy());
        let unlocked_at = legacy.map(|unlock| unlock.content.clock()).max();
        let holds = |lock: &&Decision| {
            !lifted.contains(&lock.id) && unlocked_at <= Some(lock.content.clock())
        };
        self.locks = locks
            .into_iter()
            .filter(holds)
            .map(|lock| lock.id)
            .collect();
    }

    fn merge_rotations(&mut self, log: &Log) {
        let replaced = self
            .valid(log, Rotate)
            .flat_map(|rotation| rotation.tail.replaced.iter().copied());
        self.retired_keys = replaced.collect();
        let is_live = |rotation: &&Decision| {
            !self
                .retired_keys
                .contains(&short_digest(&rotation.content.subject))
        };
        let winner = self
            .valid(log, Rotate)
            .filter(is_live)
            .max_by_key(|rotation| rotation.rank());
        self.rotation = winner.map(|rotation| rotation.id);
    }

    fn compute_hash(&self, log: &Log) -> Option<[u8; 8]> {
        let mut state = Vec::new();
        for (name, (holder, _)) in &self.holders {
            state.extend_from_slice(name.as_str().as_bytes());
            match holder {
                Holder::Accepted(identity) => state.extend([0].iter().chain(identity)),
                Holder::Revoked(_) => state.push(1),
                Holder::Forgotten { .. } => state.push(2),
                Holder::Contested => state.push(3),
            }
        }
        state.extend(self.revoked.keys().flatten());
        state.extend(self.rotation.iter().flatten());
        let withdrawals = self
            .valid(log, Invite)
            .filter(|invitation| invitation.is_negative());
        state.extend(withdrawals.flat_map(|withdrawal| withdrawal.id));
        if !self.locks.is_empty() {
            state.push(4);
        }
        if state.is_empty() {
            return None;
        }
        Blake2s256::digest(&state).first_chunk().copied()
    }
}
