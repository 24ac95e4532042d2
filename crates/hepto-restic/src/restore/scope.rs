//! Finds the entries that differ from a baseline, so that a restore can skip all others.

use std::collections::HashSet;
use std::os::fd::{AsFd, BorrowedFd};
use std::path::{Path, PathBuf};

use rustix::fs::OFlags;

use super::attributes::Attributes;
use super::baseline::Baseline;
use super::content::RestoreReport;
use super::entry::Entry;
use super::extent::{data_bytes, extents};
use crate::format::{MAX_TREE_DEPTH, Node, Reader, find_node};
use crate::id::Id;

/// Bounds the memory. With more changes, the restore visits every entry.
const MAX_PATHS: usize = 50_000;

/// The entries that a restore has to visit.
#[derive(Default)]
pub(super) struct Scope {
    /// They include their ancestors.
    pub paths: HashSet<PathBuf>,
    /// Their files and bytes.
    pub totals: RestoreReport,
}

impl Scope {
    /// Compares `tree` with the baseline's, and also with the target if `root` is given.
    ///
    /// Returns `None` if the restore has to visit every entry. That includes any error, which the restore then reports.
    pub(super) fn find(
        reader: &mut Reader<'_>,
        baseline: &Baseline,
        tree: Id,
        root: Option<BorrowedFd<'_>>,
        path: &Path,
    ) -> Option<Self> {
        let mut search = Search {
            reader,
            baseline,
            scope: Self::default(),
        };
        search.directory(root, path, tree, Some(baseline.tree), 0)?;
        Some(search.scope)
    }
}

struct Search<'a, 'r> {
    reader: &'a mut Reader<'r>,
    baseline: &'a Baseline,
    scope: Scope,
}

impl Search<'_, '_> {
    fn directory(
        &mut self,
        directory: Option<BorrowedFd<'_>>,
        path: &Path,
        tree: Id,
        old_tree: Option<Id>,
        depth: usize,
    ) -> Option<()> {
        if directory.is_none() && old_tree == Some(tree) {
            return Some(());
        }
        if depth > MAX_TREE_DEPTH {
            return None;
        }
        let nodes = self.reader.tree(&tree).ok()?;
        let changed = old_nodes(self.reader, tree, old_tree);
        for node in &nodes {
            let name = &*node.name;
            let path = &*path.join(&node.name);
            let entry = directory.map(|directory| Entry {
                directory,
                name,
                path,
            });
            let old = find_node(changed.as_ref().unwrap_or(&nodes), name);
            let count = self.scope.paths.len();
            if let Some(subtree) = node.subtree() {
                let child = entry.map(Entry::open_directory).transpose();
                // All entries of a missing directory are new.
                let (child, old_tree) = match child {
                    Ok(child) => (child, old.and_then(Node::subtree)),
                    Err(_) => (None, None),
                };
                self.directory(
                    child.as_ref().map(AsFd::as_fd),
                    path,
                    subtree,
                    old_tree,
                    depth + 1,
                )?;
            }
            if old != Some(node)
                || self.scope.paths.len() > count
                || entry.is_some_and(|entry| !self.is_intact(entry, node))
            {
                self.add(path, node, old)?;
            }
        }
        Some(())
    }

    fn is_intact(&self, entry: Entry<'_>, node: &Node) -> bool {
        // The restore has to count the extended attributes that the file system rejects.
        let has_xattrs =
            || Attributes::of(node).matches(entry.open(OFlags::PATH)?.as_fd(), entry.path);
        matches!(entry.stat(), Ok(Some(stat)) if self.baseline.is_intact(node, &stat))
            && (node.xattrs.is_empty() || has_xattrs().unwrap_or(false))
    }

    fn add(&mut self, path: &Path, node: &Node, old: Option<&Node>) -> Option<()> {
        let Scope { paths, totals } = &mut self.scope;
        // The other names of a hard-linked file can be anywhere.
        let link = node.hard_link.or(old.and_then(|old| old.hard_link));
        if link.is_some() || paths.len() == MAX_PATHS {
            return None;
        }
        paths.insert(path.to_owned());
        totals.files += u64::from(node.subtree().is_none());
        totals.bytes += data_bytes(&extents(self.reader, node).ok()?);
        Some(())
    }
}

/// Returns the baseline's entries of a directory, or `None` if they are those of `tree`.
pub(super) fn old_nodes(reader: &mut Reader<'_>, tree: Id, old: Option<Id>) -> Option<Vec<Node>> {
    // The baseline's trees may have been pruned. Its files are then compared by reading them.
    (old != Some(tree)).then(|| {
        old.and_then(|old| reader.tree(&old).ok())
            .unwrap_or_default()
    })
}
