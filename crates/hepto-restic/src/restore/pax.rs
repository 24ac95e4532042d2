//! Encodes the headers of a tar archive: POSIX.1-2001 (pax), with GNU tar's extensions for
//! extended attributes, large numbers and sparse files (version 1.0).

use std::os::unix::ffi::OsStrExt;
use std::path::Path;

use super::attributes::SELINUX_LABEL;
use super::extent::{self, Extent};
use crate::format::{Node, NodeKind};

pub(super) const BLOCK_BYTES: usize = 512;
const NAME_BYTES: usize = 100;
const NANOSECONDS_PER_SECOND: u32 = 1_000_000_000;

/// Whether the archive omits this part of a file. Readers disagree about unaligned holes.
pub(super) fn is_hole(extent: &Extent) -> bool {
    extent.blob.is_none()
        && (extent.range.start | extent.range.end).is_multiple_of(BLOCK_BYTES as u64)
}

/// Returns all blocks that precede a member's data. The first one always announces more.
pub(super) fn headers(
    path: &Path,
    node: &Node,
    hard_link: Option<&Path>,
    extents: &[Extent],
) -> Vec<u8> {
    let mut name = path.as_os_str().as_bytes().to_vec();
    name.extend(node.subtree().map(|_| b'/'));
    let (type_flag, target): (u8, &[u8]) = match (hard_link, &node.kind) {
        (Some(first), _) => (b'1', first.as_os_str().as_bytes()),
        (_, NodeKind::File(_)) => (b'0', b""),
        (_, NodeKind::Symlink(target)) => (b'2', target.as_bytes()),
        (_, NodeKind::Whiteout | NodeKind::Other) => (b'3', b""),
        (_, NodeKind::Directory(_)) => (b'5', b""),
        (_, NodeKind::Fifo) => (b'6', b""),
    };
    let mut records = attribute_records(node);
    let mut map = Vec::new();
    let mut size = extent::size(extents);
    if extents.iter().any(is_hole) {
        records.extend(record("GNU.sparse.major", b"1"));
        records.extend(record("GNU.sparse.minor", b"0"));
        records.extend(name_record("GNU.sparse.name", &name));
        records.extend(record("GNU.sparse.realsize", size.to_string().as_bytes()));
        // A reader without this extension must not extract the map under the file's name.
        name.splice(..0, *b"GNUSparseFile.0/");
        (map, size) = sparse_map(extents);
    } else if needs_record(&name) {
        records.extend(name_record("path", &name));
    }
    if needs_record(target) {
        records.extend(name_record("linkpath", target));
    }
    let extended = header(node, b'x', b"PaxHeader", b"", records.len() as u64);
    [
        extended,
        padded(records),
        header(node, type_flag, &name, target, size),
        map,
    ]
    .concat()
}

fn attribute_records(node: &Node) -> Vec<u8> {
    let mtime = match node.mtime.unwrap_or_default() {
        (seconds @ ..0, nanoseconds @ 1..) => format!(
            "-{}.{:09}",
            -(seconds + 1),
            NANOSECONDS_PER_SECOND - nanoseconds
        ),
        (seconds, nanoseconds) => format!("{seconds}.{nanoseconds:09}"),
    };
    let mut records = record("mtime", mtime.as_bytes());
    for xattr in &node.xattrs {
        if xattr.name.as_bytes() != SELINUX_LABEL {
            let name = xattr.name.replace('%', "%25").replace('=', "%3D");
            records.extend(record(&format!("SCHILY.xattr.{name}"), &xattr.value));
        }
    }
    records
}

/// Returns the list of a file's data regions, and the size of the member.
fn sparse_map(extents: &[Extent]) -> (Vec<u8>, u64) {
    let runs = extents.chunk_by(|previous, next| is_hole(previous) == is_hole(next));
    let data = runs.filter(|run| !is_hole(&run[0]));
    let mut regions: Vec<_> = data
        .map(|run| (run[0].range.start, extent::size(run) - run[0].range.start))
        .collect();
    // GNU tar takes the length of the file from the last region.
    regions.push((extent::size(extents), 0));
    let mut map = format!("{}\n", regions.len());
    map.extend(
        regions
            .iter()
            .map(|(offset, length)| format!("{offset}\n{length}\n")),
    );
    let map = padded(map.into_bytes());
    let size = map.len() as u64 + regions.iter().map(|(_, length)| length).sum::<u64>();
    (map, size)
}

/// Only a record declares that a name is UTF-8.
fn needs_record(name: &[u8]) -> bool {
    name.len() > NAME_BYTES || (!name.is_ascii() && str::from_utf8(name).is_ok())
}

fn name_record(key: &str, name: &[u8]) -> Vec<u8> {
    match str::from_utf8(name) {
        Ok(_) => record(key, name),
        Err(_) => [record("hdrcharset", b"BINARY"), record(key, name)].concat(),
    }
}

/// A record starts with its length, which counts its own digits.
fn record(key: &str, value: &[u8]) -> Vec<u8> {
    let digits = |number: usize| number.ilog10() as usize + 1;
    let rest = key.len() + value.len() + " =\n".len();
    let length = rest + digits(rest + digits(rest));
    [format!("{length} {key}=").as_bytes(), value, b"\n"].concat()
}

/// Returns a ustar header block.
fn header(node: &Node, type_flag: u8, name: &[u8], target: &[u8], size: u64) -> Vec<u8> {
    let mut block = vec![0; BLOCK_BYTES];
    for (offset, text) in [(0, name), (157, target), (257, b"ustar\x0000")] {
        let text = &text[..text.len().min(NAME_BYTES)];
        block[offset..][..text.len()].copy_from_slice(text);
    }
    // Some readers take a truncated name that ends with a slash for a directory's.
    if name.len() > NAME_BYTES {
        block[NAME_BYTES - 1] = b'_';
    }
    let mtime = node.mtime.map_or(0, |(seconds, _)| seconds.max(0) as u64);
    set_number(&mut block[100..108], node.mode.into());
    set_number(&mut block[108..116], node.uid.into());
    set_number(&mut block[116..124], node.gid.into());
    set_number(&mut block[124..136], size);
    set_number(&mut block[136..148], mtime);
    block[156] = type_flag;
    block[148..156].fill(b' ');
    let checksum = block.iter().copied().map(u64::from).sum();
    set_number(&mut block[148..155], checksum);
    block
}

/// Writes octal digits, or base 256 if they do not fit.
fn set_number(field: &mut [u8], number: u64) {
    let width = field.len();
    let octal = format!("{number:0digits$o}\0", digits = width - 1);
    if octal.len() == width {
        field.copy_from_slice(octal.as_bytes());
    } else {
        field[width - 8..].copy_from_slice(&number.to_be_bytes());
        field[0] |= 0x80;
    }
}

fn padded(mut bytes: Vec<u8>) -> Vec<u8> {
    bytes.resize(bytes.len().next_multiple_of(BLOCK_BYTES), 0);
    bytes
}
