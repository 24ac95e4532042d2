//! Writes entries as restic's tree blobs.

use std::borrow::Cow;
use std::path::PathBuf;

use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;
use jiff::Timestamp;
use rustix::fs::FileType;
use serde::{Serialize, Serializer};

use super::entry::{BlobId, Content, Entry, Stat, Time};
use super::index::Hex;
use super::writer::Writer;
use crate::error::{Error, Result};
use crate::format::{BlobKind, MAX_TREE_BYTES, escape_name};

/// The start of the year 1. Go cannot parse earlier times.
const MIN_SECONDS: i64 = -62_135_596_800;
const TREE_END: &[u8] = b"]}\n";

/// A node without the ctime and, unless it is hard linked, the inode. A restored volume thus has the same trees as its backup.
#[derive(Serialize)]
struct Node<'a> {
    name: String,
    #[serde(rename = "type")]
    kind: &'static str,
    mode: u32,
    mtime: Time,
    atime: Time,
    uid: u32,
    gid: u32,
    #[serde(skip_serializing_if = "Option::is_none")]
    inode: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    device_id: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    size: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    links: Option<u32>,
    #[serde(skip_serializing_if = "Option::is_none")]
    linktarget: Option<Cow<'a, str>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    linktarget_raw: Option<String>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    extended_attributes: Vec<ExtendedAttribute<'a>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    device: Option<u64>,
    content: Option<Chunks<'a>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    subtree: Option<Hex>,
}

#[derive(Serialize)]
struct ExtendedAttribute<'a> {
    name: Cow<'a, str>,
    value: String,
}

struct Chunks<'a>(&'a [BlobId]);

impl Serialize for Chunks<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_seq(self.0.iter().copied().map(Hex))
    }
}

impl Serialize for Time {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(
            &Timestamp::new(self.0.max(MIN_SECONDS), self.1.cast_signed())
                .unwrap_or(Timestamp::MAX),
        )
    }
}

/// Stores the tree that lists `entries`. Their files and subtrees must have been stored.
pub(super) fn store(
    entries: &[Entry],
    path_of: &dyn Fn(&Entry) -> PathBuf,
    writer: &mut Writer,
) -> Result<BlobId> {
    let mut json = br#"{"nodes":["#.to_vec();
    for (position, entry) in entries.iter().enumerate() {
        if position > 0 {
            json.push(b',');
        }
        serde_json::to_writer(&mut json, &node(entry)).expect("a node has only strings as keys");
        if json.len() + TREE_END.len() > MAX_TREE_BYTES as usize {
            return Err(Error::TooLarge(path_of(entry)));
        }
    }
    json.extend_from_slice(TREE_END);
    writer.add(BlobKind::Tree, &json)
}

fn node(entry: &Entry) -> Node<'_> {
    let stat = &entry.stat;
    let (kind, mode) = kind_and_mode(stat);
    let is_device = matches!(
        stat.kind(),
        FileType::BlockDevice | FileType::CharacterDevice
    );
    let is_linked = stat.links > 1 && stat.kind() != FileType::Directory;
    let (content, target) = match &entry.content {
        Content::File(data) => (Some(Chunks(&data.chunks)), None),
        Content::Symlink(target) => (None, Some(target.as_slice())),
        Content::Directory(_) | Content::None => (None, None),
    };
    let xattrs = entry.xattrs.iter().map(|xattr| ExtendedAttribute {
        name: String::from_utf8_lossy(&xattr.name),
        value: BASE64.encode(&xattr.value),
    });
    Node {
        name: escape_name(entry.name.as_bytes()),
        kind,
        mode,
        mtime: stat.mtime,
        // The real access time would change the tree whenever a file is read.
        atime: stat.mtime,
        uid: stat.uid,
        gid: stat.gid,
        inode: is_linked.then_some(stat.inode),
        device_id: is_linked.then_some(stat.device),
        size: content.is_some().then_some(stat.size),
        links: is_linked.then_some(stat.links),
        linktarget: target.map(String::from_utf8_lossy),
        linktarget_raw: target
            .filter(|target| str::from_utf8(target).is_err())
            .map(|target| BASE64.encode(target)),
        extended_attributes: xattrs.collect(),
        device: is_device.then_some(stat.device),
        content,
        subtree: entry.directory().and_then(|listed| listed.tree).map(Hex),
    }
}

/// Returns restic's name of the file type, and the mode as Go's `fs.FileMode`.
fn kind_and_mode(stat: &Stat) -> (&'static str, u32) {
    let (kind, mut mode) = match stat.kind() {
        FileType::Directory => ("dir", 1 << 31),
        FileType::Symlink => ("symlink", 1 << 27),
        FileType::BlockDevice => ("dev", 1 << 26),
        FileType::CharacterDevice => ("chardev", 1 << 26 | 1 << 21),
        FileType::Fifo => ("fifo", 1 << 25),
        _ => ("file", 0),
    };
    // setuid, setgid and sticky.
    for (unix_bit, go_bit) in [(0o4000, 1 << 23), (0o2000, 1 << 22), (0o1000, 1 << 20)] {
        if stat.mode & unix_bit != 0 {
            mode |= go_bit;
        }
    }
    (kind, mode | stat.mode & 0o777)
}
