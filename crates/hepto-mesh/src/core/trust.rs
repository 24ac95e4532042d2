//! What the operator has said of the nodes, and who may be a member by it.

use std::collections::BTreeMap;

use super::refusal::{NAMES_MAX, Refusal};
use crate::name::NodeName;
use crate::record::Content as Record;
use crate::statement::{CLOSED, NOBODY, Statement, StatementKind};

/// Most statements: an acceptance, a revocation, an invitation and sealed keys a name; lock and rotation.
pub const STATEMENTS_MAX: usize = 4 * NAMES_MAX + 2;

/// What became of a statement.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Taken {
    /// It is newer than what was held.
    New,
    /// It is held, or something newer is.
    Known,
    /// Its signer has no say in it.
    Refused,
}

/// All statements that are held: the newest of each kind and name.
#[derive(Debug, Default)]
pub(super) struct Trust {
    held: BTreeMap<(StatementKind, Option<NodeName>), Statement>,
}

impl Trust {
    /// What the last run held.
    pub fn new(statements: Vec<Statement>) -> Self {
        let held = statements.into_iter();
        let held = held.map(|statement| (key(&statement), statement));
        Self {
            held: held.collect(),
        }
    }

    pub fn statements(&self) -> impl Iterator<Item = &Statement> {
        self.held.values()
    }

    pub fn get(&self, kind: StatementKind, name: Option<&NodeName>) -> Option<&Statement> {
        self.held.get(&(kind, name.cloned()))
    }

    /// Takes in a statement of an operator, or of who was invited.
    pub fn offer(&mut self, statement: Statement, by_operator: bool) -> Taken {
        let key = key(&statement);
        let held = self.held.get(&key);
        if !by_operator && !self.is_invited(&statement)
            || held.is_none() && self.held.len() >= STATEMENTS_MAX
        {
            return Taken::Refused;
        }
        let sequence = statement.content().sequence;
        if held.is_some_and(|held| held.content().sequence >= sequence) {
            return Taken::Known;
        }
        self.held.insert(key, statement);
        Taken::New
    }

    /// Whether the statement gives an invited name to a machine, by the invitation's own key. The first such machine has it:
    /// all of them speak with the invitation's sequence.
    fn is_invited(&self, statement: &Statement) -> bool {
        let content = statement.content();
        let invitation = self.get(StatementKind::Invite, content.name.as_ref());
        content.kind == StatementKind::Accept
            && content.subject != NOBODY
            && invitation.is_some_and(|invitation| {
                let invitation = invitation.content();
                invitation.subject != NOBODY
                    && invitation.subject == *statement.signer()
                    && invitation.sequence == content.sequence
            })
    }

    /// Whether only those come in who are accepted.
    pub fn is_closed(&self) -> bool {
        let lock = self.get(StatementKind::Lock, None);
        lock.is_some_and(|lock| lock.content().subject == CLOSED)
    }

    /// Whether the identity has the name by the operator's word.
    pub fn accepts(&self, name: &NodeName, identity: &[u8; 32]) -> bool {
        let accepted = self.get(StatementKind::Accept, Some(name));
        accepted.is_some_and(|accepted| accepted.content().subject == *identity)
            && !self.is_revoked(name)
    }

    /// Whether who had the name was shut out, and nobody was given it since.
    pub fn is_revoked(&self, name: &NodeName) -> bool {
        let sequence = |kind| {
            let held = self.get(kind, Some(name));
            held.map(|held| held.content().sequence)
        };
        sequence(StatementKind::Revoke) > sequence(StatementKind::Accept)
    }

    /// Whether the node that says this may be a member; `known`: it is one already.
    ///
    /// # Errors
    /// Why not.
    pub fn judge(&self, record: &Record, known: bool) -> Result<(), Refusal> {
        let Record { name, identity, .. } = record;
        if self.accepts(name, identity) {
            return Ok(());
        }
        let name = name.clone();
        let shut_out = |statement: &Statement| {
            let content = statement.content();
            content.kind == StatementKind::Revoke && content.subject == *identity
        };
        if self.is_revoked(&name) || self.held.values().any(shut_out) {
            return Err(Refusal::Revoked { name });
        }
        let accepted = self.get(StatementKind::Accept, Some(&name));
        match accepted.map(Statement::content) {
            Some(accepted) if accepted.subject != NOBODY => Err(Refusal::Identity {
                name,
                pinned: accepted.subject,
                presented: *identity,
            }),
            Some(forgotten) if forgotten.tail().record >= Some(record.sequence.into()) => {
                Err(Refusal::Forgotten { name })
            }
            forgotten if self.is_closed() && (forgotten.is_some() || !known) => {
                Err(Refusal::Closed { name })
            }
            _ => Ok(()),
        }
    }
}

fn key(statement: &Statement) -> (StatementKind, Option<NodeName>) {
    let content = statement.content();
    (content.kind, content.name.clone())
}

#[cfg(test)]
mod tests;
