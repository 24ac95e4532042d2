//! Deletes expired snapshots and the data that only they use.

use std::collections::{HashMap, HashSet};

use super::error::{Result, StoreError};
use super::health::Health;
use super::layout::list;
use super::mark::Marks;
use super::repack::{self, Plan};
use super::space::{Purpose, cost};
use super::trash;
use super::writer::{SMALL_INDEX_BLOBS, Unlocked};
use crate::format::read_range;
use crate::id::{FileType, Id};

/// Between full prunes, this percentage of the repository may be unused. Otherwise a database's scattered writes
/// would have all packs rewritten every day.
const MAX_UNUSED_PERCENT: u64 = 10;
/// If rewriting this many bytes removes all unused data, every prune does so.
const CHEAP_REPACK_BYTES: u64 = 256 << 20;
/// Every increment adds small packs and a small index file. They are merged once there are this many.
const MERGE_COUNT: usize = 16;
const SMALL_PACK_BYTES: u64 = 256 << 10;
/// A full store is repacked in rounds, each within the space that the previous ones freed.
const MAX_ROUNDS: usize = 64;

/// `marks` describes the `kept` snapshots. The `protected` packs stay even if nothing uses them.
///
/// Returns whether any other pack still has unused data.
pub(super) fn run<'a>(
    repository: Unlocked<'a>,
    mut marks: Marks<'a>,
    kept: &[Id],
    mut expired: &[Id],
    protected: &HashSet<Id>,
) -> Result<bool> {
    let Unlocked { layout, space, .. } = repository;
    let is_full_prune = Health::load(layout)?.is_full_prune_due();
    for _ in 0..MAX_ROUNDS {
        let available = space.available(layout, Purpose::Prune)?;
        let repack_bytes = used_bytes_beside_unused(&marks, protected).sum::<u64>();
        let tolerated = if is_full_prune || repack_bytes <= CHEAP_REPACK_BYTES.min(available) {
            0
        } else {
            marks.used_bytes.iter().sum::<u64>() * MAX_UNUSED_PERCENT / 100
        };
        let (plan, is_last) = plan(&marks, protected, available, tolerated);
        if plan.packs.is_empty() && plan.indexes.is_empty() && expired.is_empty() {
            break;
        }
        for snapshot in std::mem::take(&mut expired) {
            trash::remove(layout, FileType::Snapshot, snapshot)?;
        }
        repack::run(repository, &marks.reader, &plan, &mut |pack, blob| {
            let id = &marks.reader.packs[pack as usize].id;
            Ok(marks
                .is_used(pack, blob.offset)
                .then(|| read_range(&layout.files, id, blob.offset, blob.length))
                .transpose()?)
        })?;

        let damaged = std::mem::take(&mut marks.damaged);
        drop(marks);
        marks = check(repository, kept, &damaged)?;
        trash::commit(layout)?;
        space.recount(layout)?;
        if is_last {
            break;
        }
    }
    Ok(used_bytes_beside_unused(&marks, protected).next().is_some())
}

/// Returns the used bytes of each unprotected pack that has unused data.
fn used_bytes_beside_unused(
    marks: &Marks<'_>,
    protected: &HashSet<Id>,
) -> impl Iterator<Item = u64> {
    let packs = marks.reader.packs.iter().zip(&marks.used_bytes);
    packs
        .filter(|(pack, used)| pack.blob_bytes > **used && !protected.contains(&pack.id))
        .map(|(_, used)| *used)
}

/// Reads the repository again, without the trash, and confirms that no more than the `damaged` snapshots lack data.
pub(super) fn check<'a>(
    repository: Unlocked<'a>,
    kept: &[Id],
    damaged: &HashSet<Id>,
) -> Result<Marks<'a>> {
    let marks = Marks::new(repository, kept)?;
    let sizes: HashMap<Id, u32> = list(&repository.layout.files, FileType::Pack)?
        .into_iter()
        .collect();
    let has_all_packs = marks.reader.packs.iter().all(|pack| {
        sizes
            .get(&pack.id)
            .is_some_and(|&size| u64::from(size) == pack.size)
    });
    if has_all_packs && marks.reader.damaged_indexes.is_empty() && marks.damaged.is_subset(damaged)
    {
        Ok(marks)
    } else {
        Err(StoreError::PruneCheckFailed)
    }
}

/// Chooses what to replace with `available` bytes of working space, so that at most `tolerated` bytes stay unused.
/// Also returns whether that was enough.
fn plan(
    marks: &Marks<'_>,
    protected: &HashSet<Id>,
    available: u64,
    tolerated: u64,
) -> (Plan, bool) {
    let reader = &marks.reader;
    let used = |pack: u32| marks.used_bytes[pack as usize];
    let summary = |pack: u32| &reader.packs[pack as usize];
    let unused = |pack: u32| summary(pack).blob_bytes.saturating_sub(used(pack));
    let is_small = |pack: u32| summary(pack).size < SMALL_PACK_BYTES;
    let mut plan = Plan::default();

    // Replacing a pack rewrites the index files that list it. All of them together may not fit in the working space.
    let mut index_costs: Vec<u64> = (reader.indexes.iter())
        .map(|index| u64::from(index.size) * 9 / 8)
        .collect();
    let mut index_of = vec![0; reader.packs.len()];
    // Two partly filled packs and index files are added.
    let mut budget = available.saturating_sub(8 * cost(1));
    for (position, index) in reader.indexes.iter().enumerate() {
        for &pack in &index.packs {
            index_of[pack as usize] = position;
            if summary(pack).listings > 1 {
                budget = budget.saturating_sub(std::mem::take(&mut index_costs[position]));
            }
        }
    }
    // Pays for `bytes`, and for the index file at `position` unless that is paid for already.
    let mut spend = |position: usize, bytes: u64, force: bool| {
        let needed = bytes + index_costs[position];
        let is_granted = force || needed <= budget;
        if is_granted {
            budget = budget.saturating_sub(needed);
            index_costs[position] = 0;
        }
        is_granted
    };
    let mut is_enough = true;

    let (empty, mut candidates): (Vec<u32>, Vec<u32>) = (0..reader.packs.len() as u32)
        .filter(|&pack| !protected.contains(&summary(pack).id))
        .partition(|&pack| used(pack) == 0);
    for pack in empty {
        // The costs are upper bounds, so one index file is always worth an attempt.
        if spend(index_of[pack as usize], 0, plan.packs.is_empty()) {
            plan.packs.insert(pack);
        } else {
            is_enough = false;
        }
    }
    // Most wasteful first.
    candidates.sort_by_key(|&pack| used(pack) * 1000 / summary(pack).blob_bytes);
    let mut waste: u64 = candidates.iter().map(|&pack| unused(pack)).sum();
    let merge_packs = candidates.iter().filter(|&&pack| is_small(pack)).count() >= MERGE_COUNT;
    for pack in candidates {
        if (waste > tolerated && unused(pack) > 0) || (merge_packs && is_small(pack)) {
            let needed = cost(summary(pack).size.saturating_sub(unused(pack))) + cost(0);
            if !spend(index_of[pack as usize], needed, false) {
                is_enough = false;
                continue;
            }
            waste -= unused(pack);
            plan.packs.insert(pack);
        }
    }

    let small_indexes = reader.indexes.iter().enumerate().filter(|(_, index)| {
        let blobs = index.packs.iter().map(|&pack| summary(pack).blobs);
        blobs.sum::<usize>() < SMALL_INDEX_BLOBS
    });
    if small_indexes.clone().count() >= MERGE_COUNT {
        let affordable = small_indexes.filter(|&(position, _)| spend(position, 0, false));
        plan.indexes.extend(affordable.map(|(_, index)| index.id));
    }
    (plan, is_enough)
}
