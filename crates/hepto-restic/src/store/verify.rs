//! Finds damaged files and removes their lost blobs from the index, so that the next backup uploads those again.

use std::collections::HashMap;
use std::io::ErrorKind;

use hepto_base::Timestamp;

use super::checkpoint::{StoreProgress, inspect_pack};
use super::error::Result;
use super::health::Health;
use super::layout::list;
use super::repack::{self, Plan};
use super::trash;
use super::writer::{Unlocked, Writer};
use crate::error::Error;
use crate::format::{BlobDecoder, Reader, read_range};
use crate::id::{FileType, Id};

/// Each run reads this fraction of the data, so daily runs read everything once a month.
const ROTATION_RUNS: u64 = 30;
/// Small repositories are read more often, since that costs little.
const MIN_BYTES: u64 = 64 << 20;

/// What a verification read and found.
pub(super) struct Outcome {
    pub bytes: u64,
    pub damaged_files: u64,
    /// Where the next verification continues.
    pub cursor: Id,
}

/// Chooses the data packs to read, in order of their names from `cursor` on. Returns the new cursor too.
pub(super) fn rotate(mut packs: Vec<(Id, u64)>, cursor: Id) -> (Vec<Id>, Id) {
    packs.sort_unstable_by_key(|&(id, _)| (id <= cursor, id));
    let budget = packs
        .iter()
        .map(|(_, size)| size)
        .sum::<u64>()
        .div_ceil(ROTATION_RUNS)
        .max(MIN_BYTES);
    let mut total = 0;
    let mut chosen = Vec::new();
    for (id, size) in packs {
        if total >= budget {
            break;
        }
        total += size;
        chosen.push(id);
    }
    let cursor = chosen.last().copied().unwrap_or(cursor);
    (chosen, cursor)
}

/// Checks all index files, the size of every pack, all tree packs and some data packs.
pub(super) fn run(
    repository: Unlocked<'_>,
    now: Timestamp,
    progress: &mut dyn FnMut(StoreProgress),
) -> Result<Outcome> {
    let Unlocked { layout, cipher, .. } = repository;
    let health = Health::load(layout)?;
    let mut reader = Reader::new(&layout.files, cipher)?;
    reader.load_all()?;
    let sizes: HashMap<Id, u32> = list(&layout.files, FileType::Pack)?.into_iter().collect();
    let data_packs = reader
        .packs
        .iter()
        .filter(|pack| !pack.has_trees)
        .map(|pack| (pack.id, pack.size))
        .collect();
    let (mut chosen, cursor) = rotate(data_packs, health.cursor);
    chosen.sort_unstable();

    let mut plan = Plan::default();
    let mut to_read = Vec::new();
    for (position, pack) in (0..).zip(&reader.packs) {
        if sizes.get(&pack.id).map(|&size| u64::from(size)) != Some(pack.size) {
            plan.packs.insert(position);
        } else if health.suspect || pack.has_trees || chosen.binary_search(&pack.id).is_ok() {
            to_read.push((position, pack));
        }
    }
    let mut state = StoreProgress {
        done: 0,
        total: to_read.iter().map(|(_, pack)| pack.size).sum(),
    };
    for (position, pack) in to_read {
        if inspect_pack(repository, &layout.files, &pack.id)?.is_none() {
            plan.packs.insert(position);
        }
        state.done += pack.size;
        progress(state);
    }

    let unindexed: Vec<&Id> = sizes.keys().filter(|id| !reader.has_pack(id)).collect();
    let mut damaged_files = (plan.packs.len() + reader.damaged_indexes.len()) as u64;
    if damaged_files > 0 {
        // From here until the catalog shows the damage, commits must not trust earlier snapshots.
        Health::update(layout, |health| {
            health.suspect = true;
            health.damage_found = Some(now);
        })?;
        if !health.suspect {
            // Damage is rarely alone. Start again and read everything.
            drop(reader);
            return run(repository, now, progress);
        }
        salvage(repository, &reader, &plan)?;
    }
    // The packs of a damaged or lost index file describe themselves.
    let mut writer = Writer::transactional(repository);
    for id in unindexed {
        if let Some(pack) = inspect_pack(repository, &layout.files, id)? {
            writer.add(pack)?;
        } else {
            damaged_files += 1;
            trash::remove(layout, FileType::Pack, id)?;
        }
        progress(state);
    }
    writer.finish()?;
    reader
        .damaged_indexes
        .iter()
        .try_for_each(|id| trash::remove(layout, FileType::Index, id))?;
    trash::commit(layout)?;
    Ok(Outcome {
        bytes: state.done,
        damaged_files,
        cursor,
    })
}

/// Replaces damaged packs with the blobs of theirs that are still intact.
fn salvage(repository: Unlocked<'_>, reader: &Reader<'_>, plan: &Plan) -> Result<()> {
    let mut decoder = BlobDecoder::new(repository.cipher);
    repack::run(repository, reader, plan, &mut |pack, blob| {
        let stored = read_range(
            &repository.layout.files,
            &reader.packs[pack as usize].id,
            blob.offset,
            blob.length,
        );
        match stored.and_then(|stored| {
            decoder
                .decode(&blob.id, blob.uncompressed_length, &stored)
                .map(|_| stored)
        }) {
            Ok(stored) => Ok(Some(stored)),
            Err(Error::Storage { source, .. }) if source.kind() == ErrorKind::UnexpectedEof => {
                Ok(None)
            }
            Err(error) if error.is_damage() => Ok(None),
            Err(error) => Err(error.into()),
        }
    })
}
