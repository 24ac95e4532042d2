//! The causes that head a group.

use hepto_diagnostic::Code;

use super::failures::Failures;
use crate::summary::Problem;

/// Something that explains several problems.
pub struct Cause {
    pub(super) headline: Problem,
    members: Vec<Problem>,
    /// Consequences besides those that `failures` explains.
    pub(super) consequences: Vec<Problem>,
    pub(super) failures: Failures,
}

impl Cause {
    /// A headline that replaces `members`, without consequences.
    pub(crate) fn new(headline: Problem, members: &[&Problem]) -> Cause {
        Cause {
            headline,
            members: members.iter().copied().cloned().collect(),
            consequences: Vec::new(),
            failures: Failures::default(),
        }
    }

    /// These nodes are offline. The headline replaces `reported`.
    pub fn outage(headline: Problem, reported: Option<&Problem>, nodes: &[&str]) -> Cause {
        let mut cause = Cause::new(headline, reported.as_slice());
        cause.failures.down = nodes.iter().map(ToString::to_string).collect();
        cause
    }

    /// Returns the cause among a node's own problems for which it stores no backups.
    pub(crate) fn backup_disk(node: &str, problems: &[Problem]) -> Option<Cause> {
        let with_code = |code| problems.iter().filter(move |own| own.has_code(code));
        let refusals = with_code(Code::W_BACKUP_FULL);
        let first = with_code(Code::W_BACKUP_DISK)
            .chain(refusals.clone())
            .next()?;
        let mut cause = Cause::new(first.clone(), &[first]);
        cause.consequences = refusals.cloned().collect();
        cause.failures.backup_disks.insert(node.into());
        Some(cause)
    }

    /// Returns the cause if the problem reports a failure that stops pods.
    pub(super) fn reported(problem: &Problem) -> Option<Cause> {
        let mut failures = Failures::default();
        failures.add_reported(problem).then(|| Cause {
            failures,
            ..Cause::new(problem.clone(), &[problem])
        })
    }

    pub(super) fn stands_for(&self, problem: &Problem) -> bool {
        self.members.iter().any(|own| own.is_same(problem))
    }

    /// Whether the problem is one of its consequences.
    pub fn explains(&self, problem: &Problem) -> bool {
        self.failures.explains(problem) || self.consequences.iter().any(|own| own.is_same(problem))
    }
}
