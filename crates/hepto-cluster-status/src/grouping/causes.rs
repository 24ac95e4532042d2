//! Which problems follow from which cause.
//!
//! A problem that needs its own action, such as a damaged backup or a stuck operation, is never a
//! consequence.

use hepto_diagnostic::{Code, text};

use crate::inventory::Application;
use crate::summary::Problem;

/// A code, and words of its message. `NODE` stands for the node's name.
type Pattern = (Code, &'static str);

/// Backups do not arrive on the node.
const BACKUPS_TO_NODE: &[Pattern] = &[
    (Code::W_BACKUP_FAILED, "to NODE"),
    (Code::W_VOLUME_DEGRADED, "to NODE has failed"),
    (Code::W_VOLUME_DEGRADED, "on NODE are of a directory"),
    (Code::W_VOLUME_LATE, "on NODE is"),
    (Code::W_VOLUME_LATE, "NODE has no backup"),
];
/// The node is offline, or has just returned.
const ABSENCE: &[Pattern] = &[
    (Code::W_IMAGE_RECOVERY, "copied to NODE"),
    (Code::W_NOTIFY_SYNC, "to NODE"),
    (Code::W_SITE_WAITING, "because NODE"),
    (Code::W_SNAPSHOT_COPIES, "the last snapshot is on"),
    (Code::W_VOLUME_FAILOVER, "NODE is unreachable"),
    (Code::W_VOLUME_LATE, "from NODE"),
];
const OUTAGE: &[Pattern] = &[
    (Code::W_CLUSTER_NODE, "NODE is offline"),
    (Code::W_CLUSTER_NODE, "NODE did not send"),
];
const BACKUP_DISK: &[Pattern] = &[
    (Code::W_VOLUME_DEGRADED, "NODE cannot store"),
    (Code::W_VOLUME_DEGRADED, "NODE has no room"),
];
const FAILOVER: &[Pattern] = &[(Code::W_VOLUME_FAILED_OVER, "failed over from NODE")];
/// The problems that quote the cause of a failed pod sandbox.
const SANDBOX_CONSEQUENCES: [Code; 4] = [
    Code::W_WORKLOAD_CRASHING,
    Code::W_WORKLOAD_DNS,
    Code::W_WORKLOAD_JOB,
    Code::W_WORKLOAD_UNAVAILABLE,
];

/// Something that explains several problems.
pub struct Cause {
    pub(super) headline: Problem,
    members: Vec<Problem>,
    consequences: Vec<(Code, String)>,
    /// The applications whose pods it stops.
    namespaces: Vec<String>,
    offline_nodes: Vec<String>,
}

impl Cause {
    /// A headline that replaces `members`, without consequences.
    pub(crate) fn new(headline: Problem, members: &[&Problem]) -> Cause {
        Cause {
            headline,
            members: members.iter().copied().cloned().collect(),
            consequences: Vec::new(),
            namespaces: Vec::new(),
            offline_nodes: Vec::new(),
        }
    }

    /// These nodes are offline. The headline replaces `reported`.
    pub fn outage(headline: Problem, reported: Option<&Problem>, nodes: &[&str]) -> Cause {
        let mut cause = Cause::new(headline, reported.as_slice());
        for node in nodes {
            cause.add(node, &[OUTAGE, ABSENCE, BACKUPS_TO_NODE]);
            cause.offline_nodes.push(node.to_string());
        }
        cause
    }

    /// Returns the cause among a node's own problems for which it stores no backups.
    pub(crate) fn backup_disk(node: &str, problems: &[Problem]) -> Option<Cause> {
        let find = |code| problems.iter().find(|problem| problem.has_code(code));
        let first = find(Code::W_BACKUP_DISK).or_else(|| find(Code::W_BACKUP_FULL))?;
        let mut cause = Cause::new(first.clone(), &[first]);
        cause.add(node, &[BACKUP_DISK, BACKUPS_TO_NODE]);
        for problem in problems {
            if problem.has_code(Code::W_BACKUP_FULL) {
                let text = problem.what.clone();
                cause.consequences.push((Code::W_BACKUP_FULL, text));
            }
        }
        Some(cause)
    }

    /// Returns the cause if the problem is about a disk with volumes.
    pub(super) fn failed_disk(problem: &Problem) -> Option<Cause> {
        if !problem.has_code(Code::E_VOLUME_DISK) {
            return None;
        }
        let namespaces = problem.between("it has volumes of ", ", whose")?;
        let mut cause = Cause::new(problem.clone(), &[problem]);
        cause.namespaces = namespaces.split(", ").map(String::from).collect();
        Some(cause)
    }

    /// Returns the cause if the problem is about a node that cannot start pods. It explains the
    /// workloads that fail in the same way.
    pub fn failed_sandbox(problem: &Problem) -> Option<Cause> {
        if !problem.has_code(Code::W_K3S_PODS) {
            return None;
        }
        let (_, phrase) = problem.what.split_once(": ")?;
        let mut cause = Cause::new(problem.clone(), &[problem]);
        let consequences = SANDBOX_CONSEQUENCES.map(|code| (code, phrase.to_owned()));
        cause.consequences = consequences.into();
        Some(cause)
    }

    /// Adds the failovers from a node that has returned, and the backups that catch up.
    pub(super) fn add_return(&mut self, node: &str) {
        self.add(node, &[FAILOVER, ABSENCE, BACKUPS_TO_NODE]);
    }

    /// Adds the applications on the offline nodes. Their pods stop being Ready well before their
    /// Node does, so a scan may not know the cause yet.
    pub(super) fn add_stopped(&mut self, applications: &[Application]) {
        for application in applications {
            let primaries = application.volumes.iter().map(|volume| &volume.primary);
            let mut nodes = application.nodes.iter().chain(primaries);
            if nodes.any(|node| self.offline_nodes.contains(node)) {
                self.namespaces.push(application.namespace.clone());
            }
        }
    }

    fn add(&mut self, node: &str, patterns: &[&[Pattern]]) {
        for (code, phrase) in patterns.concat() {
            self.consequences.push((code, phrase.replace("NODE", node)));
        }
    }

    pub(super) fn stands_for(&self, problem: &Problem) -> bool {
        self.members.iter().any(|own| own.what == problem.what)
    }

    /// Whether the problem is one of its consequences.
    pub fn explains(&self, problem: &Problem) -> bool {
        if problem.has_code(Code::W_BACKUP_FAILED)
            && problem.fix == Some(text!(backup_fix_local).to_string())
        {
            return false;
        }
        if problem.has_code(Code::W_VOLUME_CAPACITY) {
            // A lack of room for the offline home's own applications needs action.
            let is_own = |node: &String| problem.has_words(&format!("home of {node}"));
            return !self.offline_nodes.is_empty() && !self.offline_nodes.iter().any(is_own);
        }
        let namespace = namespace_of_failing_workload(problem)
            .or_else(|| namespace_of_site_without_pods(problem));
        let mut consequences = self.consequences.iter();
        consequences.any(|(code, phrase)| problem.has_code(*code) && problem.has_words(phrase))
            || self.namespaces.iter().any(|own| Some(&**own) == namespace)
    }
}

pub fn namespace_of_failing_workload(problem: &Problem) -> Option<&str> {
    let codes = [Code::W_WORKLOAD_CRASHING, Code::W_WORKLOAD_UNAVAILABLE];
    if !codes.into_iter().any(|code| problem.has_code(code)) {
        return None;
    }
    problem.subject()?.split('/').next()
}

pub fn namespace_of_site_without_pods(problem: &Problem) -> Option<&str> {
    if !problem.has_code(Code::W_SITE_DOWN) {
        return None;
    }
    problem.between("the Service ", "/")
}
