//! The daily work on a repository: verify, repair, apply retention, prune.

use std::collections::HashSet;

use hepto_base::Timestamp;
use serde::{Deserialize, Serialize};

use super::checkpoint::{self, StoreProgress};
use super::error::{Result, StoreError};
use super::health::{Health, MAX_PARTIAL_PRUNES};
use super::layout::{Layout, list};
use super::mark::Marks;
use super::policy::Retention;
use super::retention::retain;
use super::space::Purpose;
use super::writer::Unlocked;
use super::{catalog, inspect, labels, prune, trash, verify};
use crate::id::{FileType, Id};
use crate::repository::PACK_BYTES;

/// What a maintenance did and found.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct MaintenanceReport {
    /// The bytes that were read and verified.
    pub verified_bytes: u64,
    /// The packs and index files that were damaged or missing.
    pub damaged_files: u64,
    /// The snapshots that cannot be restored completely until a backup uploads their lost data again.
    pub damaged_snapshots: u64,
    /// The snapshots that retention deleted.
    pub expired_snapshots: u64,
    /// By how much the repository shrank.
    pub freed_bytes: u64,
}

/// Which snapshots a maintenance deletes.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Expiry<'a> {
    /// Those that the retention does not keep.
    Retention,
    /// Those that a person has selected.
    Erase(&'a [Id]),
}

pub(super) fn run(
    repository: Unlocked<'_>,
    expiry: Expiry<'_>,
    now: Timestamp,
    progress: &mut dyn FnMut(StoreProgress),
) -> Result<MaintenanceReport> {
    let Unlocked { layout, space, .. } = repository;
    let result = run_steps(repository, expiry, now, progress);
    if let Err(error) = &result {
        trash::roll_back(layout)?;
        space.recount(layout)?;
        // Otherwise a damaged pack would fail every prune until the rotation reaches it.
        if matches!(error, StoreError::PruneCheckFailed)
            || matches!(error, StoreError::Engine(error) if error.is_damage())
        {
            Health::update(layout, |health| health.suspect = true)?;
        }
    }
    result
}

fn run_steps(
    repository: Unlocked<'_>,
    expiry: Expiry<'_>,
    now: Timestamp,
    progress: &mut dyn FnMut(StoreProgress),
) -> Result<MaintenanceReport> {
    let Unlocked { layout, space, .. } = repository;
    let used_before = space.recount(layout)?;
    checkpoint::clear(repository, FileType::Snapshot)?;
    match checkpoint::run(repository, now, progress) {
        // Pruning may free the space for it.
        Ok(_) | Err(StoreError::Full(_)) => {}
        Err(error) => return Err(error),
    }
    // Otherwise a scrub after an interrupted maintenance would take the pruned files for lost.
    Health::update(layout, |health| health.expected_files = 0)?;
    let verified = verify::run(repository, now, progress)?;

    // This includes snapshots without a catalog entry. They never expire, since their kind is unknown.
    let snapshots: Vec<Id> = list(&layout.files, FileType::Snapshot)?
        .into_iter()
        .map(|(id, _)| id)
        .collect();
    let damaged = Marks::new(repository, &snapshots)?.damaged;
    let entries = record_damage(layout, &damaged)?;
    Health::update(layout, |health| {
        health.suspect = false;
        health.damaged_files = 0;
        health.cursor = verified.cursor;
    })?;

    let mut expired = match expiry {
        Expiry::Retention => expired_snapshots(layout, &entries)?,
        Expiry::Erase(erased) => {
            // Stored first, so that maintenance completes an interrupted erasure.
            Health::update(layout, |health| {
                health.partial_prunes = Some(MAX_PARTIAL_PRUNES);
                health.requested = true;
            })?;
            snapshots
                .iter()
                .copied()
                .filter(|id| erased.contains(id))
                .collect()
        }
    };
    let kept: Vec<Id> = snapshots
        .into_iter()
        .filter(|id| !expired.contains(id))
        .collect();
    // A transient read error would make used data look unused, so this pass must agree with the first one.
    let marks = prune::check(repository, &kept, &damaged)?;
    let has_unused_data = if expiry == Expiry::Retention
        && entries
            .last()
            .is_some_and(|newest| marks.truncated.contains(&newest.snapshot))
        && space.available(layout, Purpose::Upload)? >= 2 * u64::from(PACK_BYTES)
    {
        // The data below the lost tree looks unused, but the next backup would have to upload all of it again.
        // A full store is pruned anyway, or that backup could never arrive.
        expired.clear();
        true
    } else {
        prune::run(
            repository,
            marks,
            &kept,
            &expired,
            &checkpoint::protected_packs(layout, now)?,
        )?
    };
    forget_deleted(layout)?;
    let files = inspect::count_files(layout)?;
    Health::update(layout, |health| {
        health.expected_files = files;
        let count = health.partial_prunes.unwrap_or(0).saturating_add(1);
        health.partial_prunes = has_unused_data.then_some(count);
        if expiry == Expiry::Retention {
            health.maintained = Some(now);
            health.requested = false;
            health.age_pins();
        }
    })?;
    Ok(MaintenanceReport {
        verified_bytes: verified.bytes,
        damaged_files: verified.damaged_files,
        damaged_snapshots: damaged.iter().filter(|id| !expired.contains(id)).count() as u64,
        expired_snapshots: expired.len() as u64,
        freed_bytes: used_before.saturating_sub(space.recount(layout)?),
    })
}

fn expired_snapshots(layout: &Layout, entries: &[catalog::CatalogEntry]) -> Result<Vec<Id>> {
    let pinned = Health::load(layout)?.pinned;
    let retained = retain(entries, &Retention::load(layout), &labels::load(layout)?);
    Ok((0..entries.len())
        .filter(|position| !retained.contains(position))
        .map(|position| entries[position].snapshot)
        .filter(|snapshot| pinned.iter().all(|(id, _)| id != snapshot))
        .collect())
}

/// Removes the labels of the snapshots that no longer exist.
fn forget_deleted(layout: &Layout) -> Result<()> {
    let present = list(&layout.files, FileType::Snapshot)?;
    labels::remove_if(layout, |snapshot, _| {
        present.iter().all(|(id, _)| id != snapshot)
    })
}

fn record_damage(layout: &Layout, damaged: &HashSet<Id>) -> Result<Vec<catalog::CatalogEntry>> {
    let state = layout.lock_state()?;
    let mut entries = catalog::load(layout)?;
    if entries
        .iter()
        .any(|entry| entry.damaged != damaged.contains(&entry.snapshot))
    {
        entries
            .iter_mut()
            .for_each(|entry| entry.damaged = damaged.contains(&entry.snapshot));
        catalog::save(layout, &state, &entries)?;
    }
    Ok(entries)
}
