//! Finds the blobs that snapshots use, and the snapshots that lack some.

use std::collections::HashSet;

use super::error::Result;
use super::writer::Unlocked;
use crate::error::Error;
use crate::format::{BlobKind, Location, Reader, read_snapshot};
use crate::id::Id;

/// The whole index, and what a set of snapshots uses of it.
pub(super) struct Marks<'a> {
    pub reader: Reader<'a>,
    /// The pack position and offset of each used blob.
    used: HashSet<(u32, u32)>,
    /// The bytes of used blobs, by pack position.
    pub used_bytes: Vec<u64>,
    pub damaged: HashSet<Id>,
    /// The damaged snapshots that lack a tree, so that some of the blobs they use are unknown.
    pub truncated: HashSet<Id>,
}

impl<'a> Marks<'a> {
    pub(super) fn new(repository: Unlocked<'a>, snapshots: &[Id]) -> Result<Self> {
        let Unlocked { layout, cipher, .. } = repository;
        let mut reader = Reader::new(&layout.files, cipher)?;
        reader.load_all()?;
        let used_bytes = vec![0; reader.packs.len()];
        let mut marks = Self {
            reader,
            used: HashSet::new(),
            used_bytes,
            damaged: HashSet::new(),
            truncated: HashSet::new(),
        };
        let mut complete_trees = HashSet::new();
        for snapshot in snapshots {
            match read_snapshot(&layout.files, cipher, snapshot) {
                Ok(root) => marks.walk(*snapshot, root, &mut complete_trees)?,
                Err(error) if error.is_damage() => _ = marks.truncated.insert(*snapshot),
                Err(error) => return Err(error.into()),
            }
        }
        marks.damaged.extend(&marks.truncated);
        Ok(marks)
    }

    pub(super) fn is_used(&self, pack: u32, offset: u32) -> bool {
        self.used.contains(&(pack, offset))
    }

    /// Iterative and without a depth limit: a subtree that is skipped would be pruned.
    fn walk(&mut self, snapshot: Id, root: Id, complete_trees: &mut HashSet<Id>) -> Result<()> {
        let mut visited = HashSet::new();
        let mut pending = vec![root];
        while let Some(tree) = pending.pop() {
            if complete_trees.contains(&tree) || !visited.insert(tree) {
                continue;
            }
            self.mark(BlobKind::Tree, &tree)?;
            let nodes = match self.reader.tree(&tree) {
                Ok(nodes) => nodes,
                // Not a read error: verification has just read every tree pack, so that may be transient,
                // and the data below the tree would be pruned for good.
                Err(Error::Damaged(_)) => {
                    self.truncated.insert(snapshot);
                    continue;
                }
                Err(error) => return Err(error.into()),
            };
            for node in &nodes {
                pending.extend(node.subtree());
                for id in node.content() {
                    if !self.mark(BlobKind::Data, id)? {
                        self.damaged.insert(snapshot);
                    }
                }
            }
        }
        if !self.damaged.contains(&snapshot) && !self.truncated.contains(&snapshot) {
            complete_trees.extend(visited);
        }
        Ok(())
    }

    /// Returns whether the index lists the blob.
    fn mark(&mut self, kind: BlobKind, id: &Id) -> Result<bool> {
        let Some(Location {
            pack,
            offset,
            length,
            ..
        }) = self.reader.locate(kind, id)?
        else {
            return Ok(false);
        };
        if self.used.insert((pack, offset)) {
            self.used_bytes[pack as usize] += u64::from(length);
        }
        Ok(true)
    }
}
