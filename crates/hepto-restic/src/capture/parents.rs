//! Finds the directories that lead to an inode, through each of its names.

use std::collections::HashSet;
use std::io;

use super::codec::{read_numbers, write_numbers};
use super::entry::Location;
use super::records::Records;
use crate::watch::Inodes;

const PAIRS_PER_RECORD: usize = 1 << 16;

/// Pairs of an inode and the inode of a directory that lists it. Outdated pairs stay until the next full scan, and only cost a visit.
#[derive(Default)]
pub(super) struct Parents {
    /// The records of `saved`.
    pub records: Vec<Location>,
    /// Sorted.
    saved: Vec<[u64; 2]>,
    added: Vec<[u64; 2]>,
}

impl Parents {
    pub fn load(&mut self, records: &mut Records) -> io::Result<()> {
        for record in &self.records {
            for mut pair in records.read(*record)?.chunks(16) {
                self.saved.push(read_numbers(&mut pair)?);
            }
        }
        self.saved.sort();
        Ok(())
    }

    /// Appends the new pairs. Call it once, after the last scan.
    pub fn save(&mut self, records: &mut Records) -> io::Result<()> {
        for pairs in self.added.chunks(PAIRS_PER_RECORD) {
            let mut plain = Vec::new();
            write_numbers(&mut plain, pairs.as_flattened());
            self.records.push(records.append(&plain)?);
        }
        Ok(())
    }

    pub fn insert(&mut self, inode: u64, parent: u64) {
        self.added.push([inode, parent]);
    }

    /// Returns the inodes of the directories that have any of `inodes` below them.
    pub fn ancestors(&mut self, inodes: &Inodes) -> HashSet<u64> {
        // The stable sort takes linear time if only a few pairs are new.
        self.added.sort();
        let mut ancestors = HashSet::new();
        let mut pending = inodes.ranges().to_vec();
        while let Some((first, last)) = pending.pop() {
            for pairs in [&self.saved, &self.added] {
                let pairs = &pairs[pairs.partition_point(|pair| pair[0] < first)..];
                for &[_, parent] in pairs.iter().take_while(|pair| pair[0] <= last) {
                    if ancestors.insert(parent) {
                        pending.push((parent, parent));
                    }
                }
            }
        }
        ancestors
    }
}
