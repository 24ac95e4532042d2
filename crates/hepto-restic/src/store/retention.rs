//! The retention policy: a pure function of the catalog.
//!
//! It counts hours and days that have a snapshot, and never reads the current time. So history does not expire while
//! the primary is offline, a flood of snapshots displaces only the newest few, and a clock jump costs at most one slot.

use std::collections::BTreeSet;

use super::catalog::{CatalogEntry, SnapshotKind, TRIGGERED_SUFFIX};
use super::timeline::usable_readings;

const NEWEST: usize = 4;
const HOURS: usize = 48;
const DAYS: usize = 30;
const HOUR_SECONDS: u64 = 3600;
const DAY_SECONDS: u64 = 24 * HOUR_SECONDS;
/// How many of the oldest, and of the newest, safety copies of the last `DAYS` are protected.
const SAFETY_COPIES: usize = 8;

/// Returns the positions of the entries to keep. `entries` is in order of arrival.
///
/// Kept are the newest four, the first of each of the last 48 hours and 30 days that have one, the safety copies of
/// those days, the newest crash-consistent snapshot, and every diverged one.
pub fn retain(entries: &[CatalogEntry]) -> BTreeSet<usize> {
    // The primary's times bridge a clock that keeps jumping. They can only add to what is kept, since it may forge them.
    let readings: Vec<_> = entries
        .iter()
        .map(|entry| [entry.time, entry.captured])
        .collect();
    let mut corrected = entries.to_vec();
    for (entry, time) in corrected.iter_mut().zip(usable_readings(&readings, None)) {
        entry.time = time.unwrap_or(entry.time);
    }
    &retain_by_time(entries) | &retain_by_time(&corrected)
}

fn retain_by_time(entries: &[CatalogEntry]) -> BTreeSet<usize> {
    let of_kind = |kind| (0..entries.len()).filter(move |&i| entries[i].kind == kind);
    let mut keep: BTreeSet<usize> = of_kind(SnapshotKind::Diverged).collect();

    let regular: Vec<usize> = of_kind(SnapshotKind::Regular).collect();
    // A second pass, so that a damaged snapshot never displaces one that can be restored.
    let intact: Vec<usize> = regular
        .iter()
        .copied()
        .filter(|&i| !entries[i].damaged)
        .collect();
    // And a third, so that a triggered one never displaces one that a restore uses by default.
    let mut planned = intact.clone();
    planned.retain(|&i| !entries[i].capture_id.ends_with(TRIGGERED_SUFFIX));
    for series in [&regular, &intact, &planned] {
        keep.extend(series.iter().rev().take(NEWEST));
        keep.extend(first_of_each(entries, series, HOUR_SECONDS).take(HOURS));
        keep.extend(first_of_each(entries, series, DAY_SECONDS).take(DAYS));
        // A live copy of a database may be unusable.
        keep.extend(series.iter().rfind(|&&i| entries[i].consistent));
    }

    let expiry = first_of_each(entries, &regular, DAY_SECONDS)
        .nth(DAYS - 1)
        .unwrap_or(0);
    let safety: Vec<usize> = of_kind(SnapshotKind::Safety)
        .filter(|&i| i >= expiry)
        .collect();
    keep.extend(safety.iter().take(SAFETY_COPIES));
    keep.extend(safety.iter().rev().take(SAFETY_COPIES));
    keep
}

/// The first entry of each run of consecutive entries within one period, newest first.
fn first_of_each(
    entries: &[CatalogEntry],
    series: &[usize],
    seconds: u64,
) -> impl Iterator<Item = usize> {
    series
        .chunk_by(move |&a, &b| entries[a].time / seconds == entries[b].time / seconds)
        .rev()
        .map(|run| run[0])
}
