//! Builds a snapshot from files that the caller supplies, such as the members of an archive.

use std::ffi::CString;
use std::io::Read;
use std::os::unix::ffi::OsStringExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use rustix::fs::FileType;

use super::entry::{Content, Directory, Entry, FileData, Stat, Time, Xattr};
use super::request::Source;
use super::tree;
use super::writer::Writer;
use crate::error::{Error, Result};
use crate::exclusions::Exclusions;
use crate::format::{BlobKind, Node, NodeKind};
use crate::id::Id;
use crate::password::Password;
use crate::repository::{MAX_CHUNK_BYTES, SNAPSHOT_ROOT};
use crate::storage::Storage;

/// Uploads only the chunks that the repository lacks, so a second attempt resumes the first. It must
/// not be used after an error.
pub struct SnapshotBuilder {
    writer: Writer,
    buffer: Vec<u8>,
    zeros: Vec<u8>,
    zeros_id: Id,
}

impl SnapshotBuilder {
    /// Opens an existing repository. `cache` is a directory for temporary files.
    pub fn open(storage: Arc<dyn Storage>, password: Password, cache: &Path) -> Result<Self> {
        let mut writer = Writer::open(&Source {
            directory: PathBuf::new(),
            storage,
            password,
            cache: cache.into(),
            staging: PathBuf::new(),
            exclusions: Exclusions::default(),
            max_data_bytes: None,
            reread_limit: None,
        })?;
        let zeros = vec![0; MAX_CHUNK_BYTES as usize];
        Ok(Self {
            zeros_id: Id::new(writer.add(BlobKind::Data, &zeros)?),
            buffer: zeros.clone(),
            zeros,
            writer,
        })
    }

    /// Stores exactly `size` bytes. `advance` gets the length of each chunk that is not a hole.
    pub fn add_file(
        &mut self,
        path: &Path,
        size: u64,
        content: &mut dyn Read,
        advance: &mut dyn FnMut(u64),
    ) -> Result<NodeKind> {
        let mut chunks = Vec::new();
        for offset in (0..size).step_by(MAX_CHUNK_BYTES as usize) {
            let length = (size - offset).min(MAX_CHUNK_BYTES);
            let chunk = &mut self.buffer[..length as usize];
            content.read_exact(chunk).map_err(Error::io("read", path))?;
            if *chunk == self.zeros[..] {
                chunks.push(self.zeros_id);
            } else {
                chunks.push(Id::new(self.writer.add(BlobKind::Data, chunk)?));
                advance(length);
            }
        }
        Ok(NodeKind::File(chunks))
    }

    /// Stores the listing of a directory. The names must be distinct.
    pub fn add_directory(&mut self, path: &Path, nodes: Vec<Node>) -> Result<Id> {
        let mut entries = nodes.into_iter().map(entry).collect::<Result<Vec<_>>>()?;
        entries.sort_unstable_by(|one, other| one.name.cmp(&other.name));
        tree::store(&entries, &|_| path.to_owned(), &mut self.writer).map(Id::new)
    }

    /// Stores the snapshot of a volume with this root directory, and returns its ID.
    pub fn finish(mut self, mut root: Node) -> Result<Id> {
        root.name = SNAPSHOT_ROOT.into();
        let tree = self.add_directory(Path::new("/"), vec![root])?;
        self.writer.flush()?;
        self.writer.upload_snapshot(&serde_json::json!({
            "time": Time::default(),
            "tree": tree,
            "paths": [format!("/{SNAPSHOT_ROOT}")],
            "includes_caches": true,
        }))
    }
}

fn entry(node: Node) -> Result<Entry> {
    let (kind, content) = match node.kind {
        NodeKind::File(chunks) => {
            let data = FileData {
                chunks: chunks.iter().map(|id| *id.as_bytes()).collect(),
                ..FileData::default()
            };
            (FileType::RegularFile, Content::File(data))
        }
        NodeKind::Directory(tree) => {
            let directory = Directory {
                tree: Some(*tree.as_bytes()),
                ..Directory::default()
            };
            (FileType::Directory, Content::Directory(Box::new(directory)))
        }
        NodeKind::Symlink(target) => (FileType::Symlink, Content::Symlink(target.into_vec())),
        NodeKind::Fifo => (FileType::Fifo, Content::None),
        NodeKind::Whiteout => (FileType::CharacterDevice, Content::None),
        NodeKind::Other => (FileType::BlockDevice, Content::None),
    };
    let (device, inode) = node.hard_link.unwrap_or_default();
    let (seconds, nanoseconds) = node.mtime.unwrap_or_default();
    let xattrs = node.xattrs.into_iter().map(|xattr| Xattr {
        name: xattr.name.into_bytes(),
        value: xattr.value,
    });
    Ok(Entry {
        name: CString::new(node.name.into_vec())
            .map_err(|_| Error::Repository("a file name contains a NUL byte".to_owned()))?,
        stat: Stat {
            inode,
            device,
            size: node.size,
            mtime: Time(seconds, nanoseconds),
            mode: kind.as_raw_mode() | node.mode,
            uid: node.uid,
            gid: node.gid,
            links: if node.hard_link.is_some() { 2 } else { 1 },
            ..Stat::default()
        },
        xattrs: xattrs.collect(),
        content,
        ..Entry::default()
    })
}
