//! Determines which signers are revoked. A revoked master's signatures are void, and so are the
//! revocations that only it signed. So revocations of masters must be resolved before anything
//! else.
//!
//! The signer that most masters revoked is excluded first, together with its own votes. Signers
//! that revoked each other with the same number of votes are all excluded: without a clock, it is
//! unknown which revocation came first.

use std::collections::{BTreeMap, BTreeSet};

use super::log::{Key, Log, Role};
use crate::key_derivation::short_digest;
use crate::statement::{DecisionId, StatementKind};

#[derive(Debug, Default)]
pub struct Outcome {
    /// Signers whose signatures are void.
    pub excluded: BTreeSet<Key>,
    /// The revocations that excluded them. These stay valid even if all their signers are excluded.
    pub upheld: BTreeSet<DecisionId>,
}

/// A revocation of a signer that is not resolved yet.
struct Motion {
    id: DecisionId,
    target: Key,
    voters: BTreeMap<Key, Role>,
    /// Signers of an accept that lifts it.
    lifters: BTreeSet<Key>,
}

/// The voters against each target.
type Ballots = BTreeMap<Key, BTreeMap<Key, Role>>;

pub fn count(log: &Log) -> Outcome {
    let mut motions = motions(log);
    let mut outcome = Outcome::default();
    loop {
        let is_left = |key: &Key| !outcome.excluded.contains(key);
        motions.retain_mut(|motion| {
            motion.voters.retain(|voter, _| is_left(voter));
            motion.lifters.retain(is_left);
            is_left(&motion.target) && !motion.voters.is_empty()
        });
        let mut ballots = Ballots::new();
        for motion in &motions {
            ballots
                .entry(motion.target)
                .or_default()
                .extend(&motion.voters);
        }
        let pending = motions.len();
        motions.retain(|motion| !is_lifted(motion, &ballots));
        if pending == 0 {
            return outcome;
        }
        if motions.len() == pending {
            let losers = losers(&ballots);
            let upheld = motions
                .iter()
                .filter(|motion| losers.contains(&motion.target));
            outcome.upheld.extend(upheld.map(|motion| motion.id));
            outcome.excluded.extend(losers);
        }
    }
}

/// The pairs of excluded masters that revoked each other, and that no other master revoked with a
/// command of its own. A confirmation by another master does not end a dispute.
pub fn disputes(log: &Log, upheld: &BTreeSet<DecisionId>) -> BTreeSet<[Key; 2]> {
    let revocations = || {
        upheld
            .iter()
            .filter_map(|id| log.get(StatementKind::Revoke, id))
    };
    let is_revoked_only_by = |target: &Key, author: &Key| {
        let mut own = revocations().filter(|revocation| revocation.content.subject == *target);
        own.all(|revocation| revocation.tail.origin == Some(short_digest(author)))
    };
    let targets: BTreeSet<Key> = revocations()
        .map(|revocation| revocation.content.subject)
        .collect();
    let pairs = targets
        .iter()
        .flat_map(|one| targets.range(..*one).map(|other| [*other, *one]));
    let is_mutual =
        |[one, other]: &[Key; 2]| is_revoked_only_by(one, other) && is_revoked_only_by(other, one);
    pairs.filter(is_mutual).collect()
}

/// Collects the motions. A legacy revocation is not one: its author did not confirm the target's
/// earlier decisions, so those must stay valid. It only ends the target's authority on each node
/// that receives it.
fn motions(log: &Log) -> Vec<Motion> {
    let signers = log.decisions().flat_map(|decision| decision.signers());
    let signers: BTreeSet<&Key> = signers.map(|(key, _)| key).collect();
    let revocations = log.of_kind(StatementKind::Revoke);
    let revocations = revocations.filter(|revocation| {
        !revocation.is_legacy() && signers.contains(&revocation.content.subject)
    });
    revocations
        .map(|revocation| {
            let target = revocation.content.subject;
            let lifts = log.of_kind(StatementKind::Accept);
            let lifts = lifts.filter(|accept| {
                accept.tail.lifts == Some(revocation.id) && accept.content.subject == target
            });
            let lifters: BTreeSet<Key> = lifts
                .flat_map(|accept| accept.signers())
                .map(|(key, _)| *key)
                .collect();
            let voters = revocation.signers().map(|(key, role)| (*key, role));
            let voters = voters.filter(|(key, _)| *key != target && !lifters.contains(key));
            Motion {
                id: revocation.id,
                target,
                voters: voters.collect(),
                lifters,
            }
        })
        .collect()
}

/// A lift counts if nobody has revoked its signer, other than the master that it brought back.
fn is_lifted(motion: &Motion, ballots: &Ballots) -> bool {
    motion.lifters.iter().any(|lifter| {
        let mut voters = ballots.get(lifter).into_iter().flat_map(BTreeMap::keys);
        voters.all(|voter| *voter == motion.target)
    })
}

/// The targets with the most votes, without those whose voters may be excluded first.
fn losers(ballots: &Ballots) -> BTreeSet<Key> {
    // One current master outweighs all former ones, so an edit of `cluster.masters` settles a tie.
    let weight = |voters: &BTreeMap<Key, Role>| {
        let current = voters.values().filter(|role| **role == Role::Current);
        (current.count(), voters.len())
    };
    let max = ballots.values().map(weight).max();
    let is_top = |key: &Key| ballots.get(key).map(weight) == max;
    let accusers = |target: &Key| {
        let mut found = BTreeSet::new();
        let mut queue = vec![*target];
        while let Some(next) = queue.pop() {
            let voters = ballots[&next].keys().filter(|voter| is_top(voter));
            queue.extend(voters.filter(|voter| found.insert(**voter)));
        }
        found
    };
    let top = ballots.keys().filter(|target| is_top(target));
    let transitive: BTreeMap<Key, BTreeSet<Key>> =
        top.map(|master| (*master, accusers(master))).collect();
    let is_source = |target: &Key| {
        let mut accusers = transitive[target].iter();
        accusers.all(|accuser| transitive[accuser].contains(target))
    };
    transitive.keys().copied().filter(is_source).collect()
}
