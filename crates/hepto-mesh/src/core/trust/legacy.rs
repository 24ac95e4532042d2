//! The statements for releases that keep only the highest sequence of each kind and name.

use std::collections::BTreeMap;

use super::log::{Decision, Log};
use super::view::View;
use crate::statement::StatementKind::{Accept, Lock, Revoke, Rotate};
use crate::statement::{Statement, StatementKind};
use hepto_base::name::NodeName;

/// One statement for each kind and name.
pub type Slots = BTreeMap<(StatementKind, Option<NodeName>), Statement>;

/// Selects the statements that make a legacy node enforce our membership as closely as it can.
pub fn slots(log: &Log, view: &View) -> Slots {
    let is_wanted = |decision: &&Decision| match decision.content.kind {
        Accept => !outranks_revocation(log, view, decision),
        Lock if decision.is_negative() => view.locks.is_empty(),
        Lock => view.locks.contains(&decision.id),
        Rotate => view.rotation == Some(decision.id),
        _ => true,
    };
    let valid = log.decisions().filter(|it| view.valid.contains(&it.id));
    let mut decisions: Vec<&Decision> = valid.filter(is_wanted).collect();
    decisions.sort_by_key(|decision| decision.rank());
    let slot = |decision: &Decision| {
        let signatures = decision.signatures.iter();
        let (_, best) =
            signatures.max_by_key(|(key, it)| (!view.excluded.contains(*key), it.role))?;
        let key = (decision.content.kind, decision.content.name.clone());
        Some((key, best.statement.clone()))
    };
    decisions.into_iter().filter_map(slot).collect()
}

/// Whether this accept would admit a revoked identity on a legacy node.
pub fn outranks_revocation(log: &Log, view: &View, accept: &Decision) -> bool {
    let Some(in_force) = view.revoked.get(&accept.content.subject) else {
        return false;
    };
    let mut revocations = in_force.iter().filter_map(|id| log.get(Revoke, id));
    revocations.all(|it| it.content.sequence <= accept.content.sequence)
}
