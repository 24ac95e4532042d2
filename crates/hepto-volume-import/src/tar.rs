//! Decodes tar archives: ustar, pax and GNU. The tar crate cannot read the sparse files of pax,
//! which `volume export` writes.

use std::collections::{BTreeMap, VecDeque};
use std::ffi::OsStr;
use std::io::{self, ErrorKind, Read};
use std::ops::Range;
use std::os::unix::ffi::OsStrExt;
use std::path::PathBuf;

use hepto_restic::Id;
use hepto_restic::format::{Node, NodeKind, Xattr};

use crate::decompress::Input;

const BLOCK_BYTES: usize = 512;
/// Limits all extended headers of one member.
const MAX_EXTENSION_BYTES: u64 = 4 << 20;
const MAX_SPARSE_REGIONS: usize = 1 << 22;
const CHECKSUM: Range<usize> = 148..156;

type Block = [u8; BLOCK_BYTES];
/// The records of pax headers. GNU's long names are converted to them.
type Records = BTreeMap<String, Vec<u8>>;

/// An entry of an archive. Its paths are not validated.
pub struct Member {
    pub path: PathBuf,
    /// The earlier member of which it is a hard link.
    pub link: Option<PathBuf>,
    /// Without its name and its content.
    pub node: Node,
    /// The size without holes.
    pub data_bytes: u64,
}

/// Reading returns the content of the current member, followed by zeros.
pub struct Reader {
    input: Input,
    /// The bytes before the next header.
    remaining: u64,
    /// The parts of the file that are stored, and not read yet.
    regions: VecDeque<Range<u64>>,
    offset: u64,
}

impl Reader {
    pub fn new(input: Input) -> Reader {
        Reader {
            input,
            remaining: 0,
            regions: VecDeque::new(),
            offset: 0,
        }
    }

    /// Returns `None` at the end marker. An archive without one is truncated.
    pub fn next_member(&mut self) -> io::Result<Option<Member>> {
        let mut records = Records::new();
        let mut allowance = MAX_EXTENSION_BYTES;
        loop {
            self.input.skip(std::mem::take(&mut self.remaining))?;
            let header = self.block()?;
            if header == [0; BLOCK_BYTES] {
                return self.check_end().map(|()| None);
            }
            if !is_header(&header) {
                return Err(invalid("a header has a wrong checksum"));
            }
            let flag = header[156];
            if !b"xgLKV".contains(&flag) {
                return self.member(&header, &records).map(Some);
            }
            let size = unsigned(&header[124..136])?;
            let too_large = || invalid("an extended header is too large");
            allowance = allowance.checked_sub(size).ok_or_else(too_large)?;
            let mut data = vec![0; (size as usize).next_multiple_of(BLOCK_BYTES)];
            self.input.read_exact(&mut data)?;
            let data = &data[..size as usize];
            if flag == b'x' {
                parse_records(data, &mut records).ok_or_else(|| invalid("invalid pax record"))?;
            } else if flag == b'L' {
                records.insert("path".into(), text(data).into());
            } else if flag == b'K' {
                records.insert("linkpath".into(), text(data).into());
            }
        }
    }

    fn block(&mut self) -> io::Result<Block> {
        let mut block = [0; BLOCK_BYTES];
        self.input.read_exact(&mut block)?;
        Ok(block)
    }

    /// Reads the rest, so that a decompressor verifies its checksum.
    fn check_end(&mut self) -> io::Result<()> {
        loop {
            let mut data = Vec::new();
            let mut rest = (&mut self.input).take(BLOCK_BYTES as u64);
            rest.read_to_end(&mut data)?;
            match Block::try_from(data) {
                Ok(block) if is_header(&block) => {
                    return Err(invalid("it has members after its end marker"));
                }
                Ok(_) => {}
                Err(_) => return Ok(()),
            }
        }
    }

    fn member(&mut self, header: &Block, records: &Records) -> io::Result<Member> {
        let field = |key: &str, range: Range<usize>| match records.get(key) {
            Some(value) => decimal(value),
            None => unsigned(&header[range]),
        };
        let id = |key: &str, range: Range<usize>| match u32::try_from(field(key, range)?) {
            Ok(id) if id != u32::MAX => Ok(id),
            _ => Err(invalid("an owner is out of range")),
        };
        let name = name(header, records);
        let target = records.get("linkpath").map(Vec::as_slice);
        let target = OsStr::from_bytes(target.unwrap_or(text(&header[157..257])));
        let kind = kind(header, &name, target)?;
        // These types have no data, whatever their size says.
        let stored = match header[156] {
            b'1' | b'5' => 0,
            _ => field("size", 124..136)?,
        };
        let size = self.begin_content(header, records, stored)?;
        let mtime = match records.get("mtime") {
            Some(value) => parse_time(value).ok_or_else(|| invalid("invalid time"))?,
            None => (number(&header[136..148])?, 0),
        };
        let xattrs = records.iter().filter_map(|(key, value)| {
            let name = key.strip_prefix("SCHILY.xattr.")?;
            Some(Xattr {
                name: name.replace("%3D", "=").replace("%25", "%"),
                value: value.clone(),
            })
        });
        Ok(Member {
            path: OsStr::from_bytes(&name).into(),
            link: (header[156] == b'1').then(|| target.into()),
            data_bytes: stored,
            node: Node {
                name: Default::default(),
                kind,
                size,
                mode: (unsigned(&header[100..108])? & 0o7777) as u32,
                uid: id("uid", 108..116)?,
                gid: id("gid", 116..124)?,
                mtime: Some(mtime),
                hard_link: None,
                xattrs: xattrs.collect(),
            },
        })
    }

    /// Reads any sparse map, and returns the size of the file.
    fn begin_content(&mut self, header: &Block, records: &Records, stored: u64) -> io::Result<u64> {
        let inconsistent = || invalid("the size of a member does not match its data");
        let padded = stored.checked_next_multiple_of(BLOCK_BYTES as u64);
        self.remaining = padded.ok_or_else(inconsistent)?;
        self.regions.clear();
        self.offset = 0;
        let size = if header[156] == b'S' {
            self.read_gnu_map(header)?;
            unsigned(&header[483..495])?
        } else if let Some(size) = records.get("GNU.sparse.realsize") {
            self.read_pax_map()?;
            decimal(size)?
        } else if records.contains_key("GNU.sparse.size") {
            return Err(invalid("sparse files of version 0 are not supported"));
        } else {
            self.add_region(0, stored)?;
            stored
        };
        let data: u64 = self.regions.iter().map(|part| part.end - part.start).sum();
        if data > self.remaining || self.regions.back().is_some_and(|last| last.end > size) {
            return Err(inconsistent());
        }
        Ok(size)
    }

    fn add_region(&mut self, start: u64, length: u64) -> io::Result<()> {
        if length == 0 {
            return Ok(());
        }
        let is_ordered = self.regions.back().is_none_or(|last| last.end <= start);
        match start.checked_add(length) {
            Some(end) if is_ordered && self.regions.len() < MAX_SPARSE_REGIONS => {
                self.regions.push_back(start..end);
                Ok(())
            }
            _ => Err(invalid("invalid sparse map")),
        }
    }

    /// Pairs of numbers, and then a byte that announces another block of them.
    fn read_gnu_map(&mut self, header: &Block) -> io::Result<()> {
        let mut table = header[386..=482].to_vec();
        loop {
            let (pairs, is_extended) = table.as_chunks::<24>();
            for pair in pairs {
                self.add_region(unsigned(&pair[..12])?, unsigned(&pair[12..])?)?;
            }
            if is_extended[0] == 0 {
                return Ok(());
            }
            table = self.block()?.to_vec();
        }
    }

    /// Lines at the start of the data: the number of regions, then each offset and length.
    fn read_pax_map(&mut self) -> io::Result<()> {
        for _ in 0..self.read_map_line()? {
            let start = self.read_map_line()?;
            let length = self.read_map_line()?;
            self.add_region(start, length)?;
        }
        let padding = self.remaining % BLOCK_BYTES as u64;
        self.remaining -= padding;
        self.input.skip(padding)
    }

    fn read_map_line(&mut self) -> io::Result<u64> {
        let mut line = Vec::new();
        while self.remaining > 0 && line.len() < BLOCK_BYTES {
            let mut byte = [0];
            self.input.read_exact(&mut byte)?;
            self.remaining -= 1;
            if byte == *b"\n" {
                return decimal(&line);
            }
            line.extend(byte);
        }
        Err(invalid("invalid sparse map"))
    }
}

impl Read for Reader {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let region = self.regions.front().cloned().unwrap_or(u64::MAX..u64::MAX);
        let is_hole = self.offset < region.start;
        let end = if is_hole { region.start } else { region.end };
        let length = (end - self.offset).min(buffer.len() as u64);
        let part = &mut buffer[..length as usize];
        if is_hole {
            part.fill(0);
        } else {
            self.input.read_exact(part)?;
            self.remaining -= length;
        }
        self.offset += length;
        if self.offset == region.end {
            self.regions.pop_front();
        }
        Ok(part.len())
    }
}

fn name(header: &Block, records: &Records) -> Vec<u8> {
    if let Some(name) = records.get("GNU.sparse.name").or(records.get("path")) {
        return name.clone();
    }
    let prefix = text(&header[345..500]);
    let name = text(&header[..100]);
    if header[257..].starts_with(b"ustar\0") && !prefix.is_empty() {
        return [prefix, name].join(&b'/');
    }
    name.into()
}

fn kind(header: &Block, name: &[u8], target: &OsStr) -> io::Result<NodeKind> {
    let is_zero = |field: &[u8]| matches!(number(field), Ok(0));
    Ok(match header[156] {
        b'5' => NodeKind::Directory(Id::default()),
        0 | b'0' if name.ends_with(b"/") => NodeKind::Directory(Id::default()),
        0 | b'0' | b'1' | b'7' | b'S' => NodeKind::File(Vec::new()),
        b'2' if target.is_empty() || target.as_bytes().contains(&0) => {
            return Err(invalid("a symbolic link has an invalid target"));
        }
        b'2' => NodeKind::Symlink(target.into()),
        b'3' if header[329..345].chunks(8).all(is_zero) => NodeKind::Whiteout,
        b'3' | b'4' => NodeKind::Other,
        b'6' => NodeKind::Fifo,
        b'D' | b'M' => return Err(invalid("it is incremental, or one of several volumes")),
        _ => return Err(invalid("a member has an unknown type")),
    })
}

fn is_header(block: &Block) -> bool {
    let sum = |bytes: &[u8]| bytes.iter().copied().map(i64::from).sum::<i64>();
    let expected = sum(block) - sum(&block[CHECKSUM]) + sum(&[b' '; 8]);
    number(&block[CHECKSUM]).is_ok_and(|checksum| checksum == expected)
}

/// Each record is `LENGTH KEY=VALUE\n`, and its value may contain any byte.
fn parse_records(mut data: &[u8], records: &mut Records) -> Option<()> {
    while !data.is_empty() {
        let space = data.iter().position(|byte| *byte == b' ')?;
        let length = usize::try_from(decimal(&data[..space]).ok()?).ok()?;
        let record = data.get(space + 1..length)?.strip_suffix(b"\n")?;
        let equals = record.iter().position(|byte| *byte == b'=')?;
        let key = String::from_utf8_lossy(&record[..equals]);
        records.insert(key.into_owned(), record[equals + 1..].into());
        data = &data[length..];
    }
    Some(())
}

fn parse_time(value: &[u8]) -> Option<(i64, u32)> {
    const NANOSECONDS: i128 = 1_000_000_000;
    let text = str::from_utf8(value).ok()?;
    let (seconds, fraction) = text.split_once('.').unwrap_or((text, ""));
    let total: i128 = format!("{seconds}{fraction:0<9.9}").parse().ok()?;
    let seconds = total.div_euclid(NANOSECONDS).try_into().ok()?;
    Some((seconds, total.rem_euclid(NANOSECONDS) as u32))
}

/// Returns a field up to its first NUL.
fn text(field: &[u8]) -> &[u8] {
    field.split(|byte| *byte == 0).next().unwrap_or(field)
}

/// Parses octal digits, or GNU's two's complement in base 256.
fn number(field: &[u8]) -> io::Result<i64> {
    let append = |value: i128, byte: &u8| value * 256 + i128::from(*byte);
    let value = match field {
        [0x80, rest @ ..] => rest.iter().fold(0, append).try_into().ok(),
        [0xff, rest @ ..] => rest.iter().fold(-1, append).try_into().ok(),
        _ => match String::from_utf8_lossy(text(field)).trim() {
            "" => Some(0),
            digits => i64::from_str_radix(digits, 8).ok(),
        },
    };
    value.ok_or_else(|| invalid("invalid number"))
}

fn unsigned(field: &[u8]) -> io::Result<u64> {
    u64::try_from(number(field)?).map_err(|_| invalid("invalid number"))
}

fn decimal(digits: &[u8]) -> io::Result<u64> {
    let value = String::from_utf8_lossy(digits).parse();
    value.map_err(|_| invalid("invalid number"))
}

fn invalid(message: &str) -> io::Error {
    io::Error::new(ErrorKind::InvalidData, message)
}
