//! Decides when a node that is no longer allowed, or no longer offers space, deletes its repository.
//! A successor gets no history, so backups that exist nowhere else stay until they expire.

use std::time::Duration;

use hepto_base::deletion::{DataCopy, Deletion};
use hepto_diagnostic::{Diagnostic, diagnostic};

use super::World;
use crate::model::{Assignment, Lifecycle, Repository};

/// Nodes that were assigned together capture their first backups at most this far apart.
const MAX_START_OFFSET: Duration = Duration::from_secs(10);

impl World<'_> {
    fn repository(&self, node: &str, assignment: &Assignment) -> Option<&Repository> {
        self.peers
            .volume(node, assignment.id())?
            .facts
            .repository
            .as_ref()
    }

    /// Returns the repository on a node that should have none.
    fn unwanted_copy(&self, node: &str, assignment: &Assignment) -> Option<&Repository> {
        let is_allowed = self.is_allowed(node, &assignment.primary, &[assignment]);
        if is_allowed && !self.has_withdrawn(node) {
            return None;
        }
        self.repository(node, assignment)
    }

    /// Returns whether the history on `node` reaches as far back as that of `former`, and has its named backups.
    fn has_history_of(&self, node: &str, assignment: &Assignment, former: &Repository) -> bool {
        let oldest = self.repository(node, assignment).and_then(|own| own.oldest);
        let times = former.oldest.zip(oldest);
        let is_as_long =
            times.is_some_and(|(former, own)| own.duration_since(former) <= MAX_START_OFFSET);
        let has_name = |name| {
            let own = self.repository(node, assignment);
            own.is_some_and(|own| own.names().any(|other| other == name))
        };
        former.names().all(has_name)
            && !former.has_safety_backup
            && (former.newest.is_empty() || is_as_long)
    }

    /// Returns whether a backup node in another home is online or expected back, and has not
    /// reported that its backups are damaged or gone.
    pub fn has_intact_backup_node(&self, assignment: &Assignment) -> bool {
        assignment.backup_nodes.iter().any(|node| {
            let report = self.peers.volume(node, assignment.id());
            !self.view.is_same_home(node, &assignment.primary)
                && !self.is_lost(node)
                && report
                    .is_none_or(|report| !report.newest().is_empty() && !report.facts.is_damaged)
        })
    }

    /// Returns whether `node` must delete its repository now, because other nodes have replaced it.
    pub fn should_evict(&self, node: &str, assignment: &Assignment) -> bool {
        let Some(former) = self.unwanted_copy(node, assignment) else {
            return false;
        };
        let application = &assignment.volume.application();
        let copies = assignment.backup_nodes.iter().map(|successor| DataCopy {
            version: (),
            is_complete: self.has_history_of(successor, assignment, former),
            is_verified: self.is_verified_successor(successor, assignment),
        });
        self.view.restriction_error(application).is_none()
            && self.view.records[application].operation.is_none()
            && assignment.is_replicated
            && copies.clone().all(|copy| copy.is_verified)
            && Deletion::automatic(()).is_allowed(copies)
    }

    fn is_verified_successor(&self, node: &str, assignment: &Assignment) -> bool {
        let report = self.peers.confirmed(node, assignment);
        report.is_some_and(|report| {
            report
                .newest()
                .iter()
                .any(|snapshot| snapshot.is_consistent)
        }) && self.protects(node, &[assignment])
            && self.unwanted_copy(node, assignment).is_none()
    }

    /// Returns why nodes that should have no repository of the volume still have one.
    pub fn remaining_copies(&self, assignment: &Assignment) -> Vec<Diagnostic> {
        let id = assignment.id();
        let application = &assignment.volume.application();
        let mut problems = Vec::new();
        if self.view.restriction_error(application).is_some() {
            return problems;
        }
        for (node, _) in self.peers.holders(id) {
            let Some(repository) = self.unwanted_copy(node, assignment) else {
                continue;
            };
            if self.view.cluster.removed.contains(node) {
                continue;
            }
            let volume = assignment.volume.name();
            let is_kept = !is_included(assignment) || !repository.diverged.is_empty();
            let mut successors = assignment.backup_nodes.iter();
            let is_redundant =
                successors.any(|other| self.has_history_of(other, assignment, repository));
            // Without a successor, these may be the only backups, which nobody should be advised to erase.
            if assignment.is_replicated
                && !is_kept
                && !is_redundant
                && !assignment.is_backup_node(node)
            {
                problems.push(diagnostic!(
                    W_VOLUME_COPY_REMAINS::history,
                    node,
                    volume,
                    id
                ));
            } else if !self.is_allowed(node, &assignment.primary, &[assignment]) {
                problems.push(if is_kept {
                    diagnostic!(W_VOLUME_COPY_REMAINS::kept, node, volume, id)
                } else {
                    diagnostic!(W_VOLUME_COPY_REMAINS::pending, node, volume)
                });
            }
        }
        problems
    }

    /// Returns what is wrong with the restriction of the application's backup nodes.
    pub fn restriction_problems(&self, application: &str) -> Vec<Diagnostic> {
        if let Some(error) = self.view.restriction_error(application) {
            return vec![error.clone()];
        }
        let mut problems = Vec::new();
        if !self.view.allowed.contains_key(application) {
            return problems;
        }
        let record = self.view.records.get(application);
        for assignment in record.into_iter().flat_map(|record| record.assignments()) {
            let node = &assignment.primary;
            let unusable = diagnostic!(W_VOLUME_BACKUP_NODES::unusable, application, node);
            let is_unplaced = assignment.remote_backup_nodes().next().is_none();
            if is_included(assignment) && is_unplaced && !problems.contains(&unusable) {
                problems.push(unusable);
            }
        }
        problems
    }
}

fn is_included(assignment: &Assignment) -> bool {
    assignment.lifecycle == Lifecycle::Bound && assignment.interval.is_some()
}
