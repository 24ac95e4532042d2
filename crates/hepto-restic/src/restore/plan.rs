//! Compares the target with a snapshot before anything is written.
//!
//! A locked entry (immutable, append-only, mounted or read-only) must already equal the snapshot's, and is then left
//! alone. So it never fails a restore halfway, nor the rollback to a backup that was just taken.

mod compare;
mod removal;

use std::collections::{BTreeMap, HashMap, HashSet};
use std::os::fd::{AsFd, BorrowedFd};
use std::path::{Path, PathBuf};

use rustix::fs::Stat;

use self::compare::Change;
use super::attributes::Attributes;
use super::entry::{Entry, Inode, file_type, inode_of, names};
use super::error::{Lock, RestoreError, Result};
use super::excluded::Excluded;
use super::extent::{self, extents};
use super::prefetched::Prefetched;
use super::probe::Probe;
use super::scope::Scope;
use super::space::Space;
use crate::error::Error;
use crate::exclusions::is_cache_tag;
use crate::format::{LinkKey, MAX_TREE_DEPTH, Node, NodeKind, Reader, find_node};

const BLOCK_BYTES: u64 = 4096;

/// What a restore has to know in advance.
#[derive(Default)]
pub(super) struct Plan {
    /// Entries that must not be touched.
    pub kept: HashSet<PathBuf>,
    /// Excluded entries. Unlike those above, they may differ from the snapshot's.
    pub excluded: HashSet<PathBuf>,
    /// Entries to delete (`None`), and files to truncate to a size.
    pub surplus: BTreeMap<PathBuf, Option<u64>>,
    /// The file system ignores case, and a surplus name is another spelling of one in the snapshot.
    pub has_aliases: bool,
    /// Estimates.
    pub added: Space,
    pub freed: Space,
    /// Something differs, or was not compared.
    pub may_change: bool,
    scope: Option<Scope>,
}

impl Plan {
    pub(super) fn visits(&self, path: &Path) -> bool {
        (self.scope.as_ref()).is_none_or(|scope| scope.paths.contains(path))
    }
}

/// Why a plan is made.
pub(super) enum Purpose<'a> {
    /// Other processes may be writing to the target.
    Check(&'a mut Probe),
    Restore(&'a Prefetched),
    /// A restore with a baseline, which knows the content of hard-linked files.
    CatchUp(Option<Scope>),
}

/// A lock, and the entry that has it.
type Held<'a> = Option<(Lock, &'a Path)>;

fn refuse(held: Held<'_>) -> Result<()> {
    held.map_or(Ok(()), |(lock, path)| {
        Err(RestoreError::Locked(path.to_owned(), lock))
    })
}

/// The flags of a directory do not apply to the inodes in it.
fn inherited(held: Held<'_>) -> Held<'_> {
    held.filter(|(lock, _)| matches!(lock, Lock::Mount | Lock::ReadOnly))
}

/// The first name of a hard-linked file in the snapshot.
struct FirstLink {
    /// The existing inode, if it stays.
    inode: Option<Inode>,
    lock: Option<(Lock, PathBuf)>,
}

pub(super) struct Planner<'a, 'r> {
    reader: &'a mut Reader<'r>,
    purpose: Purpose<'a>,
    mount_points: HashSet<PathBuf>,
    excluded: Excluded<'a>,
    plan: Plan,
    links: HashMap<LinkKey, FirstLink>,
    /// Existing inodes with several names, of which one is kept.
    kept_inodes: HashSet<Inode>,
    compared_bytes: u64,
}

impl<'a, 'r> Planner<'a, 'r> {
    pub(super) fn new(
        reader: &'a mut Reader<'r>,
        mut purpose: Purpose<'a>,
        mount_points: HashSet<PathBuf>,
        excluded: Excluded<'a>,
    ) -> Self {
        let may_change = !matches!(purpose, Purpose::Check(_));
        let scope = match &mut purpose {
            Purpose::CatchUp(scope) => scope.take(),
            _ => None,
        };
        Self {
            reader,
            purpose,
            mount_points,
            excluded,
            plan: Plan {
                may_change,
                scope,
                ..Plan::default()
            },
            links: HashMap::new(),
            kept_inodes: HashSet::new(),
            compared_bytes: 0,
        }
    }

    /// Plans the restore of the last node of `chain`. `root` is `None` if the target does not exist.
    pub(super) fn run(
        mut self,
        root: Option<BorrowedFd<'_>>,
        path: &Path,
        chain: &[Node],
        is_read_only: bool,
    ) -> Result<Plan> {
        let read_only = is_read_only.then_some(Lock::ReadOnly);
        let flag = root.and_then(|directory| {
            Entry {
                directory,
                name: ".".as_ref(),
                path,
            }
            .flag()
        });
        let held = read_only.or(flag).map(|lock| (lock, path));
        match (root, chain) {
            (None, _) => {
                refuse(held)?;
                self.create_last(path, chain)?;
            }
            (Some(root), [volume]) => self.directory(root, path, volume, held, 0)?,
            (Some(root), _) => self.ancestor(root, path, &chain[1..], held, false)?,
        }
        Ok(self.plan)
    }

    /// `chain` starts with an entry of `directory`.
    fn ancestor(
        &mut self,
        directory: BorrowedFd<'_>,
        path: &Path,
        chain: &[Node],
        held: Held<'_>,
        is_below_excluded: bool,
    ) -> Result<()> {
        let name = &chain[0].name;
        let path = &path.join(&chain[0].name);
        let entry = Entry {
            directory,
            name,
            path,
        };
        let is_excluded = is_below_excluded || self.excluded.matches(entry);
        match (entry.stat()?, chain) {
            (Some(_), [node]) if is_excluded => self.excluded_target(entry, node),
            (existing, [node]) => self.entry(entry, existing, node, held, 0),
            (None, _) => refuse(held).and_then(|()| self.create_last(path, chain)),
            (Some(stat), _) if file_type(&stat).is_dir() => {
                let held = self.lock(entry, &stat, held)?;
                refuse(held.filter(|(lock, _)| *lock == Lock::Mount))?;
                self.ancestor(
                    entry.open_directory()?.as_fd(),
                    path,
                    &chain[1..],
                    held,
                    is_excluded,
                )
            }
            (Some(_), _) => Err(RestoreError::ParentReplaced(path.clone())),
        }
    }

    /// `path` is that of the first node of `chain`.
    fn create_last(&mut self, path: &Path, chain: &[Node]) -> Result<()> {
        let path = chain[1..]
            .iter()
            .fold(path.to_owned(), |path, node| path.join(&node.name));
        self.create(&path, &chain[chain.len() - 1], 0)
    }

    fn lock<'p>(&self, entry: Entry<'p>, stat: &Stat, parent: Held<'p>) -> Result<Held<'p>> {
        let is_mounted = self.mount_points.contains(entry.path) || entry.is_mount_point(stat)?;
        let own = if is_mounted {
            Some(Lock::Mount)
        } else {
            entry.flag()
        };
        Ok(inherited(parent).or(own.map(|lock| (lock, entry.path))))
    }

    fn children(&mut self, node: &Node, path: &Path, depth: usize) -> Result<Vec<Node>> {
        match node.subtree() {
            Some(_) if depth > MAX_TREE_DEPTH => Err(Error::TooDeep(path.to_owned()).into()),
            Some(tree) => Ok(self.reader.tree(&tree)?),
            None => Ok(Vec::new()),
        }
    }

    fn directory(
        &mut self,
        directory: BorrowedFd<'_>,
        path: &Path,
        node: &Node,
        held: Held<'_>,
        depth: usize,
    ) -> Result<()> {
        let nodes = self.children(node, path, depth)?;
        if self.excluded.is_omitted_cache(path, &nodes) {
            self.plan.excluded.insert(path.to_owned());
            return Ok(());
        }
        let mut listed = 0;
        let mut found = 0;
        for name in names(directory, path)? {
            let name = &name?;
            if find_node(&nodes, name).is_some() {
                listed += 1;
                continue;
            }
            let entry = Entry {
                directory,
                name,
                path: &path.join(name),
            };
            self.surplus(entry, held, depth + 1)?;
        }
        for child in &nodes {
            let entry = Entry {
                directory,
                name: &child.name,
                path: &path.join(&child.name),
            };
            if !self.plan.visits(entry.path) {
                found += 1;
                continue;
            }
            let existing = entry.stat()?;
            found += usize::from(existing.is_some());
            let result = self.entry(entry, existing, child, held, depth + 1);
            self.tolerate_race(result)?;
        }
        self.plan.has_aliases |= found > listed;
        if (held.is_some() || !self.plan.may_change)
            && !Attributes::of(node).matches(directory, path)?
        {
            self.plan.may_change = true;
            refuse(held)?;
        }
        Ok(())
    }

    /// An entry that a running application deletes or replaces meanwhile is not locked.
    fn tolerate_race(&mut self, result: Result<()>) -> Result<()> {
        if matches!(self.purpose, Purpose::Check(_))
            && result.as_ref().is_err_and(RestoreError::is_race)
        {
            self.plan.may_change = true;
            return Ok(());
        }
        result
    }

    fn entry(
        &mut self,
        entry: Entry<'_>,
        existing: Option<Stat>,
        node: &Node,
        parent: Held<'_>,
        depth: usize,
    ) -> Result<()> {
        if self.excluded.would_exclude_parent(entry)
            || (existing.is_some() && self.excluded.matches(entry))
        {
            self.plan.excluded.insert(entry.path.to_owned());
            return Ok(());
        }
        let Some(stat) = existing else {
            if node.kind == NodeKind::Other {
                return Ok(());
            }
            return refuse(parent).and_then(|()| self.create(entry.path, node, depth));
        };
        let held = self.lock(entry, &stat, parent)?;
        if file_type(&stat).is_dir() && node.subtree().is_some() {
            if inherited(held).is_some() {
                self.plan.kept.insert(entry.path.to_owned());
            }
            return self.directory(
                entry.open_directory()?.as_fd(),
                entry.path,
                node,
                held,
                depth,
            );
        }
        let link = node.link_key();
        let change = match link.and_then(|key| self.links.get(&key)) {
            Some(first) if first.inode == Some(inode_of(&stat)) => return Ok(()),
            Some(_) => Change::Replace,
            None => self.compare(entry, &stat, node, held.or(parent).is_some())?,
        };
        match change {
            Change::None => {}
            Change::Update => {
                self.plan.may_change = true;
                refuse(held)?;
            }
            Change::Replace if self.excluded.has_descendant(entry, depth)? => {
                return refuse(Some((Lock::Excluded, entry.path)));
            }
            Change::Replace => {
                self.remove(entry, parent, depth)?;
                return self.create(entry.path, node, depth);
            }
        }
        if let Some(key) = link {
            let first = FirstLink {
                inode: Some(inode_of(&stat)),
                lock: held.map(|(lock, path)| (lock, path.to_owned())),
            };
            self.links.insert(key, first);
        }
        Ok(())
    }

    /// The requested path exists and must stay. That is an error if the snapshot has data for it.
    fn excluded_target(&mut self, entry: Entry<'_>, node: &Node) -> Result<()> {
        let children = self.children(node, entry.path, 0)?;
        if node.subtree().is_none() || children.iter().any(|child| !is_cache_tag(&child.name)) {
            return refuse(Some((Lock::Excluded, entry.path)));
        }
        self.plan.excluded.insert(entry.path.to_owned());
        Ok(())
    }

    fn create(&mut self, path: &Path, node: &Node, depth: usize) -> Result<()> {
        self.plan.may_change = true;
        if let Some(key) = node.link_key() {
            if let Some(first) = self.links.get(&key) {
                return refuse(
                    first
                        .lock
                        .as_ref()
                        .map(|(lock, path)| (*lock, path.as_path())),
                );
            }
            self.links.insert(
                key,
                FirstLink {
                    inode: None,
                    lock: None,
                },
            );
        }
        let extents = extents(self.reader, node)?;
        self.plan.added.add(
            extent::disk_bytes(&extents).next_multiple_of(BLOCK_BYTES),
            1,
        );
        if let Purpose::Check(probe) = &mut self.purpose {
            probe.add(self.reader, path, &extents, None)?;
        }
        for child in &self.children(node, path, depth)? {
            self.create(&path.join(&child.name), child, depth + 1)?;
        }
        Ok(())
    }
}
