//! Adds a source's files to the snapshot, with their new owner and location.

use std::io::Read;
use std::path::Path;
use std::str::FromStr;

use hepto_diagnostic::Diagnostic;
use hepto_restic::format::{Node, NodeKind};
use hepto_restic::{Id, SnapshotBuilder};

use crate::error::engine_error;

/// The mode that the local-path provisioner gives a claim's directory.
const ROOT_MODE: u32 = 0o777;
const DIRECTORY_MODE: u32 = 0o755;
const SETUID_AND_SETGID: u32 = 0o6000;

/// The value of `--owner`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct Owner {
    /// The user.
    pub uid: u32,
    /// The group.
    pub gid: u32,
}

impl FromStr for Owner {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Owner, Self::Err> {
        let (uid, gid) = text.split_once(':').unwrap_or((text, text));
        let parse = |text: &str| {
            let id = text.parse().ok().filter(|id| *id != u32::MAX);
            id.ok_or("expected the numeric UID or UID:GID that the container uses, such as 33:33")
        };
        Ok(Owner {
            uid: parse(uid)?,
            gid: parse(gid)?,
        })
    }
}

pub struct Upload<'a> {
    pub builder: SnapshotBuilder,
    pub owner: Option<Owner>,
    pub advance: &'a mut dyn FnMut(u64),
}

impl Upload<'_> {
    pub fn file(
        &mut self,
        path: &Path,
        size: u64,
        content: &mut dyn Read,
    ) -> Result<NodeKind, Diagnostic> {
        let stored = self.builder.add_file(path, size, content, self.advance);
        stored.map_err(engine_error)
    }

    pub fn directory(&mut self, path: &Path, mut nodes: Vec<Node>) -> Result<NodeKind, Diagnostic> {
        nodes.retain(|node| node.kind != NodeKind::Other);
        for node in &mut nodes {
            self.set_owner(node);
        }
        let tree = self.builder.add_directory(path, nodes);
        tree.map(NodeKind::Directory).map_err(engine_error)
    }

    /// Completes a snapshot in which the directory `node` is at `prefix`.
    pub fn finish(mut self, mut node: Node, prefix: &Path) -> Result<Id, Diagnostic> {
        node.name = prefix.file_name().unwrap_or_default().into();
        for path in prefix.ancestors().skip(1) {
            let mut parent = implied_directory(path, &node);
            parent.kind = self.directory(path, vec![node])?;
            node = parent;
        }
        self.set_owner(&mut node);
        self.builder.finish(node).map_err(engine_error)
    }

    fn set_owner(&self, node: &mut Node) {
        let Some(Owner { uid, gid }) = self.owner else {
            return;
        };
        // Like chown(2).
        if matches!(node.kind, NodeKind::File(_)) {
            node.mode &= !SETUID_AND_SETGID;
        }
        node.uid = uid;
        node.gid = gid;
    }
}

/// Returns a directory that the source does not list, with the owner and the time of an entry below it.
pub fn implied_directory(path: &Path, below: &Node) -> Node {
    let name = path.file_name();
    Node {
        name: name.unwrap_or_default().into(),
        kind: NodeKind::Directory(Id::default()),
        size: 0,
        mode: if name.is_some() {
            DIRECTORY_MODE
        } else {
            ROOT_MODE
        },
        uid: below.uid,
        gid: below.gid,
        mtime: below.mtime,
        hard_link: None,
        xattrs: Vec::new(),
    }
}
