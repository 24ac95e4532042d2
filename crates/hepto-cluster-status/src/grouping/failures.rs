//! Which problems follow from which failures. Grouping and notifications share this one rule.
//!
//! The catalog's `caused_by` says what may explain a problem. One that needs its own action, such
//! as a damaged backup or a stuck operation, has none.

use std::collections::BTreeSet;

use hepto_diagnostic::{CausedBy, Code, Role};

use crate::inventory::Application;
use crate::summary::Problem;

/// What does not work.
#[derive(Debug, Default)]
pub struct Failures {
    /// The nodes that are offline or paused.
    pub down: BTreeSet<String>,
    /// The nodes that have just returned, and whose backups catch up.
    pub returned: BTreeSet<String>,
    /// The nodes that store no new backups.
    pub backup_disks: BTreeSet<String>,
    /// The namespaces with stopped pods.
    pub stopped: BTreeSet<String>,
    /// For each node that cannot start pods, the causes that it quotes.
    pub sandboxes: Vec<Vec<String>>,
    /// Whether the Kubernetes API is unavailable.
    pub is_api_down: bool,
}

impl Failures {
    /// Adds the failure that a problem reports: of a disk with volumes, or of a node's pod
    /// sandboxes. Returns whether it may have consequences.
    pub fn add_reported(&mut self, problem: &Problem) -> bool {
        let details = &problem.details;
        if problem.has_code(Code::W_K3S_PODS) && !details.causes.is_empty() {
            self.sandboxes.push(details.causes.clone());
            return true;
        }
        let stopped = details.names(Role::Stopped);
        self.stopped.extend(stopped.map(String::from));
        details.name(Role::Stopped).is_some()
    }

    /// Adds the applications on the nodes that are down. Their pods stop being Ready well before
    /// their Node does, so a scan may not know the cause yet.
    pub fn add_applications(&mut self, applications: &[Application]) {
        for application in applications {
            let primaries = application.volumes.iter().map(|volume| &volume.primary);
            let mut nodes = application.nodes.iter().chain(primaries);
            if nodes.any(|node| self.down.contains(node)) {
                self.stopped.insert(application.namespace.clone());
            }
        }
    }

    /// Whether the problem is a consequence.
    pub fn explains(&self, problem: &Problem) -> bool {
        let is_absent =
            |role| is_among(problem, role, &self.down) || is_among(problem, role, &self.returned);
        let lacks_disk = || is_among(problem, Role::BackupNode, &self.backup_disks);
        let is_quoted = |causes: &Vec<String>| {
            let quoted = &problem.details.causes;
            causes.iter().all(|cause| quoted.contains(cause))
        };
        problem.rules().caused_by.iter().any(|cause| match cause {
            CausedBy::Node => is_absent(Role::Node),
            CausedBy::BackupNode => is_absent(Role::BackupNode) || lacks_disk(),
            CausedBy::BackupDisk => lacks_disk(),
            CausedBy::Unreachable => is_absent(Role::Unreachable),
            CausedBy::AnyNode => {
                !self.down.is_empty() && !is_among(problem, Role::Node, &self.down)
            }
            CausedBy::Pods => is_among(problem, Role::Namespace, &self.stopped),
            CausedBy::Sandbox => self.sandboxes.iter().any(is_quoted),
            CausedBy::Api => self.is_api_down,
        })
    }

    /// Whether a problem that is no longer reported may still exist. Nobody checks the disk of an
    /// offline node, for example.
    pub fn may_hide(&self, problem: &Problem) -> bool {
        if problem.details.subjects.is_none() {
            return !self.down.is_empty() || self.explains(problem);
        }
        self.explains(problem)
            || is_among(problem, Role::Node, &self.down)
            || is_among(problem, Role::BackupNode, &self.down)
            || is_among(problem, Role::Namespace, &self.stopped)
    }
}

fn is_among(problem: &Problem, role: Role, names: &BTreeSet<String>) -> bool {
    problem.details.names(role).any(|name| names.contains(name))
}
