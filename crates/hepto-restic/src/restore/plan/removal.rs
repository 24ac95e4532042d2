//! Plans the deletion of the entries that the snapshot lacks or replaces.

use rustix::fs::Stat;

use super::{Held, Planner, refuse};
use crate::error::Error;
use crate::format::MAX_TREE_DEPTH;
use crate::restore::entry::{Entry, allocated_bytes, file_type};
use crate::restore::error::Result;

impl Planner<'_, '_> {
    /// Plans to delete an entry that the snapshot lacks, except what is excluded in it.
    pub(super) fn surplus(
        &mut self,
        entry: Entry<'_>,
        parent: Held<'_>,
        depth: usize,
    ) -> Result<()> {
        // No snapshot has sockets.
        let is_socket = |stat: Stat| file_type(&stat).is_socket();
        if (parent.is_some() && entry.stat()?.is_some_and(is_socket))
            || self.excluded.matches(entry)
        {
            return Ok(());
        }
        let result = match self.excluded.has_descendant(entry, depth) {
            Ok(true) => self.surplus_children(entry, parent, depth),
            Ok(false) => {
                self.plan.surplus.insert(entry.path.to_owned(), None);
                self.remove(entry, parent, depth)
            }
            Err(error) => Err(error),
        };
        self.tolerate_race(result)
    }

    fn surplus_children(&mut self, entry: Entry<'_>, parent: Held<'_>, depth: usize) -> Result<()> {
        let Some(stat) = entry.stat()? else {
            return Ok(());
        };
        let held = self.lock(entry, &stat, parent)?;
        entry.for_each_child(&mut |child| self.surplus(child, held, depth + 1))
    }

    pub(super) fn remove(
        &mut self,
        entry: Entry<'_>,
        parent: Held<'_>,
        depth: usize,
    ) -> Result<()> {
        self.plan.may_change = true;
        let Some(stat) = entry.stat()? else {
            return Ok(());
        };
        refuse(self.lock(entry, &stat, parent)?.or(parent))?;
        if !file_type(&stat).is_dir() {
            if stat.st_nlink == 1 {
                self.plan.freed.add(allocated_bytes(&stat), 1);
            }
            return Ok(());
        }
        if depth >= MAX_TREE_DEPTH {
            return Err(Error::TooDeep(entry.path.to_owned()).into());
        }
        self.plan.freed.add(0, 1);
        entry.for_each_child(&mut |child| self.remove(child, None, depth + 1))
    }
}
