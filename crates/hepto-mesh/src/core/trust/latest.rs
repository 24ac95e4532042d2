//! The latest valid statement of each kind and name. Invitations are looked up here. Earlier
//! releases, which keep only the highest sequence of each, receive this selection instead of the log.

use std::collections::BTreeMap;

use super::log::{Decision, Log};
use super::merge::View;
use crate::statement::StatementKind::{Accept, Lock, Revoke, Rotate};
use crate::statement::{Statement, StatementKind};
use hepto_base::name::NodeName;

/// One statement for each kind and name.
pub type Slots = BTreeMap<(StatementKind, Option<NodeName>), Statement>;

/// Selects the statements, so that they alone describe our membership as closely as possible.
pub fn slots(log: &Log, view: &View) -> Slots {
    let is_wanted = |decision: &&Decision| match decision.content.kind {
        Accept => !outranks_revocation(log, view, decision),
        Lock if decision.is_negative() => view.locks.is_empty(),
        Lock => view.locks.contains(&decision.id),
        Rotate => view.rotation == Some(decision.id),
        _ => true,
    };
    let valid = log
        .decisions()
        .filter(|decision| view.valid.contains(&decision.id));
    let mut decisions: Vec<&Decision> = valid.filter(is_wanted).collect();
    decisions.sort_by_key(|decision| decision.rank());
    let slot = |decision: &Decision| {
        let signatures = decision.signatures.iter();
        let (_, best) = signatures
            .max_by_key(|(key, signature)| (!view.excluded.contains(*key), signature.role))?;
        let key = (decision.content.kind, decision.content.name.clone());
        Some((key, best.statement.clone()))
    };
    decisions.into_iter().filter_map(slot).collect()
}

/// Whether this accept would admit a revoked identity on a node that has only this selection.
pub fn outranks_revocation(log: &Log, view: &View, accept: &Decision) -> bool {
    let Some(in_force) = view.revoked.get(&accept.content.subject) else {
        return false;
    };
    let mut revocations = in_force.iter().filter_map(|id| log.get(Revoke, id));
    revocations.all(|revocation| revocation.content.sequence <= accept.content.sequence)
}
