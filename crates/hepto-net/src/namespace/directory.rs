//! `/run/netns`, which the nodes of a host share with each other and with `ip netns`.

use std::fs::{self, File};
use std::io;
use std::path::Path;
use std::thread;
use std::time::Duration;

use hepto_base::shared_dir;
use nix::errno::Errno;
use nix::mount::{MntFlags, MsFlags, mount, umount2};

use crate::error::Error;

/// The directory of named namespaces.
pub(super) const NETNS_DIR: &str = "/run/netns";

/// An attempt fails only if the directory is not mounted yet, or another node has just unmounted it.
const MOUNT_ATTEMPTS: u32 = 100;
/// Any path lookup or inherited descriptor makes the mount busy for a moment.
const UNMOUNT_ATTEMPTS: u32 = 100;
const UNMOUNT_INTERVAL: Duration = Duration::from_millis(10);

/// Excludes other creators of namespaces, including iproute2, and keeps the directory mounted.
pub(super) struct Guard {
    _lock: File,
    _mount: File,
}

/// Makes the directory a shared bind mount of itself, as iproute2 does. Otherwise a later `ip netns
/// add` would do it and shadow a copy of our mount, and the namespace would outlive the unmount.
pub(super) fn prepare() -> Result<Guard, Error> {
    let failed = |error| Error::namespace(format!("preparing {NETNS_DIR}"), error);
    Ok(Guard {
        _lock: shared_dir::create_and_lock(Path::new(NETNS_DIR), 0o755).map_err(failed)?,
        _mount: open_shared_mount().map_err(failed)?,
    })
}

/// Returns a file on the mount, which makes the unmount in [`remove_if_empty`] fail.
fn open_shared_mount() -> io::Result<File> {
    let none = None::<&str>;
    let mount_on_directory =
        |source, flag| mount(source, NETNS_DIR, none, flag | MsFlags::MS_REC, none);
    for _ in 0..MOUNT_ATTEMPTS {
        let file = File::open(NETNS_DIR)?;
        match mount_on_directory(None, MsFlags::MS_SHARED) {
            Ok(()) => return Ok(file),
            // Not a mount point.
            Err(Errno::EINVAL) => mount_on_directory(Some(NETNS_DIR), MsFlags::MS_BIND)?,
            Err(error) => return Err(error.into()),
        }
    }
    Err(io::Error::other("other nodes keep unmounting it"))
}

/// Undoes [`prepare`] if no namespace is left. The unmount and the removal are safe to try: they
/// fail with "busy" or "not empty" if someone else still uses the directory.
pub(super) fn remove_if_empty() {
    // Lock only after the unmount, because the lock's file would make the mount busy.
    if unmount_if_empty()
        && let Ok(_lock) = shared_dir::lock(Path::new(NETNS_DIR))
    {
        let _ = fs::remove_dir(NETNS_DIR);
    }
}

/// Returns whether the directory was unmounted.
fn unmount_if_empty() -> bool {
    for _ in 0..UNMOUNT_ATTEMPTS {
        if !fs::read_dir(NETNS_DIR).is_ok_and(|mut entries| entries.next().is_none()) {
            return false;
        }
        match umount2(NETNS_DIR, MntFlags::empty()) {
            Err(Errno::EBUSY) => thread::sleep(UNMOUNT_INTERVAL),
            result => return result.is_ok(),
        }
    }
    false
}
