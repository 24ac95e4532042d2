//! Temporary mounts that the host never sees, and that disappear if the process is killed.

use std::io;
use std::path::{Path, PathBuf};

use nix::sched::{CloneFlags, unshare};
use rustix::mount::{MountPropagationFlags, UnmountFlags, mount_change, unmount};

/// Runs `work` on a thread that has its own mount namespace.
pub fn in_private_namespace<T: Send>(work: impl FnOnce() -> T + Send) -> io::Result<T> {
    let run = || {
        unshare(CloneFlags::CLONE_FS | CloneFlags::CLONE_NEWNS)?;
        let flags = MountPropagationFlags::PRIVATE | MountPropagationFlags::REC;
        mount_change("/", flags)?;
        Ok(work())
    };
    let result = std::thread::scope(|scope| scope.spawn(run).join());
    result.unwrap_or_else(|_| Err(io::Error::other("its thread panicked")))
}

/// A mount point in that namespace. Dropping this unmounts it.
pub struct Mounted(pub PathBuf);

impl Mounted {
    pub fn root(&self) -> &Path {
        &self.0
    }
}

impl Drop for Mounted {
    fn drop(&mut self) {
        // Lazily, because a child that another thread has forked holds our open files until its exec.
        // The next mount waits for the image's lock.
        let _ = unmount(&self.0, UnmountFlags::DETACH);
    }
}
