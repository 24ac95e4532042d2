//! What a newer assignment means for a volume's directories on this node.

use super::state::{CopyId, Directory, Entry, Staging};
use crate::model::{Assignment, Destination};

/// Whether a person has pointed the PersistentVolume to another directory or node.
pub(super) fn is_repointed(old: &Assignment, new: &Assignment) -> bool {
    let is_elsewhere = new.primary != old.primary && new.origin == old.origin;
    new.version.generation > old.version.generation
        && (is_elsewhere || new.volume.path != old.volume.path)
}

/// Replaces the assignment with a newer one.
pub(super) fn advance(entry: &mut Entry, new: Assignment, node: &str, last_copy: &mut CopyId) {
    let old = std::mem::replace(&mut entry.assignment, new);
    let new = &entry.assignment;
    if is_repointed(&old, new) {
        // The former directory is that person's now.
        entry.directory = Directory::None;
        for copy in entry.copies.values_mut() {
            copy.former_path
                .get_or_insert_with(|| old.volume.path.clone());
        }
    }
    if new.origin != old.origin && new.handover.is_none() && !old.has_backup {
        // A move's target was lost before its first backup, and its successor may start from older data.
        for copy in entry.copies.values_mut().filter(|copy| !copy.is_trimmed) {
            copy.is_superseded = false;
            copy.is_handed_over = false;
        }
    }
    let is_same_data = new.primary == node && new.origin == old.origin;
    let mut retire = |epoch, final_backup| {
        *last_copy += 1;
        Directory::Retiring {
            copy: *last_copy,
            epoch,
            final_backup,
        }
    };
    entry.directory = match entry.directory {
        Directory::Live { final_backup, .. } if !is_same_data => {
            retire(old.version.epoch, final_backup)
        }
        // The provisioner deletes the directory of a deleted claim.
        Directory::Live { .. } if new.is_purged() => Directory::None,
        Directory::Live { .. } if new.version.epoch > old.version.epoch => Directory::OPEN,
        Directory::Installing if !is_same_data => retire(old.version.epoch, None),
        // The path may hold a directory that this node has never adopted.
        Directory::None if entry.can_install(node) => retire(old.version.epoch, None),
        unchanged => unchanged,
    };
    let tasks = [
        new.backup.as_ref().map(|task| task.id),
        new.restore.as_ref().map(|task| task.id),
    ];
    entry.tasks.retain(|(id, _)| tasks.contains(&Some(*id)));
    if let Some(task) = new.restore_on(node)
        // A restore in place uses staging if the claim has lost its directory.
        && !matches!(task.destination, Destination::NewDirectory(_))
        && new.volume.claim().is_some()
        && entry.staging != Staging::Complete(task.id)
    {
        entry.staging = Staging::Partial;
    }
}
