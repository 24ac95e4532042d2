//! Tree blobs, which list a directory.

use std::ffi::{OsStr, OsString};
use std::hash::{BuildHasher, RandomState};
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::sync::LazyLock;

use base64::prelude::{BASE64_STANDARD, Engine};
use serde::Deserialize;

use super::name::unescape_name;
use crate::error::{Error, Result};
use crate::id::Id;

/// How deeply trees may be nested. Restore holds a file descriptor for each level.
pub(crate) const MAX_TREE_DEPTH: usize = crate::depth::MAX_DEPTH;

/// Equal for the names of one hard-linked file: its original inode, and a hash of its content.
pub(crate) type LinkKey = ((u64, u64), u64);

/// Go's `fs.FileMode` bits for setuid, setgid and sticky, and their Linux values.
const SPECIAL_MODE_BITS: [(u32, u32); 3] =
    [(1 << 23, 0o4000), (1 << 22, 0o2000), (1 << 20, 0o1000)];

/// A directory entry.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(try_from = "StoredNode")]
pub struct Node {
    /// One path component: never empty, `.` or `..`, and without `/` or NUL.
    pub name: OsString,
    /// The type and the content.
    pub kind: NodeKind,
    /// The recorded size. It may differ from the content if the file was copied while it changed.
    pub size: u64,
    /// The permission bits, with setuid, setgid and sticky.
    pub mode: u32,
    /// The numeric owner.
    pub uid: u32,
    /// The numeric group.
    pub gid: u32,
    /// The modification time: seconds since the Unix epoch, and nanoseconds after that second.
    pub mtime: Option<(i64, u32)>,
    /// The original device and inode numbers, if the inode had several names.
    pub hard_link: Option<(u64, u64)>,
    /// The extended attributes.
    pub xattrs: Vec<Xattr>,
}

/// The type and the content of a [`Node`].
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub enum NodeKind {
    /// A regular file and its data blobs.
    File(Vec<Id>),
    /// A directory and its tree blob.
    Directory(Id),
    /// A symbolic link and its target.
    Symlink(OsString),
    /// A named pipe.
    Fifo,
    /// Character device 0:0, with which overlayfs marks a deleted file.
    Whiteout,
    /// Any other device, or a socket.
    Other,
}

/// An extended attribute.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Xattr {
    /// The name, with its namespace.
    pub name: String,
    /// The value.
    pub value: Vec<u8>,
}

impl Node {
    /// The content is part of the key because a live copy may see one inode number used for two files.
    pub(crate) fn link_key(&self) -> Option<LinkKey> {
        static HASHER: LazyLock<RandomState> = LazyLock::new(RandomState::new);
        Some((self.hard_link?, HASHER.hash_one(&self.kind)))
    }

    pub(crate) fn subtree(&self) -> Option<Id> {
        match self.kind {
            NodeKind::Directory(tree) => Some(tree),
            _ => None,
        }
    }

    pub(crate) fn content(&self) -> &[Id] {
        match &self.kind {
            NodeKind::File(content) => content,
            _ => &[],
        }
    }
}

#[derive(Deserialize)]
struct StoredTree {
    nodes: Option<Vec<Node>>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct StoredNode {
    name: String,
    #[serde(rename = "type")]
    kind: String,
    size: u64,
    mode: u32,
    uid: u32,
    gid: u32,
    mtime: Option<String>,
    inode: u64,
    device_id: u64,
    links: u64,
    device: u64,
    linktarget: String,
    linktarget_raw: Option<String>,
    extended_attributes: Option<Vec<StoredXattr>>,
    content: Option<Vec<Id>>,
    subtree: Option<Id>,
}

#[derive(Deserialize)]
struct StoredXattr {
    name: String,
    value: Option<String>,
}

impl TryFrom<StoredNode> for Node {
    type Error = &'static str;

    fn try_from(stored: StoredNode) -> Result<Self, Self::Error> {
        let base64 = |text: String| BASE64_STANDARD.decode(text).map_err(|_| "invalid base64");
        // restic quotes names as Go does, so check them only after unquoting.
        let name = OsString::from_vec(
            unescape_name(&stored.name).ok_or("a name is not quoted correctly")?,
        );
        if matches!(name.as_bytes(), b"" | b"." | b"..")
            || name.as_bytes().iter().any(|byte| matches!(byte, b'/' | 0))
        {
            return Err("a name is not a path component");
        }
        if stored.uid == u32::MAX || stored.gid == u32::MAX {
            return Err("invalid owner");
        }
        let kind = match stored.kind.as_str() {
            "file" => NodeKind::File(stored.content.unwrap_or_default()),
            "dir" => NodeKind::Directory(stored.subtree.ok_or("a directory has no tree")?),
            "symlink" => NodeKind::Symlink(match stored.linktarget_raw {
                Some(raw) => OsString::from_vec(base64(raw)?),
                None => stored.linktarget.into(),
            }),
            "fifo" => NodeKind::Fifo,
            "chardev" if stored.device == 0 => NodeKind::Whiteout,
            "chardev" | "dev" | "socket" => NodeKind::Other,
            _ => return Err("unknown file type"),
        };
        let mode = (SPECIAL_MODE_BITS.iter())
            .filter(|(go, _)| stored.mode & go != 0)
            .fold(stored.mode & 0o777, |mode, (_, linux)| mode | linux);
        // A time out of range must not cost the file its backup.
        let mtime = stored
            .mtime
            .and_then(|text| text.parse::<jiff::Timestamp>().ok())
            .map(|time| {
                let nanoseconds = time.as_nanosecond();
                (
                    nanoseconds.div_euclid(1_000_000_000) as i64,
                    nanoseconds.rem_euclid(1_000_000_000) as u32,
                )
            });
        let is_linked = stored.links > 1 && !matches!(kind, NodeKind::Directory(_));
        let xattrs = (stored.extended_attributes.into_iter().flatten())
            .map(|xattr| {
                Ok(Xattr {
                    name: xattr.name,
                    value: base64(xattr.value.unwrap_or_default())?,
                })
            })
            .collect::<Result<_, Self::Error>>()?;
        let hard_link = is_linked.then_some((stored.device_id, stored.inode));
        Ok(Self {
            name,
            kind,
            size: stored.size,
            mode,
            uid: stored.uid,
            gid: stored.gid,
            mtime,
            hard_link,
            xattrs,
        })
    }
}

/// Decodes a tree blob. The nodes are sorted by name, and no name occurs twice.
pub fn decode_tree(json: &[u8]) -> Result<Vec<Node>> {
    let tree: StoredTree = serde_json::from_slice(json)
        .map_err(|error| Error::Damaged(format!("invalid tree: {error}")))?;
    let mut nodes = tree.nodes.unwrap_or_default();
    nodes.sort_unstable_by(|a, b| a.name.cmp(&b.name));
    if nodes.windows(2).any(|pair| pair[0].name == pair[1].name) {
        return Err(Error::Damaged(
            "invalid tree: a name occurs twice".to_owned(),
        ));
    }
    Ok(nodes)
}

/// Finds a name in the result of [`decode_tree`].
pub(crate) fn find_node<'a>(nodes: &'a [Node], name: &OsStr) -> Option<&'a Node> {
    nodes
        .binary_search_by(|node| node.name.as_os_str().cmp(name))
        .ok()
        .map(|position| &nodes[position])
}
