//! The encoding of entries in the file cache. Every number has 64 bits, little endian.

use std::ffi::CString;
use std::io::{self, ErrorKind, Read};

use rustix::fs::FileType;

use super::entry::{Content, Entry, FileData, Stat, Time, Xattr};
use crate::repository::{MAX_CHUNK_BYTES, MIN_CHUNK_BYTES};

/// No name, link target or extended attribute is longer.
const MAX_FIELD_BYTES: u64 = 64 << 10;
/// The flags of an entry. Earlier releases read a file again unless it has only the first.
const TRUSTED: u32 = 1;
const CONTENT_REUSED: u32 = 2;

/// Writes a directory without its children. Zeros stand for a missing record or tree.
pub(super) fn write_entry(output: &mut Vec<u8>, entry: &Entry) {
    let stat = &entry.stat;
    write_bytes(output, entry.name.as_bytes());
    write_numbers(output, &[stat.inode, stat.size]);
    for Time(seconds, nanos) in [stat.mtime, stat.ctime] {
        write_numbers(output, &[seconds.cast_unsigned(), nanos.into()]);
    }
    let flags = u32::from(entry.is_current()) * TRUSTED
        + u32::from(entry.is_content_reused) * CONTENT_REUSED;
    let numbers = [stat.mode, stat.uid, stat.gid, stat.links, flags];
    write_numbers(output, &numbers.map(u64::from));
    write_numbers(output, &[entry.xattrs.len() as u64]);
    for xattr in &entry.xattrs {
        write_bytes(output, &xattr.name);
        write_bytes(output, &xattr.value);
    }
    match &entry.content {
        Content::Directory(directory) => {
            let sum = directory.totals;
            write_numbers(output, &[sum.files, sum.bytes, sum.pending]);
            write_numbers(output, &[sum.data_bytes, sum.linked_bytes]);
            write_numbers(output, &directory.record.unwrap_or_default());
            output.extend_from_slice(&directory.tree.unwrap_or_default());
        }
        Content::File(data) => {
            write_numbers(output, &[data.chunk_bytes.into(), data.chunks.len() as u64]);
            output.extend_from_slice(data.chunks.as_flattened());
        }
        Content::Symlink(target) => write_bytes(output, target),
        Content::None => {}
    }
    write_numbers(output, &[stat.device, stat.allocated_bytes]);
}

pub(super) fn read_entry(input: &mut impl Read) -> io::Result<Entry> {
    let mut entry = read_common_fields(input)?;
    if let Content::Directory(directory) = &mut entry.content {
        let sum = &mut directory.totals;
        [sum.files, sum.bytes, sum.pending] = read_numbers(input)?;
        [sum.data_bytes, sum.linked_bytes] = read_numbers(input)?;
        directory.record = Some(read_numbers(input)?).filter(|record| *record != [0; 4]);
        directory.tree = Some(read_array(input)?).filter(|tree| *tree != [0; 32]);
    }
    [entry.stat.device, entry.stat.allocated_bytes] = read_numbers(input)?;
    Ok(entry)
}

/// Reads the part of an entry that version 1 has too.
pub(super) fn read_common_fields(input: &mut impl Read) -> io::Result<Entry> {
    let name = CString::new(read_bytes(input)?)?;
    let [inode, size, mtime, mtime_nanos, ctime, ctime_nanos] = read_numbers(input)?;
    let [mode, uid, gid, links, flags, xattrs] = read_numbers(input)?;
    let stat = Stat {
        inode,
        size,
        mtime: Time(mtime.cast_signed(), mtime_nanos as u32),
        ctime: Time(ctime.cast_signed(), ctime_nanos as u32),
        mode: mode as u32,
        uid: uid as u32,
        gid: gid as u32,
        links: links as u32,
        ..Stat::default()
    };
    let xattrs = read_list(xattrs, || {
        Ok(Xattr {
            name: read_bytes(input)?,
            value: read_bytes(input)?,
        })
    })?
    .into();
    let content = match stat.kind() {
        FileType::Directory => Content::Directory(Box::default()),
        FileType::RegularFile => {
            let [chunk_bytes, count] = read_numbers(input)?;
            let is_valid = chunk_bytes.is_power_of_two()
                && (MIN_CHUNK_BYTES..=MAX_CHUNK_BYTES).contains(&chunk_bytes);
            if chunk_bytes != 0 && !is_valid {
                return Err(ErrorKind::InvalidData.into());
            }
            Content::File(FileData {
                chunk_bytes: chunk_bytes as u32,
                chunks: read_list(count, || read_array(input))?.into(),
                staged_at: None,
            })
        }
        FileType::Symlink => Content::Symlink(read_bytes(input)?),
        _ => Content::None,
    };
    Ok(Entry {
        name,
        stat,
        xattrs,
        content,
        trusted: flags & u64::from(TRUSTED) != 0,
        is_content_reused: flags & u64::from(CONTENT_REUSED) != 0,
    })
}

pub(super) fn write_numbers(output: &mut Vec<u8>, numbers: &[u64]) {
    for number in numbers {
        output.extend_from_slice(&number.to_le_bytes());
    }
}

fn write_bytes(output: &mut Vec<u8>, bytes: &[u8]) {
    write_numbers(output, &[bytes.len() as u64]);
    output.extend_from_slice(bytes);
}

pub(super) fn read_array<const N: usize>(input: &mut impl Read) -> io::Result<[u8; N]> {
    let mut bytes = [0; N];
    input.read_exact(&mut bytes)?;
    Ok(bytes)
}

pub(super) fn read_numbers<const N: usize>(input: &mut impl Read) -> io::Result<[u64; N]> {
    let mut numbers = [[0; 8]; N];
    input.read_exact(numbers.as_flattened_mut())?;
    Ok(numbers.map(u64::from_le_bytes))
}

fn read_bytes(input: &mut impl Read) -> io::Result<Vec<u8>> {
    let [length] = read_numbers(input)?;
    if length > MAX_FIELD_BYTES {
        return Err(ErrorKind::InvalidData.into());
    }
    let mut bytes = vec![0; length as usize];
    input.read_exact(&mut bytes)?;
    Ok(bytes)
}

/// Limits what it allocates in advance, since the checksum has not been verified yet, and lists nest.
pub(super) fn read_list<T>(
    count: u64,
    mut read: impl FnMut() -> io::Result<T>,
) -> io::Result<Vec<T>> {
    let mut items = Vec::with_capacity(count.min(128) as usize);
    for _ in 0..count {
        items.push(read()?);
    }
    items.shrink_to_fit();
    Ok(items)
}
