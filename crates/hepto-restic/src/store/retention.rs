//! The retention policy: a pure function of the catalog.
//!
//! It counts hours, days and months that have a snapshot, and never reads the current time. So history does not expire while
//! the primary is offline, a flood of snapshots displaces only the newest few, and a clock jump costs at most one slot.

use std::collections::{BTreeSet, HashMap};

use hepto_base::Timestamp;
use hepto_base::deletion::{DataCopy, Deletion};
use jiff::tz::Offset;

use super::catalog::{CatalogEntry, SnapshotKind, TRIGGERED_SUFFIX};
use super::labels::Label;
use super::policy::Retention;
use super::timeline::usable_readings;
use crate::id::Id;

const NEWEST: usize = 4;
const HOURS: usize = 48;
const HOUR_SECONDS: u64 = 3600;
const DAY_SECONDS: u64 = 24 * HOUR_SECONDS;
/// How many of the oldest, and of the newest, safety copies of the retention's days are protected.
const SAFETY_COPIES: usize = 8;

/// Returns the positions of the entries to keep. `entries` is in order of arrival.
///
/// Kept are the newest four, the first of each of the last 48 hours and of the retention's days and months that have
/// one, the safety copies and the newest four requested backups of those days, the newest crash-consistent snapshot,
/// and every named or diverged one.
pub fn retain(
    entries: &[CatalogEntry],
    retention: &Retention,
    labels: &HashMap<Id, Label>,
) -> BTreeSet<usize> {
    // The primary's times bridge a clock that keeps jumping. They can only add to what is kept, since it may forge them.
    let readings: Vec<_> = entries
        .iter()
        .map(|entry| [entry.time, entry.captured])
        .collect();
    let mut corrected = entries.to_vec();
    for (entry, time) in corrected.iter_mut().zip(usable_readings(&readings, None)) {
        entry.time = time.unwrap_or(entry.time);
    }
    let keep = &retain_by_time(entries, retention, labels)
        | &retain_by_time(&corrected, retention, labels);
    let copies = keep.iter().map(|&i| DataCopy {
        version: i,
        is_complete: entries[i].kind != SnapshotKind::Diverged,
        is_verified: !entries[i].damaged,
    });
    let may_expire =
        |i: usize| entries[i].damaged || Deletion::automatic(i).is_allowed(copies.clone());
    (0..entries.len())
        .filter(|&i| keep.contains(&i) || !may_expire(i))
        .collect()
}

fn retain_by_time(
    entries: &[CatalogEntry],
    retention: &Retention,
    labels: &HashMap<Id, Label>,
) -> BTreeSet<usize> {
    let days = usize::from(retention.days);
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
        keep.extend(first_of_each(entries, series, |time| time.0 / HOUR_SECONDS).take(HOURS));
        keep.extend(first_of_each(entries, series, day).take(days));
        if retention.months > 0 {
            // The current month is not over, so it does not count.
            keep.extend(
                first_of_each(entries, series, month).take(usize::from(retention.months) + 1),
            );
        }
        // A live copy of a database may be unusable.
        keep.extend(series.iter().rfind(|&&i| entries[i].consistent));
    }

    let expiry = first_of_each(entries, &regular, day)
        .nth(days.saturating_sub(1))
        .unwrap_or(0);
    let safety: Vec<usize> = of_kind(SnapshotKind::Safety)
        .filter(|&i| i >= expiry)
        .collect();
    keep.extend(safety.iter().take(SAFETY_COPIES));
    keep.extend(safety.iter().rev().take(SAFETY_COPIES));

    let label = |i: usize| labels.get(&entries[i].snapshot);
    let (named, requested): (Vec<usize>, Vec<usize>) = (0..entries.len())
        .filter(|&i| label(i).is_some())
        .partition(|&i| label(i).is_some_and(|label| label.name.is_some()));
    keep.extend(named);
    keep.extend(
        requested
            .iter()
            .rev()
            .take(NEWEST)
            .filter(|&&i| i >= expiry),
    );
    keep
}

fn day(time: Timestamp) -> u64 {
    time.0 / DAY_SECONDS
}

/// Returns the first day of the calendar month, in UTC.
fn month(time: Timestamp) -> u64 {
    let seconds = i64::try_from(time.0).unwrap_or(i64::MAX);
    let timestamp = jiff::Timestamp::from_second(seconds).unwrap_or(jiff::Timestamp::MAX);
    day(time) + 1 - u64::from(Offset::UTC.to_datetime(timestamp).day().unsigned_abs())
}

/// The first entry of each run of consecutive entries within one period, newest first.
fn first_of_each(
    entries: &[CatalogEntry],
    series: &[usize],
    period: fn(Timestamp) -> u64,
) -> impl Iterator<Item = usize> {
    series
        .chunk_by(move |&a, &b| period(entries[a].time) == period(entries[b].time))
        .rev()
        .map(|run| run[0])
}
