//! Reads earlier versions of the file cache. In version 1, the children follow their directory.

use std::io::{self, ErrorKind, Read};

use crate::capture::codec::{read_common_fields, read_list, read_numbers};
use crate::capture::entry::{Content, Entry};
use crate::capture::records::Records;
use crate::depth::MAX_DEPTH;

pub(super) const MAGIC_1: &[u8] = b"hepto file cache 1\n";
/// Like the current version, without the exclusions.
pub(super) const MAGIC_2: &[u8] = b"hepto file cache 2\n";

pub(super) fn convert(
    input: &mut impl Read,
    records: &mut Records,
    depth: usize,
) -> io::Result<Entry> {
    let mut entry = read_common_fields(input)?;
    if let Content::Directory(directory) = &mut entry.content {
        if depth >= MAX_DEPTH {
            return Err(ErrorKind::InvalidData.into());
        }
        let [count] = read_numbers(input)?;
        directory.children = read_list(count, || convert(input, records, depth + 1))?;
        directory.is_loaded = true;
        directory.summarize();
        let _ = records.unload(directory);
    }
    Ok(entry)
}
