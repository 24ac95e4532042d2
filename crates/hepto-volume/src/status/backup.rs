//! Decides whether the backups on one node protect a volume.

use std::time::Duration;

use hepto_base::Timestamp;
use hepto_diagnostic::{Diagnostic, diagnostic};

use super::BackupStatus;
use crate::core::peers::Peers;
use crate::model::{Assignment, FirstBackup, Snapshot, VolumeFacts};

/// A backup is late after two intervals and this, which covers a short transfer.
const GRACE: Duration = Duration::from_secs(120);

/// A volume on one of its backup nodes.
pub(super) struct Backup<'a> {
    pub peers: &'a Peers,
    pub assignment: &'a Assignment,
    pub node: &'a str,
    /// The claim's PersistentVolume does not point to the assignment's directory.
    pub is_repointed: bool,
}

impl Backup<'_> {
    pub fn status(&self) -> BackupStatus {
        BackupStatus {
            node: self.node.into(),
            progress: self.progress(),
            newest: self.newest().cloned(),
            standby: self
                .peers
                .standby(self.node, self.assignment)
                .cloned()
                .unwrap_or_default(),
        }
    }

    /// Returns how far the first backup is, or the upload of a large import.
    fn progress(&self) -> Option<FirstBackup> {
        let primary = &self.assignment.primary;
        if !self.peers.is_reachable(primary) {
            return None;
        }
        let facts = self.facts(primary)?;
        let progress = facts.first_backups.get(self.node)?;
        // A new primary's first backup usually finds its data in the repository.
        let is_upload = self.newest().is_none() || facts.sent.contains_key(self.node);
        (progress.total > 0 && is_upload).then_some(*progress)
    }

    /// Returns why the node does not protect the volume; `None` if it does.
    pub fn problem(&self, now: Timestamp) -> Option<Diagnostic> {
        self.store_problem().or_else(|| self.snapshot_problem(now))
    }

    /// Returns what the backup node reports about its disk and its repository.
    pub fn store_problem(&self) -> Option<Diagnostic> {
        let volume = self.assignment.volume.name();
        let node = self.node;
        let facts = self.facts(node)?;
        if facts.is_store_unavailable {
            Some(diagnostic!(W_VOLUME_DEGRADED::disk, volume, node))
        } else if facts.is_damaged {
            Some(diagnostic!(W_VOLUME_DEGRADED::damaged, volume, node))
        } else if facts.is_full {
            Some(diagnostic!(W_VOLUME_DEGRADED::full, volume, node))
        } else {
            None
        }
    }

    fn snapshot_problem(&self, now: Timestamp) -> Option<Diagnostic> {
        let assignment = self.assignment;
        let node = self.node;
        let volume = assignment.volume.name();
        let primary = &assignment.primary;
        let has_data =
            |newest: &&Snapshot| newest.size > 0 || !self.peers.has_unsaved_data(assignment);
        let Some(newest) = self.newest().filter(has_data) else {
            return Some(diagnostic!(W_VOLUME_LATE::none, node, volume, primary));
        };
        // A long upload makes the data old, but not the next backup late.
        let [since_arrival, age] =
            [newest.time, newest.data_time()].map(|time| now.duration_since(time));
        if self.progress().is_some() {
            Some(diagnostic!(
                W_VOLUME_LATE::import,
                volume,
                primary,
                node,
                age
            ))
        } else if self.is_of_previous_directory(newest) {
            Some(diagnostic!(
                W_VOLUME_DEGRADED::previous,
                volume,
                node,
                primary
            ))
        } else if since_arrival > assignment.interval? * 2 + GRACE {
            Some(diagnostic!(W_VOLUME_LATE::old, volume, primary, node, age))
        } else if !newest.is_consistent {
            Some(diagnostic!(W_VOLUME_DEGRADED::live, volume, node, primary))
        } else {
            let error = self.fallback()?.errors.get(node)?;
            Some(diagnostic!(
                W_VOLUME_DEGRADED::failed,
                volume,
                node,
                primary,
                error
            ))
        }
    }

    fn is_of_previous_directory(&self, snapshot: &Snapshot) -> bool {
        let assignment = self.assignment;
        // After a move, the directory is a copy of the previous one's final backup.
        let is_same_data =
            assignment.handover.is_some() || (assignment.has_backup && assignment.is_replicated);
        self.is_repointed || (snapshot.epoch < assignment.version.epoch && !is_same_data)
    }

    fn newest(&self) -> Option<&Snapshot> {
        let report = self.peers.volume(self.node, self.assignment.id());
        let stored = report.and_then(|report| report.newest().first());
        let sent = self.fallback().and_then(|facts| facts.sent.get(self.node));
        let known = stored.into_iter().chain(sent);
        known.max_by_key(|snapshot| snapshot.age_key())
    }

    /// A backup node's own report decides. Without a current one, this returns the primary's.
    fn fallback(&self) -> Option<&VolumeFacts> {
        if self.peers.is_reachable(self.node) {
            return None;
        }
        self.facts(&self.assignment.primary)
    }

    fn facts(&self, node: &str) -> Option<&VolumeFacts> {
        Some(&self.peers.volume(node, self.assignment.id())?.facts)
    }
}
