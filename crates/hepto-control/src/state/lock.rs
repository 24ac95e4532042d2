//! The lock on a node's storage. It ensures that only one process runs the node, and is inherited
//! across a reload.
#![allow(unsafe_code)]

use std::fmt::Display;
use std::fs::{self, File, OpenOptions};
use std::io::{ErrorKind, Read, Seek, Write};
use std::os::fd::{FromRawFd, OwnedFd};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::Path;

use hepto_diagnostic::{Diagnostic, Exit, diagnostic};
use nix::fcntl::{Flock, FlockArg};
use rustix::io::{FdFlags, fcntl_setfd};

/// Name of the lock file in the node directory.
const LOCK_FILE: &str = "lock";

/// Locks the node of `directory`.
///
/// # Errors
/// `E-RUN-TWICE` while another process holds the lock, `E-STORAGE` if it cannot be opened.
pub fn take(directory: &Path) -> Result<Flock<File>, Diagnostic> {
    let path = directory.join(LOCK_FILE);
    let mut options = OpenOptions::new();
    options.read(true).write(true).create(true).truncate(false);
    let opened = match options.mode(0o600).open(&path) {
        // Locking needs no write access, and the mesh works without a writable disk.
        Err(error) if error.kind() == ErrorKind::ReadOnlyFilesystem => File::open(&path),
        opened => opened,
    };
    let file =
        opened.map_err(|error| diagnostic!(E_STORAGE::open_lock, path = path.display(), error))?;
    lock(file, directory)
}

/// Takes ownership of the lock inherited across a reload as descriptor `number`.
///
/// # Errors
/// `E-RUN-LOCK` if the descriptor refers to anything else.
pub fn inherit(number: i32, directory: &Path) -> Result<Flock<File>, Diagnostic> {
    let path = directory.join(LOCK_FILE);
    let invalid = || diagnostic!(E_RUN_LOCK::lock, number, path = path.display());
    let inode = |path: &Path| fs::metadata(path).map(|file| (file.dev(), file.ino()));
    let actual = inode(Path::new(&format!("/proc/self/fd/{number}")));
    match (actual, inode(&path)) {
        (Ok(actual), Ok(expected)) if actual == expected => {}
        _ => return Err(invalid()),
    }
    // SAFETY: /proc has just shown that the descriptor is open and refers to the lock file. This
    // program has not opened that file itself, so it was inherited and has no other owner.
    let descriptor = unsafe { OwnedFd::from_raw_fd(number) };
    fcntl_setfd(&descriptor, FdFlags::CLOEXEC).map_err(|_| invalid())?;
    lock(File::from(descriptor), directory)
}

/// The PID of another process that has the lock file open: the supervisor, the guard that rolls back
/// a failed reload, or a command that works on the stopped node. `expected` is checked first.
///
/// Trying the lock instead would make a concurrent start fail.
pub fn holder(directory: &Path, expected: Option<i32>) -> Option<i32> {
    let lock = directory.join(LOCK_FILE).canonicalize().ok()?;
    let has_lock_open = |pid: &i32| {
        let descriptors = fs::read_dir(format!("/proc/{pid}/fd"))
            .into_iter()
            .flatten();
        descriptors
            .flatten()
            .any(|entry| fs::read_link(entry.path()).is_ok_and(|path| path == lock))
    };
    let processes = fs::read_dir("/proc").into_iter().flatten().flatten();
    let others = processes.filter_map(|entry| entry.file_name().to_str()?.parse().ok());
    let own = rustix::process::getpid().as_raw_nonzero().get();
    let mut candidates = expected.into_iter().chain(others);
    candidates.find(|pid| *pid != own && has_lock_open(pid))
}

/// The error for a node of `directory` that the process `pid` has locked.
pub fn held_error(directory: &Path, pid: impl Display) -> Diagnostic {
    let path = directory.join(LOCK_FILE);
    diagnostic!(E_RUN_TWICE, pid, path = path.display()).with_exit(Exit::AlreadyRunning)
}

fn lock(file: File, directory: &Path) -> Result<Flock<File>, Diagnostic> {
    match Flock::lock(file, FlockArg::LockExclusiveNonblock) {
        Ok(mut lock) => {
            // The PID is only informational, as in `held_error`, so a full disk is not an error.
            let _ = lock
                .set_len(0)
                .and_then(|()| lock.rewind())
                .and_then(|()| writeln!(lock, "{}", std::process::id()));
            Ok(lock)
        }
        Err((mut file, _)) => {
            let mut pid = String::new();
            let _ = file.read_to_string(&mut pid);
            Err(held_error(directory, pid.trim()))
        }
    }
}
