//! Creates, adopts, enters and removes the node's network namespace.
//!
//! Namespace membership is per thread, so all work inside runs on short-lived plain threads; the
//! process and the runtime's workers stay in the host's namespace. A namespace is marked (with the
//! alias of its `lo`) before it is pinned (bind-mounted), so that a crash never leaves a pinned
//! namespace without an owner.

mod directory;

use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, OwnedFd, RawFd};
use std::os::unix::fs::{FileTypeExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::thread;

use hepto_base::shared_dir;
use hepto_diagnostic::{Text, text};
use nix::errno::Errno;
use nix::mount::{MntFlags, MsFlags, mount, umount2};
use nix::sched::{CloneFlags, setns, unshare};
use nix::sys::statfs::{FsType, fstatfs};

use self::directory::NETNS_DIR;
use crate::error::Error;
use crate::netlink;

/// The namespace of the calling thread.
const THREAD_NETNS: &str = "/proc/thread-self/ns/net";

/// The file system of namespaces (`NSFS_MAGIC`, linux/magic.h).
const NSFS_MAGIC: u32 = 0x6e73_6673;

/// A handle to a network namespace. Cheap to clone; keeps the namespace alive.
#[derive(Debug, Clone)]
pub struct Netns {
    namespace: Arc<OwnedFd>,
}

impl Netns {
    /// Moves the calling thread into the namespace permanently. Do not call it on a runtime's
    /// worker, whose other tasks would move too.
    pub fn enter(&self) -> io::Result<()> {
        Ok(setns(&*self.namespace, CloneFlags::CLONE_NEWNET)?)
    }

    /// Runs `work` on a short-lived thread in the namespace and blocks until it returns. Meant for
    /// work of a few milliseconds, such as opening a TUN device or a socket.
    pub fn run<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> io::Result<T> {
        let netns = self.clone();
        on_thread(move || netns.enter().map(|()| work()))?
            .join()
            .map_err(|_| io::Error::other("a thread in the namespace panicked"))?
    }

    /// Like [`Netns::run`], but does not block the runtime. Meant for work that runs programs.
    pub async fn spawn<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> io::Result<T> {
        let (sender, receiver) = tokio::sync::oneshot::channel();
        let netns = self.clone();
        on_thread(move || {
            let result = netns.enter().map(|()| work());
            // The receiver is dropped only if the caller was cancelled.
            let _ = sender.send(result);
        })?;
        receiver
            .await
            .map_err(|_| io::Error::other("a thread in the namespace panicked"))?
    }
}

impl AsFd for Netns {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.namespace.as_fd()
    }
}

impl AsRawFd for Netns {
    fn as_raw_fd(&self) -> RawFd {
        self.namespace.as_raw_fd()
    }
}

fn on_thread<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> io::Result<thread::JoinHandle<T>> {
    thread::Builder::new().name("netns".into()).spawn(work)
}

/// The path at which the namespace `name` is pinned.
pub fn path(name: &str) -> PathBuf {
    Path::new(NETNS_DIR).join(name)
}

/// A namespace, and whether this call created it.
#[derive(Debug)]
pub(crate) struct Opened {
    pub netns: Netns,
    pub created: bool,
}

/// Adopts the namespace `name` if it has the marker, or creates it if it does not exist. Fails if
/// anything else has the name.
pub(crate) fn open(name: &str, marker: &str) -> Result<Opened, Error> {
    let _lock = directory::prepare()?;
    match inspect(name, marker)? {
        Existing::Ours(netns) => Ok(Opened {
            netns,
            created: false,
        }),
        Existing::Nothing => {
            let netns = create(marker)?;
            pin(&netns, &path(name))?;
            Ok(Opened {
                netns,
                created: true,
            })
        }
    }
}

/// Opens the namespace `name` if it exists and has the marker.
///
/// # Errors
/// Something else has this name.
pub fn find(name: &str, marker: &str) -> Result<Option<Netns>, Error> {
    match inspect(name, marker)? {
        Existing::Ours(netns) => Ok(Some(netns)),
        Existing::Nothing => Ok(None),
    }
}

enum Existing {
    /// No file, or the empty mount point of a run that crashed before mounting.
    Nothing,
    Ours(Netns),
}

fn inspect(name: &str, marker: &str) -> Result<Existing, Error> {
    let path = path(name);
    let taken = |found: Text| {
        Err(Error::PinTaken {
            path: path.clone(),
            found,
        })
    };
    let metadata = match fs::symlink_metadata(&path) {
        Ok(metadata) => metadata,
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(Existing::Nothing),
        Err(error) => {
            return Err(Error::namespace(
                format!("inspecting {}", path.display()),
                error,
            ));
        }
    };
    let kind = metadata.file_type();
    if kind.is_dir() {
        return taken(text!(network_pin_directory));
    }
    if kind.is_symlink() {
        return taken(text!(network_pin_symlink));
    }
    if kind.is_fifo() || kind.is_socket() || kind.is_block_device() || kind.is_char_device() {
        return taken(text!(network_pin_special_file));
    }
    let file = File::open(&path)
        .map_err(|error| Error::namespace(format!("opening {}", path.display()), error))?;
    if !is_namespace(&file)
        .map_err(|error| Error::namespace(format!("inspecting {}", path.display()), error))?
    {
        return if metadata.len() == 0 {
            Ok(Existing::Nothing)
        } else {
            taken(text!(network_pin_file))
        };
    }
    let netns = Netns {
        namespace: Arc::new(file.into()),
    };
    verify_owner(&netns, name, marker)?;
    Ok(Existing::Ours(netns))
}

/// Whether `file` refers to a namespace of any type, rather than to the plain file that serves as
/// its mount point.
pub fn is_namespace(file: &impl AsFd) -> io::Result<bool> {
    Ok(is_nsfs(fstatfs(file)?.filesystem_type()))
}

/// The field's width depends on the C library; the magic number fits in all of them.
fn is_nsfs(kind: FsType) -> bool {
    kind.0 as u32 == NSFS_MAGIC
}

/// Rejects the host's own namespace, other types of namespace, and one without the marker.
fn verify_owner(netns: &Netns, name: &str, marker: &str) -> Result<(), Error> {
    let foreign = |found: Text| {
        Err(Error::ForeignNamespace {
            name: name.into(),
            found,
            wanted: marker.into(),
        })
    };
    let failed = |error| Error::namespace(format!("entering the namespace {name}"), error);
    let host = fs::metadata(THREAD_NETNS).map_err(failed)?;
    let candidate = File::from(netns.namespace.try_clone().map_err(failed)?)
        .metadata()
        .map_err(failed)?;
    if (host.dev(), host.ino()) == (candidate.dev(), candidate.ino()) {
        return foreign(text!(network_marker_host));
    }
    let alias = match netns
        .run(|| netlink::block_on(async |handle| handle.alias(netlink::LOOPBACK).await))
    {
        Ok(alias) => alias?,
        // setns returns this for another type of namespace, such as a mount namespace.
        Err(error) if error.raw_os_error() == Some(Errno::EINVAL as i32) => {
            return Err(Error::PinTaken {
                path: path(name),
                found: text!(network_pin_other_namespace),
            });
        }
        Err(error) => return Err(failed(error)),
    };
    match alias {
        Some(alias) if alias == marker => Ok(()),
        Some(alias) => foreign(text!(network_marker_other, marker = alias)),
        None => foreign(text!(network_marker_missing)),
    }
}

/// Creates a marked namespace that is not pinned yet, and so dies with its last file descriptor.
fn create(marker: &str) -> Result<Netns, Error> {
    let marker = marker.to_owned();
    on_thread(move || {
        unshare(CloneFlags::CLONE_NEWNET)
            .map_err(|error| Error::namespace("creating a network namespace", error))?;
        netlink::block_on(async |handle| handle.set_alias(netlink::LOOPBACK, &marker).await)?;
        let file = File::open(THREAD_NETNS)
            .map_err(|error| Error::namespace(format!("opening {THREAD_NETNS}"), error))?;
        Ok(Netns {
            namespace: Arc::new(file.into()),
        })
    })
    .map_err(|error| Error::namespace("starting a thread", error))?
    .join()
    .map_err(|_| {
        Error::namespace(
            "creating a network namespace",
            io::Error::other("its thread panicked"),
        )
    })?
}

fn pin(netns: &Netns, path: &Path) -> Result<(), Error> {
    let failed = |error: io::Error| {
        Error::namespace(
            format!("pinning the namespace at {}", path.display()),
            error,
        )
    };
    File::options()
        .create(true)
        .truncate(false)
        .write(true)
        .open(path)
        .map_err(failed)?;
    let source = format!("/proc/self/fd/{}", netns.as_raw_fd());
    mount(
        Some(source.as_str()),
        path,
        None::<&str>,
        MsFlags::MS_BIND,
        None::<&str>,
    )
    .map_err(|error| {
        // Without the mount, the file would only block the name.
        let _ = fs::remove_file(path);
        failed(error.into())
    })
}

/// Removes the name and every mount on it, and restores the directory if no other namespace is
/// left. The namespace itself lives until its last file descriptor and process are gone.
pub(crate) fn unpin(name: &str) -> Vec<Error> {
    let mut errors = Vec::new();
    let path = path(name);
    let lock = match shared_dir::lock(Path::new(NETNS_DIR)) {
        Ok(lock) => lock,
        Err(error) if error.kind() == ErrorKind::NotFound => return errors,
        Err(error) => return vec![Error::namespace(format!("locking {NETNS_DIR}"), error)],
    };
    loop {
        match umount2(&path, MntFlags::MNT_DETACH) {
            Ok(()) => {}
            // EINVAL: nothing is mounted there any more.
            Err(Errno::EINVAL | Errno::ENOENT) => break,
            Err(error) => {
                errors.push(Error::namespace(
                    format!("unmounting {}", path.display()),
                    error,
                ));
                break;
            }
        }
    }
    match fs::remove_file(&path) {
        Ok(()) => {}
        Err(error) if error.kind() == ErrorKind::NotFound => {}
        Err(error) => errors.push(Error::namespace(
            format!("removing {}", path.display()),
            error,
        )),
    }
    drop(lock);
    directory::remove_if_empty();
    errors
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Gives the calling thread, and the threads that it starts, an empty `/run`.
    fn isolate_run() {
        let none = None::<&str>;
        unshare(CloneFlags::CLONE_NEWNS).unwrap();
        mount(none, "/", none, MsFlags::MS_PRIVATE | MsFlags::MS_REC, none).unwrap();
        mount(Some("tmpfs"), "/run", Some("tmpfs"), MsFlags::empty(), none).unwrap();
    }

    fn pin_and_unpin(netns: &Netns, name: &str) {
        let lock = directory::prepare().unwrap();
        pin(netns, &path(name)).unwrap();
        drop(lock);
        let mounts = fs::read_to_string("/proc/thread-self/mountinfo").unwrap();
        let after_tmpfs = mounts.rsplit(" /run ").next().unwrap();
        assert!(after_tmpfs.contains(" /run/netns "), "{mounts}");
        let errors = unpin(name);
        assert!(errors.is_empty(), "{errors:?}");
    }

    #[test]
    fn as_root_briefly_busy_directory_is_removed() {
        let test = thread::spawn(|| {
            isolate_run();
            let guard = directory::prepare().unwrap();
            let removal = thread::spawn(directory::remove_if_empty);
            thread::sleep(std::time::Duration::from_millis(30));
            drop(guard);
            removal.join().unwrap();
            assert!(!Path::new(NETNS_DIR).exists());
        });
        test.join().unwrap();
    }

    #[test]
    fn as_root_nodes_pin_and_unpin_concurrently() {
        let test = thread::spawn(|| {
            isolate_run();
            let netns = &create("test").unwrap();
            // A round has too few removals for any thread to run out of attempts.
            for _round in 0..100 {
                thread::scope(|scope| {
                    for name in ["one", "two", "three"] {
                        scope.spawn(move || (0..20).for_each(|_| pin_and_unpin(netns, name)));
                    }
                });
            }
            pin_and_unpin(netns, "last");
            assert!(!Path::new(NETNS_DIR).exists());
        });
        test.join().unwrap();
    }
}
