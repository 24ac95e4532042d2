//! Saves a volume's entries between captures, so that unchanged files are not read again.
//!
//! The file is one zstd frame with a checksum. It is only a cache: if it is missing, damaged or of another version, everything is read again.

use std::ffi::CString;
use std::fs::{self, File};
use std::io::{self, BufReader, BufWriter, ErrorKind, Read, Write};
use std::path::Path;

use rustix::fs::FileType;

use super::entry::{Content, Entry, FileData, Stat, Time, Xattr};
use crate::depth::MAX_DEPTH;
use crate::repository::{MAX_CHUNK_BYTES, MIN_CHUNK_BYTES};

const MAGIC: &[u8] = b"hepto file cache 1\n";
/// No name, link target or extended attribute is longer.
const MAX_FIELD_BYTES: u64 = 64 << 10;

pub(super) fn load(path: &Path) -> io::Result<Entry> {
    decode(BufReader::new(zstd::Decoder::new(File::open(path)?)?))
}

/// Returns whether the decompressed `data` is a file cache. It is public for the fuzz targets.
pub fn is_file_cache(data: &[u8]) -> bool {
    decode(data).is_ok()
}

fn decode(mut input: impl Read) -> io::Result<Entry> {
    if read_array::<{ MAGIC.len() }>(&mut input)? != MAGIC {
        return Err(ErrorKind::InvalidData.into());
    }
    let root = read_entry(&mut input, 0)?;
    // zstd verifies the checksum at the end of the frame.
    if input.read(&mut [0])? != 0 {
        return Err(ErrorKind::InvalidData.into());
    }
    Ok(root)
}

/// Does not sync, since the checksum detects a file that a power failure cut short.
pub(super) fn save(path: &Path, root: &Entry) -> io::Result<()> {
    let temporary = path.with_extension("tmp");
    let write = || {
        let mut encoder = zstd::Encoder::new(File::create(&temporary)?, 1)?;
        encoder.include_checksum(true)?;
        let mut output = BufWriter::new(encoder);
        output.write_all(MAGIC)?;
        write_entry(&mut output, root)?;
        output
            .into_inner()
            .map_err(io::IntoInnerError::into_error)?
            .finish()?;
        fs::rename(&temporary, path)
    };
    write().inspect_err(|_| drop(fs::remove_file(&temporary)))
}

fn write_entry(output: &mut impl Write, entry: &Entry) -> io::Result<()> {
    let Stat {
        inode,
        size,
        mtime,
        ctime,
        mode,
        uid,
        gid,
        links,
        ..
    } = entry.stat;
    write_bytes(output, entry.name.as_bytes())?;
    write_numbers(
        output,
        &[
            inode,
            size,
            mtime.0.cast_unsigned(),
            mtime.1.into(),
            ctime.0.cast_unsigned(),
            ctime.1.into(),
        ],
    )?;
    write_numbers(
        output,
        &[
            mode.into(),
            uid.into(),
            gid.into(),
            links.into(),
            entry.is_current().into(),
            entry.xattrs.len() as u64,
        ],
    )?;
    for xattr in &entry.xattrs {
        write_bytes(output, &xattr.name)?;
        write_bytes(output, &xattr.value)?;
    }
    match &entry.content {
        Content::Directory(children) => {
            write_numbers(output, &[children.len() as u64])?;
            children
                .iter()
                .try_for_each(|child| write_entry(output, child))
        }
        Content::File(data) => {
            write_numbers(output, &[data.chunk_bytes.into(), data.chunks.len() as u64])?;
            output.write_all(data.chunks.as_flattened())
        }
        Content::Symlink(target) => write_bytes(output, target),
        Content::None => Ok(()),
    }
}

fn read_entry(input: &mut impl Read, depth: usize) -> io::Result<Entry> {
    let name = CString::new(read_bytes(input)?)?;
    let [inode, size, mtime, mtime_nanos, ctime, ctime_nanos] = read_numbers(input)?;
    let [mode, uid, gid, links, trusted, xattrs] = read_numbers(input)?;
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
        FileType::Directory if depth >= MAX_DEPTH => return Err(ErrorKind::InvalidData.into()),
        FileType::Directory => {
            let [count] = read_numbers(input)?;
            Content::Directory(read_list(count, || read_entry(input, depth + 1))?)
        }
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
        trusted: trusted == 1,
    })
}

fn write_numbers(output: &mut impl Write, numbers: &[u64]) -> io::Result<()> {
    numbers
        .iter()
        .try_for_each(|number| output.write_all(&number.to_le_bytes()))
}

fn write_bytes(output: &mut impl Write, bytes: &[u8]) -> io::Result<()> {
    write_numbers(output, &[bytes.len() as u64])?;
    output.write_all(bytes)
}

fn read_array<const N: usize>(input: &mut impl Read) -> io::Result<[u8; N]> {
    let mut bytes = [0; N];
    input.read_exact(&mut bytes)?;
    Ok(bytes)
}

fn read_numbers<const N: usize>(input: &mut impl Read) -> io::Result<[u64; N]> {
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
fn read_list<T>(count: u64, mut read: impl FnMut() -> io::Result<T>) -> io::Result<Vec<T>> {
    let mut items = Vec::with_capacity(count.min(128) as usize);
    for _ in 0..count {
        items.push(read()?);
    }
    items.shrink_to_fit();
    Ok(items)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sample() -> Entry {
        let entry = |name: &str, mode, content| Entry {
            name: CString::new(name).unwrap(),
            stat: Stat {
                inode: 1,
                size: 2,
                mtime: Time(-3, 4),
                ctime: Time(5, 6),
                mode,
                uid: 7,
                gid: 8,
                links: 9,
                ..Stat::default()
            },
            xattrs: [Xattr {
                name: b"user.a".to_vec(),
                value: vec![0, 255],
            }]
            .into(),
            content,
            trusted: mode != 0o010_600,
        };
        let file = FileData {
            chunk_bytes: 16 << 10,
            chunks: [[1; 32], [2; 32]].into(),
            staged_at: None,
        };
        let children = vec![
            entry("a", 0o100_644, Content::File(file)),
            entry("b", 0o120_777, Content::Symlink(b"a".to_vec())),
            entry("c", 0o010_600, Content::None),
        ];
        entry("volume", 0o040_755, Content::Directory(children))
    }

    #[test]
    fn damage_never_yields_different_entries() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("files");
        save(&path, &sample()).unwrap();
        assert_eq!(load(&path).unwrap(), sample());
        let good = fs::read(&path).unwrap();
        for position in 0..good.len() {
            fs::write(&path, &good[..position]).unwrap();
            assert!(load(&path).is_err(), "truncated at {position}");
            let mut damaged = good.clone();
            damaged[position] ^= 0x04;
            fs::write(&path, damaged).unwrap();
            assert!(
                load(&path).ok().is_none_or(|root| root == sample()),
                "modified at {position}"
            );
        }
    }
}
