//! Enables `rx-udp-gro-forwarding` on the host's interface, if the config allows it. Without it,
//! the parent of a macvlan or ipvlan does not coalesce UDP datagrams for a socket in another
//! namespace, and the tunnel receives them one by one.
//!
//! Nodes may share a parent and may crash. A node therefore creates a lock file on the host before
//! it enables the feature, and every node that relies on the feature holds a shared lock on that
//! file, which the kernel releases when the process exits. The last node disables the feature and
//! removes the file. If the feature is on and there is no lock file, the administrator enabled it,
//! and it is left on.
//!
//! A lock file is named after the interface and contains its index, which survives a rename.

use std::fs::{self, File};
use std::io::{self, ErrorKind, Write};
use std::os::fd::OwnedFd;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use hepto_base::shared_dir;
use hepto_diagnostic::{diagnostic, log};
use nix::fcntl::{Flock, FlockArg};
use rustix::net::{AddressFamily, SocketFlags, SocketType, netdevice, socket_with};

use crate::error::Error;
use crate::ethtool::{Ethtool, Feature, UDP_GRO_FORWARDING};
use crate::state::{Link, Tuning};

/// The directory of the lock files.
const LOCK_DIR: &str = "/run/hepto.tune";

/// An attempt fails only if another node starts or stops at the same moment.
const LOCK_ATTEMPTS: u32 = 100;

/// This node's share in the parent's offload setting.
#[derive(Debug, Default)]
pub(crate) struct HostOffload {
    enabled: bool,
    lock_file: Option<SharedLock>,
    /// The error from enabling the feature. It is not retried.
    refused: Option<String>,
}

/// A shared lock on an interface's lock file.
#[derive(Debug)]
struct SharedLock {
    _lock: Flock<File>,
    /// The interface index.
    index: u32,
}

impl HostOffload {
    pub fn new(enabled: bool) -> HostOffload {
        HostOffload {
            enabled,
            ..HostOffload::default()
        }
    }

    /// Returns the feature's state on the parent; `None` if tuning is not configured.
    pub fn observe(&self, parent: &Link) -> Option<Tuning> {
        if !self.enabled {
            return None;
        }
        if let Some(why) = &self.refused {
            return Some(Tuning::Refused(why.clone()));
        }
        let held = || {
            let mut lock_file = self.lock_file.iter();
            lock_file.any(|lock_file| lock_file.index == parent.index)
        };
        let feature =
            Ethtool::here().and_then(|tool| tool.feature(&parent.name, UDP_GRO_FORWARDING));
        Some(match feature {
            Ok(Feature::Absent) => Tuning::Absent,
            Ok(Feature::Off) => Tuning::Off,
            Ok(Feature::On) if held() => Tuning::On,
            Ok(Feature::On) if find(&parent.name, parent.index).is_some() => Tuning::Unlocked,
            Ok(Feature::On) => Tuning::Owner,
            // The interface has just disappeared.
            Err(error) if error.raw_os_error() == Some(libc::ENODEV) => return None,
            Err(error) => Tuning::Refused(error.to_string()),
        })
    }

    /// Enables the feature. Failure is not fatal: it is logged once and kept for
    /// [`observe`](HostOffload::observe).
    pub fn tune(&mut self, parent: &str, index: u32) {
        let tuned = self.acquire(parent, index).and_then(|()| {
            let tool = Ethtool::here()?;
            match tool.feature(parent, UDP_GRO_FORWARDING)? {
                Feature::On => Ok(()),
                _ => tool.set(parent, UDP_GRO_FORWARDING, true),
            }
        });
        if let Err(error) = tuned {
            log!(WARN, diagnostic!(W_NET_TUNE::enable_failed), interface = parent, %error);
            self.refused = Some(error.to_string());
        }
    }

    fn acquire(&mut self, parent: &str, index: u32) -> io::Result<()> {
        if self
            .lock_file
            .as_ref()
            .is_some_and(|lock_file| lock_file.index == index)
        {
            return Ok(());
        }
        // The previous lock is for an interface that no longer exists.
        if self.lock_file.take().is_some() {
            restore_unused(None);
        }
        let path = find(parent, index).unwrap_or_else(|| new_lock_path(parent, index));
        let explain = |error: io::Error| {
            if Path::new(LOCK_DIR).is_file() {
                io::Error::other(format!("{LOCK_DIR} is not a directory: remove that file"))
            } else {
                error
            }
        };
        let lock = open_locked(&path, FlockArg::LockShared, true).map_err(explain)?;
        if lock.metadata()?.len() == 0 {
            (&*lock).write_all(index.to_string().as_bytes())?;
        }
        self.lock_file = Some(SharedLock { _lock: lock, index });
        Ok(())
    }

    /// Releases the lock, and restores every interface that no running node uses.
    pub fn release(&mut self) -> Vec<Error> {
        drop(self.lock_file.take());
        restore_unused(None)
    }
}

/// Restores every interface that no running node uses, except for the one named `except`.
pub(crate) fn restore_unused(except: Option<&str>) -> Vec<Error> {
    let lock_files = match lock_files() {
        Ok(lock_files) => lock_files,
        // If the path is a regular file, no node can have created a lock file.
        Err(error) if error.kind() == ErrorKind::NotADirectory => {
            log!(WARN, diagnostic!(W_NET_TUNE_NOTE, path = LOCK_DIR));
            return Vec::new();
        }
        // Usually the directory does not exist.
        Err(_) => return Vec::new(),
    };
    let index = except.and_then(interface_index);
    let is_excluded = |lock_file: &PathBuf| {
        except.is_some_and(|except| lock_file.ends_with(except))
            || read_index(lock_file).is_some_and(|of| Some(of) == index)
    };
    lock_files
        .iter()
        .filter(|lock_file| !is_excluded(lock_file))
        .filter_map(|lock_file| release(lock_file).err())
        .collect()
}

/// Restores the interface of one lock file, unless a node holds the lock.
fn release(path: &Path) -> Result<(), Error> {
    let failed = |error: io::Error| {
        let what = format!(
            "disabling {UDP_GRO_FORWARDING}, recorded in {}",
            path.display()
        );
        Error::netlink(what, error)
    };
    let lock_file = match open_locked(path, FlockArg::LockExclusiveNonblock, false) {
        Ok(lock_file) => lock_file,
        // Another node has just restored it, or other nodes still use it.
        Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::WouldBlock) => {
            return Ok(());
        }
        Err(error) => return Err(failed(error)),
    };
    // If the interface is gone, there is nothing to restore.
    if let Some(parent) = interface_of(path) {
        let restored =
            Ethtool::here().and_then(|tool| tool.set(&parent, UDP_GRO_FORWARDING, false));
        match restored {
            Err(error) if error.raw_os_error() != Some(libc::ENODEV) => return Err(failed(error)),
            _ => {}
        }
    }
    fs::remove_file(path).map_err(failed)?;
    drop(lock_file);
    // Fails while other interfaces have lock files.
    let _ = fs::remove_dir(LOCK_DIR);
    Ok(())
}

fn lock_files() -> io::Result<Vec<PathBuf>> {
    let lock_files = fs::read_dir(LOCK_DIR)?;
    Ok(lock_files
        .filter_map(|lock_file| Some(lock_file.ok()?.path()))
        .collect())
}

/// Reads the interface index from a lock file; earlier versions wrote none.
fn read_index(lock_file: &Path) -> Option<u32> {
    fs::read_to_string(lock_file).ok()?.trim().parse().ok()
}

/// Returns the current name of a lock file's interface; `None` if it is gone.
fn interface_of(lock_file: &Path) -> Option<String> {
    match read_index(lock_file) {
        Some(index) => interface_name(index),
        None => Some(lock_file.file_name()?.to_str()?.to_owned()),
    }
}

pub(crate) fn interface_name(index: u32) -> Option<String> {
    netdevice::index_to_name(socket()?, index).ok()
}

/// Also accepts an altname, unless it is longer than `IFNAMSIZ` allows.
pub(crate) fn interface_index(name: &str) -> Option<u32> {
    netdevice::name_to_index(socket()?, name).ok()
}

fn socket() -> Option<OwnedFd> {
    let flags = SocketFlags::CLOEXEC;
    socket_with(AddressFamily::INET, SocketType::DGRAM, flags, None).ok()
}

/// Finds the lock file of the interface with this name and index.
fn find(name: &str, index: u32) -> Option<PathBuf> {
    let matches = |lock_file: &PathBuf| match read_index(lock_file) {
        Some(of) => of == index,
        None => lock_file.ends_with(name),
    };
    lock_files().ok()?.into_iter().find(matches)
}

/// Chooses the path of a new lock file. The plain name may be taken by the file of an interface
/// that had this name before.
fn new_lock_path(name: &str, index: u32) -> PathBuf {
    let path = Path::new(LOCK_DIR).join(name);
    if !path.exists() {
        return path;
    }
    // Interface names cannot contain a colon.
    Path::new(LOCK_DIR).join(format!("{name}:{index}"))
}

/// Opens and locks the file, and verifies that it has not been unlinked.
fn open_locked(path: &Path, mode: FlockArg, create: bool) -> io::Result<Flock<File>> {
    for _ in 0..LOCK_ATTEMPTS {
        if create {
            shared_dir::create(Path::new(LOCK_DIR), 0o755)?;
        }
        let opened = File::options()
            .read(true)
            .write(create)
            .create(create)
            .truncate(false)
            .open(path);
        let file = match opened {
            // The last other node has just removed the directory.
            Err(error) if create && error.kind() == ErrorKind::NotFound => continue,
            other => other?,
        };
        let lock_file = Flock::lock(file, mode).map_err(|(_, errno)| io::Error::from(errno))?;
        // The file may have been removed between opening and locking.
        let inode = lock_file.metadata()?.ino();
        match fs::metadata(path) {
            Ok(current) if current.ino() == inode => return Ok(lock_file),
            _ => {}
        }
    }
    Err(io::Error::other(
        "other nodes keep creating and removing the lock file",
    ))
}
