//! Makes a directory tree equal to a snapshot's.

use std::collections::{HashMap, HashSet};
use std::ffi::OsStr;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::path::{Path, PathBuf};

use rustix::fs::{self, AtFlags, FileType, Mode, OFlags, Stat};

use super::attributes::preserving_mtime;
use super::baseline::Baseline;
use super::content::Content;
use super::download::Output;
use super::entry::{Entry, Inode, file_type, inode_of, is_device};
use super::error::{RestoreError, Result, failed};
use super::plan::Plan;
use super::scope;
use crate::error::Error;
use crate::format::{LinkKey, MAX_TREE_DEPTH, Node, NodeKind, find_node};
use crate::id::Id;

/// The state of one restore.
pub(super) struct Walk<'a> {
    pub content: Content<'a>,
    root: BorrowedFd<'a>,
    root_path: &'a Path,
    baseline: Option<&'a Baseline>,
    /// For each hard-linked file of the snapshot: its first path and its new inode.
    links: HashMap<LinkKey, (PathBuf, Inode)>,
    plan: &'a Plan,
    /// Existing inodes with several names that one of those names has already kept.
    reused: HashSet<Inode>,
}

impl<'a> Walk<'a> {
    pub(super) fn new(
        content: Content<'a>,
        root: BorrowedFd<'a>,
        root_path: &'a Path,
        baseline: Option<&'a Baseline>,
        plan: &'a Plan,
    ) -> Self {
        Self {
            content,
            root,
            root_path,
            baseline,
            links: HashMap::new(),
            plan,
            reused: HashSet::new(),
        }
    }

    /// Restores the directory `node` into the open `directory`. `old_tree` is what the baseline has there.
    pub(super) fn directory(
        &mut self,
        directory: BorrowedFd<'_>,
        path: &Path,
        node: &Node,
        old_tree: Option<Id>,
        depth: usize,
    ) -> Result<()> {
        let tree = match node.subtree() {
            Some(tree) if depth <= MAX_TREE_DEPTH => tree,
            _ => return Err(Error::TooDeep(path.to_owned()).into()),
        };
        let nodes = self.content.reader.tree(&tree)?;
        let changed = scope::old_nodes(&mut self.content.reader, tree, old_tree);
        let old_nodes = changed.as_ref().unwrap_or(&nodes);

        for child in &nodes {
            let entry = Entry {
                directory,
                name: &child.name,
                path: &path.join(&child.name),
            };
            if self.plan.visits(entry.path) {
                self.entry(entry, child, find_node(old_nodes, &child.name), depth + 1)?;
            }
        }
        // Last, because creating entries changes the modification time. Queued writes to open files do not.
        self.content.set_attributes(directory, node, path)
    }

    /// Restores the last node of `chain`, which starts with an entry of `directory`. Ancestors that exist keep their
    /// attributes, and those that are missing get the snapshot's.
    pub(super) fn path(
        &mut self,
        directory: BorrowedFd<'_>,
        path: &Path,
        chain: &[Node],
    ) -> Result<()> {
        let [node, below @ ..] = chain else {
            return Ok(());
        };
        let entry = Entry {
            directory,
            name: &node.name,
            path: &path.join(&node.name),
        };
        preserving_mtime(directory, path, || {
            if below.is_empty() {
                return self.entry(entry, node, None, 0);
            }
            if entry.stat()?.is_none() {
                self.content
                    .set_attributes(entry.create_directory()?.as_fd(), node, entry.path)?;
            }
            self.path(entry.open_directory()?.as_fd(), entry.path, below)
        })
    }

    /// Deletes the entries that the snapshot lacks, and truncates the files that are longer than the snapshot's.
    pub(super) fn remove_surplus(&self) -> Result<()> {
        for (path, size) in &self.plan.surplus {
            self.with_entry(path, |entry| match (size, entry.stat()?) {
                (None, _) => preserving_mtime(entry.directory, path, || entry.remove()),
                (Some(size), Some(stat)) if stat.st_size as u64 > *size => {
                    // This only frees space early. A file that cannot be written is replaced later.
                    if let Ok(file) = entry.reopen(OFlags::WRONLY | OFlags::NONBLOCK, &stat) {
                        fs::ftruncate(file, *size).map_err(failed("resize", path))?;
                    }
                    Ok(())
                }
                (Some(_), _) => Ok(()),
            })?;
        }
        Ok(())
    }

    fn entry(
        &mut self,
        entry: Entry<'_>,
        node: &Node,
        old: Option<&Node>,
        depth: usize,
    ) -> Result<()> {
        if self.plan.excluded.contains(entry.path) {
            return self.content.count_present(node);
        }
        let existing = entry.stat()?;
        let is_kept = self.plan.kept.contains(entry.path);
        if let Some(stat) = &existing
            && !is_kept
            && entry.is_mount_point(stat)?
        {
            return Err(RestoreError::Conflict(entry.path.to_owned()));
        }
        let link = node.link_key();
        if let Some((first, inode)) = link.and_then(|link| self.links.get(&link)) {
            if existing.is_none_or(|stat| inode_of(&stat) != *inode) {
                entry.remove()?;
                self.link(first, *inode, entry)?;
            }
            return self.content.count_present(node);
        }
        match &node.kind {
            kind if is_kept && *kind != NodeKind::Other => self.content.count_present(node)?,
            NodeKind::Directory(_) => {
                let directory = open_or_create_directory(entry, existing)?;
                return self.directory(
                    directory.as_fd(),
                    entry.path,
                    node,
                    old.and_then(Node::subtree),
                    depth,
                );
            }
            NodeKind::File(_) => self.file(entry, existing, node, old)?,
            NodeKind::Symlink(target) => {
                self.special(entry, existing, node, FileType::Symlink, Some(target))?
            }
            NodeKind::Fifo => self.special(entry, existing, node, FileType::Fifo, None)?,
            NodeKind::Whiteout => {
                self.special(entry, None, node, FileType::CharacterDevice, None)?
            }
            // A device node would let a compromised primary open this host's disks, and a socket is useless without its server.
            NodeKind::Other => {
                self.content.report.skipped += 1;
                // One that exists stays, since nothing could bring it back.
                return if existing.as_ref().is_none_or(is_device) {
                    Ok(())
                } else {
                    entry.remove()
                };
            }
        }
        if let Some(link) = link
            && let Some(stat) = entry.stat()?
        {
            self.links
                .insert(link, (entry.path.to_owned(), inode_of(&stat)));
        }
        Ok(())
    }

    fn file(
        &mut self,
        entry: Entry<'_>,
        existing: Option<Stat>,
        node: &Node,
        old: Option<&Node>,
    ) -> Result<()> {
        let path = entry.path.to_owned();
        if let Some(stat) = existing.filter(|stat| file_type(stat).is_file()) {
            let known = self
                .baseline
                .zip(old)
                .and_then(|(baseline, old)| baseline.content(old, &stat));
            // Writing in place would also change the inode's other names, which may be outside the target.
            let is_ours =
                stat.st_nlink == 1 || (known.is_some() && self.reused.insert(inode_of(&stat)));
            let is_verified = self.content.prefetched.has_verified(&stat, node);
            let known = known.or(is_verified.then(|| node.content()));
            // A running executable cannot be opened for writing, but it can be replaced.
            if is_ours && let Ok(fd) = entry.reopen(OFlags::RDWR | OFlags::NONBLOCK, &stat) {
                return self.content.write(
                    Output {
                        file: fd.into(),
                        path,
                        old_size: stat.st_size as u64,
                    },
                    node,
                    known,
                );
            }
        }
        if existing.is_some() {
            entry.remove()?;
        }
        self.content.write(
            Output {
                file: entry.create_file()?,
                path,
                old_size: 0,
            },
            node,
            None,
        )
    }

    fn special(
        &mut self,
        entry: Entry<'_>,
        existing: Option<Stat>,
        node: &Node,
        kind: FileType,
        target: Option<&OsStr>,
    ) -> Result<()> {
        if !existing.is_some_and(|stat| {
            file_type(&stat) == kind
                && stat.st_nlink == 1
                && target.is_none_or(|target| entry.links_to(target))
        }) {
            entry.remove()?;
            match target {
                Some(target) => fs::symlinkat(target, entry.directory, entry.name),
                None => fs::mknodat(
                    entry.directory,
                    entry.name,
                    kind,
                    Mode::RUSR | Mode::WUSR,
                    0,
                ),
            }
            .map_err(failed("create", entry.path))?;
        }
        let stat = entry
            .stat()?
            .filter(|stat| file_type(stat) == kind)
            .ok_or_else(|| RestoreError::Conflict(entry.path.to_owned()))?;
        self.content
            .set_attributes(entry.reopen(OFlags::PATH, &stat)?.as_fd(), node, entry.path)
    }

    /// Reaches `path` from the root one component at a time.
    fn with_entry(&self, path: &Path, work: impl FnOnce(Entry<'_>) -> Result<()>) -> Result<()> {
        let mut components = path.strip_prefix(self.root_path).unwrap_or(path).iter();
        let name = components.next_back().unwrap_or_default();
        let mut parent: Option<OwnedFd> = None;
        for component in components {
            let directory = parent.as_ref().map_or(self.root, AsFd::as_fd);
            parent = Some(
                Entry {
                    directory,
                    name: component,
                    path,
                }
                .open_directory()?,
            );
        }
        let directory = parent.as_ref().map_or(self.root, AsFd::as_fd);
        work(Entry {
            directory,
            name,
            path,
        })
    }

    /// Creates `entry` as a hard link to `first`.
    fn link(&self, first: &Path, inode: Inode, entry: Entry<'_>) -> Result<()> {
        self.with_entry(first, |first| {
            fs::linkat(
                first.directory,
                first.name,
                entry.directory,
                entry.name,
                AtFlags::empty(),
            )
            .map_err(failed("link", entry.path))
        })?;
        if entry.stat()?.is_some_and(|stat| inode_of(&stat) == inode) {
            Ok(())
        } else {
            Err(RestoreError::Conflict(first.to_owned()))
        }
    }
}

fn open_or_create_directory(entry: Entry<'_>, existing: Option<Stat>) -> Result<OwnedFd> {
    match existing {
        Some(stat) if file_type(&stat).is_dir() => entry.open_directory(),
        Some(_) => entry.remove().and_then(|()| entry.create_directory()),
        None => entry.create_directory(),
    }
}
