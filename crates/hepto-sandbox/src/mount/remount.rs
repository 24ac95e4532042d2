//! The node's own files over the host's, kept there. The kernel takes a mount away when the host puts another file in the place of
//! the one beneath, as editors and DHCP clients do (rename(2)): the node would see the host's names and resolvers from then on, and a key.

use std::fs::{self, File};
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
use super::apply::{make_file, mask};
use super::{end_of_links, private};

/// The host's files that a node has its own of.
const COVERED: [&str; 4] = [
    "/etc/hosts",
    "/etc/hostname",
    "/etc/resolv.conf",
    "/etc/machine-id",
];
/// Inside: the node's own files that stand over the host's, once more, where nobody replaces what is beneath.
const OWN: &str = "/run/hepto/own";

/// By which a file is told from one that took its place; none for a file that is not there.
type FileIdentity = Option<(u64, u64, i64, i64)>;

/// Between two tries where the kernel, or the node's init, refuses.
const PAUSE: Duration = Duration::from_secs(60);

/// The node's own files, each with what it covers.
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
    files.into_iter().zip(COVERED)
}

/// Inside: where the node's own file for a covered one stands a second time.
pub(super) fn second_place(target: &str) -> PathBuf {
    Path::new(OWN).join(target.trim_start_matches("/etc/"))
}

/// What the host's files were when the node's own were last seen over them.
#[derive(Debug, Default)]
pub struct Remounts {
    seen: Vec<FileIdentity>,
    again: Option<Instant>,
}

impl Remounts {
    /// Puts the node's own files back over those of the host's that were replaced, as well as what hides its keys.
    ///
    /// # Errors
    /// When the kernel refuses, or the node's init does not answer; it is tried again a little later.
    pub fn keep(&mut self, run_directory: &Path, hidden: &[PathBuf]) -> Result<(), Error> {
        let files = COVERED.iter().map(Path::new);
        let seen: Vec<FileIdentity> = files
            .chain(hidden.iter().map(PathBuf::as_path))
            .map(stamp)
            .collect();
        if seen == self.seen || self.again.is_some_and(|again| Instant::now() < again) {
            return Ok(());
        }
        let done = cover(run_directory);
        match &done {
            Ok(()) => *self = Remounts { seen, again: None },
            Err(_) => self.again = Some(Instant::now() + PAUSE),
        }
        done
    }
}

fn stamp(path: &Path) -> FileIdentity {
    let file = fs::symlink_metadata(path).ok()?;
    Some((file.dev(), file.ino(), file.ctime(), file.ctime_nsec()))
}

/// One of the node's own files.
struct OwnFile {
    target: &'static str,
    /// Device and number, by which it is known again.
    identity: (u64, u64),
    /// A mount of it that belongs nowhere yet; none before Linux 5.2, where the node has it in a second place.
    detached: Option<OwnedFd>,
}

impl OwnFile {
    fn open((source, target): (PathBuf, &'static str)) -> Result<OwnFile, Error> {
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

fn cover(run_directory: &Path) -> Result<(), Error> {
    let connection = match InitConnection::open(run_directory, false) {
        Ok(connection) => connection,
        Err(silent @ Error::Silent { .. }) => return Err(silent),
        // Nothing is covered, and the next init begins with what the host has then.
        Err(_) => return Ok(()),
    };
    let state = CleanupRecord::read(run_directory);
    let Some(settings) = state.and_then(|state| state.settings) else {
        return Ok(());
    };
    let own = own_files(&settings).map(OwnFile::open);
    let own = own.collect::<Result<Vec<_>, Error>>()?;
    let failed = |error: io::Error| Error::namespace("enter the node's mounts", error);
    let inside = connection.namespace("mnt").map_err(failed)?;
    // A thread's alone, as soon as it shares its root folder with no other (setns(2)).
    let work = move || -> io::Result<()> {
        unshare(CloneFlags::CLONE_FS)?;
        setns(inside, CloneFlags::CLONE_NEWNS)?;
        own.iter().try_for_each(|own| put(own, &settings))?;
        settings.hidden.iter().try_for_each(|path| hide(path))
    };
    let thread = std::thread::Builder::new().name("mntns".into()).spawn(work);
    let worked = thread.map_err(failed)?.join();
    worked
        .unwrap_or_else(|_| Err(io::Error::other("its thread panicked")))
        .map_err(failed)
}

fn put(own: &OwnFile, settings: &Settings) -> io::Result<()> {
    let target = end_of_links(Path::new(own.target));
    match fs::metadata(&target) {
        Ok(there) if (there.dev(), there.ino()) == own.identity => return Ok(()),
        Ok(_) => {}
        // Where a link leads that the host made anew; nothing is made on the host's own disks.
        Err(_) if private(settings, &target) => make_file(&target)?,
        Err(_) => return Ok(()),
    }
    tracing::info!(
        file = own.target,
        "the host has replaced this file; the node sees its own again"
    );
    let flags = MoveMountFlags::MOVE_MOUNT_F_EMPTY_PATH;
    let done = match &own.detached {
        Some(mount) => move_mount(mount, "", CWD, &target, flags),
        None => mount_bind(second_place(own.target), &target),
    };
    Ok(done?)
}

/// Masks a key's folder or file, unless something stands over it already.
fn hide(path: &Path) -> io::Result<()> {
    let device = |path: &Path| fs::metadata(path).map(|file| file.dev());
    let (Ok(own), Some(Ok(around))) = (device(path), path.parent().map(device)) else {
        // Hidden already with what it lies in, or not there.
        return Ok(());
    };
    match own == around {
        true => mask(path),
        false => Ok(()),
    }
}

impl InitConnection {
    /// One of init's namespaces, by its name in `/proc/PID/ns`.
    fn namespace(&self, name: &str) -> io::Result<File> {
        let file = File::open(format!("/proc/{}/ns/{name}", self.pid))?;
        // It is init's, and not another's that was given its pid, while init lives.
        match self.lives()? {
            true => Ok(file),
            false => Err(io::ErrorKind::NotFound.into()),
        }
    }
}
