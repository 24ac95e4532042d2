//! Accepts signed by a release that merges by sequence alone.
//!
//! Its `node accept` looks the same as the accepts that come with each of its locks and
//! revocations. Only the first may lift a revocation, so the two are told apart by context.

use super::log::{Decision, Log};
use crate::statement::StatementKind::{Accept, Lock, Revoke};

/// How a legacy accept lifts a legacy revocation.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Lift {
    /// It is later, and its command made no other statement: a `node accept`.
    Explicit,
    /// It came with a lock, so much later that it may have overwritten a `node accept`.
    Presumed,
}

/// `None` if `accept` does not lift `revocation`.
pub fn lift(log: &Log, accept: &Decision, revocation: &Decision) -> Option<Lift> {
    let is_about = accept.content.subject == revocation.content.subject;
    if !is_about || !accept.is_legacy() || !revocation.is_legacy() {
        return None;
    }
    let is_sibling = |other: &Decision| {
        matches!(other.content.kind, Accept | Revoke | Lock)
            && other.is_legacy()
            && other.content.sequence == accept.content.sequence
            && other.id != accept.id
    };
    match accept
        .content
        .clock()
        .saturating_sub(revocation.content.clock())
    {
        0 => None,
        _ if !log.decisions().any(is_sibling) => Some(Lift::Explicit),
        1 => None,
        _ => Some(Lift::Presumed),
    }
}
