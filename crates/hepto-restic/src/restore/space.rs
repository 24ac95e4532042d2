//! Decides whether a restore fits on its file system.

use std::os::fd::BorrowedFd;
use std::path::Path;

use rustix::fs::{StatVfsMountFlags, fstatvfs};

use super::error::{RestoreError, Result, failed};

/// An amount of a file system's capacity.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Space {
    pub bytes: u64,
    pub inodes: u64,
}

impl Space {
    pub(super) fn add(&mut self, bytes: u64, inodes: u64) {
        self.bytes = self.bytes.saturating_add(bytes);
        self.inodes = self.inodes.saturating_add(inodes);
    }
}

/// The target's file system.
#[derive(Clone, Copy)]
pub(super) struct Disk<'a> {
    pub directory: BorrowedFd<'a>,
    pub path: &'a Path,
    /// See [`RestoreRequest::reserve`](super::RestoreRequest::reserve).
    pub reserve: u64,
}

impl Disk<'_> {
    pub(super) fn is_read_only(self) -> Result<bool> {
        let stat = fstatvfs(self.directory).map_err(failed("inspect", self.path))?;
        Ok(stat.f_flag.contains(StatVfsMountFlags::RDONLY))
    }

    pub(super) fn available(self) -> Result<Space> {
        let stat = fstatvfs(self.directory).map_err(failed("inspect", self.path))?;
        Ok(Space {
            bytes: stat.f_bavail.saturating_mul(stat.f_frsize),
            // btrfs has no fixed number of inodes, and reports zero.
            inodes: if stat.f_files == 0 {
                u64::MAX
            } else {
                stat.f_favail
            },
        })
    }

    /// Fails unless `added` fits beside the reserve once `freed` is deleted.
    pub(super) fn require(self, added: Space, freed: Space) -> Result<()> {
        if self.reserve == 0 {
            return Ok(());
        }
        let mut available = self.available()?;
        available.add(freed.bytes, freed.inodes);
        let needed = added.bytes.saturating_add(self.reserve);
        let shortage = if added.bytes > 0 && needed > available.bytes {
            format!("{} MiB", (needed - available.bytes).div_ceil(1 << 20))
        } else if added.inodes > available.inodes {
            format!("{} inodes", added.inodes - available.inodes)
        } else {
            return Ok(());
        };
        Err(RestoreError::NoSpace {
            path: self.path.to_owned(),
            shortage,
        })
    }
}
