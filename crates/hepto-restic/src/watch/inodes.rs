//! A set of inode numbers.

use serde::{Deserialize, Serialize};

/// A set of inode numbers, stored as ranges.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Inodes(Vec<(u64, u64)>);

impl Inodes {
    /// Returns the union of inclusive ranges.
    pub(super) fn from_ranges(mut ranges: Vec<(u64, u64)>) -> Self {
        ranges.sort_unstable();
        ranges.dedup_by(|next, kept| {
            let is_adjacent = next.0 <= kept.1.saturating_add(1);
            if is_adjacent {
                kept.1 = kept.1.max(next.1);
            }
            is_adjacent
        });
        Self(ranges)
    }

    pub(super) fn union(&self, other: &Self) -> Self {
        Self::from_ranges([self.ranges(), other.ranges()].concat())
    }

    /// Returns the sorted, disjoint and inclusive ranges.
    pub fn ranges(&self) -> &[(u64, u64)] {
        &self.0
    }

    /// Whether the set has this inode.
    pub fn contains(&self, inode: u64) -> bool {
        self.overlaps(inode, inode)
    }

    /// Whether the set has an inode in `first..=last`.
    pub fn overlaps(&self, first: u64, last: u64) -> bool {
        let index = self.0.partition_point(|range| range.1 < first);
        self.0.get(index).is_some_and(|range| range.0 <= last)
    }
}

impl FromIterator<u64> for Inodes {
    fn from_iter<I: IntoIterator<Item = u64>>(inodes: I) -> Self {
        Self::from_ranges(inodes.into_iter().map(|inode| (inode, inode)).collect())
    }
}
