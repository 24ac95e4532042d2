//! The content-addressed store in `<storage>/.hepto/k3s`. It holds every k3s that a node of this
//! storage runs or may roll back to. k3s is never started from anywhere else.
//!
//! ```text
//! .lock                   held while adding a binary, possibly for a long time
//! .quiet                  held briefly while recording a use, or while pruning
//! lock.toml               the digests that releases published (`lock_file`)
//! <sha256>/k3s            a binary; immutable
//! partial/<sha256>        an incomplete file
//! ```

use std::fs::{self, DirBuilder, File, OpenOptions, Permissions};
use std::io::{self, Read, Seek, Write};
use std::os::unix::fs::{DirBuilderExt, FileExt, OpenOptionsExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::time::Duration;

use hepto_base::atomic_file;
use hepto_diagnostic::{diagnostic, log};
use nix::errno::Errno;
use nix::fcntl::{Flock, FlockArg};

use super::{BinaryInfo, Cancel, Digest, Error, History, PROGRAM};

/// Interval between attempts to take a lock. flock(2) has no timeout.
const LOCK_POLL_INTERVAL: Duration = Duration::from_millis(200);
/// Buffer size for copying and comparing.
const CHUNK_BYTES: usize = 1 << 20;

/// The k3s binaries of one storage directory. Constructing it does no I/O.
#[derive(Debug, Clone)]
pub struct Store {
    storage: PathBuf,
}

impl Store {
    /// Returns the store under `node.storage`.
    pub fn of(storage: &Path) -> Store {
        Store {
            storage: storage.to_owned(),
        }
    }

    /// Returns the store directory. Mount all of it read-only in the node, so that binaries added
    /// later are visible too.
    pub fn dir(&self) -> PathBuf {
        self.storage.join(".hepto/k3s")
    }

    /// Creates the store directory if it is missing.
    ///
    /// # Errors
    /// Fails on a disk error.
    pub fn create_dir(&self) -> Result<(), Error> {
        create_dir(&self.dir())
    }

    /// Returns the path for this digest. The file may not exist.
    pub fn path(&self, digest: &Digest, name: &str) -> PathBuf {
        self.dir().join(digest.to_string()).join(name)
    }

    /// Hashes the stored file and returns its path if it matches `digest`. Returns `None` if it is
    /// missing or corrupt; corruption is logged.
    ///
    /// # Errors
    /// Fails if the file cannot be read.
    pub fn verified(&self, digest: &Digest, name: &str) -> Result<Option<PathBuf>, Error> {
        let path = self.path(digest, name);
        let found = match File::open(&path).and_then(Digest::of) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            found => found.map_err(|source| Error::disk("read", &path, source))?,
        };
        if found == *digest {
            return Ok(Some(path));
        }
        log!(WARN, diagnostic!(W_K3S_DAMAGED::ignored), path = %path.display(), %found);
        Ok(None)
    }

    /// Returns the digest of a stored binary with the same content. Comparing is cheaper than
    /// hashing.
    pub fn find(&self, program: &File) -> Option<Digest> {
        let entries = fs::read_dir(self.dir()).ok()?.flatten();
        let mut digests = entries.filter_map(|entry| entry.file_name().to_str()?.parse().ok());
        digests.find(|digest| same_content(program, &self.path(digest, PROGRAM)).unwrap_or(false))
    }

    /// Returns the binaries in all readable node histories of this storage.
    pub fn used_binaries(&self) -> Vec<BinaryInfo> {
        let nodes = fs::read_dir(&self.storage).into_iter().flatten().flatten();
        nodes
            .map(|node| History::read(&node.path()))
            .flat_map(|history| [history.acquired, history.last_started, history.last_good])
            .flatten()
            .collect()
    }

    /// Locks the store for writing. Blocks while another node holds the lock.
    ///
    /// # Errors
    /// Fails on a disk error or on [`Cancel`].
    pub fn lock(&self, cancel: &Cancel, waiting: impl FnOnce()) -> Result<Locked, Error> {
        Ok(Locked {
            store: self.clone(),
            _lock: self.flock(".lock", cancel, waiting)?,
        })
    }

    /// Takes the short-lived lock that excludes pruning.
    ///
    /// # Errors
    /// See [`Store::lock`].
    pub(super) fn lock_pruning(&self, cancel: &Cancel) -> Result<Flock<File>, Error> {
        self.flock(".quiet", cancel, || ())
    }

    fn flock(
        &self,
        name: &str,
        cancel: &Cancel,
        waiting: impl FnOnce(),
    ) -> Result<Flock<File>, Error> {
        self.create_dir()?;
        let path = self.dir().join(name);
        let mut options = OpenOptions::new();
        options.write(true).create(true).truncate(false).mode(0o600);
        let mut file = options
            .open(&path)
            .map_err(|source| Error::disk("open", &path, source))?;
        let mut waiting = Some(waiting);
        loop {
            match Flock::lock(file, FlockArg::LockExclusiveNonblock) {
                Ok(lock) => return Ok(lock),
                Err((returned, Errno::EWOULDBLOCK | Errno::EINTR)) => file = returned,
                Err((_, errno)) => return Err(Error::disk("lock", &path, errno.into())),
            }
            if let Some(waiting) = waiting.take() {
                waiting();
            }
            if cancel.sleep(LOCK_POLL_INTERVAL) {
                return Err(Error::Cancelled);
            }
        }
    }
}

/// Write access to the store. Dropping it releases the lock.
#[derive(Debug)]
pub struct Locked {
    store: Store,
    _lock: Flock<File>,
}

impl Locked {
    /// Returns the store, for reading.
    pub fn store(&self) -> &Store {
        &self.store
    }

    /// Returns the path for an incomplete file, from which it is never used.
    ///
    /// # Errors
    /// Fails if the directory cannot be created.
    pub fn partial(&self, digest: &Digest) -> Result<PathBuf, Error> {
        let dir = self.store.dir().join("partial");
        create_dir(&dir)?;
        Ok(dir.join(digest.to_string()))
    }

    /// Syncs a file, reads it back and verifies its digest.
    ///
    /// # Errors
    /// `E-K3S-DIGEST` with `from` as the origin, or a disk error.
    pub fn check(&self, partial: &Path, digest: &Digest, from: &str) -> Result<(), Error> {
        let failed = |source| Error::disk("read", partial, source);
        let file = File::open(partial).map_err(failed)?;
        file.sync_all().map_err(failed)?;
        let actual = Digest::of(&file).map_err(failed)?;
        if actual != *digest {
            let mismatch = diagnostic!(E_K3S_DIGEST, source = from, actual, expected = digest);
            return Err(Error::Persistent(mismatch));
        }
        Ok(())
    }

    /// Verifies a complete file and commits it. A file with the wrong digest is removed.
    ///
    /// # Errors
    /// See [`Locked::check`].
    pub fn put(
        &self,
        partial: &Path,
        digest: &Digest,
        name: &str,
        from: &str,
    ) -> Result<PathBuf, Error> {
        if let Err(error) = self.check(partial, digest, from) {
            let removed = fs::remove_file(partial);
            removed.map_err(|source| Error::disk("remove", partial, source))?;
            return Err(error);
        }
        self.commit(partial, digest, name)
    }

    /// Commits a file that was just verified: makes it executable, syncs it and renames it.
    ///
    /// # Errors
    /// Fails on a disk error.
    pub fn commit(&self, partial: &Path, digest: &Digest, name: &str) -> Result<PathBuf, Error> {
        let path = self.store.path(digest, name);
        let failed = |source| Error::disk("write", &path, source);
        fs::set_permissions(partial, Permissions::from_mode(0o755)).map_err(failed)?;
        create_dir(atomic_file::folder(&path))?;
        atomic_file::commit(partial, &path).map_err(failed)?;
        // The new directory must survive a power failure too.
        let store = File::open(self.store.dir());
        store.and_then(|store| store.sync_all()).map_err(failed)?;
        Ok(path)
    }

    /// Removes files that are in no node's history, and partial files whose digest is not in
    /// `wanted`. If a history is unreadable, nothing is removed. Failed removals are only logged.
    ///
    /// # Errors
    /// Fails on [`Cancel`], or if the store cannot be locked.
    pub fn prune(&self, wanted: &[Digest], cancel: &Cancel) -> Result<(), Error> {
        let _prune_lock = self.store.lock_pruning(cancel)?;
        let removable = self
            .removable(wanted)
            .inspect_err(|error| log!(WARN, diagnostic!(W_K3S_KEPT::unknown_use), %error));
        for path in removable.unwrap_or_default() {
            let removed = if path.is_dir() {
                fs::remove_dir_all(&path)
            } else {
                fs::remove_file(&path)
            };
            let path = path.display();
            match removed {
                Ok(()) => tracing::debug!(%path, "removed: no node uses it"),
                Err(error) => log!(WARN, diagnostic!(W_K3S_KEPT::remove), %path, %error),
            }
        }
        Ok(())
    }

    fn removable(&self, wanted: &[Digest]) -> io::Result<Vec<PathBuf>> {
        let mut kept: Vec<Digest> = wanted.to_vec();
        for entry in fs::read_dir(&self.store.storage)? {
            kept.extend(History::try_read(&entry?.path())?.digests());
        }
        let mut found = Vec::new();
        let dir = self.store.dir();
        for (dir, kept) in [(dir.join("partial"), wanted), (dir, &kept)] {
            let entries = match fs::read_dir(&dir) {
                Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
                entries => entries?,
            };
            for entry in entries {
                let path = entry?.path();
                // The validator of a partial file also has the digest as its stem.
                let digest = path
                    .file_stem()
                    .and_then(|stem| stem.to_str()?.parse().ok());
                if digest.is_some_and(|digest: Digest| !kept.contains(&digest)) {
                    found.push(path);
                }
            }
        }
        Ok(found)
    }
}

/// Creates a world-readable directory.
fn create_dir(path: &Path) -> Result<(), Error> {
    let mut builder = DirBuilder::new();
    let created = builder.recursive(true).mode(0o755).create(path);
    created.map_err(|source| Error::disk("make", path, source))
}

/// Copies a file, by reflink if the file system supports it (btrfs, XFS). A failed copy is removed,
/// so that the disk does not stay full.
///
/// # Errors
/// Fails on a disk error or on [`Cancel`].
pub(super) fn copy(source: &File, to: &Path, cancel: &Cancel) -> Result<(), Error> {
    let copied = File::create(to).and_then(|target| {
        if rustix::fs::ioctl_ficlone(&target, source).is_err() {
            copy_bytes(source, &target, cancel)?;
        }
        target.sync_all()
    });
    copied.map_err(|error| {
        let _ = fs::remove_file(to);
        if cancel.is_cancelled() {
            Error::Cancelled
        } else {
            Error::disk("write", to, error)
        }
    })
}

fn copy_bytes(mut source: &File, mut target: &File, cancel: &Cancel) -> io::Result<()> {
    source.rewind()?;
    let mut chunk = vec![0; CHUNK_BYTES];
    loop {
        match source.read(&mut chunk)? {
            0 => return Ok(()),
            length => target.write_all(&chunk[..length])?,
        }
        if cancel.is_cancelled() {
            return Err(io::ErrorKind::Interrupted.into());
        }
    }
}

/// Compares two files byte by byte.
fn same_content(one: &File, other: &Path) -> io::Result<bool> {
    let other = File::open(other)?;
    let length = one.metadata()?.len();
    if other.metadata()?.len() != length {
        return Ok(false);
    }
    let mut chunks = [vec![0; CHUNK_BYTES], vec![0; CHUNK_BYTES]];
    for at in (0..length).step_by(CHUNK_BYTES) {
        let [ours, theirs] = &mut chunks;
        // The last chunk may be shorter.
        let part = usize::try_from(length - at)
            .map_or(CHUNK_BYTES, |remaining| remaining.min(CHUNK_BYTES));
        one.read_exact_at(&mut ours[..part], at)?;
        other.read_exact_at(&mut theirs[..part], at)?;
        if ours[..part] != theirs[..part] {
            return Ok(false);
        }
    }
    Ok(true)
}
