//! Merges the problems that have one cause, and differ only in their application, volume or site.

use std::collections::{BTreeMap, BTreeSet};

use hepto_diagnostic::Role;

use crate::summary::{APPLICATION_ROLES, Problem};

/// Fewer take about as many lines when they are shown in full.
const MIN_SUBJECTS: usize = 3;

/// What similar problems have in common.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Kind<'a> {
    code: &'a str,
    variant: Option<&'a str>,
    causes: &'a [String],
    nodes: [Vec<&'a str>; 3],
}

/// Returns each set of similar problems, with the subjects of all but the first.
pub fn merge(problems: Vec<&Problem>) -> Vec<(Vec<&Problem>, Vec<&str>)> {
    let mut sets = Vec::<Vec<&Problem>>::new();
    let mut indexes = BTreeMap::new();
    for problem in problems {
        let index = match kind(problem) {
            Some(kind) => *indexes.entry(kind).or_insert(sets.len()),
            None => sets.len(),
        };
        if index == sets.len() {
            sets.push(Vec::new());
        }
        sets[index].push(problem);
    }
    let mut merged = Vec::new();
    for set in sets {
        let others: BTreeSet<&str> = set
            .iter()
            .filter_map(|problem| difference(problem, set[0]))
            .collect();
        if others.len() + 1 >= MIN_SUBJECTS {
            merged.push((set, others.into_iter().collect()));
        } else {
            merged.extend(set.into_iter().map(|problem| (vec![problem], Vec::new())));
        }
    }
    merged
}

fn kind(problem: &Problem) -> Option<Kind<'_>> {
    problem.subject()?;
    let details = &problem.details;
    let roles = [Role::Node, Role::BackupNode, Role::Unreachable];
    Some(Kind {
        code: &problem.code,
        variant: details.variant.as_deref(),
        causes: &details.causes,
        nodes: roles.map(|role| details.names(role).collect()),
    })
}

/// Returns the first subject that `example` lacks.
fn difference<'a>(problem: &'a Problem, example: &Problem) -> Option<&'a str> {
    let mut roles = APPLICATION_ROLES.into_iter().chain([Role::Object]);
    roles.find_map(|role| {
        let mut names = problem.details.names(role);
        names.find(|name| example.details.names(role).all(|other| other != *name))
    })
}
