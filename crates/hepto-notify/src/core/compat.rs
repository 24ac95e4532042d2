//! What earlier releases derive from the English text of a problem, because theirs have no
//! subjects. It must give the same results as their code.

use hepto_cluster_status::Problem;

// These lists hold the starts of codes, without the severity.

const CLUSTER_WIDE: &str = "VOLUME SITE WORKLOAD OBJECTS IMAGE PULL ADMIN UPGRADE MESH NOTIFY \
    INGRESS-CERTIFICATE INGRESS-DNS INGRESS-HELM INGRESS-OUTDATED";
const KEYED_BY_SUBJECT: &str = "VOLUME-LATE WORKLOAD INGRESS-CERTIFICATE";

/// Returns the key of the alert about a problem that `node` reports.
pub fn key(node: &str, problem: &Problem) -> String {
    if !is_listed(problem, CLUSTER_WIDE) {
        return format!("{node} {}", problem.code);
    }
    let what = match subject(problem) {
        Some(subject) if is_listed(problem, KEYED_BY_SUBJECT) => subject,
        _ => summary(problem),
    };
    let stable = Problem {
        code: problem.code.clone(),
        what: what.into(),
        ..Problem::default()
    };
    format!("* {}", stable.without_numbers())
}

/// Returns the site, workload or volume that a problem without subjects names first.
pub fn missing_subject(problem: &Problem) -> Option<&str> {
    if problem.details.subjects.is_some() {
        return None;
    }
    subject(problem)
}

/// Whether a failed delivery without subjects names this target.
pub fn names_target(problem: &Problem, target: &str) -> bool {
    problem.details.subjects.is_none() && problem.what.contains(&format!(" {target}: "))
}

fn subject(problem: &Problem) -> Option<&str> {
    let mut words = summary(problem).split([' ', ',']);
    words.find(|word| word.contains(['/', '.']))
}

fn summary(problem: &Problem) -> &str {
    problem.what.split(": ").next().unwrap_or_default()
}

fn is_listed(problem: &Problem, prefixes: &str) -> bool {
    let code = problem.code.get(2..).unwrap_or_default();
    prefixes.split(' ').any(|prefix| code.starts_with(prefix))
}
