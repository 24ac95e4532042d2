//! Groups problems by their cause, for `status`, `cluster status`, the page and notifications.
//!
//! The rules use a problem's code, variant and subjects. A problem that no rule matches is a group
//! of its own, as are most of an earlier release, which have no subjects. None is dropped.

mod causes;
mod failovers;
mod failures;
mod similar;

use std::collections::BTreeMap;

use hepto_diagnostic::{CausedBy, Code, Role, Text, text};

pub use self::causes::Cause;
pub use self::failures::Failures;
use crate::inventory::Application;
use crate::names::abbreviate;
use crate::summary::Problem;

/// Problems that are shown as one.
#[derive(Debug, Clone)]
pub struct Group<'a> {
    /// The cause and its fix. It is a hint only if all of the problems are.
    pub headline: Problem,
    /// The problems that the headline stands for.
    pub members: Vec<&'a Problem>,
    /// The problems that follow from them.
    pub consequences: Vec<&'a Problem>,
    /// If the headline is only an example, the subjects of the other members.
    similar: Vec<&'a str>,
}

impl<'a> Group<'a> {
    fn new(headline: Problem, members: Vec<&'a Problem>) -> Group<'a> {
        Group {
            headline,
            members,
            consequences: Vec::new(),
            similar: Vec::new(),
        }
    }

    /// Returns a group of one problem.
    pub fn single(problem: &'a Problem) -> Group<'a> {
        Group::new(problem.clone(), vec![problem])
    }

    /// Returns the members, then the consequences.
    pub fn problems(&self) -> impl Iterator<Item = &'a Problem> {
        self.members.iter().chain(&self.consequences).copied()
    }

    /// Whether it omits the text or the fix of any problem.
    pub fn is_abridged(&self) -> bool {
        self.members.len() > 1 || !self.consequences.is_empty()
    }

    /// Returns the lines below the fix: the other subjects, and one consequence for each code.
    pub fn notes(&self, is_french: bool) -> Vec<String> {
        let mut notes = Vec::new();
        if !self.similar.is_empty() {
            notes.push(text!(group_similar, names = abbreviate(&self.similar)));
        }
        let mut by_code = BTreeMap::<&str, Vec<&Problem>>::new();
        for problem in &self.consequences {
            by_code.entry(&problem.code).or_default().push(problem);
        }
        for (code, problems) in by_code {
            let what = match &problems[0].what_fr {
                Some(french) if is_french => french,
                _ => &problems[0].what,
            };
            notes.push(match problems.len() - 1 {
                0 => text!(group_consequence, code, what),
                count => text!(group_consequences, code, what, count),
            });
        }
        let translate = |note: &Text| match note.french() {
            Some(french) if is_french => french.text,
            _ => note.to_string(),
        };
        notes.iter().map(translate).collect()
    }
}

/// Puts each problem into one group. `causes` are those that the problems alone do not reveal. Their
/// groups come first, and hints last.
pub fn group<'a>(
    mut problems: Vec<&'a Problem>,
    mut causes: Vec<Cause>,
    applications: &[Application],
) -> Vec<Group<'a>> {
    causes.extend(problems.iter().copied().filter_map(Cause::reported));
    causes.extend(failovers::causes(&problems, applications));
    let mut groups = Vec::new();
    for mut cause in causes {
        cause.failures.add_applications(applications);
        let members = take(&mut problems, |problem| cause.stands_for(problem));
        let mut group = Group::new(cause.headline.clone(), members);
        group.consequences = take(&mut problems, |problem| cause.explains(problem));
        groups.push(group);
    }

    let failing: Vec<&str> = problems
        .iter()
        .copied()
        .filter_map(namespace_of_failing_workload)
        .collect();
    let mut sites = take(&mut problems, |problem| {
        namespace_of_site_without_pods(problem).is_some_and(|name| failing.contains(&name))
    });
    for (members, similar) in similar::merge(problems) {
        let mut group = Group::new(members[0].clone(), members);
        group.similar = similar;
        for member in &group.members {
            let namespace = namespace_of_failing_workload(member);
            group.consequences.extend(take(&mut sites, |site| {
                namespace_of_site_without_pods(site) == namespace
            }));
        }
        groups.push(group);
    }

    for group in &mut groups {
        let is_hint = group.problems().all(|problem| problem.hint);
        group.headline.hint = is_hint;
    }
    groups.sort_by_key(|group| group.headline.hint);
    groups
}

fn namespace_of_failing_workload(problem: &Problem) -> Option<&str> {
    let codes = [Code::W_WORKLOAD_CRASHING, Code::W_WORKLOAD_UNAVAILABLE];
    if !codes.into_iter().any(|code| problem.has_code(code)) {
        return None;
    }
    problem.details.name(Role::Namespace)
}

fn namespace_of_site_without_pods(problem: &Problem) -> Option<&str> {
    let is_site = problem.details.name(Role::Site).is_some();
    if !is_site || !problem.rules().caused_by.contains(&CausedBy::Pods) {
        return None;
    }
    problem.details.name(Role::Namespace)
}

fn take<'a>(
    problems: &mut Vec<&'a Problem>,
    condition: impl Fn(&Problem) -> bool,
) -> Vec<&'a Problem> {
    problems
        .extract_if(.., |problem| condition(problem))
        .collect()
}
