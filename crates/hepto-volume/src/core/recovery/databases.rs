//! How a database with several instances recovers: another instance takes over.

use std::time::Duration;

use hepto_diagnostic::{Diagnostic, diagnostic};

use super::{Part, holds_quorum};
use crate::cloudnative_pg::{OPERATOR_LABEL, OPERATOR_NAME};
use crate::core::checks::{Group, Pods};

/// About the time in docs/development/benchmarks/cluster.md.
const TAKEOVER_TIME: Duration = Duration::from_secs(100);

/// Returns a part for each of the volumes that an instance in another home has too.
pub fn parts(group: Group) -> Vec<Part> {
    let mut parts = Vec::new();
    for member in group.members() {
        let successors = member.successors().into_iter();
        let targets: Vec<_> = successors
            .map(|node| (node.into(), TAKEOVER_TIME))
            .collect();
        if !targets.is_empty() {
            parts.push(Part {
                primary: group.primary().into(),
                volumes: vec![member.name()],
                targets: Ok(targets),
                is_replicated: true,
                needs_force: false,
                needs_command: false,
            });
        }
    }
    parts
}

/// Returns what would prevent a takeover from the primary instances among the volumes.
pub fn problems(group: Group, pods: &Pods) -> Vec<Diagnostic> {
    let view = group.world.view;
    let mut problems = Vec::new();
    for member in group
        .members()
        .filter(|member| member.instance.is_primary && view.is_replicated(member.id))
    {
        let database = member.database();
        let node = group.primary();
        let operators = pods.scheduler.nodes_running(OPERATOR_LABEL, OPERATOR_NAME);
        let operator = operators.first();
        let stale = member
            .siblings()
            .into_iter()
            .find(|other| other.is_stale_replica());
        if let Some(stale) = stale
            && member.successors().is_empty()
        {
            let instance = stale.instance.name;
            problems.push(diagnostic!(
                W_VOLUME_RECOVERY::stale_replica,
                database,
                instance,
                node
            ));
        } else if member.successors().is_empty() {
            problems.push(diagnostic!(W_VOLUME_RECOVERY::one_home, database, node));
        } else if holds_quorum(group) {
            problems.push(diagnostic!(W_VOLUME_RECOVERY::no_promotion, database, node));
        } else if let Some(node) = operator
            && operators.iter().all(|other| view.is_same_home(node, other))
        {
            problems.push(diagnostic!(W_VOLUME_RECOVERY::one_operator, database, node));
        }
    }
    problems.dedup();
    problems
}
