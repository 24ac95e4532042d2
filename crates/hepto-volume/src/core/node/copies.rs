//! Decides what a node may delete or overwrite in a volume's present and former directories.

use hepto_base::deletion::{DataCopy, Deletion};
use hepto_restic::Exclusions;

use super::Node;
use super::job::Job;
use super::state::{CopyId, Directory, Entry, OldCopy};
use crate::model::{Branch, LeftBehind, Now, VolumeId};

/// A restore hashes each missing chunk once for each copy.
const MAX_REUSED_COPIES: usize = 2;

impl Node {
    /// Returns whether a restore may write into a claim's directory, apart from its excluded paths.
    /// That needs a safety backup from after its last write.
    pub fn may_overwrite(&self, volume: VolumeId) -> bool {
        let entry = self.saved.volumes.get(&volume);
        let backup = entry.and_then(|entry| match entry.directory {
            Directory::Live {
                is_closed,
                final_backup,
            } => Some(DataCopy {
                version: (),
                is_complete: is_closed,
                is_verified: final_backup.is_some(),
            }),
            _ => None,
        });
        Deletion::automatic(()).is_allowed(backup)
    }

    /// Returns the newest copy that a move has left behind, if all of its data is in a backup.
    pub fn superseded_copy(&self, volume: VolumeId) -> Option<CopyId> {
        let entry = self.saved.volumes.get(&volume)?;
        let mut copies = entry.copies.iter();
        let found =
            copies.rfind(|(_, old)| old.is_superseded && entry.omitted_from(old).is_empty());
        found.map(|(copy, _)| *copy)
    }

    /// Returns the copies from which a restore takes the unchanged data, the newest first.
    pub fn reusable_copies(&self, volume: VolumeId) -> Vec<CopyId> {
        let mut copies = Vec::new();
        if let Some(entry) = self.saved.volumes.get(&volume) {
            if let Directory::Retiring { copy, .. } = entry.directory {
                copies.push(copy);
            }
            let complete = entry.copies.iter().filter(|(_, old)| !old.is_trimmed);
            copies.extend(complete.rev().map(|(copy, _)| *copy));
        }
        copies.truncate(MAX_REUSED_COPIES);
        copies
    }

    /// Returns whether this node is about to fill its empty repository from a diverged directory.
    /// A backup that waits for that sends only the differences.
    pub fn awaits_own_upload(&self, volume: VolumeId, now: Now) -> bool {
        let Some(entry) = self.saved.volumes.get(&volume) else {
            return false;
        };
        let facts = self.facts.volumes.get(&volume);
        let repository = facts.and_then(|facts| facts.repository.as_ref());
        let has_backup = repository.is_some_and(|repository| !repository.newest.is_empty());
        let is_failing = self.has_failed_disk(entry)
            || self
                .reported_failures(now)
                .any(|(job, _)| job.volumes().contains(&volume));
        if has_backup
            || is_failing
            || entry.password.is_none()
            || entry.assignment.primary == self.name
        {
            return false;
        }
        let is_pending = |old: &OldCopy| {
            old.is_diverged()
                && !old.uploaded_to.contains(&self.name)
                && !self.deletion(entry, old).is_requested
        };
        matches!(
            entry.directory,
            Directory::Retiring {
                final_backup: None,
                ..
            }
        ) || entry.copies.values().any(is_pending)
    }

    /// Returns the paths that [`Job::DeleteCopy`] spares, and [`Job::Install`] takes back.
    pub fn kept_paths(&self, volume: VolumeId, copy: CopyId) -> Exclusions {
        if let Some(entry) = self.saved.volumes.get(&volume)
            && let Some(old) = entry.copies.get(&copy)
            && !self.deletion(entry, old).is_requested
        {
            return entry.omitted_from(old).clone();
        }
        Exclusions::default()
    }

    /// Returns the copies that have [`Node::kept_paths`], the newest first.
    pub fn copies_with_kept_paths(&self, volume: VolumeId) -> Vec<CopyId> {
        let entry = self.saved.volumes.get(&volume).into_iter();
        let copies = entry.flat_map(|entry| entry.copies.keys().rev().copied());
        copies
            .filter(|copy| !self.kept_paths(volume, *copy).is_empty())
            .collect()
    }

    pub(super) fn left_behind(&self, entry: &Entry) -> Vec<LeftBehind> {
        let copies = self.copies_with_kept_paths(entry.assignment.id());
        let describe = |copy: CopyId| {
            let old = &entry.copies[&copy];
            LeftBehind {
                copy,
                epoch: old.epoch,
                paths: entry.omitted_from(old).clone(),
                is_trimmed: old.is_trimmed,
            }
        };
        copies.into_iter().map(describe).collect()
    }

    fn branch(&self, old: &OldCopy) -> Branch {
        Branch {
            node: self.name.clone(),
            epoch: old.epoch,
        }
    }

    /// Deleting a claim also requests the deletion of what its moves have left behind.
    fn deletion(&self, entry: &Entry, old: &OldCopy) -> Deletion<()> {
        let assignment = &entry.assignment;
        Deletion {
            version: (),
            is_requested: assignment.discarded.contains(&self.branch(old))
                || (assignment.is_purged() && !old.is_diverged()),
        }
    }

    pub(super) fn copy_jobs(&self, entry: &Entry) -> Vec<Job> {
        let assignment = &entry.assignment;
        let volume = assignment.id();
        let mut jobs = Vec::new();
        for (&copy, old) in &entry.copies {
            let new_primary = DataCopy {
                version: (),
                // Only excluded paths are left of a trimmed copy.
                is_complete: !old.is_diverged() && !old.is_trimmed,
                is_verified: assignment.has_backup,
            };
            if self.deletion(entry, old).is_allowed([new_primary]) {
                // An installation is taking files out of it.
                if entry.directory != Directory::Installing {
                    jobs.push(Job::DeleteCopy(volume, copy));
                }
            } else if old.is_diverged()
                && assignment.diverged.contains(&self.branch(old))
                && entry.password.is_some()
            {
                let nodes = assignment.backup_nodes.iter();
                let nodes = nodes.filter(|node| !old.uploaded_to.contains(node));
                jobs.extend(nodes.cloned().map(|to| Job::UploadDiverged {
                    volume,
                    copy,
                    epoch: old.epoch,
                    to,
                }));
            }
        }
        jobs
    }
}
