//! What remains after several applications have failed over from one node.

use std::collections::{BTreeMap, BTreeSet};

use hepto_diagnostic::{Code, Diagnostic, Role, diagnostic, text};

use super::causes::Cause;
use crate::inventory::Application;
use crate::names::abbreviate;
use crate::summary::Problem;

/// The problems about one former primary.
#[derive(Default)]
struct FormerPrimary<'a> {
    diverged: Vec<&'a Problem>,
    failovers: Vec<&'a Problem>,
}

/// Returns at most one cause for each former primary. One application keeps its own messages.
pub fn causes(problems: &[&Problem], applications: &[Application]) -> Vec<Cause> {
    let mut nodes = BTreeMap::<&str, FormerPrimary>::new();
    for problem in problems {
        let Some(node) = problem.details.name(Role::Node) else {
            continue;
        };
        if problem.has_code(Code::W_VOLUME_DIVERGED) {
            nodes.entry(node).or_default().diverged.push(problem);
        } else if problem.has_code(Code::W_VOLUME_FAILED_OVER) {
            nodes.entry(node).or_default().failovers.push(problem);
        }
    }
    let mut causes = Vec::new();
    for (node, former) in nodes {
        if let Some(headline) = diverged(node, &former.diverged, applications) {
            let mut cause = Cause::new(Problem::from(&headline), &former.diverged);
            // Those hints last a day. After that, a late backup has another cause.
            if !former.failovers.is_empty() {
                cause.failures.returned.insert(node.into());
                cause.consequences = former.failovers.into_iter().cloned().collect();
            }
            causes.push(cause);
        } else if let Some(headline) = failed_over(node, &former.failovers, applications) {
            causes.push(Cause::new(Problem::from(&headline), &former.failovers));
        }
    }
    causes
}

fn diverged(node: &str, problems: &[&Problem], all: &[Application]) -> Option<Diagnostic> {
    let namespaces = namespaces(problems);
    let count = namespaces.len();
    if count < 2 {
        return None;
    }
    let applications = abbreviate(&namespaces);
    let mut fix = text!(group_discard, node);
    if is_any_elsewhere(&namespaces, node, all) {
        fix = text!(group_failback_first, node, fix);
    }
    let message = text!(group_diverged, node, count, applications);
    let problem = Diagnostic::received(Code::W_VOLUME_DIVERGED, "", None);
    let problem = problem.with_subject(Role::Node, node);
    Some(problem.with_message(message).with_fix(fix))
}

fn failed_over(from: &str, problems: &[&Problem], all: &[Application]) -> Option<Diagnostic> {
    let moved = namespaces(problems);
    let count = moved.len();
    if count < 2 {
        return None;
    }
    // Times in RFC 3339 format sort as text.
    let time = problems
        .iter()
        .filter_map(|problem| problem.details.name(Role::Time))
        .min()?;
    let applications = abbreviate(&moved);
    let mut problem = diagnostic!(W_VOLUME_FAILED_OVER::node, from, count, applications, time);
    let mut emptied = problems.to_vec();
    emptied.retain(|problem| problem.details.is_variant("excluded_paths"));
    if !emptied.is_empty() {
        let applications = abbreviate(&namespaces(&emptied));
        let message = problem.message_text().clone();
        problem = problem.with_message(text!(group_emptied, message, applications));
    }
    if is_any_elsewhere(&moved, from, all) {
        problem = problem.with_fix(text!(group_failback_later, from));
    }
    Some(problem)
}

fn namespaces<'a>(problems: &[&'a Problem]) -> Vec<&'a str> {
    let names: BTreeSet<&str> = problems
        .iter()
        .filter_map(|problem| problem.details.name(Role::Namespace))
        .collect();
    names.into_iter().collect()
}

/// Whether a failback has anything to return. An application that is not known may be elsewhere.
fn is_any_elsewhere(namespaces: &[&str], node: &str, applications: &[Application]) -> bool {
    let is_back = |namespace: &&str| {
        applications
            .iter()
            .filter(|application| application.namespace == *namespace)
            .flat_map(|application| &application.volumes)
            .any(|volume| volume.primary == node && !volume.stays_behind())
    };
    !namespaces.iter().all(is_back)
}
