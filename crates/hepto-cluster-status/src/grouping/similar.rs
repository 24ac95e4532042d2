//! Merges the problems that differ only in their application, volume or site, and in numbers.

use std::collections::{BTreeMap, BTreeSet};

use crate::inventory::Application;
use crate::summary::{PUNCTUATION, Problem};

/// Fewer take about as many lines when they are shown in full.
const MIN_SUBJECTS: usize = 3;
/// The second words of the codes that repeat for each application.
const TOPICS: [&str; 9] = [
    "BACKUP", "DATABASE", "IMAGE", "INGRESS", "LOSS", "OBJECTS", "SITE", "VOLUME", "WORKLOAD",
];

/// Returns each set of similar problems, with the subjects of all but the first.
pub fn merge<'a>(
    problems: Vec<&'a Problem>,
    applications: &[Application],
) -> Vec<(Vec<&'a Problem>, Vec<&'a str>)> {
    let namespaces: BTreeSet<&str> = applications
        .iter()
        .map(|application| application.namespace.as_str())
        .collect();
    let mut sets = Vec::<Vec<&Problem>>::new();
    let mut indexes = BTreeMap::new();
    for problem in problems {
        let index = match template(problem, &namespaces) {
            Some(template) => *indexes.entry(template).or_insert(sets.len()),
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
            .filter_map(|problem| subject(problem, set[0], &namespaces))
            .collect();
        if others.len() + 1 >= MIN_SUBJECTS {
            merged.push((set, others.into_iter().collect()));
        } else {
            merged.extend(set.into_iter().map(|problem| (vec![problem], Vec::new())));
        }
    }
    merged
}

fn words(problem: &Problem) -> impl Iterator<Item = &str> {
    let words = problem.what.split(' ');
    words.map(|word| word.trim_matches(PUNCTUATION))
}

/// Also matches paths, images and timestamps.
fn is_name(word: &str, namespaces: &BTreeSet<&str>) -> bool {
    namespaces.contains(word)
        || (word.contains(['/', '.', ':']) && word.contains(char::is_alphabetic))
}

/// Returns the code and the text, without names and numbers.
fn template(problem: &Problem, namespaces: &BTreeSet<&str>) -> Option<String> {
    if !TOPICS.contains(&problem.code.split('-').nth(1)?) {
        return None;
    }
    let words: Vec<&str> = words(problem)
        .filter(|word| !is_name(word, namespaces))
        .collect();
    let anonymous = Problem {
        code: problem.code.clone(),
        what: words.join(" "),
        ..Problem::default()
    };
    Some(anonymous.key())
}

/// Returns the first name in which a problem differs from `example`.
fn subject<'a>(
    problem: &'a Problem,
    example: &Problem,
    namespaces: &BTreeSet<&str>,
) -> Option<&'a str> {
    let mut theirs = words(example).filter(|word| is_name(word, namespaces));
    words(problem)
        .filter(|word| is_name(word, namespaces))
        .find(|word| theirs.next() != Some(*word))
}
