//! Detects lost records in etcd's write-ahead log.
//!
//! etcd takes zeros in its last segment for a torn write, and discards all that follows. That is
//! correct only if the database has applied none of the discarded entries.

use std::fs;
use std::path::{Path, PathBuf};

use crate::protobuf::{field, integer};

/// Fields of `walpb.Record`.
const TYPE: u64 = 1;
const CRC: u64 = 2;
const DATA: u64 = 3;
/// Types of records.
const ENTRY_RECORD: u64 = 2;
const STATE_RECORD: u64 = 3;
const CRC_RECORD: u64 = 4;
const SNAPSHOT_RECORD: u64 = 5;
/// The field with the Raft index in `Entry` and `HardState`, and that in `Snapshot`.
const INDEX: u64 = 3;
const SNAPSHOT_INDEX: u64 = 1;
/// CRC-32C, bit-reversed.
const POLYNOMIAL: u32 = 0x82f6_3b78;

/// Returns the path that is damaged, if any. `applied` is the database's Raft index.
pub fn find_damage(directory: &Path, applied: u64) -> Option<PathBuf> {
    let files = fs::read_dir(directory)
        .ok()?
        .flatten()
        .map(|entry| entry.path());
    let segments = files.filter(|path| path.extension() == Some("wal".as_ref()));
    let Some(last) = segments.max() else {
        return Some(directory.to_owned());
    };
    has_lost_records(&fs::read(&last).ok()?, applied).then_some(last)
}

fn has_lost_records(segment: &[u8], applied: u64) -> bool {
    let mut reader = Reader {
        rest: segment,
        crc: Crc::new(),
    };
    let Some(index) = std::iter::from_fn(|| reader.next_index()).max() else {
        return true;
    };
    // A leader may apply entries before it has written them, so a clean end is never damage.
    index < applied && reader.rest.iter().any(|byte| *byte != 0)
}

struct Reader<'a> {
    rest: &'a [u8],
    /// Covers the data of all records so far.
    crc: Crc,
}

impl Reader<'_> {
    /// Consumes a valid record, and returns its Raft index, or 0 if it has none.
    fn next_index(&mut self) -> Option<u64> {
        let (header, rest) = self.rest.split_first_chunk()?;
        // The top byte describes the padding.
        let length = usize::try_from(u64::from_le_bytes(*header) & (u64::MAX >> 8)).ok()?;
        let (padded, rest) = rest.split_at_checked(length.next_multiple_of(8))?;
        let record = &padded[..length];
        let number = |message, id| field(message, id).and_then(integer);
        let kind = number(record, TYPE)?;
        let expected = u32::try_from(number(record, CRC).unwrap_or(0)).ok()?;
        let data = field(record, DATA).unwrap_or_default();
        match kind {
            CRC_RECORD => self.crc.value = expected,
            _ => self.crc.update(data),
        }
        if self.crc.value != expected {
            return None;
        }
        self.rest = rest;
        let index = match kind {
            ENTRY_RECORD | STATE_RECORD => number(data, INDEX),
            SNAPSHOT_RECORD => number(data, SNAPSHOT_INDEX),
            _ => None,
        };
        Some(index.unwrap_or(0))
    }
}

struct Crc {
    table: [u32; 256],
    value: u32,
}

impl Crc {
    fn new() -> Crc {
        let shift = |crc: u32, _| (crc >> 1) ^ ((crc & 1) * POLYNOMIAL);
        let table = std::array::from_fn(|byte| (0..8).fold(byte as u32, shift));
        Crc { table, value: 0 }
    }

    fn update(&mut self, data: &[u8]) {
        let step = |crc: u32, byte: &u8| (crc >> 8) ^ self.table[usize::from(crc as u8 ^ byte)];
        self.value = !data.iter().fold(!self.value, step);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const FRAME_BYTES: usize = 24;

    /// The entries 1 to 9, and preallocated space.
    fn segment() -> Vec<u8> {
        let mut crc = Crc::new();
        let mut bytes = Vec::new();
        for index in 1..=9 {
            crc.update(&[0x18, index]);
            bytes.extend([12, 0, 0, 0, 0, 0, 0, 0x84, 0x08, 2, 0x10]);
            bytes.extend([0, 7, 14, 21].map(|shift| (crc.value >> shift) as u8 | 0x80));
            bytes.extend([(crc.value >> 28) as u8, 0x1a, 2, 0x18, index, 0, 0, 0, 0]);
        }
        bytes.resize(1024, 0);
        bytes
    }

    #[test]
    fn checksum_is_crc32c() {
        let mut crc = Crc::new();
        crc.update(b"1234");
        crc.update(b"56789");
        assert_eq!(crc.value, 0xe306_9283);
    }

    #[test]
    fn hole_is_damage_only_before_the_applied_index() {
        assert!(!has_lost_records(&segment(), 10));
        assert!(has_lost_records(&[], 0) && has_lost_records(&[0; 64], 0));
        for hole in [0..FRAME_BYTES, 19..20] {
            let mut bytes = segment();
            bytes[5 * FRAME_BYTES..][hole].fill(0);
            assert!(!has_lost_records(&bytes, 5), "a torn write");
            assert!(has_lost_records(&bytes, 6));
        }
    }
}
