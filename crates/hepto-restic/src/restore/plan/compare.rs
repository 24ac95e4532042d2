//! Decides whether an existing entry stays, is updated in place, or is replaced.

use std::fs::File;
use std::os::fd::AsFd;

use rustix::fs::{FileType, OFlags, Stat};

use super::{Planner, Purpose};
use crate::format::{Node, NodeKind};
use crate::restore::attributes::{Attributes, mtime};
use crate::restore::entry::{Entry, allocated_bytes, file_type, inode_of, is_device};
use crate::restore::error::{Result, failed};
use crate::restore::extent::{self, Extent, extents};

/// How much a check reads only to find out whether the restore would change nothing.
const MAX_COMPARED_BYTES: u64 = 256 << 20;

/// What a restore does to an entry.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Change {
    None,
    /// It changes the inode.
    Update,
    /// It creates, deletes or replaces the name, which changes the directory.
    Replace,
}

impl Planner<'_, '_> {
    /// Unless `is_exact`, a file with the snapshot's size and time may count as unchanged without being read. Such a
    /// file is not kept, so the restore compares it.
    pub(super) fn compare(
        &mut self,
        entry: Entry<'_>,
        stat: &Stat,
        node: &Node,
        is_exact: bool,
    ) -> Result<Change> {
        let is_same_kind = match &node.kind {
            NodeKind::File(_) => file_type(stat).is_file(),
            NodeKind::Symlink(target) => entry.links_to(target),
            NodeKind::Fifo => file_type(stat).is_fifo(),
            NodeKind::Whiteout => file_type(stat) == FileType::CharacterDevice && !is_device(stat),
            NodeKind::Other if is_device(stat) => return Ok(Change::None),
            NodeKind::Other | NodeKind::Directory(_) => false,
        };
        if !is_same_kind || self.kept_inodes.contains(&inode_of(stat)) {
            return Ok(Change::Replace);
        }
        let extents = extents(self.reader, node)?;
        let is_linked = stat.st_nlink > 1;
        let is_same_size =
            !file_type(stat).is_file() || extent::size(&extents) == stat.st_size as u64;
        if is_same_size && node.mtime.is_none_or(|time| time == mtime(stat)) {
            self.compared_bytes = self.compared_bytes.saturating_add(allocated_bytes(stat));
            self.plan.may_change |= self.compared_bytes > MAX_COMPARED_BYTES;
            // Replacing an unchanged file would separate it from its other names.
            let is_exact = is_exact || (is_linked && matches!(self.purpose, Purpose::Restore(_)));
            if self.plan.may_change && !is_exact {
                return Ok(Change::None);
            }
            let is_verified = matches!(self.purpose, Purpose::Restore(prefetched) if prefetched.has_verified(stat, node));
            if is_equal(entry, stat, node, if is_verified { &[] } else { &extents })? {
                // A check may find a million equal files, and has no use for their paths.
                if !matches!(self.purpose, Purpose::Check(_)) {
                    self.plan.kept.insert(entry.path.to_owned());
                }
                if is_linked {
                    self.kept_inodes.insert(inode_of(stat));
                }
                return Ok(Change::None);
            }
        }
        if is_linked || node.kind == NodeKind::Whiteout {
            return Ok(Change::Replace);
        }
        if file_type(stat).is_file() {
            self.update(entry, stat, &extents)?;
        }
        Ok(Change::Update)
    }

    fn update(&mut self, entry: Entry<'_>, stat: &Stat, extents: &[Extent]) -> Result<()> {
        let allocated = allocated_bytes(stat);
        let size = extent::size(extents);
        self.plan
            .added
            .add(extent::disk_bytes(extents).saturating_sub(allocated), 0);
        if size < stat.st_size as u64 {
            self.plan.freed.add(allocated.saturating_sub(size), 0);
            self.plan.surplus.insert(entry.path.to_owned(), Some(size));
        }
        if let Purpose::Check(probe) = &mut self.purpose {
            probe.add(self.reader, entry.path, extents, Some(&open(entry, stat)?))?;
        }
        Ok(())
    }
}

fn open(entry: Entry<'_>, stat: &Stat) -> Result<File> {
    Ok(entry
        .reopen(OFlags::RDONLY | OFlags::NONBLOCK, stat)?
        .into())
}

/// The entry must have the node's type and size.
fn is_equal(entry: Entry<'_>, stat: &Stat, node: &Node, extents: &[Extent]) -> Result<bool> {
    if !Attributes::of(node).matches(entry.reopen(OFlags::PATH, stat)?.as_fd(), entry.path)? {
        return Ok(false);
    }
    if !extents.is_empty() {
        let file = open(entry, stat)?;
        let mut buffer = Vec::new();
        for extent in extents {
            if !extent
                .is_in(&file, &mut buffer)
                .map_err(failed("read", entry.path))?
            {
                return Ok(false);
            }
        }
    }
    Ok(true)
}
