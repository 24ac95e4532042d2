//! Restores the node's bind mounts over host files. The kernel detaches a mount when the host
//! replaces the file under it with rename(2), as editors and DHCP clients do. The node would then
//! see the host's names and resolvers, or a key.

use std::fs;
use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use nix::sched::{CloneFlags, setns, unshare};
use rustix::fs::CWD;
use rustix::io::Errno;
use rustix::mount::{MoveMountFlags, OpenTreeFlags, mount_bind, move_mount, open_tree};

use super::super::cleanup_record::CleanupRecord;
use super::super::connection::InitConnection;
use super::super::{Error, Settings, etc_files};
use super::apply::{ensure_file, mask};
use super::{is_private, resolve_symlinks};

/// The host files that the node's own versions are mounted over.
const COVERED_FILES: [&str; 4] = [
    "/etc/hosts",
    "/etc/hostname",
    "/etc/resolv.conf",
    "/etc/machine-id",
];
/// Holds second mounts of those files in the sandbox, where the host cannot detach them.
const FALLBACK_DIR: &str = "/run/hepto/own";

/// Device, inode and ctime, which distinguish a file from its replacement. `None` if it is missing.
type FileIdentity = Option<(u64, u64, i64, i64)>;

/// Delay after a failure in the kernel or in the node's init.
const RETRY_INTERVAL: Duration = Duration::from_secs(60);

/// Returns the node's own files, each with the path that it covers.
pub(super) fn own_files(
    settings: &Settings,
) -> impl Iterator<Item = (PathBuf, &'static str)> + use<> {
    let run = &settings.run_directory;
    let files = [
        run.join(etc_files::HOSTS),
        run.join(etc_files::HOSTNAME),
        run.join(etc_files::RESOLV_CONF),
        settings.directory.join(etc_files::MACHINE_ID),
    ];
    files.into_iter().zip(COVERED_FILES)
}

/// Returns the path of the second mount for a covered file, in the sandbox.
pub(super) fn fallback_source(target: &str) -> PathBuf {
    Path::new(FALLBACK_DIR).join(target.trim_start_matches("/etc/"))
}

/// Tracks the host's files as of the last time that the node's mounts were verified.
#[derive(Debug, Default)]
pub struct Remounts {
    seen: Vec<FileIdentity>,
    retry_at: Option<Instant>,
}

impl Remounts {
    /// Restores the node's own files and key masks over host files that were replaced.
    ///
    /// # Errors
    /// Fails if a mount fails or the node's init is unresponsive. A later call retries.
    pub fn reconcile(&mut self, run_directory: &Path, hidden: &[PathBuf]) -> Result<(), Error> {
        let files = COVERED_FILES.iter().map(Path::new);
        let seen: Vec<FileIdentity> = files
            .chain(hidden.iter().map(PathBuf::as_path))
            .map(file_identity)
            .collect();
        if seen == self.seen
            || self
                .retry_at
                .is_some_and(|retry_at| Instant::now() < retry_at)
        {
            return Ok(());
        }
        let result = remount_all(run_directory);
        match &result {
            Ok(()) => {
                *self = Remounts {
                    seen,
                    retry_at: None,
                }
            }
            Err(_) => self.retry_at = Some(Instant::now() + RETRY_INTERVAL),
        }
        result
    }
}

fn file_identity(path: &Path) -> FileIdentity {
    let file = fs::symlink_metadata(path).ok()?;
    Some((file.dev(), file.ino(), file.ctime(), file.ctime_nsec()))
}

/// One of the node's own files.
struct OwnFile {
    target: &'static str,
    /// Device and inode.
    identity: (u64, u64),
    /// A detached mount of the file. `None` before Linux 5.2, where [`fallback_source`] is used.
    detached: Option<OwnedFd>,
}

impl OwnFile {
    fn open(source: PathBuf, target: &'static str) -> Result<OwnFile, Error> {
        let failed = |error: io::Error| Error::file("open", &source, error);
        let flags = OpenTreeFlags::OPEN_TREE_CLONE | OpenTreeFlags::OPEN_TREE_CLOEXEC;
        let detached = match open_tree(CWD, &source, flags) {
            Err(Errno::NOSYS) => None,
            opened => Some(opened.map_err(|error| failed(error.into()))?),
        };
        let file = fs::metadata(&source).map_err(failed)?;
        Ok(OwnFile {
            target,
            identity: (file.dev(), file.ino()),
            detached,
        })
    }
}

fn remount_all(run_directory: &Path) -> Result<(), Error> {
    let connection = match InitConnection::open(run_directory, false) {
        Ok(connection) => connection,
        Err(unresponsive @ Error::Silent { .. }) => return Err(unresponsive),
        // No sandbox is running, and the next init mounts over the host's current files.
        Err(_) => return Ok(()),
    };
    let record = CleanupRecord::read(run_directory);
    let Some(settings) = record.and_then(|record| record.settings) else {
        return Ok(());
    };
    let own = own_files(&settings).map(|(source, target)| OwnFile::open(source, target));
    let own = own.collect::<Result<Vec<_>, Error>>()?;
    let failed = |error: io::Error| Error::namespace("enter the node's mounts", error);
    let namespace_file = connection.namespace("mnt").map_err(failed)?;
    // setns(2) affects only this thread, once it no longer shares its root directory.
    let work = move || -> io::Result<()> {
        unshare(CloneFlags::CLONE_FS)?;
        setns(namespace_file, CloneFlags::CLONE_NEWNS)?;
        own.iter().try_for_each(|own| remount(own, &settings))?;
        settings.hidden.iter().try_for_each(|path| remask(path))
    };
    let thread = std::thread::Builder::new().name("mntns".into()).spawn(work);
    let joined = thread.map_err(failed)?.join();
    joined
        .unwrap_or_else(|_| Err(io::Error::other("its thread panicked")))
        .map_err(failed)
}

fn remount(own: &OwnFile, settings: &Settings) -> io::Result<()> {
    let target = resolve_symlinks(Path::new(own.target));
    match fs::metadata(&target) {
        Ok(current) if (current.dev(), current.ino()) == own.identity => return Ok(()),
        Ok(_) => {}
        // The host created a new symlink to a private path. Never create files on the host's disks.
        Err(_) if is_private(settings, &target) => ensure_file(&target)?,
        Err(_) => return Ok(()),
    }
    tracing::info!(
        file = own.target,
        "the host has replaced this file; the node sees its own again"
    );
    let flags = MoveMountFlags::MOVE_MOUNT_F_EMPTY_PATH;
    let result = match &own.detached {
        Some(mount) => move_mount(mount, "", CWD, &target, flags),
        None => mount_bind(fallback_source(own.target), &target),
    };
    Ok(result?)
}

/// Masks a key's directory or file, unless something is already mounted over it.
fn remask(path: &Path) -> io::Result<()> {
    let device = |path: &Path| fs::metadata(path).map(|file| file.dev());
    let (Ok(own), Some(Ok(parent))) = (device(path), path.parent().map(device)) else {
        // Already hidden with its parent, or missing.
        return Ok(());
    };
    if own == parent { mask(path) } else { Ok(()) }
}
