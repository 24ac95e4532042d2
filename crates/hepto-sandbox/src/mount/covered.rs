//! Removes the host's disks from the node's mount table where the node's own mounts cover them.
//!
//! The kubelet measures a device at the first mount point that the table lists for it (cAdvisor's
//! `processMounts`). If that one is covered, it measures the cover instead.
//!
//! They can only be unmounted at the end, because the source of a bind mount must be attached.

use std::fs;
use std::io;
use std::os::fd::{AsRawFd, OwnedFd};
use std::path::{Path, PathBuf};

use hepto_base::mountinfo;
use rustix::fs::{Mode, OFlags, open};
use rustix::io::Errno;
use rustix::mount::{UnmountFlags, mount_move, unmount};

/// In the node's private /run.
const PARKING_DIR: &str = "/run/hepto/covered";

/// The host's disks, and the mounts that await their removal.
pub struct CoveredMounts {
    visible: Vec<PathBuf>,
    covered: Vec<OwnedFd>,
}

impl CoveredMounts {
    /// Reads the mount table. Call it before the first mount.
    pub fn observe() -> io::Result<Self> {
        let table = fs::read("/proc/self/mountinfo")?;
        let visible = mountinfo::parse(&String::from_utf8_lossy(&table))
            .filter(|mount| mount.source.starts_with("/dev") || mount.kind == "zfs")
            .map(|mount| mount.point)
            .collect();
        Ok(CoveredMounts {
            visible,
            covered: Vec::new(),
        })
    }

    /// Keeps a handle on the disks at and below `target`, which is about to be covered.
    pub fn before_covering(&mut self, target: &Path) -> io::Result<()> {
        let Ok(target) = target.canonicalize() else {
            return Ok(());
        };
        let mut is_mount_point = false;
        for point in self
            .visible
            .extract_if(.., |point| point.starts_with(&target))
        {
            if point == target {
                is_mount_point = true;
            } else if let Ok(handle) = open_mount(&point) {
                self.covered.push(handle);
            }
        }
        if is_mount_point && target.is_dir() && !Path::new(PARKING_DIR).starts_with(&target) {
            self.park(&target)?;
        }
        Ok(())
    }

    /// Moves all mounts off `target`, since only the top of a stack can be unmounted.
    fn park(&mut self, target: &Path) -> io::Result<()> {
        loop {
            let place = Path::new(PARKING_DIR).join(self.covered.len().to_string());
            fs::create_dir_all(&place)?;
            match mount_move(target, &place) {
                // It is no longer a mount point.
                Err(Errno::INVAL) => return Ok(()),
                moved => moved?,
            }
            self.covered.push(open_mount(&place)?);
        }
    }

    /// Unmounts them. The node's own bind mounts of these disks stay.
    pub fn detach(self) -> io::Result<()> {
        for handle in self.covered {
            let path = format!("/proc/self/fd/{}", handle.as_raw_fd());
            match unmount(path, UnmountFlags::DETACH) {
                // It was detached with its parent.
                Err(Errno::INVAL | Errno::NOENT) => {}
                detached => detached?,
            }
        }
        Ok(())
    }
}

fn open_mount(point: &Path) -> io::Result<OwnedFd> {
    Ok(open(point, OFlags::PATH | OFlags::CLOEXEC, Mode::empty())?)
}
