//! Turns an uploaded snapshot into a backup, if the repository holds everything that it refers to.

use std::collections::HashSet;

use super::catalog::{self, CatalogEntry, SnapshotKind};
use super::checkpoint::{self, StoreProgress};
use super::disk;
use super::error::{Result, StoreError};
use super::health::Health;
use super::policy::Retention;
use super::writer::Unlocked;
use crate::error::Error;
use crate::format::{BlobKind, MAX_TREE_DEPTH, Node, Reader, find_node, read_snapshot};
use crate::id::{FileType, Id};
use crate::repository::SNAPSHOT_ROOT;

/// From this many snapshots on, maintenance does not wait for its interval.
const MAINTENANCE_SNAPSHOTS: usize = 256;
/// The limits on what a primary can make the catalog hold.
const MAX_SNAPSHOTS: usize = 1024;
const MAX_DIVERGED: usize = 16;
const MAX_LABEL_BYTES: usize = 253;

pub(super) fn run(
    repository: Unlocked<'_>,
    entry: &CatalogEntry,
    progress: &mut dyn FnMut(StoreProgress),
) -> Result<CatalogEntry> {
    let entries = catalog::load(repository.layout)?;
    // A primary that missed the response retries.
    if let Some(committed) = entries
        .iter()
        .find(|other| other.snapshot == entry.snapshot)
    {
        return Ok(committed.clone());
    }
    let entry = CatalogEntry {
        damaged: false,
        ..entry.clone()
    };
    let result = verify_and_add(repository, &entries, &entry, progress);
    // After an I/O error the snapshot stays in the quarantine, so that the commit can be retried.
    if !matches!(result, Err(StoreError::Engine(_) | StoreError::Full(_))) {
        let cleanup =
            checkpoint::clear(repository, FileType::Snapshot).and_then(|()| match entry.kind {
                SnapshotKind::Regular if result.is_ok() => checkpoint::complete(repository.layout),
                _ => Ok(()),
            });
        if let Err(error) = cleanup {
            tracing::info!(%error, "cannot clean up after a commit");
        }
    }
    result.map(|()| entry)
}

fn verify_and_add(
    repository: Unlocked<'_>,
    entries: &[CatalogEntry],
    entry: &CatalogEntry,
    progress: &mut dyn FnMut(StoreProgress),
) -> Result<()> {
    let Unlocked { layout, cipher, .. } = repository;
    let (_, new_indexes) = checkpoint::run(repository, entry.time, progress)?;
    let diverged = entries
        .iter()
        .filter(|other| other.kind == SnapshotKind::Diverged)
        .count();
    // A day or a month may keep a triggered backup beside the scheduled one.
    let allowance = 2 * Retention::load(layout).additional_backups();
    if entries.len() >= MAX_SNAPSHOTS + allowance
        || (entry.kind == SnapshotKind::Diverged && diverged >= MAX_DIVERGED)
    {
        return Err(StoreError::TooManySnapshots);
    }
    if entry.primary.len().max(entry.capture_id.len()) > MAX_LABEL_BYTES {
        return Err(StoreError::InvalidSnapshot(
            "the primary's name or the capture ID is too long".to_owned(),
        ));
    }
    let reject = |error: Error| {
        if error.is_damage() {
            StoreError::InvalidSnapshot(error.to_string())
        } else {
            error.into()
        }
    };
    let root = read_snapshot(&layout.quarantine, cipher, &entry.snapshot).map_err(reject)?;

    let is_suspect = Health::load(layout)?.suspect;
    let parent = (entries.iter().rev())
        .find(|other| !other.damaged && !is_suspect)
        .and_then(|parent| read_snapshot(&layout.files, cipher, &parent.snapshot).ok());
    let mut reader = Reader::new(&layout.files, cipher)?;
    reader.prefer(&new_indexes);
    let mut check = Completeness {
        reader,
        saw_damage: false,
    };
    let complete = check.run(root, parent);
    Health::update(layout, |health| {
        health.suspect |= check.saw_damage || !check.reader.damaged_indexes.is_empty();
        // This backup may have brought back the data that damaged snapshots lack.
        health.requested |= entries.len() >= MAINTENANCE_SNAPSHOTS + allowance
            || (complete.is_ok() && entries.last().is_some_and(|last| last.damaged));
        if entries.is_empty() {
            health.maintained.get_or_insert(entry.time);
        }
    })?;
    complete.map_err(reject)?;

    // `Store::fence` takes this lock too, so no backup of a fenced epoch appears after it returns.
    let state = layout.lock_state()?;
    if entry.kind != SnapshotKind::Diverged {
        layout.check_epoch(entry.epoch)?;
    }
    let mut entries = catalog::load(layout)?;
    entries.push(entry.clone());
    catalog::save(layout, &state, &entries)?;
    disk::rename(
        &layout.quarantine.path(FileType::Snapshot, &entry.snapshot),
        &layout.files.path(FileType::Snapshot, &entry.snapshot),
    )
}

/// Checks only what differs from a parent that is known to be complete, so the cost follows the change.
struct Completeness<'a> {
    reader: Reader<'a>,
    /// A tree that was verified when it arrived can no longer be read.
    saw_damage: bool,
}

impl Completeness<'_> {
    fn run(&mut self, root: Id, parent: Option<Id>) -> Result<(), Error> {
        if find_node(&self.reader.tree(&root)?, SNAPSHOT_ROOT.as_ref())
            .and_then(Node::subtree)
            .is_none()
        {
            return Err(Error::Damaged(format!(
                "there is no directory /{SNAPSHOT_ROOT}"
            )));
        }
        let mut visited = HashSet::new();
        let mut pending = vec![(root, parent, 0)];
        while let Some((tree, parent, depth)) = pending.pop() {
            if Some(tree) == parent || !visited.insert(tree) {
                continue;
            }
            if depth > MAX_TREE_DEPTH {
                return Err(Error::Damaged(
                    "directories are nested too deeply".to_owned(),
                ));
            }
            let old_nodes = self.parent_nodes(parent)?;
            let nodes = self.reader.tree(&tree)?;
            // By content and not by name, so that renaming a file within its directory needs no index lookup.
            let mut known: Vec<&Id> = old_nodes.iter().flat_map(Node::content).collect();
            known.sort_unstable();
            for node in &nodes {
                if let Some(subtree) = node.subtree() {
                    pending.push((
                        subtree,
                        find_node(&old_nodes, &node.name).and_then(Node::subtree),
                        depth + 1,
                    ));
                }
                for id in node
                    .content()
                    .iter()
                    .filter(|id| known.binary_search(id).is_err())
                {
                    self.reader.require(BlobKind::Data, id)?;
                }
            }
        }
        Ok(())
    }

    fn parent_nodes(&mut self, parent: Option<Id>) -> Result<Vec<Node>, Error> {
        match parent.map(|parent| self.reader.tree(&parent)).transpose() {
            Err(error) if error.is_damage() => {
                self.saw_damage = true;
                Ok(Vec::new())
            }
            nodes => Ok(nodes?.unwrap_or_default()),
        }
    }
}
