//! Records when each inode of a file system last had an event, in bounded memory.
//!
//! When it is full, it joins neighboring inode numbers into ranges. File systems allocate inodes near their directory, so the activity of
//! other services mostly widens ranges that contain none of a volume's files.

use std::time::Duration;

use super::inodes::Inodes;
use super::query::{ChangeQuery, ChangeResponse, Cursor, FullListing};

/// Longer than the interval of the periodic full scan, which renews the saved cursor.
const CURSOR_LIFETIME: Duration = Duration::from_hours(48);
/// 768 KiB.
const MAX_RECORDS: usize = 1 << 15;
const MIN_RECORDS: usize = 1 << 9;

/// Inodes `first..=last` may have had an event between the query at `time` and the next one.
struct Record {
    first: u64,
    last: u64,
    time: u64,
}

/// All times are in microseconds since the journal's creation.
pub(super) struct Journal {
    id: [u64; 2],
    /// The time of the latest query. No two queries have the same.
    time: u64,
    /// Events were lost after the cursors that are older than this.
    complete_since: u64,
    records: Vec<Record>,
    /// The number of records that triggers a compaction.
    limit: usize,
}

impl Journal {
    /// `id` must be random.
    pub fn new(id: [u64; 2]) -> Self {
        Self {
            id,
            time: 0,
            complete_since: 0,
            records: Vec::new(),
            limit: MIN_RECORDS,
        }
    }

    pub fn record(&mut self, inode: u64) {
        if self.records.len() >= self.limit {
            self.compact();
        }
        self.records.push(Record {
            first: inode,
            last: inode,
            time: self.time,
        });
    }

    /// Invalidates all cursors.
    pub fn record_loss(&mut self) {
        self.complete_since = self.time + 1;
        self.records.clear();
    }

    /// Whether all cursors have expired.
    pub fn is_unused(&self, now: Duration) -> bool {
        is_expired(self.time, now)
    }

    /// `root` is the inode of the volume's directory.
    pub fn query(&mut self, query: &ChangeQuery, root: u64, now: Duration) -> ChangeResponse {
        self.time = (now.as_micros() as u64).max(self.time + 1);
        let [id @ .., old_root, since] = query.since.map_or([0; 4], |cursor| cursor.0);
        let inodes = if let Some(error) = &query.error {
            Err(error.clone())
        } else if (id, old_root) != (self.id, root) {
            Err(FullListing::Started)
        } else if is_expired(since, Duration::from_micros(self.time)) {
            Err(FullListing::Expired)
        } else if since < self.complete_since {
            Err(FullListing::Overflow)
        } else {
            let records = self.records.iter().filter(|record| record.time >= since);
            let ranges = records.map(|record| (record.first, record.last));
            Ok(Inodes::from_ranges(ranges.collect()))
        };
        ChangeResponse {
            cursor: Some(Cursor([self.id[0], self.id[1], root, self.time])),
            inodes,
            written: None,
        }
    }

    /// Leaves at most half of [`MAX_RECORDS`].
    fn compact(&mut self) {
        let records = &mut self.records;
        let now = Duration::from_micros(self.time);
        records.retain(|record| !is_expired(record.time, now));
        // Of equal ranges, the newest remains.
        records.sort_unstable_by_key(|record| [record.first, record.last, !record.time]);
        records.dedup_by_key(|record| (record.first, record.last));
        records.sort_unstable_by_key(|record| [record.time, record.first]);
        for max_gap in (0..u64::BITS).map(|bits| 1 << bits) {
            records.dedup_by(|next, kept| {
                let is_near =
                    next.time == kept.time && next.first.saturating_sub(kept.last) <= max_gap;
                if is_near {
                    kept.last = kept.last.max(next.last);
                }
                is_near
            });
            if records.len() <= MAX_RECORDS / 2 {
                self.limit = MIN_RECORDS.max(2 * records.len());
                return;
            }
        }
        self.record_loss();
    }
}

fn is_expired(cursor_micros: u64, now: Duration) -> bool {
    now.saturating_sub(Duration::from_micros(cursor_micros)) >= CURSOR_LIFETIME
}

#[cfg(test)]
mod tests {
    use super::*;

    const ROOT: u64 = 2;

    fn request(since: Option<Cursor>) -> ChangeQuery {
        ChangeQuery {
            directory: "/volume".into(),
            since,
            error: None,
        }
    }

    fn query(journal: &mut Journal, since: Option<Cursor>, hour: u64) -> ChangeResponse {
        journal.query(&request(since), ROOT, Duration::from_hours(hour))
    }

    #[test]
    fn each_cursor_gets_the_events_after_it() {
        let journal = &mut Journal::new([1, 1]);
        let first = query(journal, None, 0).cursor;
        journal.record(10);
        journal.record(20);
        let second = query(journal, first, 0).cursor;
        journal.record(20);
        journal.record(11);
        for _ in 0..2 {
            let [all, later] = [first, second].map(|since| query(journal, since, 0).inodes);
            assert_eq!(all.unwrap().ranges(), [(10, 11), (20, 20)]);
            assert_eq!(later.unwrap().ranges(), [(11, 11), (20, 20)]);
            journal.compact();
        }
    }

    #[test]
    fn foreign_cursors_and_lost_events_cause_one_full_listing() {
        let journal = &mut Journal::new([1, 1]);
        let of_other_journal = query(&mut Journal::new([1, 2]), None, 0).cursor;
        let of_other_root = journal.query(&request(None), 3, Duration::ZERO).cursor;
        let before_loss = query(journal, None, 0).cursor;
        journal.record_loss();
        for (since, reason) in [
            (before_loss, FullListing::Overflow),
            (None, FullListing::Started),
            (of_other_journal, FullListing::Started),
            (of_other_root, FullListing::Started),
        ] {
            let response = query(journal, since, 0);
            assert_eq!(response.inodes, Err(reason));
            assert!(query(journal, response.cursor, 0).inodes.is_ok());
        }
    }

    #[test]
    fn cursor_expires_before_its_events_are_dropped() {
        let journal = &mut Journal::new([1, 1]);
        let cursor = query(journal, None, 0).cursor;
        journal.record(10);
        for (hour, expected) in [
            (47, Ok([10].into_iter().collect::<Inodes>())),
            (49, Err(FullListing::Expired)),
        ] {
            query(journal, None, hour);
            journal.compact();
            assert_eq!(query(journal, cursor, hour).inodes, expected);
        }
        assert!(journal.records.is_empty());
        assert!(!journal.is_unused(Duration::from_hours(96)));
        assert!(journal.is_unused(Duration::from_hours(98)));
    }

    #[test]
    fn full_journal_loses_precision_only_where_events_are_dense() {
        let journal = &mut Journal::new([1, 1]);
        let cursor = query(journal, None, 0).cursor;
        let foreign = (0..3 * MAX_RECORDS as u64).map(|index| 1_000_000 + 7 * index);
        let mut events = [1000, 2000, u64::MAX].into_iter().chain(foreign);
        events.clone().for_each(|inode| journal.record(inode));
        assert!(journal.records.capacity() <= MAX_RECORDS);
        let inodes = query(journal, cursor, 0).inodes.unwrap();
        assert!(events.all(|inode| inodes.contains(inode)));
        assert_eq!(inodes.ranges()[..2], [(1000, 1000), (2000, 2000)]);
    }
}
