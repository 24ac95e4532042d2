//! Accepts signed by a release that merges only by sequence.
//!
//! Its `node accept` is identical to the accepts that come with each of its locks and revocations.
//! Only the former may lift a revocation, so the two are distinguished by context.

use super::log::{Decision, Log};
use crate::statement::StatementKind::{Accept, Lock, Revoke};

/// The evidence that a legacy accept lifts a legacy revocation.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Lift {
    /// The accept is later, and its command made no other statement: a `node accept`.
    Explicit,
    /// The accept came with a lock, so much later that it may have overwritten a `node accept`.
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
